//! Drives the election and its connections, and routes connection events to the current role.

use std::collections::BTreeMap;
use std::net::IpAddr;

use zk_proto::Zxid;

use super::candidates::Candidates;
use super::impasse::Impasse;
use super::warnings::ElectionWarnings;
use super::{Dial, Member, MemberOptions, MemberShell, Now, PeerPort, Phase};
use crate::engine::zab::election::{self, ConnOutput, ConnTable, Election, Vote};
use crate::engine::zab::wire::Notification;
use crate::engine::zab::{PeerConn, PeerState, ServerId};
use crate::model::membership::HostPort;

/// For how many ticks an election redials without backoff. By then, the longest session of the default limits has expired.
const REDIAL_TICKS: u64 = 20;

/// How often a leader without a quorum repeats that it leads.
const ANNOUNCEMENT_INTERVAL_MS: u64 = 1000;

/// The election, its connections, and what this server knows of the other voters.
#[derive(Debug)]
pub(super) struct Voting {
    pub connections: ConnTable,
    pub election: Election,
    /// The latest notification from each server that arrived while this server was stepping down.
    pub deferred: BTreeMap<ServerId, Notification>,
    pub candidates: Candidates,
    pub impasse: Impasse,
    /// The leader that this server has just lost, whose vote the next election does not wait for.
    pub lost_leader: Option<ServerId>,
    pub warnings: ElectionWarnings,
    /// The earliest time for the next [redial](Member::redial_voters).
    redial_ms: u64,
    /// When this server last [announced](Member::announce_leadership) that it leads.
    announced_ms: u64,
}

impl Voting {
    pub fn new(options: &MemberOptions) -> Self {
        let (deferred, candidates, lost_leader, warnings) = Default::default();
        let connections = ConnTable::new(options.connections.clone());
        let election = Election::new(options.me, options.election.clone());
        Voting {
            connections,
            election,
            deferred,
            candidates,
            lost_leader,
            warnings,
            impasse: Impasse::default(),
            redial_ms: 0,
            announced_ms: 0,
        }
    }
}

impl Member {
    /// Starts an election. No client is being served, and the tree matches the disk.
    pub(super) fn start_election(&mut self, now: Now, shell: &mut dyn MemberShell) {
        self.phase = Phase::Looking(now.mono_ms);
        self.abandon_succession(shell);
        self.voting.candidates.election_started(now.mono_ms);
        self.metrics.election_started();
        tracing::info!(myid = %self.options.me, epoch = %self.epochs.current, last_zxid = %self.replica.last_zxid(), "LOOKING: starting leader election");
        self.update_election_connections(now, shell);
        self.end_bootstrap_wait();
        self.review_suspicion();
        self.voting.warnings.heard(self.options.me, !self.abstains());
        self.voting.election.set_empty(self.data.empty_voters.is_some());
        let start = election::Start {
            // In Apache's protocol, zxid -1 marks a vote that must not count.
            last_zxid: if self.abstains() { Zxid(-1) } else { self.replica.last_zxid() },
            current_epoch: self.epochs.current,
            committed: self.configs.committed().clone(),
            last_seen: self.configs.last_seen(),
            peer_type: self.options.peer_type,
        };
        self.drive_election(now, shell, |election, out| election.start(now.mono_ms, start, out));
        if let Some(leader) = self.voting.lost_leader.take() {
            self.drive_election(now, shell, |election, out| election.unreachable(now.mono_ms, leader, out));
        }
        for (from, notification) in std::mem::take(&mut self.voting.deferred) {
            self.drive_election(now, shell, |election, out| {
                election.notification(now.mono_ms, from, notification, out)
            });
        }
    }

    /// Restores the connections of an election sooner than the backoff of its votes would. With `leaderTimeout`, a short
    /// network outage starts an election, which must end before the holders' leases do.
    pub(super) fn redial_voters(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let (&Phase::Looking(since_ms), Some(timeout_ms)) = (&self.phase, self.notice.timeout_ms) else {
            return;
        };
        let until_ms = since_ms + REDIAL_TICKS * self.options.leader.tick_ms;
        let pause_ms = u64::from(timeout_ms.min(super::RETRY_MAX_MS)) / 4;
        if (self.voting.redial_ms.max(since_ms + pause_ms)..until_ms).contains(&now.mono_ms) {
            self.voting.redial_ms = now.mono_ms + pause_ms;
            self.drive_connections(now, shell, ConnTable::redial);
        }
    }

    /// Tells the other voters that this server leads.
    pub(super) fn announce_leadership(&mut self, now: Now, shell: &mut dyn MemberShell) {
        self.voting.announced_ms = now.mono_ms;
        self.drive_election(now, shell, |election, out| election.announce(out));
    }

