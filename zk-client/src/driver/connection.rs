//! One connection: moves bytes between the socket and the session until one of them ends it.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::frames::{Frames, Incoming};
use crate::shared::Shared;
use crate::transport::Transport;

/// Maximum interval between pings, regardless of the session timeout.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Write buffers larger than this are freed once they are empty.
const KEEP_BYTES: usize = 1024 * 1024;

pub(crate) struct Connection {
    /// The server's address, for logs.
    pub(crate) server: String,
    stream: Box<dyn Transport>,
    frames: Frames,
    /// The frames being written.
    output: Vec<u8>,
    output_written: usize,
    /// Bytes written since the handshake.
    pub(crate) written: u64,
    needs_flush: bool,
    timeout: Duration,
    last_received: Instant,
    last_sent: Instant,
    timer: Pin<Box<Sleep>>,
    wakers: Vec<Waker>,
}

impl Connection {
    /// Wraps a connection after its handshake. `frames` may already hold bytes that followed the connect
    /// response.
    pub(crate) fn new(
        server: String,
        stream: Box<dyn Transport>,
        frames: Frames,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        Connection {
            server,
            stream,
            frames,
            output: Vec::new(),
            output_written: 0,
            written: 0,
            needs_flush: false,
            timeout,
            last_received: now,
            last_sent: now,
            timer: Box::pin(sleep_until(now)),
            wakers: Vec::new(),
        }
    }

    fn ping_due(&self) -> Instant {
        self.last_sent + (self.timeout / 3).min(PING_INTERVAL_MAX)
    }

    fn read_deadline(&self) -> Instant {
        self.last_received + self.timeout * 2 / 3
    }

    /// Runs until the connection ends, and returns the reason.
    pub(crate) fn poll(&mut self, shared: &Shared, cx: &mut Context<'_>) -> Poll<String> {
        loop {
            let now = Instant::now();
            let was_writing = self.output_written < self.output.len();
            let (session_due, failover) = match self.exchange(shared, now, cx) {
                Ok(due) => due,
                Err(why) => return Poll::Ready(why),
            };
            match self.poll_write(now, cx) {
                Poll::Ready(Err(e)) => return Poll::Ready(format!("write: {e}")),
                // The buffer is free again, so pick up the requests enqueued during the write.
                Poll::Ready(Ok(())) if was_writing => continue,
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
            match self.poll_read(shared, now, cx) {
                Poll::Ready(Ok(())) => continue,
                Poll::Ready(Err(why)) => return Poll::Ready(why),
                Poll::Pending => {}
            }
            if now >= self.read_deadline() {
                return Poll::Ready("no data received for 2/3 of the session timeout".to_owned());
            }
            if failover.is_some_and(|failover| now >= failover) {
                shared.with(|session| session.failing_over(self.last_received, now));
                return Poll::Ready("the server did not renew the lease in time".to_owned());
            }
            let due = self.ping_due().min(self.read_deadline());
            let due = [session_due, failover].into_iter().flatten().fold(due, Instant::min);
            // Traffic keeps extending the deadline. An early timer is cheaper than resetting it for every
            // request.
            if due < self.timer.deadline() || self.timer.is_elapsed() {
                self.timer.as_mut().reset(due);
            }
            ready!(self.timer.as_mut().poll(cx));
        }
    }

    /// Runs the session's periodic work and takes its output. Returns when that is next due, and when to try
    /// another server.
    fn exchange(
        &mut self,
        shared: &Shared,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(Option<Instant>, Option<Instant>), String> {
        let ping_due = now >= self.ping_due();
        if ping_due {
            // Advance the timer even if the ping cannot be written yet.
            self.last_sent = now;
        }
        let Connection { output, output_written, last_received, .. } = self;
        shared.with(|session| {
            session.driver.register(cx.waker());
            session.upkeep(now);
            if let Some(why) = session.must_drop() {
                return Err(why);
            }
            if ping_due {
                session.ping(now);
            }
            if *output_written == output.len() {
                output.clear();
                if output.capacity() > KEEP_BYTES {
                    *output = Vec::new();
                }
                *output_written = 0;
                session.take_output(output, now);
            }
            Ok((session.deadline_up(), session.failover_deadline(*last_received)))
        })
    }

    pub(crate) fn append_output(&mut self, frames: &[u8]) {
        self.output.extend_from_slice(frames);
    }

    /// Writes the remaining output and discards the input. Ready once the connection has ended.
    pub(crate) fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Poll::Ready(Err(_)) = self.poll_write(self.last_sent, cx) {
            return Poll::Ready(());
        }
        let mut discarded = [0; 16 * 1024];
        // Bounded, so that the caller can enforce its timeout.
        for _ in 0..64 {
            let mut input = ReadBuf::new(&mut discarded);
            if ready!(Pin::new(&mut self.stream).poll_read(cx, &mut input)).is_err()
                || input.filled().is_empty()
            {
                return Poll::Ready(());
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_write(&mut self, now: Instant, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while self.output_written < self.output.len() {
            let left = &self.output[self.output_written..];
            match ready!(Pin::new(&mut self.stream).poll_write(cx, left))? {
                0 => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                n => {
                    self.output_written += n;
                    self.written += n as u64;
                    self.last_sent = now;
                    self.needs_flush = true;
                }
            }
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once and hands the complete frames to the session.
    fn poll_read(&mut self, shared: &Shared, now: Instant, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        #[cfg(feature = "testing")]
        if shared.with(|session| session.driver.reads_paused) {
            return Poll::Pending;
        }
        let read = pin!(self.stream.read_buf(self.frames.space())).poll(cx);
        match ready!(read) {
            Ok(0) => return Poll::Ready(Err("closed by the server".to_owned())),
            Ok(_) => self.last_received = now,
            Err(e) => return Poll::Ready(Err(format!("read: {e}"))),
        }
        Poll::Ready(self.deliver(shared, now))
    }

    /// Hands the complete frames in the buffer to the session.
    pub(crate) fn deliver(&mut self, shared: &Shared, now: Instant) -> Result<(), String> {
        let frames = &mut self.frames;
        shared.with_wakers(&mut self.wakers, |session| {
            while let Some(frame) = frames.next_reply().map_err(|e| e.to_string())? {
                match frame {
                    Incoming::Frame(frame) => session.on_frame(frame, now)?,
                    Incoming::Oversized { header, bytes } => session.on_oversized(&header, bytes, now)?,
                }
            }
            session.after_replies();
            Ok(())
        })
    }
}
