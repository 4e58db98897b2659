//! Throughput and latency benchmarks of a warm standalone server.

use serde_json::json;

use super::metrics::Benchmark::{self, *};
use super::sample::Role;
use super::turn::{CONNECTIONS, PIPELINED, Turn, VALUE_BYTES, detail};
use super::{SESSION_TIMEOUT_MS, Scale};
use crate::engine::{Extent, Load, Pace};
use crate::error::Result;
use crate::output::progress;
use crate::space::Space;
use crate::swarm::Swarm;
use crate::target::Target;
use crate::workload::Workload;
use crate::{fanout, process, storm};

/// Disk writes of other processes, in MiB, from which a tail latency gets a note.
const NOTICEABLE_OTHER_WRITES_MIB: u64 = 16;

/// Benchmark, key, workload and pipeline depth.
const THROUGHPUTS: &[(Benchmark, &str, Workload, usize)] = &[
    (Get, "get", Workload::Get, 8),
    (GetUnpipelined, "get", Workload::Get, 1),
    (OtherReads, "exists", Workload::Exists, 8),
    (OtherReads, "getChildren", Workload::Children(1000), 8),
    (Set, "set", Workload::Set, 8),
    (SetUnpipelined, "set", Workload::Set, 1),
    (Mixed, "9:1", Workload::Mixed(0.9), 4),
    (Mixed, "1:1", Workload::Mixed(0.5), 4),
    (OtherWrites, "lock", Workload::Lock, 1),
    (OtherWrites, "multi", Workload::Multi(5), 8),
    (OtherWrites, "create-delete", Workload::CreateDelete, 8),
    (OtherWrites, "create", Workload::Create, 8),
];