    /// A rival ignores an announcement while it counts on its own voters, and they may leave it at any time.
    pub(super) fn repeat_announcement(&mut self, now: Now, shell: &mut dyn MemberShell) {
        if matches!(&self.phase, Phase::Leading(leader) if leader.awaits_quorum())
            && now.mono_ms >= self.voting.announced_ms + ANNOUNCEMENT_INTERVAL_MS
        {
            self.announce_leadership(now, shell);
        }
    }

    /// Gives the election one input, and executes its outputs.
    pub(super) fn drive_election(
        &mut self,
        now: Now,
        shell: &mut dyn MemberShell,
        step: impl FnOnce(&mut Election, &mut Vec<election::Output>),
    ) {
        let mut out = Vec::new();
        step(&mut self.voting.election, &mut out);
        self.run_election(now, out, shell);
    }

    fn run_election(&mut self, now: Now, out: Vec<election::Output>, shell: &mut dyn MemberShell) {
        for output in out {
            match output {
                election::Output::Send { to, notification } => {
                    let report = self.digest_report_for(to);
                    self.drive_connections(now, shell, |table, out| {
                        table.send_with(to, &notification, report.as_ref(), out)
                    });
                }
                election::Output::Decided { leader, state } => {
                    self.voting.connections.forget_votes();
                    if let Phase::Looking(since_ms) = self.phase {
                        let took_ms = now.mono_ms.saturating_sub(since_ms);
                        tracing::info!(%leader, took_ms, "leader election finished");
                        if state != PeerState::Observing {
                            self.metrics.election_finished(took_ms);
                        }
                    }
                    if state == PeerState::Following {
                        self.voting.candidates.elected(now.mono_ms, leader);
                    }
                    // An observer may have to try several observer masters.
                    let dials_leader = state == PeerState::Following
                        || state == PeerState::Observing && self.options.observer_master_port.is_none();
                    if dials_leader {
                        let dial_ms = now.mono_ms + self.options.learner.dial_delay_ms;
                        self.voting.candidates.await_answer(dial_ms, leader, self.notice.timeout_ms);
                    }
                    self.retry_state = self.retry_state.after_election();
                    self.retry_state.ask_snapshot |= self.aside.wants_snapshot;
                    self.aside.end_wait();
                    self.enter_role(now, state, leader, shell);
                }
                election::Output::Gossip(ensemble) => self.activate_config(now, ensemble, shell),
                election::Output::VoterLooking(voter) => {
                    if let Phase::Leading(leader) = &mut self.phase {
                        let mut out = Vec::new();
                        leader.looking(now.mono_ms, voter, &mut out);
                        self.run_leader(now, out, shell);
                    }
                }
            }
        }
    }

    /// Gives the election connections one input, and executes their outputs.
    pub(super) fn drive_connections(
        &mut self,
        now: Now,
        shell: &mut dyn MemberShell,
        step: impl FnOnce(&mut ConnTable, &mut Vec<ConnOutput>),
    ) {
        let mut out = Vec::new();
        step(&mut self.voting.connections, &mut out);
        self.run_connections(now, out, shell);
    }

