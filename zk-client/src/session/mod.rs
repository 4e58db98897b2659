//! The client's session state machine. It turns requests, replies, events and timer ticks into frames,
//! completions and state changes. The [driver](crate::driver) does all I/O. Time is passed in, except for
//! timestamps of caller actions and suspend detection.
//!
//! One mutex guards the session. Wakers are collected under the lock and invoked after it is released.

pub(crate) mod cleanup;
mod close;
mod credentials;
mod driver_signals;
mod history;
mod holds;
mod identity;
mod lease;
mod link;
pub(crate) mod outbox;
mod renewal;
mod replies;
pub(crate) mod slots;
mod upkeep;
mod window;

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use zk_proto::{OpCode, SessionId};

use crate::config::{Auth, Config};
use crate::error::{DialError, Failure, HistoryReset, Outcome};
use crate::root::Root;
use crate::state::{SessionState, SessionTicket};
use crate::watch::{Answer, ListenerId, Registry, WatchKind, WatchRequest};

pub use cleanup::Cleanup;
use cleanup::CleanupQueue;
use close::Closing;
pub(crate) use close::{CloseKind, User};
use credentials::Credentials;
use driver_signals::DriverSignals;
use holds::Holds;
use identity::Identity;
use lease::Lease;
use link::Link;
pub(crate) use link::{Handshake, HandshakeOutcome};
use outbox::{Entry, Limits, Outbox, Target};
use renewal::Renewals;
use slots::{Completion, SlotId, Slots};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No connection.
    Down,
    /// A connection with a session.
    Up,
    /// The client has terminated.
    Over,
}

/// The options of a submitted request.
#[derive(Default)]
pub(crate) struct Submission<'a> {
    /// The session that the request must not outlive.
    pub(crate) pin: Option<SessionId>,
    /// The listener that the reply registers.
    pub(crate) watch: Option<(WatchKind, ListenerId)>,
    /// Send a sync of this path first.
    pub(crate) sync: Option<(&'a Root, &'a str)>,
    /// Fail rather than wait for a slot.
    pub(crate) try_only: bool,
    /// The caller's waker.
    pub(crate) waker: Option<Waker>,
}

pub(crate) struct Session {
    config: Arc<Config>,
    /// Dropped on termination, which closes the receivers.
    states: Option<watch::Sender<SessionState>>,
    phase: Phase,
    pub(crate) identity: Identity,
    link: Link,
    /// The number of history resets so far, and the latest one.
    pub(crate) history_resets: (u64, Option<HistoryReset>),
    outbox: Outbox,
    slots: Slots,
    pub(crate) watches: Registry,
    cleanup: CleanupQueue,
    lease: Lease,
    renewals: Renewals,
    holds: Holds,
    pub(crate) credentials: Credentials,
    /// The driver's most recent clock reading.
    clock: Instant,
    closing: Option<Closing>,
    duties: close::Duties,
    /// Becomes true when the client starts to close, or terminates.
    pub(crate) is_closing: watch::Sender<bool>,
    /// Why the client terminated, if it has.
    over: Option<Failure>,
    pub(crate) driver: DriverSignals,
    /// Why the last attempt to connect failed.
    pub(crate) dial_error: DialError,
    /// To be woken when the lock is released.
    pub(crate) wakers: Vec<Waker>,
}

impl Session {
    pub(crate) fn new(config: Arc<Config>, states: watch::Sender<SessionState>) -> Self {
        let limits = Limits {
            requests: config.max_in_flight,
            bytes: config.max_in_flight_bytes,
            request_bytes: config.max_request_bytes,
        };
        Session {
            states: Some(states),
            phase: Phase::Down,
            identity: Identity::new(&config),
            link: Link::new(Instant::now()),
            history_resets: (0, None),
            outbox: Outbox::new(limits),
            slots: Slots::default(),
            watches: Registry::default(),
            cleanup: CleanupQueue::default(),
            lease: Lease::new(
                config.lease_proof,
                config.lease_margin,
                config.resume.as_ref().map_or(Duration::ZERO, SessionTicket::timeout),
            ),
            renewals: Renewals::default(),
            holds: Holds::default(),
            credentials: Credentials::new(&config.auth),
            clock: Instant::now(),
            closing: None,
            duties: close::Duties::default(),
            is_closing: watch::Sender::new(false),
            over: None,
            driver: DriverSignals::default(),
            dial_error: DialError { message: "no server has replied".to_owned(), running: None, tls: None },
            wakers: Vec::new(),
            config,
        }
    }

    /// The current session, [`SessionId::NONE`] when there is none.
    pub(crate) fn id(&self) -> SessionId {
        self.identity.id
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.identity.timeout
    }

    /// The shortest timeout that the session was granted, on which the lease rests.
    pub(crate) fn shortest_timeout(&self) -> Duration {
        Some(self.lease.timeout()).filter(|timeout| !timeout.is_zero()).unwrap_or(self.identity.timeout)
    }

    /// Returns the session to request and the encoded connect request. `fresh` requests a new session with zxid 0.
    pub(crate) fn connect_request(&self, fresh: bool) -> (SessionId, Vec<u8>) {
        self.identity.connect_request(&self.config, fresh)
    }

    /// Returns a ticket for the session.
    pub(crate) fn export(&mut self) -> SessionTicket {
        self.identity.export(self.shortest_timeout())
    }

