//! Connecting and agreeing on the epoch: FOLLOWERINFO, LEADERINFO, ACKEPOCH.

use zk_proto::Zxid;

use super::{Learner, Output, Phase, Reason, Role};
use crate::engine::zab::wire::{LearnerInfo, ToLeader, ToLearner};
use crate::engine::zab::{Epoch, PeerConn};

/// The last zxid reported by a server that has lost its data.
const NO_HISTORY: Zxid = Zxid(-1);

impl Learner {
    /// The connection to the leader is up (authenticated and encrypted as configured).
    pub fn connected(&mut self, now_ms: u64, conn: PeerConn, out: &mut Vec<Output>) {
        if self.phase != Phase::Dialing {
            out.push(Output::Close(conn));
            return;
        }
        self.conn = Some(conn);
        self.heard_ms = now_ms;
        self.phase = Phase::Discovery;
        let info = LearnerInfo::new(self.epochs.accepted, self.me, self.ensemble.version);
        let hello = match self.role {
            Role::Follower | Role::NonVoting => ToLeader::FollowerInfo(info),
            Role::Observer => ToLeader::ObserverInfo(info),
        };
        if let Some(offer) = &self.offer {
            let (mut plain, mut bytes) = (Vec::new(), Vec::new());
            hello.encode(&mut plain);
            offer.append_with(&plain, &mut bytes);
            out.push(Output::Send { conn, bytes });
        } else {
            self.send([hello], out);
        }
    }

    pub(super) fn discovery_packet(&mut self, packet: ToLearner, out: &mut Vec<Output>) {
        let ToLearner::LeaderInfo { epoch } = packet else {
            // Leaders older than 3.4 skip the epoch handshake and cannot be followed safely.
            return self.unexpected(&packet, out);
        };
        let accepted = self.epochs.accepted;
        if epoch < accepted {
            // This server accepted an epoch that failed or will fail, and cannot rejoin until a higher one
            // starts. An uncounted ACKEPOCH prompts the leader to start one. Skip it if the current epoch is
            // higher too: that history belongs to another ensemble and must not trigger an election.
            if self.epochs.current <= epoch {
                self.ack_epoch(None, out);
            }
            return self.end(Reason::OldEpoch { accepted, found: epoch }, out);
        }
        self.epoch = epoch;
        if epoch > accepted {
            self.phase = Phase::Accepting;
            out.push(Output::WriteAccepted(epoch));
        } else {
            self.ack_epoch(None, out);
        }
    }

    /// Completes [`Output::WriteAccepted`] and sends ACKEPOCH.
    pub fn accepted_written(&mut self, now_ms: u64, epoch: Epoch, out: &mut Vec<Output>) {
        if self.phase != Phase::Accepting || epoch != self.epoch {
            return;
        }
        self.heard_ms = now_ms;
        self.epochs.accepted = epoch;
        self.ack_epoch(Some(self.epochs.current), out);
    }

    /// Sends ACKEPOCH. `current` is `None` if the epoch was accepted earlier; the leader then neither
    /// compares nor counts this server.
    fn ack_epoch(&mut self, current: Option<Epoch>, out: &mut Vec<Output>) {
        // The leader compares the histories of the servers that it counts, so only an uncounted server may
        // understate its last zxid.
        self.asked_snapshot = self.retry_state.ask_snapshot && current.is_none();
        let last = match self.asked_snapshot {
            // As sent by an Apache server without a database: it is never counted and yields a snapshot.
            _ if self.damaged => NO_HISTORY,
            true => Zxid::ZERO,
            false => self.last,
        };
        self.phase = Phase::Transfer;
        self.send([ToLeader::AckEpoch { last, current }], out);
    }
}
