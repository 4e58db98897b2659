//! Reads a `JavaClient`'s reply on Triple within the attempt, so that a reply that breaks off can be retried as on `dubbo://`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::{Response, StatusCode};
use http_body::{Body as _, Frame};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::{Status, TimeoutExpired};

use super::failure::{Attempt, Failure};
use super::response::{code, why_broken};

/// Returns the response once all of it has arrived. The attempt ends at `limit`.
pub(super) async fn complete(
    response: Response<Body>,
    reply_limit: usize,
    limit: Option<Instant>,
) -> Attempt {
    if response.status() != StatusCode::OK || code(response.headers()).is_some() {
        return Ok(response);
    }
    let whole = read(response, reply_limit);
    match limit {
        Some(at) => timeout_at(at, whole).await.unwrap_or_else(|_| {
            Err((Failure::Timeout, format!("{} during the response", TimeoutExpired(()))))
        }),
        None => whole.await,
    }
}

async fn read(response: Response<Body>, reply_limit: usize) -> Attempt {
    // The provider has begun to reply, so no error can mean that the call is unprocessed.
    let broken = |why: &str| (Failure::Other, format!("the response broke off: {why}"));
    let (head, mut body) = response.into_parts();
    let mut data = BytesMut::new();
    let trailers = loop {
        let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        let frame = frame.ok_or_else(|| broken("it has no trailers"))?;
        match frame.map_err(|status| broken(&why_broken(&status)))?.into_data() {
            Ok(more) => data.extend_from_slice(&more),
            Err(trailers) => break trailers,
        }
        if data.first().is_some_and(|&compressed_flag| compressed_flag > 1) {
            return Err((Failure::Other, "the response is not a gRPC message".to_owned()));
        }
        let size = message_size(&data);
        if size > reply_limit {
            let message = format!("the reply of {size} bytes exceeds the reply_limit of {reply_limit}");
            return Ok(Status::out_of_range(message).into_http());
        }
    };
    Ok(Response::from_parts(head, Body::new(Received([Frame::data(data.freeze()), trailers].into()))))
}

/// The length in the prefix of a gRPC message, or of what follows the prefix if that is more.
fn message_size(data: &[u8]) -> usize {
    let Some((&[_compressed, length @ ..], rest)) = data.split_first_chunk::<5>() else { return 0 };
    rest.len().max(u32::from_be_bytes(length) as usize)
}

struct Received(VecDeque<Frame<Bytes>>);

impl http_body::Body for Received {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }
}
