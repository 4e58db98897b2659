//! Runs many operations concurrently, within the limit on requests in flight.

use futures::stream::{self, FuturesOrdered, Stream, StreamExt};

use crate::client::Client;

/// The most operations that a pipeline runs at a time.
const WINDOW_MAX: usize = 500;

impl Client {
    /// Runs `operations` concurrently and yields their results in order, so that many share a round trip.
    ///
    /// ```no_run
    /// # async fn example(zk: &zk_client::Client, paths: &[String]) -> zk_client::Result<()> {
    /// use futures::TryStreamExt;
    ///
    /// let nodes: Vec<_> = zk.pipeline(paths.iter().map(|path| zk.get(path))).try_collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Up to 500 operations run at a time, and at most half of [`max_in_flight`](crate::ConnectBuilder::max_in_flight),
    /// which leaves room for the client's other requests. A result keeps its place in that window until it is yielded.
    /// Operations are taken from the iterator as the stream is polled; call `send` on them if they must be sent in order.
    ///
    /// An error does not stop the others. Dropping the stream drops the running operations, whose writes may still be
    /// applied.
    pub fn pipeline<I, O>(&self, operations: I) -> impl Stream<Item = O::Output> + Unpin + use<I, O>
    where
        I: Iterator<Item = O>,
        O: IntoFuture,
    {
        let window = self.pipeline_window();
        // Not `buffered`: with a closure over references, rustc could not prove that the caller's future is `Send`.
        let (mut operations, mut running) = (operations.fuse(), FuturesOrdered::new());
        stream::poll_fn(move |cx| {
            let free = window - running.len();
            running.extend(operations.by_ref().take(free).map(IntoFuture::into_future));
            running.poll_next_unpin(cx)
        })
    }

    pub(super) fn pipeline_window(&self) -> usize {
        (self.handle.config.max_in_flight / 2).clamp(1, WINDOW_MAX)
    }
}
