//! Holds requests until the followers have shown that they are alive.
//!
//! Once a configuration is proposed, every election needs a quorum of it. A follower that has died silently counts as
//! synchronized for up to `syncLimit`, and a configuration that relies on it would stop the ensemble. So the leader first
//! sends a round of PINGs, and counts only those that answer.
//!
//! The request waits here with all that follow it from the same server, as if they were still on their way.
//!
//! A leader that was paused for `leaderTimeout` holds all requests likewise. It has probably been replaced, and any write
//! that it logged would be truncated, which closes the connections of all its clients.

use zk_proto::OpCode;

use super::leading::op_of;
use super::{Input, Member, MemberShell, Now, PeerConn, Phase, ReplicaInput};
use crate::engine::zab::leader::StepDownReason;
use crate::engine::zab::wire::{QuorumPacket, kind};

/// How long the leader waits for a follower that does not answer.
const WAIT_MAX_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct RollCall {
    /// The round of PINGs that the waiting inputs need, and when they go on without it.
    pending: Option<(u64, u64)>,
    inputs: Vec<Input>,
    /// The origins of those inputs; `None` is this server.
    origins: Vec<Option<PeerConn>>,
    follows_pause: bool,
    /// When the last pause was noticed. Each gets one roll call, although that may end before the next tick.
    resumed_ms: u64,
}

impl Member {
    /// Keeps the part of an input that must wait for a roll call, and returns the rest.
    pub(super) fn defer_for_roll_call(&mut self, now: Now, input: Input) -> Option<Input> {
        let (Phase::Leading(leader), call) = (&mut self.phase, &mut self.roll_call) else {
            return Some(input);
        };
        if !leader.is_active() {
            return Some(input);
        }
        let silent_ms =
            now.mono_ms.saturating_sub(self.ticked_ms.max(call.resumed_ms)) + leader.ping_interval_ms();
        if !call.follows_pause && leader.timeout_ms().is_some_and(|ms| silent_ms >= u64::from(ms)) {
            (call.follows_pause, call.resumed_ms) = (true, now.mono_ms);
            call.origins = self.links.conns().map(Some).chain([None]).collect();
            call.pending = Some((leader.start_roll_call(), now.mono_ms + WAIT_MAX_MS));
        }
        if !self.options.leader.reconfig_enabled && !call.follows_pause {
            return Some(input);
        }
        let is_reconfig =
            |packet: &QuorumPacket| packet.kind == kind::REQUEST && op_of(packet) == Some(OpCode::Reconfig);
        let (origin, asks) = match &input {
            Input::Replica(ReplicaInput::Submit(submission)) => (None, submission.asks_for(OpCode::Reconfig)),
            Input::Packets { conn, packets } => (Some(*conn), packets.iter().any(is_reconfig)),
            _ => return Some(input),
        };
        if !call.origins.contains(&origin) {
            if !asks {
                return Some(input);
            }
            call.origins.push(origin);
        }
        if asks {
            let deadline_ms = call.pending.map_or(now.mono_ms + WAIT_MAX_MS, |(_, deadline_ms)| deadline_ms);
            call.pending = Some((leader.start_roll_call(), deadline_ms));
        }
        let Input::Packets { conn, packets } = input else {
            call.inputs.push(input);
            return None;
        };
        let (packets, later) =
            packets.into_iter().partition(|packet| matches!(packet.kind, kind::ACK | kind::PING));
        call.inputs.push(Input::Packets { conn, packets: later });
        Some(Input::Packets { conn, packets })
    }

    /// Processes the waiting inputs once all followers have answered, the time is up, or this server no longer leads.
    pub(super) fn finish_roll_call(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let Some((round, deadline_ms)) = self.roll_call.pending else { return };
        if let Phase::Leading(leader) = &mut self.phase
            && self.roll_call.follows_pause
            && !leader.quorum_is_connected()
        {
            let mut out = Vec::new();
            leader.step_down(StepDownReason::LostQuorum, &mut out);
            self.run_leader(now, out, shell);
        }
        let leads = match &self.phase {
            Phase::Leading(leader) if now.mono_ms < deadline_ms && !leader.have_all_answered(round) => return,
            phase => matches!(phase, Phase::Leading(_)),
        };
        let ended = RollCall { resumed_ms: self.roll_call.resumed_ms, ..RollCall::default() };
        for input in std::mem::replace(&mut self.roll_call, ended).inputs {
            // The connections of the former role are closed.
            if leads || !matches!(input, Input::Packets { .. }) {
                self.process(now, input, shell);
            }
        }
    }
}
