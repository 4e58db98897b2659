//! One server's turn in a round: starts and warms deployments, runs loads and records their results.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::metrics::{Benchmark, throughput_keys};
use super::sample::Role;
use super::{Comparison, SESSION_TIMEOUT_MS, Scale};
use crate::engine::{Extent, Load, Outcome, Pace};
use crate::ensemble::Ensemble;
use crate::error::{Error, Result};
use crate::output::progress;
use crate::report::Report;
use crate::server::{Definition, Server};
use crate::space::Space;
use crate::stats::Faults;
use crate::target::Target;
use crate::workload::{self, Bulk, Workload};

pub const VALUE_BYTES: usize = 1024;
pub const CONNECTIONS: usize = 50;
pub const PIPELINED: Pace = Pace::Closed { depth: 8 };
/// How long warm-up may continue beyond its minimum.
const MAX_EXTRA_WARMUP: Duration = Duration::from_secs(180);

pub struct Turn<'a> {
    pub comparison: &'a mut Comparison,
    pub role: Role,
    pub round: usize,
}

impl Turn<'_> {
    pub fn wants(&self, benchmark: Benchmark) -> bool {
        self.comparison.wants(self.role, benchmark)
    }

    pub fn scale(&self) -> Scale {
        self.comparison.scale
    }

    pub fn definition(&self) -> Definition {
        self.comparison.definition(self.role).clone()
    }

    pub fn record(&mut self, benchmark: Benchmark, key: &str, value: f64, detail: Value) -> Result<()> {
        self.comparison.record((benchmark, key), self.role, self.round, value, detail)
    }

    pub fn record_throughput(&mut self, benchmark: Benchmark, key: &str, outcome: &Outcome) -> Result<()> {
        let [rate, cpu] = throughput_keys(benchmark, key);
        self.record(benchmark, &rate, outcome.per_second(), Value::Null)?;
        self.record(benchmark, &cpu, outcome.per_cpu_second().unwrap_or(f64::NAN), detail(outcome))
    }

    pub fn add_faults(&mut self, faults: &Faults) {
        if faults.total() > 0 {
            progress(&format!("  faults: {faults}"));
        }
        self.comparison.faults.entry(self.role).or_default().merge(faults.clone());
    }

    /// Starts a new, cold server.
    pub fn fresh_server(&self, definition: &Definition) -> Result<Server> {
        let mut server = Server::new(definition, self.comparison.dir.as_deref())?;
        server.start()?;
        Ok(server)
    }

    /// The deployment called `name`. On first use it is started, filled with `nodes` nodes and warmed; it then
    /// stays up for all rounds of the group.
    pub fn warm(&mut self, name: &str, members: &[&Definition], nodes: u32) -> Result<Target> {
        let key = (self.role, name.to_owned());
        if let Some(deployment) = self.comparison.deployments.get(&key) {
            return Ok(deployment.target());
        }
        let mut deployment = Ensemble::new(members, self.comparison.dir.as_deref())?;
        deployment.start()?;
        let target = deployment.target();
        if nodes > 0 {
            self.fill(&target, &Space::new("/fill", 0, 100), nodes)?;
        }
        if self.scale().warm_until_steady && self.role != Role::Limit {
            let seconds = members.iter().map(|member| member.warmup_seconds).max().unwrap_or(0);
            // The members of an ensemble share this machine's CPUs, so they compile their code later.
            let factor = if members.len() > 1 { 2 } else { 1 };
            self.warm_up(&deployment, Duration::from_secs(u64::from(seconds) * factor))?;
        }
        self.comparison.deployments.insert(key, deployment);
        Ok(target)
    }

    /// Alternates reads and writes until neither rate is rising.
    fn warm_up(&mut self, deployment: &Ensemble, minimum: Duration) -> Result<()> {
        progress(&format!("  warming up until steady, for at least {} s", minimum.as_secs()));
        let (start, mut rates) = (Instant::now(), [Vec::new(), Vec::new()]);
        while start.elapsed() < minimum || !rates.iter().all(|rates| is_steady(rates)) {
            if start.elapsed() > minimum + MAX_EXTRA_WARMUP {
                return Err(Error::Timeout {
                    what: "waiting for steady throughput",
                    seconds: start.elapsed().as_secs(),
                });
            }
            for (rates, (workload, seconds)) in rates.iter_mut().zip([(Workload::Get, 1), (Workload::Set, 2)])
            {
                let extent = Extent::Time { warmup: Duration::ZERO, duration: Duration::from_secs(seconds) };
                let load = Load { extent, ..self.load(CONNECTIONS, PIPELINED) };
                let outcome = workload::run(&deployment.target(), &key_space(VALUE_BYTES), workload, &load)?;
                self.add_faults(&outcome.faults);
                rates.push(outcome.per_second());
            }
            deployment.delete_old_files();
        }
        progress(&format!("  steady after {} s", start.elapsed().as_secs()));
        Ok(())
    }

    /// A load of the standard duration. The first round has a longer lead-in, for code that warm-up did not reach.
    pub fn load(&self, connections: usize, pace: Pace) -> Load {
        let Scale { warmup, duration, .. } = self.scale();
        let extent = Extent::Time { warmup: if self.round == 1 { warmup * 3 } else { warmup }, duration };
        Load { connections, threads: 1, pace, extent, session_timeout_ms: SESSION_TIMEOUT_MS }
    }

    /// Runs a load on a quiet machine, then deletes the nodes it created so that every round sees the same tree.
    pub fn run(&mut self, target: &Target, size: usize, workload: Workload, load: &Load) -> Result<Outcome> {
        let creates = matches!(workload, Workload::Create | Workload::CreateDelete | Workload::Lock);
        let space = if creates { Space::new("/bench/created", 0, size) } else { key_space(size) };
        self.comparison.settle()?;
        let outcome = workload::run(target, &space, workload, load)?;
        self.add_faults(&outcome.faults);
        if creates {
            space.delete(target.address)?;
        }
        Ok(outcome)
    }

    /// Measures and records the throughput of `workload`, and for sets also the bytes written to disk.
    pub fn throughput(
        &mut self,
        target: &Target,
        benchmark: Benchmark,
        key: &str,
        workload: Workload,
        pace: Pace,
    ) -> Result<()> {
        let outcome = self.run(target, VALUE_BYTES, workload, &self.load(CONNECTIONS, pace))?;
        self.record_throughput(benchmark, key, &outcome)?;
        if workload == Workload::Set {
            self.record_disk_bytes(benchmark, key, &outcome)?;
        }
        Ok(())
    }

    pub fn record_disk_bytes(&mut self, benchmark: Benchmark, key: &str, outcome: &Outcome) -> Result<()> {
        let Some(bytes) = outcome.cost.and_then(|cost| cost.disk_bytes) else {
            progress("  disk bytes skipped: /proc/PID/io is unreadable");
            return Ok(());
        };
        self.record(benchmark, &format!("{key}-disk"), bytes as f64 / outcome.answered as f64, Value::Null)
    }

    /// Measures and records the median latency of one request at a time.
    pub fn latency(&mut self, target: &Target, benchmark: Benchmark, workload: Workload) -> Result<()> {
        let outcome = self.run(target, VALUE_BYTES, workload, &self.load(1, Pace::Closed { depth: 1 }))?;
        self.record(benchmark, "p50", outcome.latencies(0).summary().p50_us, detail(&outcome))
    }

    /// Creates nodes in bulk. The outcome counts nodes, not transactions.
    pub fn fill(&mut self, target: &Target, space: &Space, nodes: u32) -> Result<Outcome> {
        let bulk = Bulk::of(nodes);
        let mut outcome = workload::run(target, space, Workload::Bulk(bulk), &bulk.load(SESSION_TIMEOUT_MS))?;
        self.add_faults(&outcome.faults);
        outcome.answered *= u64::from(bulk.batch);
        Ok(outcome)
    }
}

/// All loads share their keys, so the size of a snapshot does not depend on the selected benchmarks.
fn key_space(size: usize) -> Space {
    Space::new("/bench/keys", 1000, size)
}

/// Whether the last two rates exceed the two before them by at most 5%.
fn is_steady(rates: &[f64]) -> bool {
    matches!(rates, [.., a, b, c, d] if c + d <= (a + b) * 1.05)
}

pub fn detail(outcome: &Outcome) -> Value {
    json!(Report::new(outcome))
}

#[cfg(test)]
mod tests {
    use super::is_steady;

    #[test]
    fn a_rising_rate_is_not_steady() {
        assert!(!is_steady(&[9.0; 3]) && !is_steady(&[80.0, 90.0, 99.0, 98.0]));
        assert!(is_steady(&[10.0, 99.0, 98.0, 101.0, 99.0]));
    }
}
