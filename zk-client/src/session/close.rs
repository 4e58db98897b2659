//! Client shutdown: close, detach and fatal errors.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use zk_proto::jute::{Writer, frame};
use zk_proto::{ErrorCode, OpCode, RequestHeader};

use super::outbox::Target;
use super::slots::Completion;
use super::{Failure, Phase, Session};
use crate::error::{Error, Outcome};
use crate::state::SessionState;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseKind {
    /// Close the session.
    Close,
    /// Leave the session open for another process.
    Detach,
}

#[derive(Debug)]
pub(super) struct Closing {
    kind: CloseKind,
    /// The close timeout. Background deletions may use the first half of it.
    deadline: Instant,
    half: Instant,
    half_is_over: bool,
    after: Duration,
    sent: bool,
    pub(super) failed: Option<Error>,
}

/// What a close has to take care of.
#[derive(Debug, Default)]
pub(super) struct Duties {
    /// The bodies of transactions that follow the outstanding requests. They are repeated after each connection loss.
    last_requests: BTreeMap<u64, Vec<u8>>,
    last_id: u64,
    /// The threads that rely on the session, which is closed only after them.
    threads: usize,
    /// The tasks that do. They end with the runtime, so they need no standby.
    tasks: usize,
    standby: Standby,
}

/// What a close waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum User {
    Thread,
    Task,
}

impl Duties {
    fn count(&mut self, user: User) -> &mut usize {
        match user {
            User::Thread => &mut self.threads,
            User::Task => &mut self.tasks,
        }
    }
}

/// Whether the standby takes the session over from a runtime that shuts down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Standby {
    #[default]
    Unused,
    Needed,
    Active,
}

impl Session {
    /// Registers the body of a transaction that is sent when the client begins to close.
    pub(crate) fn add_last_request(&mut self, body: Vec<u8>) -> u64 {
        self.duties.last_id += 1;
        self.duties.last_requests.insert(self.duties.last_id, body);
        self.duties.last_id
    }

    /// Returns false if the request has been sent.
    pub(crate) fn withdraw_last_request(&mut self, id: u64) -> bool {
        !self.has_begun_to_close() && self.duties.last_requests.remove(&id).is_some()
    }

    fn send_last_requests(&mut self, now: Instant) {
        for body in self.duties.last_requests.values() {
            let _ = self.outbox.push(OpCode::Multi, Target::Discarded, None, now, |w| w.extend(body));
        }
    }

    /// Whether a thread needs the session although its runtime shuts down. That remains so if the thread then ends.
    pub(crate) fn needs_standby(&mut self) -> bool {
        let is_needed = self.waits_for_threads() && !self.is_terminated() && !self.identity.is_exported();
        if is_needed && self.duties.standby == Standby::Unused {
            self.duties.standby = Standby::Needed;
        }
        self.duties.standby == Standby::Needed
    }

    /// Begins the close that the standby is to complete. Returns false if it is not needed, or has had the session already.
    pub(crate) fn move_to_standby(&mut self, now: Instant) -> bool {
        let is_needed = self.needs_standby();
        if is_needed {
            self.duties.standby = Standby::Active;
            self.close(CloseKind::Close, now);
        }
        is_needed
    }

    /// Whether only the standby's close remains to be done.
    pub(crate) fn awaits_standby(&self) -> bool {
        self.duties.standby != Standby::Unused && !self.waits_for_threads() && !self.is_terminated()
    }

    pub(crate) fn use_began(&mut self, user: User) {
        *self.duties.count(user) += 1;
    }

    /// The timeout of a close that has waited for the user begins now.
    pub(crate) fn use_ended(&mut self, user: User, now: Instant) {
        *self.duties.count(user) -= 1;
        if let Some(closing) = &mut self.closing {
            (closing.deadline, closing.half) = (now + closing.after, now + closing.after / 2);
            self.check_close(now);
            self.driver.wake();
        }
    }

    fn waits_for_threads(&self) -> bool {
        self.duties.threads > 0 && !self.is_detaching()
    }

    fn waits_for_users(&self) -> bool {
        let has_tasks = self.duties.tasks > 0 && self.duties.standby == Standby::Unused;
        self.waits_for_threads() || (has_tasks && !self.is_detaching())
    }

    /// Stops accepting requests, and ends the lease. The driver closes the session after the outstanding requests.
    pub(crate) fn close(&mut self, kind: CloseKind, now: Instant) {
        if self.phase == Phase::Over || self.closing.is_some() {
            return;
        }
        self.send_last_requests(now);
        let after = self.config.close_timeout.unwrap_or(self.identity.timeout);
        self.closing = Some(Closing {
            kind,
            deadline: now + after,
            half: now + after / 2,
            half_is_over: false,
            after,
            sent: false,
            failed: None,
        });
        if kind == CloseKind::Detach {
            self.cleanup.clear();
        }
        self.end_holds();
        self.check_close(now);
        self.driver.wake();
    }

