//! Gives the recipes' subscriptions one interface.

use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;

/// A subscription that produces one event at a time.
pub(crate) trait EventSource: Send + Sized + 'static {
    type Event;

    fn next(&mut self) -> impl Future<Output = Option<Self::Event>> + Send;
}

/// An [`EventSource`] as a stream. The mutex is never locked, and only makes it `Sync`.
pub(crate) struct EventStream<T>(pub Mutex<BoxStream<'static, T>>);

impl<T> EventStream<T> {
    pub fn new(source: impl EventSource<Event = T>) -> Self {
        let events = stream::unfold(source, |mut source| async move { Some((source.next().await?, source)) });
        EventStream(Mutex::new(events.fuse().boxed()))
    }
}

// A panic leaves a subscription no less usable than the channel behind it.
impl<T> std::panic::UnwindSafe for EventStream<T> {}
impl<T> std::panic::RefUnwindSafe for EventStream<T> {}

impl<T> std::fmt::Debug for EventStream<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

/// Implements `Stream`, `next` and `into_stream` for a tuple struct around an [`EventStream`].
macro_rules! event_stream {
    ($events:ident $(<$value:ident>)?, $event:ty) => {
        impl$(<$value: Send + Sync + 'static>)? $events$(<$value>)? {
            /// Returns the next event, or `None` once the recipe or its client has ended. Cancel safe.
            pub async fn next(&mut self) -> Option<$event> {
                futures::StreamExt::next(self).await
            }

            /// Returns this value, which is a [`Stream`](futures::Stream) itself.
            pub fn into_stream(self) -> impl futures::Stream<Item = $event> + Send + Unpin {
                self
            }
        }

        impl$(<$value>)? futures::Stream for $events$(<$value>)? {
            type Item = $event;

            fn poll_next(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<$event>> {
                self.get_mut().0.0.get_mut().as_mut().poll_next(cx)
            }
        }
    };
}
pub(crate) use event_stream;
