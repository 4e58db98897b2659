//! A response body that enforces the deadline and records the end of the call for the load balancer.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::describe;
use crate::discovery::balance::InFlight;

/// The status in trailers, or in the headers of a response that has nothing else.
pub(super) fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
}

/// The cause of an error in a response body.
pub(super) fn why_broken(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().into(), describe)
}

pub(super) fn track(
    response: http::Response<Body>,
    address: String,
    in_flight: InFlight,
    deadline: Option<Instant>,
) -> http::Response<Body> {
    match code(response.headers()) {
        Some(Code::Ok) => in_flight.succeeded(),
        Some(_) => {}
        None => {
            let deadline = deadline.map(|at| Box::pin(sleep_until(at)));
            return response
                .map(|body| Body::new(Tracked { body, address, in_flight: Some(in_flight), deadline }));
        }
    }
    response
}

struct Tracked {
    body: Body,
    address: String,
    /// `None` after the end of the call.
    in_flight: Option<InFlight>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for Tracked {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.in_flight.is_none() {
            return Poll::Ready(None);
        }
        let frame = if this.deadline.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            Some(Err(Status::deadline_exceeded(format!(
                "deadline exceeded during the response of {}",
                this.address
            ))))
        } else {
            ready!(Pin::new(&mut this.body).poll_frame(cx)).map(|frame| {
                frame.map_err(|status| match status.code() {
                    // tonic's code for a broken connection.
                    Code::Unknown => Status::unavailable(format!(
                        "the response of {} broke off: {}",
                        this.address,
                        why_broken(&status)
                    )),
                    _ => status,
                })
            })
        };
        let end = match &frame {
            Some(Ok(frame)) if frame.is_data() => None,
            Some(Ok(frame)) => Some(frame.trailers_ref().and_then(code)),
            _ => Some(None),
        };
        if let Some(code) = end {
            this.body = Body::empty();
            if let (Some(in_flight), Some(Code::Ok)) = (this.in_flight.take(), code) {
                in_flight.succeeded();
            }
        }
        Poll::Ready(frame)
    }
}