    fn run_connections(&mut self, now: Now, out: Vec<ConnOutput>, shell: &mut dyn MemberShell) {
        for output in out {
            match output {
                ConnOutput::Dial { to, address } => {
                    let configured = self.configs.addresses(to, PeerPort::Election);
                    let advertised =
                        address.map(|at| vec![HostPort { host: at.ip().to_string(), port: at.port() }]);
                    match (advertised, configured.first()) {
                        // The peer's certificate is issued for its configured host name.
                        (Some(advertised), Some(known)) => {
                            shell.dial_verified(Dial::Election(to), advertised, known.host.clone())
                        }
                        (advertised, _) => shell.dial(Dial::Election(to), advertised.unwrap_or(configured)),
                    }
                }
                ConnOutput::Write { conn, bytes } => {
                    shell.send(conn, bytes.to_vec());
                    // The shell buffers what the socket does not accept; notifications are few and small.
                    self.drive_connections(now, shell, |table, out| table.written(conn, out));
                }
                ConnOutput::Close { conn, reason } if reason.is_fault() => {
                    shell.reject(conn, &reason.to_string());
                }
                ConnOutput::Close { conn, reason } => shell.close(conn, &reason.to_string()),
                // A former leader that is waiting for its disk would still reply LEADING, and the other
                // servers would try to rejoin it.
                ConnOutput::Deliver { from, notification }
                    if matches!(self.phase, Phase::Stopping(_))
                        && self.voting.election.state() == PeerState::Leading =>
                {
                    self.voting.deferred.insert(from, notification);
                }
                ConnOutput::Deliver { from, notification }
                    if self.should_yield_to(now, from, &notification) =>
                {
                    tracing::warn!(server = %from, "no quorum has reached this server's quorum port; voting for a voter with the same history");
                    // A higher zxid outweighs the server IDs.
                    self.voting.election.prefer(Vote {
                        peer_epoch: notification.peer_epoch,
                        zxid: notification.zxid + 1,
                        leader: from.0,
                    });
                    self.voting.deferred.insert(from, notification);
                    self.stop_for_election(now, shell);
                }
                ConnOutput::Deliver { from, notification } => {
                    self.note_challenger(from, &notification);
                    if !self.note_difference(now, from, shell) || self.end_impasse(now, shell) {
                        self.voting.deferred.insert(from, notification);
                        continue;
                    }
                    if self.configs.all().any(|config| config.is_voter(from)) {
                        self.voting.warnings.heard(from, notification.zxid != -1);
                    }
                    self.note_empty_voter(now, from, &notification, shell);
                    let is_voter = self.configs.committed().is_voter(from);
                    if is_voter {
                        self.note_voters_config(from, &notification);
                    }
                    if is_voter && notification.state == PeerState::Leading {
                        self.leader_announced(now, from, &notification, shell);
                    }
                    if is_voter && notification.state == PeerState::Looking {
                        self.snapshot_guard = Default::default();
                        self.leave_looking_leader(now, from, &notification, shell);
                    }
                    let mut out = Vec::new();
                    if is_voter && self.voting.candidates.heard(now.mono_ms, from, &notification) {
                        self.voting.election.repeat_vote(from, &mut out);
                    }
                    let is_looking = matches!(self.phase, Phase::Looking(_));
                    if is_looking && self.is_passed_over(now, ServerId(notification.leader)) {
                        self.voting.election.withdraw(now.mono_ms, from, &mut out);
                    } else if !(is_looking && self.aside.ignores(notification.state)) {
                        self.voting.election.notification(now.mono_ms, from, notification, &mut out);
                    }
                    self.run_election(now, out, shell);
                }
            }
        }
    }

    /// Whether this server won an election but seems unreachable, and the sender is looking again and could lead as well.
    /// This server would otherwise win every election for whose quorum it is needed.
    fn should_yield_to(&self, now: Now, from: ServerId, vote: &Notification) -> bool {
        let config = self.configs.committed();
        matches!(&self.phase, Phase::Leading(leader) if leader.is_unreached(now.mono_ms))
            && (vote.state, vote.leader) == (PeerState::Looking, from.0)
            && (vote.peer_epoch, vote.zxid) == (i64::from(self.epochs.current.0), self.replica.last_zxid().0)
            && config.is_voter(from)
            && config.weight(from) > 0
    }

    /// Whether a candidate has failed to lead, and the other voters can do without it.
    fn is_passed_over(&self, now: Now, candidate: ServerId) -> bool {
        let has_failed = |server| self.voting.candidates.has_failed(now.mono_ms, server);
        has_failed(candidate) && self.is_connected_to_quorum(|voter| !has_failed(voter))
    }

    /// Starts a new round if this server's vote is for a candidate that it now passes over, or if passing over has not
    /// helped. The other voters then repeat the votes that were ignored.
    pub(super) fn reconsider_failed_leaders(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let Phase::Looking(since_ms) = self.phase else { return };
        let candidate = ServerId(self.voting.election.vote().leader);
        if self.voting.candidates.is_stalled(now.mono_ms, since_ms) {
            self.voting.candidates.give_another_chance();
            self.start_election(now, shell);
        } else if self.is_passed_over(now, candidate) {
            tracing::warn!(%candidate, "the best candidate does not answer on its quorum port; electing another");
            self.start_election(now, shell);
        }
    }

    /// Whether this server and the `counted` voters with which it has an election connection form a quorum.
    pub(crate) fn is_connected_to_quorum(&self, counted: impl Fn(ServerId) -> bool) -> bool {
        let voters = self.voting.connections.connected().filter(|voter| counted(*voter));
        self.configs.committed().is_quorum(&voters.chain([self.options.me]).collect())
    }

