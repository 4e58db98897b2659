//! The administrative command `activity`: merges the summaries of the I/O threads with the watch table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zk_proto::SessionId;

use super::sessions;
use super::visibility::Viewer;
use super::{Refusal, arguments};
use crate::model::activity::{Counts, DEPTH_MAX, Excess, Notable, Operation, ShortPath, Summary};
use crate::net::{AdminRequest, Command};
use crate::ops::reports;
use crate::runtime::state::State;

/// Each table has this many of the highest rows by each measure.
const ROWS_PER_MEASURE: usize = 200;
/// Maximum length of the lists of slow and of large requests.
const NOTABLE_MAX: usize = 100;

#[derive(Deserialize)]
struct Arguments {
    /// The number of names in a path prefix.
    depth: usize,
}

/// Rates per second, and the current number of watches.
#[derive(Clone, Copy, Default, Serialize)]
struct Load {
    requests: f64,
    writes: f64,
    bytes_in: f64,
    bytes_out: f64,
    events: f64,
    watches: usize,
}

impl Load {
    fn add_counts(&mut self, counts: Counts, window_ms: u64) {
        // A server that has just started would report absurd rates.
        let rate = |count: u64| count as f64 * 1000.0 / window_ms.max(1000) as f64;
        self.requests += rate(counts.requests);
        self.writes += rate(counts.writes);
        self.bytes_in += rate(counts.received);
        self.bytes_out += rate(counts.sent);
        self.events += rate(counts.events);
    }

    fn add(&mut self, other: Load) {
        self.requests += other.requests;
        self.writes += other.writes;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.events += other.events;
        self.watches += other.watches;
    }
}

#[derive(Default)]
struct Tables {
    total: Load,
    sessions: BTreeMap<SessionId, Load>,
    hosts: BTreeMap<IpAddr, Load>,
    prefixes: HashMap<ShortPath, Load>,
    addresses: HashMap<SessionId, SocketAddr>,
    examples: HashMap<SessionId, Operation>,
}

impl Tables {
    fn add(&mut self, summary: &Summary) {
        let window_ms = summary.window_ms;
        self.total.add_counts(summary.total, window_ms);
        for (client, counts, example) in &summary.sessions {
            self.sessions.entry(client.session).or_default().add_counts(*counts, window_ms);
            self.addresses.insert(client.session, client.remote);
            self.examples.extend(example.map(|example| (client.session, example)));
        }
        for (host, counts) in &summary.hosts {
            self.hosts.entry(*host).or_default().add_counts(*counts, window_ms);
        }
        for (prefix, counts) in &summary.prefixes {
            self.prefixes.entry(*prefix).or_default().add_counts(*counts, window_ms);
        }
    }
}