type Measure = fn(&mut Turn<'_>, &Target) -> Result<()>;

const OTHERS: &[(Benchmark, Measure)] = &[
    (GetLatency, |turn, target| turn.latency(target, GetLatency, Workload::Get)),
    (SetLatency, |turn, target| turn.latency(target, SetLatency, Workload::Set)),
    (SetTail, |turn, target| set_tail(turn, target, SetTail)),
    (HalfLoadTail, half_load_tail),
    (DiskBytes, disk_bytes),
    (MixedLatency, mixed_latency),
    (Connect, connect_storm),
    (ConnectBurst, connect_burst),
    (Bulk, bulk_load),
];

pub fn run(turn: &mut Turn<'_>) -> Result<()> {
    let target = turn.warm("standalone", &[&turn.definition()], 0)?;
    for &(benchmark, key, workload, depth) in THROUGHPUTS {
        if turn.wants(benchmark) {
            turn.throughput(&target, benchmark, key, workload, Pace::Closed { depth })?;
        }
    }
    for &(benchmark, measure) in OTHERS {
        if turn.wants(benchmark) {
            turn.comparison.settle()?;
            measure(turn, &target)?;
        }
    }
    fan_out(turn, &target)
}

pub fn tls(turn: &mut Turn<'_>) -> Result<()> {
    let target = turn.warm("TLS", &[&turn.definition().with_tls()?], 0)?;
    turn.throughput(&target, TlsGet, "get", Workload::Get, PIPELINED)
}

pub fn slow_disk(turn: &mut Turn<'_>) -> Result<()> {
    let target = turn.warm("slow disk", &[&turn.definition().with_slow_disk()?], 0)?;
    turn.throughput(&target, SlowDisk, "set", Workload::Set, PIPELINED)?;
    turn.latency(&target, SlowDisk, Workload::Set)?;
    set_tail(turn, &target, SlowDisk)
}

pub fn flush_delay(turn: &mut Turn<'_>) -> Result<()> {
    let mut definition = turn.definition();
    definition.config += "\nflushDelay=1\n";
    let target = turn.warm("flush delay", &[&definition], 0)?;
    set_tail(turn, &target, FlushDelayTail)
}

/// The latency of sets at the standard fixed rate.
pub fn set_tail(turn: &mut Turn<'_>, target: &Target, benchmark: Benchmark) -> Result<()> {
    tail(turn, target, benchmark, ("set", Workload::Set), turn.scale().tail_rate)
}

/// A fixed number of sets, so that both servers roll their logs and take snapshots about equally often.
fn disk_bytes(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let extent = Extent::Count { per_connection: turn.scale().small_sets / CONNECTIONS as u64 };
    let outcome =
        turn.run(target, 100, Workload::Set, &Load { extent, ..turn.load(CONNECTIONS, PIPELINED) })?;
    turn.record_throughput(DiskBytes, "set", &outcome)?;
    turn.record_disk_bytes(DiskBytes, "set", &outcome)
}

fn mixed_latency(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let load = turn.load(CONNECTIONS, Pace::Closed { depth: 4 });
    let outcome = turn.run(target, VALUE_BYTES, Workload::Mixed(0.9), &load)?;
    turn.record(MixedLatency, "get-p50", outcome.latencies(0).summary().p50_us, detail(&outcome))?;
    // At a moderate rate few gets queue after a set of their own connection, so the ratio shows whether they wait
    // for the sets of other connections.
    let rate = (outcome.per_second() / 2.0).clamp(1.0, 20_000.0);
    let load = turn.load(CONNECTIONS, Pace::Open { per_second: rate });
    let mix = turn.run(target, VALUE_BYTES, Workload::Mixed(0.9), &load)?;
    let pure = turn.run(target, VALUE_BYTES, Workload::Get, &load)?;
    let [mix_p50, pure_p50] = [&mix, &pure].map(|outcome| outcome.latencies(0).summary().p50_us);
    let detail = json!({ "rate": rate, "mix": detail(&mix), "pure": detail(&pure) });
    turn.record(MixedLatency, "beside-pure", mix_p50 / pure_p50, detail)
}

/// Offers both servers half of the reference's peak throughput.
fn half_load_tail(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    for (key, workload) in [("get", Workload::Get), ("set", Workload::Set)] {
        if turn.role == Role::Reference && turn.round == 1 {
            let peak =
                turn.run(target, VALUE_BYTES, workload, &turn.load(CONNECTIONS, PIPELINED))?.per_second();
            turn.comparison.peaks.insert(key, peak.max(1.0));
        }
        match turn.comparison.peaks.get(key) {
            Some(&peak) => tail(turn, target, HalfLoadTail, (key, workload), peak / 2.0)?,
            None => progress(&format!("  {key} at half load skipped: the reference's peak is unknown")),
        }
    }
    Ok(())
}

/// Runs twice as long as other loads, so that at 10,000 sets a second each sample includes a snapshot.
fn tail(
    turn: &mut Turn<'_>,
    target: &Target,
    benchmark: Benchmark,
    (key, workload): (&str, Workload),
    per_second: f64,
) -> Result<()> {
    let mut load = turn.load(CONNECTIONS, Pace::Open { per_second });
    if let Extent::Time { duration, .. } = &mut load.extent {
        *duration *= 2;
    }
    // A sync flushes the whole device, so one write-back by another process can decide the tail.
    let before = process::disk_bytes_of_others(&target.pids);
    let outcome = turn.run(target, VALUE_BYTES, workload, &load)?;
    let other_mib = process::disk_bytes_of_others(&target.pids).saturating_sub(before) >> 20;
    let summary = outcome.latencies(0).summary();
    let mut p99_detail = detail(&outcome);
    if workload == Workload::Set && other_mib >= NOTICEABLE_OTHER_WRITES_MIB {
        let (server, round) = (turn.definition().name, turn.round);
        let note = format!(
            "{server}, round {round}: other processes wrote {other_mib} MiB during a latency measurement, \
             which can stall the log's syncs"
        );
        progress(&format!("  {note}"));
        p99_detail["note"] = note.into();
    }
    turn.record(benchmark, &format!("{key}-p50"), summary.p50_us, detail(&outcome))?;
    turn.record(benchmark, &format!("{key}-p99"), summary.p99_us, p99_detail)?;
    turn.record(benchmark, &format!("{key}-p999"), summary.p999_us, detail(&outcome))
}

fn connect_storm(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let Scale { warmup, duration, .. } = turn.scale();
    let pid = target.pids.first().copied();
    let outcome = storm::run(target.address, CONNECTIONS, warmup, duration, SESSION_TIMEOUT_MS, pid)?;
    turn.add_faults(&outcome.faults);
    turn.record_throughput(Connect, "visits", &outcome)
}

fn connect_burst(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let count = turn.scale().sessions;
    let (swarm, opening) = Swarm::open_at_once(target.address, count, SESSION_TIMEOUT_MS)?;
    swarm.close();
    let (summary, seconds) = (opening.latencies.summary(), opening.elapsed.as_secs_f64());
    let detail = json!({ "sessions": count, "seconds": seconds, "again": opening.again, "open": summary });
    turn.record(ConnectBurst, "open-p99", summary.p99_us / 1000.0, detail)
}

fn fan_out(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let Scale { watchers, fanout_rounds, .. } = turn.scale();
    let space = Space::new("/bench/fan-out", 1, 100);
    for (watchers, key, with_events) in
        [(watchers[0], "ack-1000", turn.wants(Fanout)), (watchers[1], "ack-5000", false)]
    {
        if !with_events && !turn.wants(FanoutAck) {
            continue;
        }
        turn.comparison.settle()?;
        let fanout = fanout::run(target.address, &space, watchers, fanout_rounds, SESSION_TIMEOUT_MS)?;
        turn.add_faults(&fanout.faults);
        let [all, each, ack] =
            [&fanout.all_notified, &fanout.notified, &fanout.set_ack].map(|latencies| latencies.summary());
        let detail = json!({ "watchers": watchers, "all_told": all, "told": each, "set_ack": ack });
        if with_events {
            turn.record(Fanout, "all-told", all.p50_us / 1000.0, detail.clone())?;
        }
        if turn.wants(FanoutAck) {
            turn.record(FanoutAck, key, ack.p50_us / 1000.0, detail)?;
        }
    }
    Ok(())
}

fn bulk_load(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let (nodes, space) = (turn.scale().nodes_bulk, Space::new("/bulk", 0, 100));
    if turn.round == 1 {
        turn.fill(target, &space, nodes / 4)?;
        space.delete(target.address)?;
    }
    let outcome = turn.fill(target, &space, nodes)?;
    turn.record_throughput(Bulk, "creates", &outcome)?;
    space.delete(target.address)
}