    /// Stops waiting for an elected leader that has begun another election. All its voters do so at the same time. By their
    /// own timers, each might pass it over only while the others wait for it.
    fn leave_looking_leader(
        &mut self,
        now: Now,
        from: ServerId,
        vote: &Notification,
        shell: &mut dyn MemberShell,
    ) {
        if let Phase::Learning(learner) = &mut self.phase
            && learner.leader() == from
            && !learner.has_heard_leader()
            && self.voting.election.is_superseded_by(vote)
        {
            let mut out = Vec::new();
            learner.give_up(&mut out);
            self.run_learner(now, out, shell);
        }
    }

    /// Reacts to a server that reports that it leads.
    fn leader_announced(
        &mut self,
        now: Now,
        from: ServerId,
        announcement: &Notification,
        shell: &mut dyn MemberShell,
    ) {
        let is_better = self.voting.election.is_outvoted_by(announcement);
        let deserves_vote = is_better && !self.is_passed_over(now, from);
        match &mut self.phase {
            Phase::Looking(_) => self.check_leaders_config(now, from, announcement),
            Phase::Learning(learner) if learner.leader() == from => {
                let mut out = Vec::new();
                learner.leader_listens(now.mono_ms, &mut out);
                self.run_learner(now, out, shell);
            }
            // The other voters have given up on this server's leader.
            Phase::Learning(learner)
                if !learner.has_heard_leader() && announcement.round > self.voting.election.round() =>
            {
                let mut out = Vec::new();
                learner.give_up(&mut out);
                self.run_learner(now, out, shell);
            }
            // A better candidate appeared just after this server had counted the votes, or its voters could not reach it.
            // Or they have left it, and if they have restarted since, their rounds say nothing.
            Phase::Leading(leader)
                if is_better || leader.is_deserted() || announcement.round > self.voting.election.round() =>
            {
                let mut out = Vec::new();
                leader.outvoted(from, &mut out);
                // Voters that run Apache or an earlier release follow no winner whose quorum they cannot count.
                // They would let a vote for itself win the next round, and the two would depose each other for ever.
                if !out.is_empty() && deserves_vote {
                    let &Notification { peer_epoch, zxid, leader, .. } = announcement;
                    self.voting.election.prefer(Vote { peer_epoch, zxid, leader });
                }
                self.run_leader(now, out, shell);
            }
            _ => {}
        }
    }

    pub(super) fn dialed(
        &mut self,
        now: Now,
        dial: Dial,
        result: Result<(PeerConn, IpAddr), String>,
        shell: &mut dyn MemberShell,
    ) {
        match (dial, result) {
            (Dial::Election(to), Ok((conn, remote))) => {
                self.drive_connections(now, shell, |table, out| table.dialed(conn, to, remote, out));
            }
            (Dial::Election(to), Err(error)) => {
                let addresses = self.configs.addresses(to, PeerPort::Election);
                self.voting.warnings.dial_failed(now.mono_ms, to, &addresses, &error);
                self.voting.connections.dial_failed(to);
                self.drive_election(now, shell, |election, out| election.unreachable(now.mono_ms, to, out));
            }
            (Dial::Leader(leader), result) => match &mut self.phase {
                Phase::Learning(learner) if learner.leader() == leader => {
                    let mut out = Vec::new();
                    match result {
                        Ok((conn, _)) => {
                            self.links.insert(conn);
                            self.connector.dialed(None);
                            self.metrics.sync_started(now);
                            learner.connected(now.mono_ms, conn, &mut out);
                        }
                        Err(error) => {
                            tracing::debug!(%leader, %error, "cannot connect to the leader");
                            self.connector.dialed(Some(error));
                            learner.dial_failed(now.mono_ms, &mut out);
                        }
                    }
                    self.run_learner(now, out, shell);
                }
                _ => {
                    if let Ok((conn, _)) = result {
                        shell.close(conn, "stopped following this leader");
                    }
                }
            },
        }
    }

    pub(super) fn closed(&mut self, now: Now, conn: PeerConn, shell: &mut dyn MemberShell) {
        if !self.links.remove(conn) {
            self.voting.connections.closed(conn);
            return;
        }
        match &mut self.phase {
            Phase::Leading(leader) => {
                let mut out = Vec::new();
                if let Some(server) = leader.member_id(conn) {
                    tracing::warn!(%server, "learner disconnected");
                }
                leader.closed(conn, &mut out);
                self.run_leader(now, out, shell);
            }
            Phase::Learning(learner) => {
                let (mut out, mut served) = (Vec::new(), Vec::new());
                learner.closed(conn, &mut out);
                if let Some(master) = &mut self.observers {
                    master.closed(conn, &mut served);
                }
                self.run_learner(now, out, shell);
                self.run_master(now, served, shell);
            }
            Phase::New | Phase::Looking(_) | Phase::Stopping(_) => {}
        }
    }
}
