//! Handles replies and watch events.

use bytes::Bytes;
use tokio::time::Instant;
use zk_proto::jute::Writer;
use zk_proto::{ErrorCode, OpCode, Reader, ReplyHeader, WatcherEvent, Zxid, confirmation, xid};

use super::outbox::{Entry, Target, is_committed_write};
use super::slots::Completion;
use super::{Answer, Failure, Session};
use crate::ensemble::{self, CONFIG};
use crate::watch::Removal;

impl Session {
    /// Handles one frame, without its length prefix. An error means that the connection must be dropped.
    pub(crate) fn on_frame(&mut self, frame: Bytes, now: Instant) -> Result<(), String> {
        let mut reader = Reader::new(&frame);
        let header = ReplyHeader::decode(&mut reader).map_err(|e| format!("reply header: {e}"))?;
        match header.xid {
            xid::EVENT => return self.on_event(header.zxid, &mut reader),
            xid::PING => {
                let Some(sent) = self.link.pings.pop_front() else {
                    return Err("unexpected ping reply".to_owned());
                };
                self.prove_alive(sent, now, false);
                if let Some(metrics) = &self.config.metrics {
                    metrics.ping(now - sent);
                }
                return Ok(());
            }
            confirmation::XID => return self.on_confirmation(header.err, &mut reader),
            xid::AUTH => return self.on_auth(header.err),
            _ => {}
        }
        let Some(entry) = self.outbox.answered(header.xid) else {
            return Err(format!("reply with unexpected xid {}", header.xid));
        };
        // Events, pings and auth do not count: their zxid may be ahead of what was read, or none at all.
        if header.zxid.0 > 0 {
            self.identity.last_zxid = self.identity.last_zxid.max(header.zxid.0);
        }
        self.prove_alive(entry.since, now, header.err == ErrorCode::OK && is_committed_write(entry.op));
        self.outbox.window.answered(entry.op, entry.bytes, frame.len(), now);
        let body = frame.slice(ReplyHeader::WIRE_LEN..);
        self.on_reply(entry, header.err, header.zxid, body, now);
        Ok(())
    }

    /// Fails the request whose reply of `bytes` bytes exceeds the limit. The connection stays usable, because the
    /// driver discards the body.
    pub(crate) fn on_oversized(&mut self, header: &[u8], bytes: usize, now: Instant) -> Result<(), String> {
        let max = self.config.max_reply_bytes;
        let header =
            ReplyHeader::decode(&mut Reader::new(header)).map_err(|e| format!("reply header: {e}"))?;
        let Some(mut entry) = self.outbox.answered(header.xid) else {
            return Err(format!("frame of {bytes} bytes exceeds the limit of {max}"));
        };
        self.identity.last_zxid = self.identity.last_zxid.max(header.zxid.0);
        self.outbox.window.answered(entry.op, entry.bytes, bytes, now);
        let mut code = ErrorCode::MARSHALLING_ERROR;
        if let Target::Caller(slot) = entry.target {
            self.slots.complete(
                slot,
                Completion::Failed(Failure::ReplyTooLarge { bytes, max }),
                &mut self.wakers,
            );
            // The real code tells the registry whether the server has set a watch, which must be removed again.
            (entry.target, code) = (Target::Discarded, header.err);
        }
        self.on_reply(entry, code, header.zxid, Bytes::new(), now);
        Ok(())
    }

    /// Extends the lease for an acknowledged message, unless the server has no quorum.
    fn prove_alive(&mut self, sent: Instant, now: Instant, committed: bool) {
        if !self.link.read_only {
            self.lease.answered(sent, now, committed);
        }
        if committed {
            self.renewals.committed(sent);
        }
    }

    fn on_confirmation(&mut self, code: ErrorCode, reader: &mut Reader<'_>) -> Result<(), String> {
        let token = reader.i64().map_err(|e| format!("session confirmation: {e}"))?;
        if code == ErrorCode::OK
            && let Some(sent) = self.renewals.confirmed(token, &self.lease)
        {
            self.lease.confirmed(sent);
        }
        Ok(())
    }

