//! How the candidate scales with I/O threads, voters and nodes. The variants alternate within each round.

use super::metrics::Benchmark::{ScaleThreads, ScaleVoters};
use super::metrics::SCALING_VARIANTS;
use super::turn::{PIPELINED, Turn};
use crate::error::Result;
use crate::workload::Workload;

pub fn run(turn: &mut Turn<'_>) -> Result<()> {
    for (benchmark, size, name) in SCALING_VARIANTS {
        if !turn.wants(benchmark) {
            continue;
        }
        let (mut definition, mut voters, mut nodes) = (turn.definition(), 1, 0);
        match benchmark {
            ScaleThreads => definition.config += &format!("\nioThreads={size}\n"),
            ScaleVoters => voters = size as usize,
            _ => nodes = if size == 1 { turn.scale().nodes } else { turn.scale().nodes_many },
        }
        let target = turn.warm(name, &vec![&definition; voters], nodes)?;
        for (op, workload) in [("get", Workload::Get), ("set", Workload::Set)] {
            turn.throughput(&target, benchmark, &format!("{op}-{size}"), workload, PIPELINED)?;
        }
    }
    Ok(())
}
