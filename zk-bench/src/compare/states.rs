//! Benchmarks of memory, start time and snapshots. Each round uses a fresh server.

use std::time::Duration;

use serde_json::json;

use super::metrics::Benchmark::{self, *};
use super::turn::{Turn, detail};
use super::{SESSION_TIMEOUT_MS, Scale};
use crate::engine::Pace;
use crate::error::{Error, Result};
use crate::server::Server;
use crate::space::Space;
use crate::swarm::Swarm;
use crate::target::Target;
use crate::workload::Workload;
use crate::{hold, snapshot};

const MEGABYTE: f64 = 1_000_000.0;

pub fn start(turn: &mut Turn<'_>) -> Result<()> {
    let elapsed = Server::new(&turn.definition(), turn.comparison.dir.as_deref())?.start()?;
    turn.record(Start, "start", elapsed.as_secs_f64() * 1000.0, json!(null))
}

/// Opens sessions and records the memory per session.
fn open_sessions(
    turn: &mut Turn<'_>,
    server: &Server,
    benchmark: Benchmark,
    sessions: usize,
) -> Result<Swarm> {
    // Excludes the one-time cost of the first sessions, such as class loading. They stay open, so that the
    // measured sessions cannot reuse their memory.
    let mut first = Swarm::open(server.address(), sessions / 10, SESSION_TIMEOUT_MS)?;
    let before = server.live_memory()?;
    let swarm = Swarm::open(server.address(), sessions, SESSION_TIMEOUT_MS)?;
    let after = server.live_memory()?;
    first.pump(Duration::ZERO, |_, _, _| {})?;
    if first.closed() > 0 {
        return Err(Error::Closed("measuring session memory"));
    }
    first.close();
    if turn.wants(benchmark) {
        let bytes = (after as f64 - before as f64) / sessions as f64;
        turn.record(
            benchmark,
            "bytes",
            bytes,
            json!({ "sessions": sessions, "before": before, "after": after }),
        )?;
    }
    Ok(swarm)
}

pub fn tls_sessions(turn: &mut Turn<'_>) -> Result<()> {
    let server = turn.fresh_server(&turn.definition().with_tls()?)?;
    open_sessions(turn, &server, TlsMemory, turn.scale().sessions_tls).map(drop)
}

pub fn idle_sessions(turn: &mut Turn<'_>) -> Result<()> {
    let server = turn.fresh_server(&turn.definition())?;
    let Scale { sessions, idle, .. } = turn.scale();
    let mut swarm = open_sessions(turn, &server, SessionMemory, sessions)?;
    if turn.wants(IdleCpu) {
        let held = hold::idle(&mut swarm, idle, Duration::from_secs(4), server.pid())?;
        turn.add_faults(&held.faults);
        let detail = json!({ "sessions": sessions, "ping": held.pings.summary() });
        turn.record(IdleCpu, "cores", held.cores.unwrap_or(f64::NAN), detail)?;
    }
    Ok(())
}

/// Holds as many sessions as the limit on open files allows, and reports that number.
pub fn many_sessions(turn: &mut Turn<'_>) -> Result<()> {
    let server = turn.fresh_server(&turn.definition())?;
    let sessions = hold::sessions_possible(turn.scale().sessions_many);
    let mut swarm = Swarm::open(server.address(), sessions, SESSION_TIMEOUT_MS)?;
    let held = hold::idle(&mut swarm, turn.scale().idle, Duration::from_secs(10), server.pid())?;
    turn.add_faults(&held.faults);
    let note = format!("Many idle sessions: {sessions}");
    let detail = json!({ "sessions": sessions, "ping": held.pings.summary(), "note": note });
    turn.record(ManySessions, "cores", held.cores.unwrap_or(f64::NAN), detail.clone())?;
    turn.record(ManySessions, "rss", server.live_memory()? as f64 / MEGABYTE, detail)
}

pub fn watches(turn: &mut Turn<'_>) -> Result<()> {
    let server = turn.fresh_server(&turn.definition())?;
    let address = server.address();
    let (sessions, keys) = turn.scale().watching;
    let space = Space::new("/bench", keys, 100);
    space.create_keys(address)?;
    let before = server.live_memory()?;
    let watches = hold::arm_watches(address, &space, sessions, SESSION_TIMEOUT_MS)?;
    turn.add_faults(&watches.faults);
    let after = server.live_memory()?;
    let bytes = (after as f64 - before as f64) / watches.count as f64;
    let detail = json!({ "watches": watches.count, "before": before, "after": after });
    drop(watches.conns);
    turn.record(WatchMemory, "bytes", bytes, detail)
}

