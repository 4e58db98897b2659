//! An attempt over `dubbo://`, in the terms of gRPC, so that one policy decides the retries of both protocols.

mod connection;

use http::Response;
use http::request::Parts;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, TimeoutExpired};

pub(super) use self::connection::Connection;
use self::connection::End;
use super::deadline::{COUNTDOWN, Countdown};
use super::failure::{Attempt, Failure, not_served};
use super::java::Invocation;
use super::replay::Replay;
use super::source::{FORCE_TAG, Source, TAG, invocation};
use super::target::Target;
use crate::dubbo::frame::{self, Call, DEFAULT_PAYLOAD, Reply};

/// The most characters of a provider's error message that are kept.
const MESSAGE_CHARS: usize = 2000;
/// How the filters for `executes` and `tps` refuse a call.
const LIMIT_MESSAGES: [&str; 2] = [
    "cause: The service using threads greater than <dubbo:service executes=",
    "because exceed max service tps",
];

pub(super) struct Request<'a> {
    body: Vec<u8>,
    call: &'a Invocation,
    target: &'a Target,
}

pub(super) fn request<'a>(
    source: &Source,
    target: &'a Target,
    head: &'a Parts,
    limit: Option<Instant>,
) -> Result<Request<'a>, Status> {
    let (Some(call), Some(consumer), Some(provider)) = (invocation(head), source.consumer(), target.url())
    else {
        unreachable!("only the calls of a JavaClient choose a dubbo:// provider");
    };
    let defaults = [TAG, FORCE_TAG]
        .map(|name| (name, consumer.decoded(name).filter(|_| !call.attachments.contains_key(name))));
    let own = call.attachment_entries().map_err(Status::invalid_argument)?;
    let millis =
        limit.map(|at| at.saturating_duration_since(Instant::now()).as_millis().clamp(1, i32::MAX as u128));
    // These replace the caller's, which may be forwarded from a call of another service.
    let fixed = [
        ("interface", Some(provider.interface())),
        ("group", Some(provider.decoded("group").unwrap_or_default())),
        ("token", target.token().map(Into::into)),
        ("remote.application", consumer.decoded("application")),
        ("timeout", millis.map(|millis| millis.to_string().into())),
        (COUNTDOWN, Countdown::millis_left(head).map(Into::into)),
        ("generic", call.is_generic().then_some("raw.return".into())),
    ];
    let [defaults, fixed] = [&defaults[..], &fixed]
        .map(|list| list.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))));
    let version = provider.decoded("version").filter(|version| !version.is_empty());
    let body = Call {
        interface: &provider.interface(),
        path: provider.path(),
        version: version.as_deref().unwrap_or("0.0.0"),
        method: call.target(),
        descriptor: call.descriptor(),
        arguments: call.stream(),
    }
    .encode(&own, defaults.chain(fixed));
    // A provider does not recover from a larger frame, so the connection's other calls would fail too.
    let payload = provider
        .number("payload")
        .map_or(DEFAULT_PAYLOAD, |bytes: i32| if bytes > 0 { bytes } else { i32::MAX } as usize);
    if body.len() > payload {
        return Err(Status::out_of_range(format!(
            "the request of {} bytes exceeds the provider's payload of {payload}",
            body.len()
        )));
    }
    Ok(Request { body, call, target })
}

/// A successful response has the [`Reply`] as an extension.
pub(super) async fn attempt(
    connection: &Connection,
    request: Request<'_>,
    body: &Replay,
    limit: Option<Instant>,
) -> Attempt {
    let reply_limit = request.call.reply_limit;
    let mut exchange = connection.begin(request.body, reply_limit);
    let end = match limit {
        Some(at) => timeout_at(at, exchange.end()).await.ok(),
        None => Some(exchange.end().await),
    };
    if !exchange.withdraw() {
        body.set_started();
    }
    match end {
        None => Err((Failure::Timeout, TimeoutExpired(()).to_string())),
        Some(End::Closed(why)) => Err((Failure::Other, why)),
        Some(End::Oversized(len)) => Ok(Status::out_of_range(format!(
            "the reply of {len} bytes exceeds the reply_limit of {reply_limit}"
        ))
        .into_http()),
        Some(End::Reply(reply)) => response(reply, request.call.method(), request.target),
    }
}

fn response(reply: Reply, method: &str, target: &Target) -> Attempt {
    if reply.status == frame::STATUS_OK {
        let mut response = Response::default();
        response.headers_mut().insert("grpc-status", http::HeaderValue::from_static("0"));
        response.extensions_mut().insert(reply);
        return Ok(response);
    }
    let trace = reply.error();
    let first = trace.lines().next().unwrap_or_default();
    let cause = trace
        .lines()
        .rfind(|line| line.starts_with("Caused by: "))
        .map(|line| format!("; {line:.MESSAGE_CHARS$}"));
    let mut message = format!(
        "dubbo status {}: {first:.MESSAGE_CHARS$}{}",
        reply.status,
        cause.as_deref().unwrap_or_default()
    );
    let code = match reply.status {
        // The provider's threads are busy, and it has not queued the call.
        100 => return Err((Failure::Refused, message)),
        30 | 31 => Code::DeadlineExceeded,
        40 => {
            message += "; the provider may lack the service or the method, or not allow a class, and its log has the cause";
            Code::InvalidArgument
        }
        60 => Code::Unimplemented,
        // The provider has thrown outside the method.
        70 if first
            .starts_with("org.apache.dubbo.remoting.RemotingException: Not found exported service") =>
        {
            Code::Unimplemented
        }
        70 if first
            .trim_start_matches("org.apache.dubbo.rpc.RpcException: ")
            .starts_with("Invalid token!") =>
        {
            Code::PermissionDenied
        }
        70 if LIMIT_MESSAGES.iter().any(|it| first.contains(it)) => {
            if target.is_own_limit(first, method) {
                return Err((Failure::Refused, message));
            }
            Code::Unavailable
        }
        70 => {
            // The client reads a stack trace as an exception, as it does with Triple.
            if trace.contains("\n\tat ") {
                message = format!(
                    "{first:.MESSAGE_CHARS$}{}\n\tat the provider",
                    cause
                        .filter(|_| first.starts_with("org.apache.dubbo.") && first.contains(": "))
                        .unwrap_or_default()
                );
            }
            Code::Unknown
        }
        _ => Code::Internal,
    };
    let status = Status::new(code, message);
    Ok(if matches!(code, Code::InvalidArgument | Code::Unimplemented) {
        not_served(status)
    } else {
        status.into_http()
    })
}
