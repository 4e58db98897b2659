//! Measures what the clients of the followers notice when the leader fails.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use zk_proto::Request;

use super::endpoint::Endpoint;
use super::error::{Error, Result};
use super::session::Session;
use super::space::Space;
use super::wire::slot_text;

/// Writes count as steady when no writer has paused for longer than [`PAUSE_MAX`] for this long.
const STEADY: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Timeout for writes to become steady.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Short, because Apache sometimes accepts a connection while it starts serving and never replies.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);

/// Pause between two connection attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The effect of one failure.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// The longest interval between two acknowledged writes of one writer, during and after the failure.
    pub gap: Duration,
    /// Writers that lost their connection.
    pub disconnected: usize,
    /// Writes completed in all.
    pub writes: usize,
}

/// Runs one writer on each of `followers`, calls `fail`, and waits until writes are steady again. A writer sends one
/// request at a time. After a connection loss, it opens a new session on the same server.
pub fn run(
    followers: &[Endpoint],
    space: &Space,
    session_timeout_ms: i32,
    fail: impl FnOnce() -> Result<()>,
) -> Result<Failover> {
    let writers: Vec<Writer> = followers.iter().map(|_| Writer::default()).collect();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for (key, (writer, server)) in (0..).zip(writers.iter().zip(followers)) {
            let (path, stop) = (format!("{}/key/{}", space.root, slot_text(key % space.keys)), &stop);
            scope.spawn(move || {
                let set =
                    Request::SetData { path: path.as_str().into(), data: Some(&space.value), version: -1 };
                while !stop.load(Ordering::Relaxed) {
                    if writer.write(*server, session_timeout_ms, &set, stop).is_err() {
                        thread::sleep(RETRY_PAUSE);
                    }
                }
            });
        }
        let failover = measure(&writers, fail);
        stop.store(true, Ordering::Relaxed);
        failover
    })
}

fn measure(writers: &[Writer], fail: impl FnOnce() -> Result<()>) -> Result<Failover> {
    let failed = await_steady(writers, "waiting for steady writes before the leader fails")?;
    fail()?;
    let end = await_steady(writers, "waiting for writes to resume after the leader failed")?;
    let mut failover = Failover { gap: Duration::ZERO, disconnected: 0, writes: 0 };
    for history in writers.iter().map(Writer::history) {
        let last_before = history.acknowledged.iter().rfind(|moment| **moment <= failed).unwrap_or(&failed);
        failover.gap = failover.gap.max(longest_gap(&history.acknowledged, *last_before, end));
        failover.disconnected += usize::from(history.last_disconnect > Some(failed));
        failover.writes += history.acknowledged.len();
    }
    Ok(failover)
}

/// Returns the end of the first steady period that begins after this call.
fn await_steady(writers: &[Writer], what: &'static str) -> Result<Instant> {
    let begun = Instant::now();
    thread::sleep(STEADY);
    while begun.elapsed() < TIMEOUT {
        let now = Instant::now();
        if writers
            .iter()
            .all(|writer| longest_gap(&writer.history().acknowledged, now - STEADY, now) <= PAUSE_MAX)
        {
            return Ok(Instant::now());
        }
        thread::sleep(STEADY / 10);
    }
    Err(Error::Timeout { what, seconds: TIMEOUT.as_secs() })
}

#[derive(Debug, Default)]
struct History {
    acknowledged: Vec<Instant>,
    last_disconnect: Option<Instant>,
}

#[derive(Debug, Default)]
struct Writer(Mutex<History>);

impl Writer {
    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a session and repeats `set` until `stop` is set or the request fails.
    fn write(&self, server: Endpoint, timeout_ms: i32, set: &Request<'_>, stop: &AtomicBool) -> Result<()> {
        let mut session = Session::open_within(server, timeout_ms, HANDSHAKE_TIMEOUT)?;
        // The read timeout of Apache's clients.
        session.set_reply_timeout(Duration::from_millis(timeout_ms.unsigned_abs().into()) * 2 / 3)?;
        while !stop.load(Ordering::Relaxed) {
            session
                .call(set)
                .inspect_err(|_| self.history().last_disconnect = Some(Instant::now()))?
                .map_err(|code| Error::Op { what: "set".into(), code })?;
            self.history().acknowledged.push(Instant::now());
        }
        session.close()
    }
}

/// The longest time between two of the sorted moments, and the ends `from` and `to`.
fn longest_gap(moments: &[Instant], from: Instant, to: Instant) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last = from;
    for moment in moments.iter().copied().filter(|moment| *moment > from && *moment <= to).chain([to]) {
        longest = longest.max(moment - last);
        last = moment;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_includes_both_ends_of_the_interval() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let moments = [at(1), at(5), at(40), at(45)];
        assert_eq!(longest_gap(&moments, at(5), at(50)), Duration::from_millis(35));
        assert_eq!(longest_gap(&moments, at(41), at(100)), Duration::from_millis(55));
        assert_eq!(longest_gap(&[], at(0), at(9)), Duration::from_millis(9));
    }
}