pub(super) fn report(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let Arguments { depth } = arguments(request)?;
    if !(1..=DEPTH_MAX).contains(&depth) {
        return Err(Refusal::BadArguments(format!("the depth must be from 1 to {DEPTH_MAX}")));
    }
    let viewer = Viewer::new(state, request);
    let shared = &state.net.shared;
    let summaries = reports::collect(state, |to| Command::Activity { depth, to });
    let mut tables = Tables::default();
    summaries.iter().for_each(|summary| tables.add(summary));

    let connections = sessions::connections(state);
    for (session, (report, watches)) in connections.iter().filter(|(_, (_, watches))| *watches > 0) {
        tables.total.watches += watches;
        tables.sessions.entry(*session).or_default().watches += watches;
        tables.hosts.entry(report.stats.remote.ip()).or_default().watches += watches;
    }
    let watches_sampled = viewer.sees_paths && {
        let tree = shared.tree.read();
        let count = |path: &str, watches| {
            tables.prefixes.entry(ShortPath::new(path.as_bytes()).prefix(depth)).or_default().watches +=
                watches;
        };
        shared.watches.lock().sample_paths(|node| tree.path(node), count)
    };

    let visible = |path: &ShortPath| viewer.path(&shared.tree.read(), path.text()?);
    let mut prefixes: BTreeMap<String, Load> = BTreeMap::new();
    for (prefix, load) in tables.prefixes.iter().filter_map(|(prefix, load)| Some((visible(prefix)?, load))) {
        prefixes.entry(prefix).or_default().add(*load);
    }
    let (prefix_rows, host_rows) = (busiest(&prefixes), busiest(&tables.hosts));
    // The client adds up the rows of all members, so an omitted row makes its sums inexact.
    let omitted = prefix_rows.len() < prefixes.len() || host_rows.len() < tables.hosts.len();
    let session_rows = busiest(&tables.sessions).into_iter().map(|(session, load)| {
        let connection = connections.get(session).map(|(report, _)| report);
        let example = tables.examples.get(session);
        json!({
            "session": session.to_string(),
            "address": connection.map(|report| &report.stats.remote).or(tables.addresses.get(session)),
            "connected": connection.is_some(),
            "identities": connection.and_then(|report| viewer.brief_identities(&report.auth)),
            "operation": example.map(|example| example.op.name()),
            "path": example.and_then(|example| visible(&example.path)),
            "load": load,
        })
    });
    let now_ms = state.core.now().mono_ms;
    let notable = |list: fn(&Summary) -> &[Notable]| {
        let mut entries: Vec<_> = summaries.iter().flat_map(list).collect();
        entries.sort_by_key(|entry| Reverse(entry.at_ms));
        let rows = entries.into_iter().take(NOTABLE_MAX).map(|entry| {
            let amount = |excess| (entry.excess == excess).then_some(entry.amount);
            json!({
                "age_ms": now_ms.saturating_sub(entry.at_ms),
                "session": entry.client.session.to_string(),
                "address": entry.client.remote,
                "operation": entry.operation.map(|operation| operation.op.name()),
                "path": entry.operation.and_then(|operation| visible(&operation.path)),
                "count": entry.count,
                "latency_ms": amount(Excess::LatencyUs).map(|us| us as f64 / 1000.0),
                "request_bytes": amount(Excess::RequestBytes),
                "reply_bytes": amount(Excess::ReplyBytes),
            })
        });
        rows.collect::<Vec<_>>()
    };
    let row = |name: String, load: &Load| json!({ "name": name, "load": load });
    Ok(json!({
        "enabled": state.config.activity_enabled,
        "window_ms": summaries.iter().map(|summary| summary.window_ms).max(),
        "rates_estimated": omitted || summaries.iter().any(|summary| summary.estimated),
        "watches_estimated": omitted || watches_sampled,
        "paths_visible": viewer.sees_paths,
        "connections": connections.len(),
        "total": tables.total,
        "sessions": session_rows.collect::<Vec<_>>(),
        "hosts": host_rows.into_iter().map(|(host, load)| row(host.to_string(), load)).collect::<Vec<_>>(),
        "prefixes": prefix_rows.into_iter().map(|(path, load)| row(path.clone(), load)).collect::<Vec<_>>(),
        "slow": notable(|summary| &summary.slow),
        "large": notable(|summary| &summary.large),
    }))
}

/// The rows that are among the highest by any measure, in key order.
fn busiest<K>(table: &BTreeMap<K, Load>) -> Vec<(&K, &Load)> {
    let measures: [fn(&Load) -> f64; 5] = [
        |load| load.requests,
        |load| load.writes,
        |load| load.bytes_in + load.bytes_out,
        |load| load.events,
        |load| load.watches as f64,
    ];
    let rows: Vec<_> = table.iter().collect();
    let mut chosen = BTreeSet::new();
    for measure in measures {
        let mut order: Vec<_> = (0..rows.len()).filter(|&index| measure(rows[index].1) > 0.0).collect();
        order.sort_by(|&a, &b| measure(rows[b].1).total_cmp(&measure(rows[a].1)));
        chosen.extend(order.into_iter().take(ROWS_PER_MEASURE));
    }
    chosen.into_iter().map(|index| rows[index]).collect()
}