    /// Terminates the client because its runtime is shutting down, and returns the last frames to send: the
    /// unsent requests, the queued deletions of persistent nodes, and closeSession. Returns `None` without a
    /// connection, or if another process may resume the session.
    pub(crate) fn close_on_shutdown(&mut self) -> Option<Vec<u8>> {
        if !self.is_up() || self.is_detaching() || self.identity.is_exported() {
            return None;
        }
        self.send_last_requests(self.clock);
        let mut frames = Vec::new();
        self.outbox.is_paced = false;
        self.outbox.admit_parked(self.clock);
        self.outbox.take(&mut frames, self.clock);
        if !self.closing.as_ref().is_some_and(|closing| closing.sent) {
            let header = |op: OpCode| RequestHeader { xid: i32::MAX, op: op as i32 };
            for path in self.cleanup.persistent_paths() {
                frame(&mut frames, |w| {
                    header(OpCode::Delete).encode(w);
                    w.put_str(path);
                    w.put_int(-1);
                });
            }
            frame(&mut frames, |w| header(OpCode::CloseSession).encode(w));
        }
        // Guards must report the loss before a successor can acquire.
        self.finish(Failure::Closed, u64::MAX);
        Some(frames)
    }

    /// Tells holders to stop. It must precede closeSession, after which a successor can acquire at any moment.
    fn end_holds(&mut self) {
        self.holds.clear();
        self.is_closing.send_replace(true);
    }

    /// Whether the client has started to close, or has terminated.
    pub(crate) fn has_begun_to_close(&self) -> bool {
        self.closing.is_some() || self.phase == Phase::Over
    }

    pub(super) fn is_detaching(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.kind == CloseKind::Detach)
    }

    /// The error with which the close failed, if any.
    pub(crate) fn close_error(&self) -> Option<Error> {
        self.closing.as_ref().and_then(|closing| closing.failed.clone())
    }

    pub(super) fn close_deadline(&self) -> Option<Instant> {
        let closing = self.closing.as_ref().filter(|_| !self.waits_for_users())?;
        let waits_for_cleanup = !closing.half_is_over && !closing.sent && !self.cleanup.is_empty();
        Some(if waits_for_cleanup { closing.half } else { closing.deadline })
    }

    /// Advances the shutdown if its next step is due.
    pub(super) fn check_close(&mut self, now: Instant) {
        if self.phase == Phase::Over || self.waits_for_users() {
            return;
        }
        let Some(closing) = &mut self.closing else { return };
        if now >= closing.deadline {
            let error = Error::Timeout {
                op: "close",
                path: String::new(),
                after: closing.after,
                outcome: if closing.sent { Outcome::Unknown } else { Outcome::NotSent },
            };
            closing.failed = Some(error);
            self.finish(Failure::Closed, u64::MAX);
            return;
        }
        closing.half_is_over = now >= closing.half;
        match (closing.kind, self.phase) {
            (CloseKind::Close, Phase::Down) if self.identity.id == zk_proto::SessionId::NONE => {
                self.finish(Failure::Closed, 0);
            }
            (CloseKind::Close, Phase::Up) => {
                let cleaned = self.cleanup.is_empty() || self.link.read_only || closing.half_is_over;
                if cleaned && !closing.sent && !self.outbox.has_parked() {
                    closing.sent = true;
                    let target = Target::CloseSession;
                    let _ = self.outbox.push(OpCode::CloseSession, target, None, now, |_| {});
                }
            }
            (CloseKind::Detach, Phase::Down) => self.finish(Failure::Closed, 0),
            (CloseKind::Detach, Phase::Up) if self.outbox.is_idle() => self.finish(Failure::Closed, 0),
            _ => {}
        }
    }

    /// Handles the reply to closeSession.
    pub(super) fn on_close_reply(&mut self, code: ErrorCode) {
        match (code, &mut self.closing) {
            // The request is repeated on the next connection.
            (ErrorCode::SESSION_MOVED, _) => return,
            (ErrorCode::OK | ErrorCode::SESSION_EXPIRED, _) | (_, None) => {}
            (_, Some(closing)) => {
                closing.failed = Some(Error::Server { op: "close", path: String::new(), code })
            }
        }
        self.finish(Failure::Closed, 0);
    }

    /// Handles a connection loss during shutdown. The next handshake reveals whether closeSession was
    /// executed.
    pub(super) fn close_connection_lost(&mut self) {
        if let Some(closing) = &mut self.closing {
            closing.sent = false;
            match closing.kind {
                CloseKind::Detach => self.finish(Failure::Closed, 0),
                CloseKind::Close => self.send_last_requests(self.link.down_since),
            }
        }
    }

    /// Terminates the client and stops the driver. Unsent requests fail with `failure`, and the others with
    /// an unknown outcome.
    pub(crate) fn finish(&mut self, failure: Failure, written: u64) {
        if self.phase == Phase::Over {
            return;
        }
        self.phase = Phase::Over;
        self.over = Some(failure.clone());
        self.end_holds();
        let last = match &failure {
            Failure::SessionExpired(_) => None, // published already
            Failure::AuthFailed(_) => Some(SessionState::AuthFailed),
            _ => Some(SessionState::Closed),
        };
        if let Some(last) = last {
            self.publish(last);
        }
        self.fail_all(written, |sent| match sent {
            true => Failure::ConnectionLoss(Outcome::Unknown),
            false => failure.clone(),
        });
        for slot in self.credentials.take_waiters() {
            self.slots.complete(slot, Completion::Failed(failure.clone()), &mut self.wakers);
        }
        self.cleanup.clear();
        self.watches.closed(&mut self.wakers);
        self.states = None;
        self.driver.wake();
    }
}
