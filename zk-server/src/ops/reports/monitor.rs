//! Collects all metrics, for `mntr`, the AdminServer's `monitor` and Prometheus.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use zk_proto::EventType;

use super::{State, stats_with};
use crate::engine::member::{Member, MemberCounts, Serving};
use crate::engine::replica::{HoldOutcome, Replica};
use crate::engine::tree::Tree;
use crate::engine::watch::{WatchTable, WatchTriggerStats};
use crate::engine::zab::PeerState;
use crate::engine::zab::leader::{LeaderStatus, LearnerStatus};
use crate::model::metrics::{Counter, LatencyValue, NamespaceSizes, Snapshot, Summary, SummaryValue};
use crate::model::room::UNLIMITED;
use crate::ops::format::mntr::{
    BUDGET_REFUSALS, Gauges, HELD_CONNECTIONS, HELD_WRITES, Keyed, KeyedValue, LeaderGauges, MntrReport,
    PURGES, QUOTA_EXCEEDED, QuorumGauges,
};
use crate::platform;
use crate::runtime::housekeeping::Housekeeping;

/// Passes the metrics to `format`. Per-namespace metrics reveal znode names, so they need `with_namespaces`.
pub(crate) fn monitor<T>(
    state: &State,
    with_namespaces: bool,
    format: impl FnOnce(&MntrReport<'_>) -> T,
) -> T {
    let mut metrics = state.metrics.snapshot();
    set_watch_counts(&mut metrics, &state.net.shared.watches.lock());
    if let Some(member) = state.core.with_member(Member::status) {
        set_member_counts(&mut metrics, &member.counts);
    } else {
        // A member records this itself, because its tree may be replaced.
        metrics.set_counter(Counter::DigestMismatchesCount, state.net.shared.tree.read().digest_mismatches());
    }
    let server = stats_with(state, metrics.traffic);
    let tree = state.net.shared.tree.read();
    let (ephemerals, approximate_data_size) = (tree.ephemerals_count() as u64, tree.approximate_data_size());
    let known_sessions = tree.session_count();
    let mut keyed = quota_gauges(&tree);
    let sequences = tree.high_sequences_by_namespace().into_iter();
    keyed.extend(sequences.map(|(namespace, next)| number(&namespace, "sequence_number", next.into())));
    drop(tree);
    let (global_sessions, local_sessions) = state.core.with(|replica| {
        set_replica_counts(&mut metrics, &mut keyed, replica);
        let (all, local) = (replica.sessions().len(), replica.sessions().local_len());
        (if replica.decides() { all - local } else { known_sessions }, local)
    });
    keyed.extend(sizes_by_namespace(state));
    if !with_namespaces {
        keyed.clear();
    }
    keyed.extend(learner_metrics(state));
    keyed.extend(state.housekeeping.as_deref().into_iter().flat_map(disk_metrics));
    keyed.extend(budget_metrics(state));
    if state.config.hold_connections {
        keyed.extend(state.core.with_member(|member| hold_metrics(member.replica())).into_iter().flatten());
    }
    // Hold one lock at a time, because client requests need them too.
    let watches = state.net.shared.watches.lock().watch_count() as u64;
    let connection_drop_probability = state.net.throttle.lock().drop_probability();
    let gauges = Gauges {
        ephemerals,
        global_sessions: global_sessions as u64,
        local_sessions: local_sessions as u64,
        watches,
        approximate_data_size,
        auth_failed: state.net.auth_failed.load(Relaxed),
        connection_drop_probability,
        outstanding_tls_handshakes: state.net.handshakes.load(Relaxed) as u64,
        open_file_descriptors: platform::open_file_count().unwrap_or(0),
        max_file_descriptors: platform::open_file_limit().unwrap_or(u64::MAX),
        uptime_ms: state.net.started.elapsed().as_millis() as u64,
    };
    format(&MntrReport { server: &server, metrics: &metrics, gauges, quorum: quorum_gauges(state), keyed })
}

fn number(key: &str, name: &'static str, value: i64) -> Keyed<'static> {
    Keyed { key: key.into(), name, value: KeyedValue::Number(value) }
}

/// Limits and usage of quotas.
fn quota_gauges(tree: &Tree) -> Vec<Keyed<'static>> {
    let quotas = tree.quotas_by_namespace().into_iter();
    let gauges = quotas.flat_map(|(namespace, quota)| {
        [
            ("quota_count_limit_per_namespace", quota.count_limit),
            ("quota_bytes_limit_per_namespace", quota.bytes_limit),
            ("quota_count_usage_per_namespace", quota.count),
            ("quota_bytes_usage_per_namespace", quota.bytes),
        ]
        .map(|(name, value)| number(namespace, name, value))
    });
    gauges.collect()
}

/// Bytes read and written per top-level znode.
fn sizes_by_namespace(state: &State) -> impl Iterator<Item = Keyed<'static>> {
    let mut namespaces = BTreeMap::new();
    state.metrics.add_namespaces_to(&mut namespaces);
    state.net.shared.namespaces.add_to(&mut namespaces);
    let set = |name, sizes: fn(&NamespaceSizes) -> SummaryValue| {
        let used = namespaces.iter().map(move |(key, of)| (key.clone(), sizes(of)));
        let used = used.filter(|(_, sizes)| sizes.count > 0);
        used.map(|(key, sizes)| Keyed { key, name, value: KeyedValue::Summary(sizes) }).collect::<Vec<_>>()
    };
    let read = set("read_per_namespace", |of| of.read);
    read.into_iter().chain(set("write_per_namespace", |of| of.written))
}

