//! Wraps the application's typed functions as handlers of encoded payloads and results.

use std::sync::Arc;

use bytes::Bytes;

use super::compensation::Handler;
use super::executor::Codecs;
use crate::jobs::{Attempt, Failure, HandlerError};

impl<P: Send + 'static, R: Send + 'static> Codecs<P, R> {
    pub(super) fn handler<F, Fut, E, K>(self: &Arc<Self>, handler: F) -> Handler
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
        E: HandlerError<K>,
    {
        self.wrap(handler, |codecs, result| {
            codecs
                .result
                .encode(&result)
                .map_err(|error| format!("failed to encode the result: {error}").into())
        })
    }

    pub(super) fn compensation<F, Fut, E, K>(self: &Arc<Self>, compensation: F) -> Handler
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: HandlerError<K>,
    {
        self.wrap(compensation, |_, ()| Ok(Bytes::new()))
    }

    /// All user code runs inside the returned future, where panics are caught.
    fn wrap<T: 'static, F, Fut, E, K>(
        self: &Arc<Self>,
        handler: F,
        encode: fn(&Self, T) -> Result<Bytes, Failure>,
    ) -> Handler
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: HandlerError<K>,
    {
        let (handler, codecs) = (Arc::new(handler), self.clone());
        Arc::new(move |data: Bytes, attempt| {
            let (handler, codecs) = (handler.clone(), codecs.clone());
            Box::pin(async move {
                // During a rolling upgrade, another worker may understand the payload.
                let payload = (codecs.payload.decode(&data))
                    .map_err(|e| Failure::unsupported(format!("failed to decode the payload: {e}")))?;
                let result = F::clone(&handler)(payload, attempt).await.map_err(E::into_failure)?;
                encode(&codecs, result)
            })
        })
    }
}
