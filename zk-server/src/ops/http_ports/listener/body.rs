//! Response bodies: buffered text, or a file streamed in chunks.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Bytes, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// Chunks that are read ahead of the client.
const AHEAD: usize = 2;

/// Reads the next chunk, and may block. Called until the announced length is reached.
pub(super) type Chunks = Box<dyn FnMut() -> io::Result<Bytes> + Send>;

/// The body of a response.
pub(crate) enum Body {
    /// Entirely in memory.
    Buffered(VecDeque<Bytes>),
    /// A length and a source that has not been read yet.
    Deferred(u64, Chunks),
    /// The remaining length and the chunks read ahead.
    Stream(u64, mpsc::Receiver<io::Result<Bytes>>),
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").field("bytes", &self.remaining()).finish()
    }
}

impl From<String> for Body {
    fn from(text: String) -> Self {
        Body::Buffered(VecDeque::from([Bytes::from(text)]))
    }
}

/// A buffer that releases a permit when it is dropped.
struct PermitGuarded(Bytes, #[expect(dead_code, reason = "is dropped")] OwnedSemaphorePermit);

impl AsRef<[u8]> for PermitGuarded {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Body {
    /// Holds `permit` until the buffered body is sent or the client disconnects.
    pub(super) fn hold(&mut self, permit: OwnedSemaphorePermit) {
        if let Body::Buffered(parts) = self
            && let Some(last) = parts.pop_back()
        {
            parts.push_back(Bytes::from_owner(PermitGuarded(last, permit)));
        }
    }

    /// Number of buffered bytes.
    pub(super) fn in_memory(&self) -> u64 {
        if let Body::Buffered(_) = self { self.remaining() } else { 0 }
    }

    fn remaining(&self) -> u64 {
        match self {
            Body::Buffered(parts) => parts.iter().map(|part| part.len() as u64).sum(),
            Body::Deferred(remaining, _) | Body::Stream(remaining, _) => *remaining,
        }
    }

    /// Starts reading a deferred body, and holds `working` until it is read. Call this inside the runtime,
    /// before sending the body.
    pub(super) fn begin(self, working: Option<Arc<()>>) -> Self {
        let Body::Deferred(length, mut chunks) = self else { return self };
        let (to, parts) = mpsc::channel(AHEAD);
        tokio::spawn(async move {
            let _working = working;
            let mut remaining = length;
            while remaining > 0 {
                let reading = tokio::task::spawn_blocking(move || (chunks(), chunks));
                let part = match reading.await {
                    Ok((part, rest)) => {
                        chunks = rest;
                        part.and_then(|part| if part.is_empty() { Err(truncated()) } else { Ok(part) })
                    }
                    Err(error) => {
                        let _ = to.send(Err(io::Error::other(error))).await;
                        return;
                    }
                };
                remaining =
                    remaining.saturating_sub(part.as_ref().map_or(remaining, |part| part.len() as u64));
                if to.send(part).await.is_err() {
                    // The client disconnected.
                    return;
                }
            }
        });
        Body::Stream(length, parts)
    }
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the response body ended before its announced length")
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Body::Buffered(parts) => Poll::Ready(parts.pop_front().map(|part| Ok(Frame::data(part)))),
            Body::Deferred(..) => {
                Poll::Ready(Some(Err(io::Error::other("the response body was not started"))))
            }
            Body::Stream(remaining, parts) => parts.poll_recv(context).map(|part| {
                // Fail if the source ends early, so that the client notices the truncation.
                let part = part.or_else(|| (*remaining > 0).then(|| Err(truncated())))?;
                Some(part.map(|part| {
                    *remaining = remaining.saturating_sub(part.len() as u64);
                    Frame::data(part)
                }))
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.remaining() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining())
    }
}
