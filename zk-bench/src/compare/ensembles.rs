//! Benchmarks of three servers on this machine. CPU time and disk bytes are summed over the members.

use serde_json::{Value, json};

use super::SESSION_TIMEOUT_MS;
use super::metrics::Benchmark::{
    EnsembleGet, EnsembleLatency, EnsembleSet, EnsembleTail, Failover, MixedEnsemble,
};
use super::sample::Role;
use super::turn::{PIPELINED, Turn, VALUE_BYTES};
use crate::ensemble::Ensemble;
use crate::error::Result;
use crate::failover;
use crate::server::{Definition, Server};
use crate::space::Space;
use crate::workload::Workload;

pub fn uniform(turn: &mut Turn<'_>) -> Result<()> {
    let target = turn.warm("ensemble", &[&turn.definition(); 3], 0)?;
    for (benchmark, key, workload) in
        [(EnsembleGet, "get", Workload::Get), (EnsembleSet, "set", Workload::Set)]
    {
        if turn.wants(benchmark) {
            turn.throughput(&target, benchmark, key, workload, PIPELINED)?;
        }
    }
    if turn.wants(EnsembleTail) {
        super::loads::set_tail(turn, &target, EnsembleTail)?;
    }
    if turn.wants(EnsembleLatency) {
        // A single connection goes to the first member, which is a follower.
        turn.latency(&target, EnsembleLatency, Workload::Set)?;
    }
    Ok(())
}

/// The turn's server beside two reference servers. The last member leads.
pub fn mixed(turn: &mut Turn<'_>) -> Result<()> {
    let (own, reference) = (&turn.definition(), &turn.comparison.reference.clone());
    for (key, members) in
        [("our-follower", [own, reference, reference]), ("our-leader", [reference, reference, own])]
    {
        let target = turn.warm(if turn.role == Role::Reference { "uniform" } else { key }, &members, 0)?;
        turn.throughput(&target, MixedEnsemble, key, Workload::Set, PIPELINED)?;
    }
    Ok(())
}

/// Sends SIGTERM, SIGKILL and SIGSTOP to successive leaders.
pub fn fail_leaders(turn: &mut Turn<'_>) -> Result<()> {
    let restarts: [Fault; 2] = [("term", Server::stop), ("kill", Server::kill)];
    let mut faults = restarts.repeat(turn.scale().failovers);
    // Once per round, because it takes `syncLimit` ticks.
    faults.push(("stop", Server::freeze));
    let with_timeout = |ms: u32| {
        let mut definition = turn.definition();
        definition.config.push_str(&format!("\nleaderTimeout={ms}\n"));
        definition
    };
    let (without, with) = (with_timeout(0), with_timeout(1000));
    inject(turn, &without, &faults)?;
    inject(turn, &with, &[("stop-timeout", Server::freeze)])
}

/// The suffix of a fault's sample keys, and what it does to the leader.
type Fault = (&'static str, fn(&mut Server) -> Result<()>);

/// Starts an ensemble and records one sample per fault. Each failed leader is restarted before the next fault.
fn inject(turn: &mut Turn<'_>, definition: &Definition, faults: &[Fault]) -> Result<()> {
    let mut ensemble = Ensemble::new(&[definition; 3], turn.comparison.dir.as_deref())?;
    ensemble.start()?;
    let space = Space::new("/bench/failover", 2, VALUE_BYTES);
    space.create_keys(ensemble.addresses()[0])?;
    let mut failed = None;
    for (key, fail) in faults {
        if let Some(index) = failed {
            ensemble.member(index).kill()?;
            ensemble.member(index).start()?;
        }
        let leader = *failed.insert(ensemble.leader()?);
        let mut followers = ensemble.addresses();
        followers.remove(leader);
        let failover =
            failover::run(&followers, &space, SESSION_TIMEOUT_MS, || fail(ensemble.member(leader)))?;
        let gap_ms = failover.gap.as_secs_f64() * 1000.0;
        turn.record(Failover, &format!("gap-{key}"), gap_ms, json!({ "writes": failover.writes }))?;
        turn.record(Failover, &format!("closed-{key}"), failover.disconnected as f64, Value::Null)?;
    }
    Ok(())
}
