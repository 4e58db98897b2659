//! A consumer's connection in Triple, which is gRPC with Hessian inside its messages.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use h2::server::SendResponse;
use h2::{Ping, PingPong, RecvStream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use smol_str::SmolStr;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::dispatch::{Answer, Link};
use super::refusal::{Cause, Refusal};
use super::request::{ADDRESSING, Head, Message};
use super::share::{Permit, Resource};
use crate::dubbo::form;
use crate::dubbo::frame::DEFAULT_PAYLOAD;
use crate::dubbo::triple::{self, ResponseWrapper};
use crate::grpc::deadline;
use crate::grpc::java::attachments;

const PREFIX_BYTES: usize = 5;
const MAX_HEADER_BYTES: u32 = 32 << 10;
/// What marks a result as an exception that the method has thrown.
const BUSINESS_EXCEPTION: (&str, &str) = ("tri-exception-code", "3");

pub(super) async fn serve(stream: TcpStream, link: &Arc<Link>) -> io::Result<()> {
    // Dubbo 3.2 closes the connection if a request exceeds the window.
    let window =
        (link.share.limits.payload.max(DEFAULT_PAYLOAD) + PREFIX_BYTES + 1).min(i32::MAX as usize) as u32;
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(window)
        .initial_connection_window_size(window)
        .max_header_list_size(MAX_HEADER_BYTES);
    // Java fails a call beyond this limit without a cause, so the connection's share of the calls is reached first.
    builder.max_concurrent_streams(link.share.limits.calls.try_into().unwrap_or(u32::MAX));
    let mut draining = pin!(link.server.draining().fuse());
    let mut connection = tokio::select! {
        connection = timeout(link.server.idle, builder.handshake(stream)) => connection?.map_err(io::Error::other)?,
        () = &mut draining => return Ok(()),
    };
    let mut silent = pin!(until_silent(connection.ping_pong().expect("it is taken once"), link));
    loop {
        let accepted = tokio::select! {
            accepted = connection.accept() => accepted,
            () = &mut draining => {
                connection.graceful_shutdown();
                continue;
            }
            () = &mut silent => return Err(io::ErrorKind::TimedOut.into()),
        };
        let Some((request, mut response)) = accepted.transpose().map_err(io::Error::other)? else {
            return Ok(());
        };
        match link.take(Resource::Calls, 1) {
            Ok(call) => drop(tokio::spawn(run(link.clone(), request, response, call))),
            Err(refusal) => refuse(link, &mut response, &refusal),
        }
        tokio::task::coop::consume_budget().await;
    }
}

async fn until_silent(mut pings: PingPong, link: &Link) {
    loop {
        sleep(link.server.idle / 3).await;
        if timeout(link.server.idle * 2 / 3, pings.ping(Ping::opaque())).await.is_err() {
            return;
        }
    }
}

async fn run(
    link: Arc<Link>,
    request: http::Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    call: Permit,
) {
    let (parts, body) = request.into_parts();
    let answered = async {
        let head = Box::new(head(&parts)?);
        let _headers = link.take(
            Resource::Memory,
            parts.headers.iter().map(|(name, value)| 100 + 2 * (name.as_str().len() + value.len())).sum(),
        )?;
        let received = timeout(link.server.idle, receive(&link, body)).await;
        let (wrapper, _room) = received.map_err(|_| "the request did not arrive in time".to_owned())??;
        link.answer(Message::Triple { head, wrapper }, PREFIX_BYTES, encode).await
    };
    let (message, (is_exception, trailers)) = match answered.await {
        Ok(answered) => answered,
        Err(refusal) => return refuse(&link, &mut response, &refusal),
    };
    let mut head = Response::builder().header("content-type", "application/grpc+proto");
    if is_exception {
        head = head.header(BUSINESS_EXCEPTION.0, BUSINESS_EXCEPTION.1);
    }
    // These fail only if the consumer has left.
    if let Ok(mut stream) = response.send_response(head.body(()).expect("the headers are constants"), false) {
        let _ =
            stream.send_data(call.until_sent(message), false).and_then(|()| stream.send_trailers(trailers));
    }
}

fn head(parts: &Parts) -> Result<Head, Refusal> {
    let text = |name| parts.headers.get(name).map(|it| SmolStr::new(String::from_utf8_lossy(it.as_bytes())));
    if !parts.headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/grpc")) {
        return Err("the content type is not application/grpc".to_owned().into());
    }
    let (path, method) = parts.uri.path().trim_start_matches('/').rsplit_once('/').unwrap_or_default();
    let (mut attachments, mut values) = attachments::from_headers(&parts.headers);
    let token = attachments.get("token").map(SmolStr::new);
    let countdown =
        [deadline::COUNTDOWN, "_to"].iter().find_map(|name| attachments.remove(*name)?.parse().ok());
    attachments.retain(|name, _| name != "te" && name != "user-agent" && !ADDRESSING.contains(&&**name));
    values.retain(|name, _| !ADDRESSING.contains(&&**name));
    attachments.extend(text("tri-consumer-appname").map(|name| ("remote.application".into(), name.into())));
    Ok(Head {
        path: path.into(),
        group: text("tri-service-group").unwrap_or_default(),
        version: text("tri-service-version").unwrap_or_default(),
        method: method.into(),
        token,
        attachments,
        values,
        timeout: parts.headers.get(deadline::HEADER).and_then(deadline::parse),
        countdown: countdown.map(Duration::from_millis),
    })
}

