//! A request body that can be sent again. It streams through, and retains what was sent up to a limit.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

/// The body of a call. Dropping it without [`commit`](Replay::commit) cancels the current attempt's upload.
pub(super) struct Replay {
    state: Arc<Mutex<State>>,
    committed: bool,
}

struct State {
    /// What the caller has yet to produce; `None` after its end.
    source: Option<Body>,
    /// What the current attempt has sent; `None` once the body cannot be sent again.
    sent: Option<Vec<Bytes>>,
    /// What earlier attempts have sent and the current one has not.
    pending: VecDeque<Bytes>,
    /// How many more bytes may be retained.
    budget: usize,
    /// The number of the only attempt that may read.
    attempt: u64,
    started: bool,
    /// The error of the caller's own stream.
    error: Option<Status>,
    waker: Option<Waker>,
}

impl State {
    fn cancel_attempt(&mut self) {
        self.attempt += 1;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(source) = &mut self.source else { return Poll::Ready(None) };
        self.waker = Some(cx.waker().clone());
        let frame = ready!(http_body::Body::poll_frame(Pin::new(source), cx));
        match &frame {
            None => self.source = None,
            Some(Err(error)) => self.error = Some(error.clone()),
            Some(Ok(frame)) => match frame.data_ref().and_then(|data| self.budget.checked_sub(data.len())) {
                Some(left) => self.budget = left,
                None => self.sent = None,
            },
        }
        Poll::Ready(frame)
    }
}

impl Replay {
    pub fn new(source: Body, limit: usize) -> Self {
        let state = State {
            source: Some(source),
            sent: Some(Vec::new()),
            pending: VecDeque::new(),
            budget: limit,
            attempt: 0,
            started: false,
            error: None,
            waker: None,
        };
        Replay { state: Arc::new(Mutex::new(state)), committed: false }
    }

    /// The body for the current attempt.
    pub fn body(&self) -> Body {
        Body::new(Attempt { state: self.state.clone(), number: self.state.lock().attempt })
    }

    /// Whether the transport has begun to read the current attempt's body.
    pub fn is_started(&self) -> bool {
        self.state.lock().started
    }

    /// Replaces the whole body for the current attempt.
    pub fn set_content(&self, content: Bytes) {
        let mut state = self.state.lock();
        (state.source, state.pending) = (None, [content].into());
    }

    /// Records that a transport has sent the call in a form of its own.
    pub fn set_started(&self) {
        self.state.lock().started = true;
    }

    /// The error that the caller's own stream has produced, such as a message above the encoding limit.
    pub fn error(&self) -> Option<Status> {
        self.state.lock().error.clone()
    }

    /// Ends the current attempt and prepares the next, unless the limit was exceeded. Returns whether the transport
    /// had begun to read, which cannot change afterwards.
    pub fn rewind(&self) -> Option<bool> {
        let state = &mut *self.state.lock();
        for data in state.sent.as_mut().filter(|_| state.error.is_none())?.drain(..).rev() {
            state.pending.push_front(data);
        }
        state.cancel_attempt();
        Some(std::mem::take(&mut state.started))
    }

    /// Makes the current attempt the last, and frees what it has sent.
    pub fn commit(mut self) {
        self.committed = true;
        self.state.lock().sent = None;
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        if !self.committed {
            // A stalled connection may hold the attempt for long.
            let mut state = self.state.lock();
            state.cancel_attempt();
            (state.source, state.sent, state.pending) = (None, None, VecDeque::new());
        }
    }
}

struct Attempt {
    state: Arc<Mutex<State>>,
    number: u64,
}

impl http_body::Body for Attempt {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut state = self.state.lock();
        if state.attempt != self.number {
            // A clean end would make the provider accept a truncated stream.
            return Poll::Ready(Some(Err(Status::cancelled("the attempt was abandoned"))));
        }
        state.started = true;
        let frame = match state.pending.pop_front() {
            Some(data) => Some(Ok(Frame::data(data))),
            None => ready!(state.poll_source(cx)),
        };
        if let (Some(sent), Some(Ok(frame))) = (&mut state.sent, &frame) {
            sent.extend(frame.data_ref().cloned());
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::poll_fn;
    use http_body::Body as _;

    use super::*;

    /// A body of these frames.
    struct Frames(VecDeque<&'static str>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front().map(|text| Ok(Frame::data(text.into()))))
        }
    }

    fn replay(limit: usize) -> Replay {
        Replay::new(Body::new(Frames(["aa", "bb", "cc"].into())), limit)
    }

    fn read(body: &mut Body, frames: usize) -> Result<String, tonic::Code> {
        let mut text = String::new();
        for _ in 0..frames {
            let Some(frame) = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).now_or_never().unwrap()
            else {
                break;
            };
            text += str::from_utf8(frame.map_err(|status| status.code())?.data_ref().unwrap()).unwrap();
        }
        Ok(text)
    }

    #[test]
    fn each_attempt_starts_from_the_beginning_and_cancels_the_previous() {
        let replay = replay(6);
        assert_eq!(replay.rewind(), Some(false));
        for (frames, expected) in [(2, "aabb"), (1, "aa"), (9, "aabbcc"), (9, "aabbcc")] {
            let mut body = replay.body();
            assert_eq!(read(&mut body, frames).unwrap(), expected);
            assert_eq!(replay.rewind(), Some(true));
            assert_eq!(read(&mut body, 1), Err(tonic::Code::Cancelled));
        }
    }

    #[test]
    fn a_body_above_the_limit_is_sent_whole_but_not_again() {
        let replay = replay(5);
        assert_eq!(read(&mut replay.body(), 9).unwrap(), "aabbcc");
        assert_eq!(replay.rewind(), None);
    }

    #[test]
    fn a_commit_during_a_replay_loses_nothing() {
        let replay = replay(6);
        read(&mut replay.body(), 2).unwrap();
        replay.rewind().unwrap();
        let mut body = replay.body();
        replay.commit();
        assert_eq!(read(&mut body, 9).unwrap(), "aabbcc");
    }
}