    fn on_reply(&mut self, entry: Entry, code: ErrorCode, zxid: Zxid, body: Bytes, now: Instant) {
        let code = crate::error::of_reply(entry.op, code);
        if let Some(registration) = entry.registration {
            let answer = match code {
                ErrorCode::OK => Answer::Ok,
                ErrorCode::NO_NODE => Answer::NoNode,
                _ => Answer::Failed,
            };
            let removal = self.watches.complete(*registration, answer, &mut self.wakers);
            if let Some(removal) = removal {
                self.remove_watch(removal);
            }
        }
        if has_moved(code, entry.op, &body) {
            // This connection can no longer write, and some servers leave it open.
            self.drop_link("session moved to another connection");
        }
        if let Some(metrics) = &self.config.metrics {
            metrics.request(entry.op, Some(code.0), now - entry.since);
        }
        match entry.target {
            Target::Caller(slot) => {
                self.driver.has_served = true;
                self.slots.complete(slot, Completion::Reply { code, zxid, body }, &mut self.wakers);
            }
            Target::Sync(slot) => {
                if code != ErrorCode::OK {
                    self.slots.poison(slot, code);
                }
            }
            Target::Cleanup { item, step } => self.on_cleanup_reply(item, step, code, &body, now),
            Target::SetWatches => {
                if code != ErrorCode::OK {
                    // Reconnect instead of continuing with missing watches.
                    self.watches.sheds_one_shots |= code == ErrorCode::QUOTA_EXCEEDED;
                    self.drop_link(&format!("setWatches: {code}"));
                }
            }
            Target::RemoveWatch => {
                if code == ErrorCode::UNIMPLEMENTED {
                    self.link.cannot_remove_watches = true;
                }
            }
            Target::Lease | Target::Discarded => {}
            Target::Ensemble => self.on_ensemble(code, &body),
            Target::CloseSession => self.on_close_reply(code),
        }
    }

    fn on_event(&mut self, zxid: Zxid, reader: &mut Reader<'_>) -> Result<(), String> {
        let event = WatcherEvent::decode(reader).map_err(|e| format!("watch event: {e}"))?;
        tracing::debug!(name: "zk.watch", path = %event.path, kind = ?event.kind, "event");
        self.watches.event(event.kind, &event.path, zxid, &mut self.wakers);
        if event.path == CONFIG {
            self.read_ensemble();
        }
        if self.watches.events_lost > 0 {
            let lost = std::mem::take(&mut self.watches.events_lost);
            tracing::warn!(path = %event.path, lost, "a watch stream overflowed");
            if let Some(metrics) = &self.config.metrics {
                metrics.events_dropped(lost);
            }
        }
        Ok(())
    }

    /// Reads and watches the ensemble's configuration, if `track_ensemble` is set.
    pub(super) fn read_ensemble(&mut self) {
        if !self.config.track_ensemble {
            return;
        }
        let now = self.enqueue_time();
        let _ = self.outbox.push(OpCode::GetData, Target::Ensemble, None, now, |w| {
            w.put_str(CONFIG);
            w.put_bool(true);
        });
        self.driver.wake();
    }

    fn on_ensemble(&mut self, code: ErrorCode, body: &[u8]) {
        let data = Reader::new(body).buffer().ok().flatten().filter(|_| code == ErrorCode::OK);
        match data.and_then(|data| ensemble::servers(&String::from_utf8_lossy(data), &self.config)) {
            Some(hosts) => self.driver.ensemble = Some(hosts),
            None => tracing::debug!(%code, "no usable client address in the ensemble's configuration"),
        }
    }

    fn on_auth(&mut self, code: ErrorCode) -> Result<(), String> {
        let waiters = match self.credentials.on_reply(code).ok_or("unexpected auth reply")? {
            Ok(waiters) => waiters,
            Err(failure) => {
                self.finish(failure, u64::MAX);
                return Ok(());
            }
        };
        for slot in waiters {
            let completion = Completion::Reply { code, zxid: Zxid::ZERO, body: Bytes::new() };
            self.slots.complete(slot, completion, &mut self.wakers);
        }
        self.announce_if_authenticated();
        Ok(())
    }

    /// Removes a watch from the server, if connected.
    pub(crate) fn remove_watch(&mut self, removal: Removal) {
        if self.is_up() && !self.link.cannot_remove_watches {
            let Removal { path, kind } = removal;
            let target = Target::RemoveWatch;
            let _ = self.outbox.push(OpCode::RemoveWatches, target, None, self.enqueue_time(), |w| {
                w.put_str(&path);
                w.put_int(kind as i32);
            });
            self.driver.wake();
            if *path == *CONFIG {
                // This also removes the client's own configuration watch.
                self.read_ensemble();
            }
        }
    }
}

/// Whether a reply reports SessionMoved, which a delayed handshake of this client can cause. A multi reports
/// it in its first result.
fn has_moved(code: ErrorCode, op: OpCode, body: &[u8]) -> bool {
    /// The header of an error among the results of a multi: type -1, not done, the code.
    const MOVED_IN_MULTI: [u8; 9] = [0xff, 0xff, 0xff, 0xff, 0, 0xff, 0xff, 0xff, 0x8a];
    code == ErrorCode::SESSION_MOVED || op == OpCode::Multi && body.starts_with(&MOVED_IN_MULTI)
}