    pub(crate) fn is_terminated(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Why the client terminated, if it has.
    pub(crate) fn terminal_failure(&self) -> Option<Failure> {
        self.over.clone()
    }

    /// Whether the requests have reached the in-flight limits.
    pub(crate) fn is_full(&self) -> bool {
        self.outbox.is_full()
    }

    fn publish(&mut self, state: SessionState) {
        tracing::info!(session = %self.identity.id, state = state.name(), "session state changed");
        if let Some(states) = &self.states {
            states.send_replace(state);
        }
    }

    /// Checks that the session accepts requests from a handle pinned to `pin`.
    fn check_open(&self, pin: Option<SessionId>) -> Result<(), Failure> {
        if let Some(over) = &self.over {
            return Err(over.clone());
        }
        if self.closing.is_some() {
            return Err(Failure::Closed);
        }
        match pin {
            Some(pin) if pin != self.identity.id || pin == SessionId::NONE => {
                Err(Failure::SessionExpired(pin))
            }
            _ => Ok(()),
        }
    }

    /// The enqueue time matters only while disconnected or holding, so other clients skip the clock read.
    fn enqueue_time(&self) -> Instant {
        if self.phase == Phase::Up && self.holds.is_empty() { self.clock } else { Instant::now() }
    }

    /// Enqueues a request; `encode` writes its body. The slot is the caller's until it has taken the
    /// completion or abandoned it.
    pub(crate) fn submit(
        &mut self,
        op: OpCode,
        submission: Submission<'_>,
        encode: impl FnOnce(&mut Vec<u8>, WatchRequest),
    ) -> Result<SlotId, Failure> {
        let Submission { pin, watch, sync, try_only, waker } = submission;
        self.check_open(pin)?;
        if try_only && self.outbox.is_full() {
            return Err(Failure::Overloaded);
        }
        let now = self.enqueue_time();
        self.outbox.is_paced = !self.holds.is_empty();
        let slot = self.slots.open(waker);
        if let Some((root, path)) = sync {
            let target = Target::Sync(slot);
            let pushed = self.outbox.push(OpCode::Sync, target, None, now, |w| root.put(w, path));
            pushed.map_err(|too_long| self.reject(slot, too_long))?;
        }
        let (registration, ask) = match watch {
            Some((want, listener)) => {
                let (registration, ask) = self.watches.begin(want, listener);
                (Some(Box::new(registration)), ask)
            }
            None => (None, WatchRequest::Nothing),
        };
        let target = Target::Caller(slot);
        let pushed = self.outbox.push(op, target, registration, now, |w| encode(w, ask));
        pushed.map_err(|too_long| self.reject(slot, too_long))?;
        self.driver.wake();
        Ok(slot)
    }

    fn reject(&mut self, slot: SlotId, too_long: outbox::TooLong) -> Failure {
        if let Some(registration) = too_long.registration {
            self.watches.complete(*registration, Answer::Failed, &mut self.wakers);
        }
        self.slots.release(slot);
        Failure::TooLong { bytes: too_long.bytes, max: self.config.max_request_bytes }
    }

    /// Releases the slot of a cancelled call and returns the request's outcome. `withdraw` removes the
    /// request if it is still unsent.
    pub(crate) fn abandon(&mut self, slot: SlotId, withdraw: bool) -> Outcome {
        let entry = if withdraw { self.outbox.withdraw(slot) } else { None };
        let outcome = if entry.is_some() { Outcome::NotSent } else { Outcome::Unknown };
        if let Some(entry) = entry {
            self.drop_entry(entry, Failure::ConnectionLoss(Outcome::NotSent));
        }
        self.slots.abandon(slot);
        outcome
    }

    /// Fails an entry that will receive no reply.
    fn drop_entry(&mut self, entry: Entry, failure: Failure) {
        if let Some(registration) = entry.registration {
            let removal = self.watches.complete(*registration, Answer::Failed, &mut self.wakers);
            if let Some(removal) = removal {
                self.remove_watch(removal);
            }
        }
        match entry.target {
            Target::Caller(slot) => {
                if let Some(metrics) = &self.config.metrics {
                    metrics.request(entry.op, None, entry.since.elapsed());
                }
                self.slots.complete(slot, Completion::Failed(failure), &mut self.wakers);
            }
            Target::Cleanup { .. }
            | Target::Sync(_)
            | Target::Discarded
            | Target::SetWatches
            | Target::RemoveWatch
            | Target::Ensemble
            | Target::Lease
            | Target::CloseSession => {}
        }
    }

    pub(crate) fn poll_slot(&mut self, slot: SlotId, cx: &mut Context<'_>) -> Poll<Completion> {
        self.slots.poll(slot, cx)
    }

    /// Adds credentials for this and all later connections. The slot completes when a server accepts them.
    pub(crate) fn authenticate(&mut self, auth: Auth, pin: Option<SessionId>) -> Result<SlotId, Failure> {
        self.check_open(pin)?;
        let slot = self.slots.open(None);
        self.credentials.add(auth, slot, (self.phase == Phase::Up).then_some(&mut self.outbox));
        self.driver.wake();
        Ok(slot)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn pause_reads(&mut self, pause: bool) {
        self.driver.reads_paused = pause;
        self.driver.wake();
    }

    #[cfg(feature = "testing")]
    pub(crate) fn cleanup_backlog(&self) -> usize {
        self.cleanup.len()
    }

    /// Makes the driver drop the connection and reconnect.
    pub(crate) fn drop_link(&mut self, why: &str) {
        if self.phase == Phase::Up {
            self.driver.disconnect = Some(why.to_owned());
            self.driver.wake();
        }
    }
}