/// Usage, limits and refusals of each part of the memory. A limit of 0 means none.
fn budget_metrics(state: &State) -> impl Iterator<Item = Keyed<'static>> {
    const USED: &str = "budget_used_bytes";
    const LIMIT: &str = "budget_limit_bytes";
    let tree_bytes = state.net.shared.tree.read().size();
    let (tree_limit, refusals) = state.core.with(|replica| (replica.tree_limit(), replica.stats().refusals));
    let watches = state.net.shared.watches.lock().usage();
    let (budget, buffers) = (&state.net.budget, &state.net.buffers);
    let limited = |limit: u64| if budget.buffer_bytes.get() == UNLIMITED { 0 } else { limit };
    let write_rate = Some(budget.write_rate.get()).filter(|rate| *rate != UNLIMITED);
    [
        ("buffers", USED, buffers.total()),
        ("buffers", LIMIT, limited(budget.buffers().for_clients())),
        ("buffers", BUDGET_REFUSALS, buffers.shed.load(Relaxed)),
        ("memory", "budget_short", budget.memory_is_short.get().into()),
        ("writes", "budget_bytes_per_second", write_rate.unwrap_or(0)),
        ("containers", "sweep_backlog", state.core.with(Replica::sweep_backlog) as u64),
        ("tree", USED, tree_bytes),
        ("tree", LIMIT, tree_limit.unwrap_or(0)),
        ("tree", BUDGET_REFUSALS, refusals.memory),
        ("disk", BUDGET_REFUSALS, refusals.disk),
        ("watches", USED, watches.bytes),
        ("watches", LIMIT, watches.limits.server.unwrap_or(0)),
        ("watches", BUDGET_REFUSALS, watches.refusals),
        ("session_watches", USED, watches.largest_bytes),
        ("session_watches", LIMIT, watches.limits.session.unwrap_or(0)),
    ]
    .into_iter()
    .map(|(key, name, value)| number(key, name, value as i64))
}

/// What became of the connections and writes that were open when this member lost a leader.
fn hold_metrics(replica: &Replica) -> Vec<Keyed<'static>> {
    let stats = replica.stats();
    let counter = |key, name, count: u64| number(key, name, count as i64);
    let connections = HoldOutcome::ALL
        .map(|(outcome, key)| counter(key, HELD_CONNECTIONS, stats.held.get(&outcome).copied().unwrap_or(0)));
    connections.into_iter().chain([counter("resubmitted", HELD_WRITES, stats.resubmitted)]).collect()
}

/// The space for the snapshots and for the logs, which may be on one volume.
fn disk_metrics(housekeeping: &Housekeeping) -> Vec<Keyed<'static>> {
    let mut metrics = vec![("early", PURGES, housekeeping.early_purges.load(Relaxed))];
    for volume in housekeeping.space.measure() {
        for key in [volume.snapshots.map(|_| "data"), volume.has_logs.then_some("log")].into_iter().flatten()
        {
            metrics.extend([
                (key, "disk_free_bytes", volume.space.free),
                (key, "disk_total_bytes", volume.space.total),
                (key, "disk_reserve_bytes", volume.reserve()),
                (key, "disk_low", u64::from(volume.is_low())),
            ]);
        }
    }
    metrics.into_iter().map(|(key, name, value)| number(key, name, value as i64)).collect()
}

