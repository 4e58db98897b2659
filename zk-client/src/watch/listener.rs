//! Per-watch event buffers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::event::{Event, EventKind};
use crate::root::Root;

/// The memory for the unread events of a persistent watch. One transaction, such as the end of a session, can cause 200,000 at once.
const STREAM_BYTES_MAX: usize = 32 << 20;
/// An empty buffer keeps room for this many. A watch whose reader needs no particular event buffers no more.
const FEW_EVENTS: usize = 1024;

/// Never reused, so that a late reply cannot reach a different listener.
pub(crate) type ListenerId = u64;

#[derive(Debug)]
pub(crate) struct Listener {
    /// The absolute path of the watched node.
    pub(super) path: Arc<str>,
    /// The chroot of the handle that made the watch.
    pub(super) root: Root,
    /// Where it is registered; `None` until its request is answered, and after it has fired.
    pub(super) table: Option<usize>,
    /// Whether an overflow is not worth reporting.
    pub(super) expects_overflow: bool,
    events: Events,
    waker: Option<Waker>,
}

#[derive(Debug)]
enum Events {
    Once(Option<Event>),
    Stream { queue: VecDeque<Event>, bytes: usize, ended: bool },
}

impl Listener {
    pub(super) fn new(path: Arc<str>, root: Root, stream: bool) -> Self {
        let events = match stream {
            true => Events::Stream { queue: VecDeque::new(), bytes: 0, ended: false },
            false => Events::Once(None),
        };
        Listener { path, root, table: None, expects_overflow: false, events, waker: None }
    }

    /// Buffers an event for the absolute `path`. Returns the number of events dropped by an unexpected overflow.
    pub(super) fn deliver(&mut self, mut event: Event, path: &str, wakers: &mut Vec<Waker>) -> usize {
        event.path = self.root.strip(path).to_owned();
        let mut lost = 0;
        match &mut self.events {
            Events::Once(slot) => {
                slot.get_or_insert(event);
            }
            Events::Stream { queue, bytes, ended } => {
                *ended |= event.kind == EventKind::Closed;
                if *bytes >= STREAM_BYTES_MAX || (self.expects_overflow && queue.len() >= FEW_EVENTS) {
                    lost = if self.expects_overflow { 0 } else { queue.len() + 1 };
                    (*queue, *bytes) = Default::default();
                    event = Event {
                        kind: EventKind::Resync,
                        path: self.root.strip(&self.path).to_owned(),
                        ..event
                    };
                }
                *bytes += size(&event);
                queue.push_back(event);
            }
        }
        wakers.extend(self.waker.take());
        lost
    }

    /// The next event; `None` after the last one of a stream.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        let next = match &mut self.events {
            Events::Once(slot) => slot.take().map(Some),
            Events::Stream { queue, bytes, ended } => {
                let next = queue.pop_front().inspect(|event| *bytes -= size(event));
                if queue.is_empty() {
                    queue.shrink_to(FEW_EVENTS);
                }
                next.map(Some).or(ended.then_some(None))
            }
        };
        match next {
            Some(event) => Poll::Ready(event),
            None => {
                match &mut self.waker {
                    Some(waker) => waker.clone_from(cx.waker()),
                    none => *none = Some(cx.waker().clone()),
                }
                Poll::Pending
            }
        }
    }
}

fn size(event: &Event) -> usize {
    size_of::<Event>() + event.path.len()
}
