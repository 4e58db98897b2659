//! Passes a request body from the HTTP thread to a blocking handler.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use hyper::body::{Body, Bytes, Incoming};
use tokio::sync::mpsc;

/// An unread request body. Nothing is buffered unless the handler calls [`Upload::chunks`].
pub(crate) struct Upload {
    pub(super) body: Incoming,
    pub(super) idle_timeout: Duration,
}

impl Upload {
    /// The value of `Content-Length`, or 0 for a chunked body.
    pub(crate) fn announced_len(&self) -> u64 {
        self.body.size_hint().lower()
    }

    /// A blocking iterator over the body. It fails if the client stalls, and ends early if the server stops.
    pub(crate) fn chunks(mut self) -> impl Iterator<Item = io::Result<Bytes>> {
        let (sender, mut receiver) = mpsc::channel(2);
        tokio::spawn(async move {
            loop {
                let frame = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context));
                let chunk = match tokio::time::timeout(self.idle_timeout, frame).await {
                    Ok(None) => return,
                    Ok(Some(frame)) => {
                        frame.map(|frame| frame.into_data().unwrap_or_default()).map_err(io::Error::other)
                    }
                    Err(elapsed) => Err(elapsed.into()),
                };
                let failed = chunk.is_err();
                if sender.send(chunk).await.is_err() || failed {
                    return;
                }
            }
        });
        std::iter::from_fn(move || receiver.blocking_recv())
    }
}