fn learner_metrics(state: &State) -> impl Iterator<Item = Keyed<'static>> {
    state.metrics.learners().into_iter().flat_map(|(id, ack_latency, queue_size)| {
        [
            ("ack_latency", KeyedValue::Latency(ack_latency)),
            ("learner_handler_qp_size", KeyedValue::Summary(queue_size)),
            // The send queue holds bytes without timestamps, so this one is constant.
            ("learner_handler_qp_time_ms", KeyedValue::Latency(LatencyValue::default())),
        ]
        .map(|(name, value)| Keyed { key: id.to_string(), name, value })
    })
}

/// The gauges of an ensemble member; `None` on a standalone server.
fn quorum_gauges(state: &State) -> Option<QuorumGauges> {
    let member = state.core.with_member(Member::status)?;
    let peer_state = match (&member.leading, member.learning) {
        (Some(leading), _) if leading.active => "leading - broadcast".to_owned(),
        (Some(leading), _) if leading.epoch.is_none() => "leading - discovery".to_owned(),
        (Some(_), _) => "leading - synchronization".to_owned(),
        (None, Some(phase)) => {
            let observing = member.state == PeerState::Observing;
            let role = if observing { "observing" } else { "following" };
            let phase = if member.serving == Serving::Yes { "broadcast" } else { phase };
            format!("{role} - {phase}")
        }
        (None, None) => "looking".to_owned(),
    };
    let now_ms = state.core.now().mono_ms;
    let leader = member.leading.as_ref().filter(|leading| leading.active).map(|leading| {
        let count = |wanted: &dyn Fn(&LearnerStatus) -> bool| {
            leading.learners.iter().filter(|learner| wanted(learner)).count() as u64
        };
        LeaderGauges {
            learners: leading.learners.len() as u64,
            synced_followers: count(&|learner| learner.synced && learner.follower),
            synced_non_voting_followers: count(&|l| l.synced && l.follower && !l.voter),
            synced_observers: count(&|learner| learner.synced && !learner.follower),
            pending_syncs: state.core.with_member(Member::pending_syncs).unwrap_or(0),
            leader_uptime_ms: member.leading_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
        }
    });
    let quorum_size = member.voters as u64;
    let observer_master_id = member.master.map(|master| master.0);
    let synced =
        |status: &LeaderStatus| status.learners.iter().filter(|learner| learner.synced).count() as u64;
    let synced_observers = member.observers.as_ref().map(synced);
    Some(QuorumGauges { peer_state, quorum_size, observer_master_id, synced_observers, leader })
}

/// Copies the number of notified watchers per event type.
fn set_watch_counts(metrics: &mut Snapshot, watches: &WatchTable) {
    for (summary, kind) in [
        (Summary::NodeCreatedWatchCount, EventType::NodeCreated),
        (Summary::NodeDeletedWatchCount, EventType::NodeDeleted),
        (Summary::NodeChangedWatchCount, EventType::NodeDataChanged),
        (Summary::NodeChildrenWatchCount, EventType::NodeChildrenChanged),
    ] {
        let WatchTriggerStats { events, watchers, fewest, most } = watches.trigger_stats(kind);
        metrics.set_summary(summary, SummaryValue::new(events, watchers, fewest, most));
    }
}

/// Copies the counters that the member maintains itself.
fn set_member_counts(metrics: &mut Snapshot, counts: &MemberCounts) {
    for (counter, value) in [
        (Counter::LookingCount, counts.searches),
        (Counter::ProposalCount, counts.proposed),
        (Counter::CommitCount, counts.committed),
        (Counter::LearnerProposalReceivedCount, counts.proposals_received),
        (Counter::LearnerCommitReceivedCount, counts.commits_received),
        (Counter::SnapCount, counts.snapshots_sent),
    ] {
        metrics.set_counter(counter, value);
    }
    let [sum, min, max] = [counts.election_ms, counts.election_min_ms, counts.election_max_ms]
        .map(|ms| ms.saturating_mul(1000));
    metrics.set_summary(Summary::ElectionTime, SummaryValue::new(counts.elections, sum, min, max));
}
/// Copies the counters that the replica maintains itself.
fn set_replica_counts(metrics: &mut Snapshot, keyed: &mut Vec<Keyed<'static>>, replica: &Replica) {
    let stats = replica.stats();
    for (counter, value) in [
        (Counter::PrepProcessorRequestQueued, stats.prepared),
        (Counter::RequestCommitQueued, stats.applied),
        (Counter::OutstandingChangesQueued, stats.applied + replica.outstanding()),
        (Counter::OutstandingChangesRemoved, stats.applied),
        (Counter::StaleSessionsExpired, stats.expired_sessions),
    ] {
        metrics.set_counter(counter, value);
    }
    for (namespace, count) in &stats.quota_rejections {
        keyed.push(number(namespace, QUOTA_EXCEEDED, *count as i64));
    }
}
