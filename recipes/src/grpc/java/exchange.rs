//! Sends a call through its channel, and decodes the reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, response};
use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstDecoder;
use tracing::Instrument;

use super::reply::{Decoded, from_status};
use super::telemetry::Observed;
use super::{Invocation, JavaContext, JavaError, attachments};
use crate::dubbo::frame::{Outcome, Reply};
use crate::dubbo::hessian::{Decoder, Value};
use crate::dubbo::triple::ResponseWrapper;
use crate::grpc::Channel;
use crate::grpc::broadcast::{BROADCAST, Recipient};
use crate::grpc::deadline::Countdown;

pub(super) struct Exchange {
    pub channel: Channel,
    pub service: Arc<str>,
    pub call: Invocation,
    pub timeout: Option<Duration>,
    /// The call during which this one is made.
    pub context: Option<JavaContext>,
}

#[derive(Clone, Copy)]
struct Limits {
    timeout: Option<Duration>,
    countdown: Option<Countdown>,
}

impl Exchange {
    pub async fn run(self) -> Result<Decoded, JavaError> {
        let Exchange { channel, service, call, timeout, context } = self;
        let (source, call) = (channel.0.pool.source(), Arc::new(call));
        let mut observed = Observed::call(source.metrics(), &service, call.method());
        let countdown = context.as_ref().and_then(|context| context.countdown(source.consumer()?));
        let limits = Limits { timeout, countdown };
        let exchange = async {
            match send(&channel, &call, limits, None).await {
                Err(JavaError::Status(status)) if status.message() == BROADCAST => {
                    Box::pin(broadcast(&channel, &call, limits))
                        .await
                        .unwrap_or(Err(JavaError::Status(status)))
                }
                result => result,
            }
        };
        let result = exchange.instrument(observed.span.clone()).await;
        observed.outcome = match &result {
            Ok(decoded) if !decoded.outcome.is_exception => "returned",
            Ok(_) | Err(JavaError::Exception { .. }) => "threw",
            Err(_) => "failed",
        };
        if let (Some(context), Ok(decoded)) = (context, &result) {
            context.pass_back(&decoded.attachments);
        }
        result
    }
}

/// Calls the providers in turn. As in Java, the result is the last failure, or else the last value.
async fn broadcast(
    channel: &Channel,
    call: &Arc<Invocation>,
    limits: Limits,
) -> Option<Result<Decoded, JavaError>> {
    let (addresses, percent) = channel.0.pool.source().recipients(&head(call, None))?;
    let (most_failures, mut failures, mut outcome) = (addresses.len() * percent.min(100) / 100, 0, None);
    for address in addresses {
        let result = send(channel, call, limits, Some(Recipient(address))).await;
        let has_failed = !result.as_ref().is_ok_and(|decoded| !decoded.outcome.is_exception);
        if has_failed || failures == 0 {
            outcome = Some(result);
        }
        failures += usize::from(has_failed);
        if has_failed && failures >= most_failures {
            break;
        }
    }
    outcome
}

/// The channel completes the request for the provider of each attempt.
fn head(call: &Arc<Invocation>, recipient: Option<Recipient>) -> Parts {
    let (mut head, ()) = http::Request::new(()).into_parts();
    head.extensions.insert(call.clone());
    if let Some(recipient) = recipient {
        head.extensions.insert(recipient);
    }
    head
}

async fn send(
    channel: &Channel,
    call: &Arc<Invocation>,
    Limits { timeout, countdown }: Limits,
    recipient: Option<Recipient>,
) -> Result<Decoded, JavaError> {
    let mut head = head(call, recipient);
    countdown.map(|countdown| head.extensions.insert(countdown));
    let response = channel.invoke(head, timeout).await;
    let (response, body) = response.map_err(failure)?.into_parts();
    let decoder = |data| {
        let mut decoder = Decoder::new(data);
        decoder.keeps_zone_names = !call.is_generic();
        decoder
    };
    if let Some(reply) = response.extensions.get::<Reply>() {
        let mut decoder = decoder(reply.hessian().map_err(JavaError::Reply)?);
        let outcome = Outcome::read(&mut decoder).map_err(JavaError::Reply)?;
        return Ok(Decoded::new(decoder.graph, outcome, BTreeMap::new()));
    }
    let (wrapper, trailers) = Box::pin(receive(&response, body, call.reply_limit)).await.map_err(failure)?;
    let is_exception = [&response.headers, &trailers]
        .iter()
        .any(|it| it.get("tri-exception-code").is_some_and(|code| code != "0"));
    let mut decoder = decoder(wrapper.hessian().map_err(JavaError::Reply)?);
    let value = decoder.read().map_err(JavaError::Reply)?;
    let outcome = Outcome { value, is_exception, attachments: Value::Null };
    Ok(Decoded::new(decoder.graph, outcome, attachments::from_headers(&trailers).0))
}

/// The message and the trailers of a response on Triple.
async fn receive(
    head: &response::Parts,
    body: Body,
    limit: usize,
) -> Result<(ResponseWrapper, HeaderMap), Status> {
    let no_message = || Status::internal("the response has no message");
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(if status.code() == Code::Ok { no_message() } else { status });
    }
    let decoder = ProstDecoder::new(BufferSettings::new(1024, usize::MAX));
    let mut messages = Streaming::new_response(decoder, body, head.status, None, Some(limit));
    let wrapper = messages.message().await?.ok_or_else(no_message)?;
    Ok((wrapper, messages.trailers().await?.unwrap_or_default().into_headers()))
}

fn failure(status: tonic::Status) -> JavaError {
    let (attachments, _) = attachments::from_headers(status.metadata().as_ref());
    from_status(status, attachments)
}
