//! The attempts of one call, and the decision whether a failure may be retried.

use std::sync::Arc;

use http::request::Parts;
use http::{Request, Response};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status, TimeoutExpired, transport};

use super::replay::Replay;
use super::source::{attachments, call_of};
use super::{Shared, causes, deadline, describe, response};
use crate::discovery::balance::Tried;

/// How often a call is sent again that no provider has processed. This stops a call that every provider refuses.
const UNPROCESSED_RETRIES: u32 = 16;

pub(super) async fn run(channel: Arc<Shared>, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let deadline = deadline::of(&head.headers, channel.policy.timeout)?;
    let mut obstacle = String::from("no provider has accepted a connection yet");
    let attempts = attempts(&channel, &head, body, deadline, &mut obstacle);
    let outcome = match deadline {
        None => return attempts.await,
        Some(at) => timeout_at(at, attempts).await.ok().filter(|outcome| match outcome {
            // The timers of tonic and of the provider race with this one, and report `CANCELLED`.
            Ok(response) if response::code(response.headers()) != Some(Code::Cancelled) => true,
            _ => Instant::now() < at,
        }),
    };
    outcome.unwrap_or_else(|| Err(Status::deadline_exceeded(format!("deadline exceeded: {obstacle}"))))
}

/// Keeps `obstacle` up to date with what the call is waiting for.
async fn attempts(
    Shared { pool, policy }: &Shared,
    head: &Parts,
    body: Body,
    deadline: Option<Instant>,
    obstacle: &mut String,
) -> Result<Response<Body>, Status> {
    let attachments = attachments(head);
    let call = call_of(head, &attachments);
    let body = Replay::new(body, policy.replay_limit);
    let mut tried = Tried::default();
    let mut unprocessed_retries = UNPROCESSED_RETRIES;
    let mut retries = if (policy.is_idempotent)(call.method) { policy.retries } else { 0 };
    // The last failure after which a provider may have run the call.
    let mut in_doubt = None;
    loop {
        let acquired = pool.acquire(call, &tried, policy.provider_wait, obstacle).await;
        let Some((target, connection)) = acquired.filter(|_| deadline.is_none_or(|at| Instant::now() < at))
        else {
            return in_doubt.unwrap_or_else(|| Err(Status::unavailable(obstacle.clone())));
        };
        let address = &target.address;
        *obstacle = format!("no response from {address}");
        tried.insert(address);
        let mut head = head.clone();
        pool.source().address_request(&target, &mut head)?;
        deadline::propagate(deadline, &mut head.headers);

        let in_flight = target.begin();
        match connection.send(Request::from_parts(head, body.body())).await {
            Ok(response) => {
                let is_unavailable = response::code(response.headers()) == Some(Code::Unavailable);
                if !is_unavailable || retries == 0 || body.rewind().is_none() {
                    body.commit();
                    return Ok(response::track(response, target.address, in_flight, deadline));
                }
                retries -= 1;
                in_doubt = Some(Ok(response.map(|_| Body::empty())));
            }
            Err(error) => {
                if let Some(status) = body.error() {
                    return Err(status);
                }
                let failure = Failure::of(&error);
                if failure == Failure::GoAway || !body.is_started() {
                    pool.retire(address, &connection);
                }
                let message = format!("the call to {address} failed: {}", describe(&error));
                let Some(started) = body.rewind() else {
                    let limit = policy.replay_limit;
                    return Err(
                        failure.status(format!("{message} (a request above {limit} bytes is not retried)"))
                    );
                };
                let is_unprocessed = !started || matches!(failure, Failure::GoAway | Failure::Refused);
                let budget = if is_unprocessed { &mut unprocessed_retries } else { &mut retries };
                *budget = budget.checked_sub(1).ok_or_else(|| failure.status(message.clone()))?;
                tracing::debug!("grpc: {message}; retrying");
                if !is_unprocessed {
                    in_doubt = Some(Err(failure.status(message)));
                }
            }
        }
    }
}

/// Why an attempt got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The provider is shutting the connection down, and has declared the stream unprocessed (RFC 9113, 8.7).
    GoAway,
    /// The provider has reset the stream as unprocessed.
    Refused,
    /// The attempt's own timeout, from `Endpoint::timeout`.
    Timeout,
    Other,
}

impl Failure {
    fn of(error: &transport::Error) -> Self {
        if causes(error).any(|cause| cause.is::<TimeoutExpired>()) {
            return Failure::Timeout;
        }
        let from_provider =
            causes(error).find_map(|cause| cause.downcast_ref::<h2::Error>()).filter(|e| e.is_remote());
        match from_provider {
            // h2 reports a GOAWAY only for the streams after its last stream ID.
            Some(error) if error.is_go_away() => Failure::GoAway,
            Some(error) if error.reason() == Some(h2::Reason::REFUSED_STREAM) => Failure::Refused,
            _ => Failure::Other,
        }
    }

    fn status(self, message: String) -> Status {
        Status::new(
            if self == Failure::Timeout { Code::DeadlineExceeded } else { Code::Unavailable },
            message,
        )
    }
}