/// Reads the one message of a call.
async fn receive(link: &Link, mut body: RecvStream) -> Result<(Bytes, Permit), Refusal> {
    let (mut data, mut admitted) = (BytesMut::new(), None);
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(|error| format!("the request broke off: {error}"))?;
        let _ = body.flow_control().release_capacity(chunk.len());
        data.extend_from_slice(&chunk);
        if admitted.is_none() && data.len() >= PREFIX_BYTES {
            if data.get_u8() != 0 {
                return Err("the request is compressed, which is not supported".to_owned().into());
            }
            let len = data.get_u32() as usize;
            admitted = Some((len, link.admit(len)?));
        }
        if admitted.as_ref().is_some_and(|(len, _)| data.len() > *len) {
            break;
        }
    }
    let whole = admitted.filter(|(len, _)| data.len() == *len);
    whole
        .map(|(_, room)| (data.freeze(), room))
        .ok_or_else(|| "the request is not one message".to_owned().into())
}

fn encode(answer: Answer<'_>) -> (Vec<u8>, (bool, HeaderMap)) {
    let wrapper =
        ResponseWrapper { serialization: "hessian4".into(), data: answer.value, class: answer.class.into() };
    (triple::message(&wrapper), (answer.is_exception, trailers(answer.attachments.unwrap_or_default())))
}

fn trailers(attachments: BTreeMap<String, String>) -> HeaderMap {
    let (mut trailers, mut names) = (HeaderMap::new(), BTreeMap::new());
    for (name, value) in attachments {
        let key = HeaderName::try_from(&name).ok().filter(|key| {
            let key = key.as_str();
            !["grpc-", "tri-", "content-"].iter().any(|prefix| key.starts_with(prefix))
                && !["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"]
                    .contains(&key)
        });
        let latin_1: Option<Vec<u8>> = value.chars().map(|c| c.try_into().ok()).collect();
        match key.zip(latin_1.and_then(|bytes| HeaderValue::from_bytes(&bytes).ok())) {
            Some((key, value)) if trailers.try_insert(&key, value.clone()).is_ok() => {
                names.extend((key.as_str() != name).then(|| (key.to_string(), name)));
            }
            _ => tracing::warn!(name, "dubbo: Triple cannot carry an attachment of a reply"),
        }
    }
    if !names.is_empty() {
        let encoded = form::encode(&serde_json::json!(names).to_string());
        trailers.insert(attachments::NAMES, encoded.try_into().expect("it is percent-encoded"));
    }
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

fn refuse(link: &Link, response: &mut SendResponse<Bytes>, refusal: &Refusal) {
    link.report(refusal);
    let code = match refusal.0 {
        Cause::Invalid => Code::InvalidArgument,
        Cause::NoService | Cause::NoMethod => Code::Unimplemented,
        Cause::Token => Code::PermissionDenied,
        Cause::TooLarge => Code::OutOfRange,
        Cause::Busy => Code::ResourceExhausted,
    };
    let _ = response.send_response(Status::new(code, format!("{:.1000}", refusal.1)).into_http(), true);
}