/// Fills a server's tree with `nodes` nodes of 100 B whose paths have 24 characters.
fn fill(turn: &mut Turn<'_>, target: &Target, nodes: u32) -> Result<u64> {
    Ok(turn.fill(target, &Space::new("/bench", 0, 100), nodes)?.answered)
}

/// p99 of sets at a moderate rate, µs.
fn set_p99(turn: &mut Turn<'_>, target: &Target) -> Result<f64> {
    let load = turn.load(20, Pace::Open { per_second: 5000.0 });
    Ok(turn.run(target, 1024, Workload::Set, &load)?.latencies(0).summary().p99_us)
}

pub fn nodes(turn: &mut Turn<'_>) -> Result<()> {
    let mut server = turn.fresh_server(&turn.definition())?;
    let scale = turn.scale();
    let empty = server.live_memory()?;
    let target = server.target();
    let nodes = fill(turn, &target, scale.nodes)?;
    if turn.wants(NodeMemory) {
        let (live, rss) = (server.live_memory()?, server.memory()?.rss);
        let bytes = (live as f64 - empty as f64) / nodes as f64;
        let detail = json!({ "nodes": nodes, "empty": empty, "live": live, "rss": rss });
        turn.record(NodeMemory, "bytes", bytes, detail)?;
    }
    if turn.wants(Snapshot) {
        snapshot_under_load(turn, &server)?;
    }
    if turn.wants(Restart) || turn.wants(RestartMemory) {
        server.kill()?;
        let restarted = server.start()?;
        let live = server.live_memory()?;
        if turn.wants(Restart) {
            turn.record(Restart, "restart", restarted.as_secs_f64(), json!({ "nodes": nodes }))?;
        }
        if turn.wants(RestartMemory) {
            turn.record(
                RestartMemory,
                "rss",
                live as f64 / MEGABYTE,
                json!({ "nodes": nodes, "empty": empty }),
            )?;
        }
    }
    Ok(())
}

fn snapshot_under_load(turn: &mut Turn<'_>, server: &Server) -> Result<()> {
    const RATE: f64 = 20_000.0;
    let space = Space::new("/bench/snapshot", 1000, 1024);
    let (target, data_dir) = (server.target(), server.data_dir());
    let duration = turn.scale().snapshot_load;
    let impact = snapshot::run(&target, &space, &data_dir, RATE, duration, SESSION_TIMEOUT_MS)?;
    let Some(impact) = impact else {
        return Err(Error::Usage("no snapshot was taken during the load".into()));
    };
    turn.add_faults(&impact.outcome.faults);
    let mut detail = json!({
        "offered": impact.offered,
        "snapshots": impact.snapshots,
        "snapshot_seconds": impact.snapshot_time.as_secs_f64(),
        "load": detail(&impact.outcome),
    });
    if impact.offered < RATE {
        detail["note"] = json!(format!(
            "Snapshot: {} cannot sustain 20,000 sets a second and was offered 70% of its peak",
            turn.comparison.definition(turn.role).name
        ));
    }
    turn.record(Snapshot, "gap", impact.gap_max.as_secs_f64() * 1000.0, detail.clone())?;
    turn.record(Snapshot, "loss", impact.loss * 100.0, detail)
}

/// Alternates with a second, smaller server, because the machine's speed drifts from minute to minute.
pub fn many_nodes(turn: &mut Turn<'_>) -> Result<()> {
    const ROUNDS: usize = 7;
    let Scale { nodes, nodes_many, .. } = turn.scale();
    let mut server = turn.fresh_server(&turn.definition())?;
    let many = server.target();
    let filled = fill(turn, &many, nodes_many)?;
    let live = server.live_memory()?;
    turn.record(ManyNodes, "rss", live as f64 / MEGABYTE, json!({ "nodes": filled }))?;

    let mut second = turn.fresh_server(&turn.definition())?;
    let few = second.target();
    fill(turn, &few, nodes)?;
    let mut ratios = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        let beside = set_p99(turn, &few)?;
        ratios.push(set_p99(turn, &many)? / beside);
    }
    second.stop()?;
    ratios.sort_by(f64::total_cmp);
    turn.record(ManyNodes, "set-p99", ratios[ROUNDS / 2], json!({ "nodes": filled, "ratios": ratios }))?;

    server.kill()?;
    let restarted = server.start()?;
    turn.record(ManyNodes, "restart", restarted.as_secs_f64(), json!({ "nodes": filled }))
}
