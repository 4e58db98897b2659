//! Benchmarks of three servers on this machine. CPU time and disk bytes are summed over the members.

use serde_json::json;

use super::SESSION_TIMEOUT_MS;
use super::metrics::Benchmark::{
    EnsembleGet, EnsembleLatency, EnsembleSet, EnsembleTail, Failover, MixedEnsemble,
};
use super::sample::Role;
use super::turn::{CONNECTIONS, PIPELINED, Turn, VALUE_BYTES};
use crate::ensemble::Ensemble;
use crate::error::Result;
use crate::failover;
use crate::space::Space;
use crate::stats::median;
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

/// Kills successive leaders, restarting each before the next. Restarted members are cold, so warm-up is brief.
pub fn kill_leaders(turn: &mut Turn<'_>) -> Result<()> {
    for (key, tick_ms) in [("gap", None), ("gap-fast", Some(500))] {
        let mut ensemble = Ensemble::new(&[&turn.definition(); 3], turn.comparison.dir.as_deref(), tick_ms)?;
        ensemble.start()?;
        turn.run(&ensemble.target(), VALUE_BYTES, Workload::Mixed(0.5), &turn.load(CONNECTIONS, PIPELINED))?;
        let addresses = ensemble.addresses();
        let space = Space::new("/bench/failover", 100, VALUE_BYTES);
        space.create_keys(addresses[0])?;
        let (mut gaps, mut writes) = (Vec::new(), 0);
        for _ in 0..turn.scale().failovers {
            let leader = ensemble.leader()?;
            let failover =
                failover::run(&addresses, &space, SESSION_TIMEOUT_MS, || ensemble.member(leader).kill())?;
            gaps.push(failover.gap.as_secs_f64() * 1000.0);
            writes += failover.writes;
            ensemble.member(leader).start()?;
        }
        turn.record(
            Failover,
            key,
            median(&gaps).unwrap_or(f64::NAN),
            json!({ "gaps_ms": gaps, "writes": writes }),
        )?;
        ensemble.stop()?;
    }
    Ok(())
}
