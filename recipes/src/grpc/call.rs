//! The attempts of one call, and the decision whether a failure may be retried.

use std::time::Duration;

use http::Response;
use http::request::Parts;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status, TimeoutExpired};

use super::broadcast::Recipient;
use super::failure::{Failure, is_rejection, lacks_service};
use super::pool::Eligible;
use super::replay::Replay;
use super::source::{arguments, attachments, call_of, invocation};
use super::{Shared, deadline, response, throttle};
use crate::discovery::balance::{Call, Tried};

/// How often a call is sent again that no provider has processed. This stops a call that every provider refuses.
const UNPROCESSED_RETRIES: u32 = 16;
/// The same for a call that a provider could not decode, which may be invalid for all.
const UNDECODED_RETRIES: usize = 2;
const DEFAULT_RETRIES: u32 = 2;
/// How many overloaded providers a retry without budget passes over in search of another.
const MAX_SKIPPED: usize = 8;

/// `timeout` replaces the channel's.
pub(super) async fn run(
    channel: &Shared,
    head: Parts,
    body: Body,
    timeout: Option<Duration>,
) -> Result<Response<Body>, Status> {
    let deadline = deadline::of(&head, timeout.or(channel.policy.timeout))?;
    let mut obstacle = String::from("no provider has accepted a connection yet");
    let attempts = attempts(channel, &head, body, deadline, &mut obstacle);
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
    Shared { pool, policy, budget }: &Shared,
    head: &Parts,
    body: Body,
    deadline: Option<Instant>,
    obstacle: &mut String,
) -> Result<Response<Body>, Status> {
    let (attachments, arguments) = (attachments(head), arguments(head));
    let (source, is_java) = (pool.source(), invocation(head).is_some());
    let key = source.hash_key(head);
    let call = Call { key: key.as_deref(), ..call_of(head, &attachments, &arguments) };
    let is_unary = is_java || (policy.is_unary)(call.method);
    let body = Replay::new(body, policy.replay_limit);
    let mut tried = Tried::default();
    let (mut unprocessed_retries, mut skipped) = (UNPROCESSED_RETRIES, 0);
    let mut retries = if (policy.is_idempotent)(call.method) { policy.retries } else { Some(0) };
    // The last failure after which a provider may have run the call, or else the first rejection.
    let mut in_doubt = None;
    // The error of the last attempt, if it was a sign of overload.
    let (mut overload, mut was_ended_early) = (None, false);
    // The addresses that have rejected the call, each with its token.
    let mut rejected = Vec::new();
    let only = head.extensions.get::<Recipient>().map(|recipient| &*recipient.0);
    loop {
        let acquired =
            pool.acquire(call, Eligible { is_java, only }, &tried, policy.provider_wait, obstacle).await;
        let acquired = acquired.filter(|(target, _)| {
            !rejected.iter().any(|(address, token)| *address == target.address && *token == target.token())
        });
        let Some((target, connection)) = acquired.filter(|_| deadline.is_none_or(|at| Instant::now() < at))
        else {
            return in_doubt.unwrap_or_else(|| Err(Status::unavailable(obstacle.clone())));
        };
        let settings = match source.settings(&target, call.method, head, pool.uses_tls()) {
            Ok(settings) => settings,
            Err(refusal) => return in_doubt.unwrap_or(Err(refusal)),
        };
        let address = &target.address;
        let was_tried = tried.contains(address);
        tried.insert(address);
        let lacks_budget = |_: &Status| connection.is_overloaded() && !budget.withdraw() && !was_ended_early;
        if let Some(status) = overload.take().filter(lacks_budget) {
            if was_tried || skipped == MAX_SKIPPED {
                return in_doubt.unwrap_or(Err(status));
            }
            (overload, skipped) = (Some(status), skipped + 1);
            continue;
        }
        *obstacle = format!("no response from {address}");
        let retries = retries
            .get_or_insert_with(|| settings.as_ref().and_then(|it| it.retries).unwrap_or(DEFAULT_RETRIES));
        // Before a deadline, an attempt is ended only in favor of another.
        let is_limited = is_unary && (deadline.is_none() || (*retries > 0 && !budget.is_spent()));
        let published = is_limited.then(|| Instant::now().checked_add(settings.as_ref()?.timeout?));
        let limit = deadline.into_iter().chain(published.flatten()).min();

        let in_flight = target.begin();
        let mut attempt = connection.send(source, &target, head, &body, limit).await?;
        was_ended_early = deadline.is_some() && limit.is_some_and(|at| Instant::now() >= at);
        if is_java {
            target.explain(&mut attempt);
        }
        let (failure, cause) = match attempt {
            Ok(response) => match response::code(response.headers()) {
                Some(Code::Cancelled | Code::DeadlineExceeded)
                    if limit != deadline && limit.is_some_and(|at| Instant::now() >= at) =>
                {
                    (Failure::Timeout, TimeoutExpired(()).to_string())
                }
                Some(code)
                    if code != Code::Ok
                        && unprocessed_retries > 0
                        && (code != Code::InvalidArgument || rejected.len() < UNDECODED_RETRIES)
                        && is_rejection(&response, target.token())
                        && body.rewind().is_some() =>
                {
                    tracing::debug!("grpc: {address} has rejected a call before it ran; retrying");
                    unprocessed_retries -= 1;
                    rejected.push((address.clone(), target.token()));
                    in_doubt.get_or_insert(Ok(response.map(|_| Body::empty())));
                    continue;
                }
                code => {
                    let is_overloaded = matches!(code, Some(Code::Unavailable | Code::ResourceExhausted));
                    connection.set_overloaded(is_overloaded);
                    if !is_overloaded {
                        budget.deposit();
                    }
                    let is_in_time = |delay: &_| deadline.is_none_or(|at| Instant::now() + *delay < at);
                    let is_transient = match code {
                        Some(Code::Unimplemented) => lacks_service(response.headers()),
                        _ => code == Some(Code::Unavailable),
                    };
                    let delay = (is_transient && *retries > 0)
                        .then(|| throttle::pushback(response.headers()).filter(is_in_time));
                    let Some(delay) = delay.flatten().filter(|_| body.rewind().is_some()) else {
                        body.commit();
                        return Ok(response::track(response, target.address, in_flight, limit));
                    };
                    *retries -= 1;
                    overload = is_overloaded.then(|| Status::unavailable(format!("{address} is overloaded")));
                    in_doubt = Some(Ok(response.map(|_| Body::empty())));
                    drop(in_flight);
                    if !delay.is_zero() {
                        sleep(delay).await;
                    }
                    continue;
                }
            },
            Err(failed) => failed,
        };
        if let Some(status) = body.error() {
            return Err(status);
        }
        if failure == Failure::GoAway || !body.is_started() {
            connection.retire();
        }
        let message = format!("the call to {address} failed: {cause}");
        if matches!(failure, Failure::Timeout | Failure::Refused) {
            connection.set_overloaded(true);
            // As in gRPC, a call's first refusal is retried in any case.
            let is_free = failure == Failure::Refused && unprocessed_retries == UNPROCESSED_RETRIES;
            overload = (!is_free).then(|| failure.status(message.clone()));
        }
        let Some(started) = body.rewind() else {
            let limit = policy.replay_limit;
            return Err(failure.status(format!("{message} (a request above {limit} bytes is not retried)")));
        };
        let is_unprocessed = !started || matches!(failure, Failure::GoAway | Failure::Refused);
        let left = if is_unprocessed { &mut unprocessed_retries } else { retries };
        *left = left.checked_sub(1).ok_or_else(|| failure.status(message.clone()))?;
        tracing::debug!("grpc: {message}; retrying");
        if !is_unprocessed {
            in_doubt = Some(Err(failure.status(message)));
        }
    }
}
