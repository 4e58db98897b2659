//! The benchmarks of a comparison, and the metrics that each one reports.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Each benchmark has a short ID, which identifies it in sample files and is accepted in place of its name.
macro_rules! benchmarks {
    ($($name:ident = $id:tt,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum, Serialize, Deserialize)]
        pub enum Benchmark {
            $(#[serde(rename = $id)] #[value(alias = $id)] $name,)*
        }
    };
}

pub const SCALING_VARIANTS: [(Benchmark, u32, &str); 7] = [
    (Benchmark::ScaleThreads, 1, "1 I/O thread"),
    (Benchmark::ScaleThreads, 2, "2 I/O threads"),
    (Benchmark::ScaleThreads, 7, "7 I/O threads"),
    (Benchmark::ScaleVoters, 3, "3 voters"),
    (Benchmark::ScaleVoters, 5, "5 voters"),
    (Benchmark::ScaleNodes, 1, "1 million nodes"),
    (Benchmark::ScaleNodes, 10, "10 million nodes"),
];

benchmarks! {
    Get = "G1",
    GetUnpipelined = "G2",
    OtherReads = "G3",
    GetLatency = "G4",
    Set = "W1",
    SetUnpipelined = "W2",
    SetLatency = "W3",
    OtherWrites = "W4",
    DiskBytes = "W5",
    MixedLatency = "M1",
    Mixed = "M2",
    HalfLoadTail = "T1",
    SetTail = "T2",
    FlushDelayTail = "T3",
    EnsembleTail = "T4",
    Connect = "S1",
    ConnectBurst = "S2",
    SessionMemory = "S3",
    IdleCpu = "S4",
    ManySessions = "S5",
    Fanout = "F1",
    FanoutAck = "F2",
    WatchMemory = "F3",
    NodeMemory = "N1",
    RestartMemory = "N2",
    ManyNodes = "N3",
    Restart = "R1",
    Start = "R2",
    Snapshot = "P1",
    Bulk = "B1",
    EnsembleSet = "E1",
    EnsembleLatency = "E2",
    EnsembleGet = "E3",
    Failover = "E4",
    MixedEnsemble = "E5",
    TlsGet = "L1",
    TlsMemory = "L2",
    ScaleThreads = "X1",
    ScaleVoters = "X2",
    ScaleNodes = "X3",
    SlowDisk = "X4",
    Faults = "Q1",
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Rate,
    Micros,
    Millis,
    Seconds,
    Bytes,
    /// 10^6 bytes.
    Megabytes,
    /// CPU seconds per second.
    Cores,
    Percent,
    Ratio,
    Count,
}

impl Unit {
    /// The divisor and suffix with which to print values near `typical`.
    fn scale(self, typical: f64) -> (f64, &'static str) {
        match (self, typical >= 1000.0) {
            (Unit::Rate, true) => (1000.0, " k"),
            (Unit::Micros, true) => (1000.0, " ms"),
            (Unit::Millis, true) => (1000.0, " s"),
            (Unit::Micros, _) => (1.0, " µs"),
            (Unit::Millis, _) => (1.0, " ms"),
            (Unit::Seconds, _) => (1.0, " s"),
            (Unit::Bytes, _) => (1.0, " B"),
            (Unit::Megabytes, _) => (1.0, " MB"),
            (Unit::Cores, _) => (1.0, " cores"),
            (Unit::Percent, _) => (1.0, " %"),
            (Unit::Rate | Unit::Ratio | Unit::Count, _) => (1.0, ""),
        }
    }

    /// The median of `values` in about three digits, followed by their range if there are several.
    pub fn format(self, values: &[f64]) -> String {
        let Some(median) = crate::stats::median(values) else { return "–".into() };
        let (divisor, suffix) = self.scale(median);
        let number = |value: f64| {
            let value = value / divisor;
            let decimals = [100.0, 10.0, 0.1]
                .iter()
                .filter(|&&bound| value.abs() < bound && self != Unit::Count)
                .count();
            format!("{value:.decimals$}")
        };
        let [min, max] = [f64::min, f64::max].map(|pick| number(values.iter().copied().fold(median, pick)));
        let range = if values.len() > 1 { format!(" ({min}–{max})") } else { String::new() };
        format!("{}{suffix}{range}", number(median))
    }
}

/// One row of the table.
pub struct Metric {
    pub benchmark: Benchmark,
    /// Distinguishes the metrics of one benchmark in sample files.
    pub key: String,
    pub title: String,
    pub unit: Unit,
}

/// The keys of a throughput measurement: requests per second, and per second of server CPU time.
pub fn throughput_keys(benchmark: Benchmark, key: &str) -> [String; 2] {
    match benchmark {
        // As in existing sample files.
        Benchmark::MixedEnsemble => [key.to_owned(), format!("{key}-cpu")],
        _ => [format!("{key}-rate"), key.to_owned()],
    }
}

/// All metrics, in table order. Each throughput measurement expands into three rows.
pub fn all() -> Vec<Metric> {
    let mut metrics = Vec::new();
    for (benchmark, key, title, unit) in definitions() {
        let mut add = |key, suffix: &str, unit| {
            metrics.push(Metric { benchmark, key, title: title.clone() + suffix, unit })
        };
        if unit == Unit::Rate {
            let [rate, cpu] = throughput_keys(benchmark, &key);
            add(rate, ", per second", unit);
            add(cpu, ", per CPU second", unit);
            add(format!("{key}-disk"), ", disk bytes each", Unit::Bytes);
        } else {
            add(key, "", unit);
        }
    }
    metrics
}

fn definitions() -> Vec<(Benchmark, String, String, Unit)> {
    use Benchmark::*;
    use Unit::*;
    let fixed = [
        (Get, "get", "get, 50 × 8", Rate),
        (GetUnpipelined, "get", "get, 50 × 1", Rate),
        (OtherReads, "exists", "exists, 50 × 8", Rate),
        (OtherReads, "getChildren", "getChildren of 1,000, 50 × 8", Rate),
        (GetLatency, "p50", "get, 1 × 1, p50", Micros),
        (Set, "set", "set, 50 × 8", Rate),
        (SetUnpipelined, "set", "set, 50 × 1", Rate),
        (SetLatency, "p50", "set, 1 × 1, p50", Micros),
        (OtherWrites, "create", "create, 50 × 8", Rate),
        (OtherWrites, "create-delete", "create and delete, 50 × 8", Rate),
        (OtherWrites, "lock", "requests of a lock cycle, 50 × 1", Rate),
        (OtherWrites, "multi", "multi of 5 sets, 50 × 8", Rate),
        (DiskBytes, "set", "set of 100 B, 50 × 8", Rate),
        (MixedLatency, "get-p50", "get among 10% sets, 50 × 4, p50", Micros),
        (MixedLatency, "beside-pure", "get p50 with ÷ without 10% sets, at a fixed rate", Ratio),
        (Mixed, "9:1", "90% get, 10% set, 50 × 4", Rate),
        (Mixed, "1:1", "50% get, 50% set, 50 × 4", Rate),
        (Connect, "visits", "connect, exists and close", Rate),
        (ConnectBurst, "open-p99", "10,000 sessions opened at once, p99", Millis),
        (SessionMemory, "bytes", "memory per idle session", Bytes),
        (IdleCpu, "cores", "10,000 idle sessions that ping every 4 s", Cores),
        (ManySessions, "cores", "many idle sessions that ping every 10 s", Cores),
        (ManySessions, "rss", "many idle sessions, memory", Megabytes),
        (Fanout, "all-told", "notifying 1,000 watchers, p50", Millis),
        (FanoutAck, "ack-1000", "set with 1,000 watchers, p50", Millis),
        (FanoutAck, "ack-5000", "set with 5,000 watchers, p50", Millis),
        (WatchMemory, "bytes", "memory per watch", Bytes),
        (NodeMemory, "bytes", "memory per node of 100 B", Bytes),
        (RestartMemory, "rss", "1 million nodes: memory after a restart", Megabytes),
        (Restart, "restart", "1 million nodes: from kill -9 to the first read", Seconds),
        (Snapshot, "gap", "1 million nodes: longest write pause in a snapshot", Millis),
        (Snapshot, "loss", "1 million nodes: throughput lost in a snapshot", Percent),
        (ManyNodes, "rss", "10 million nodes: memory", Megabytes),
        (ManyNodes, "restart", "10 million nodes: from kill -9 to the first read", Seconds),
        (ManyNodes, "set-p99", "set p99, 10 million ÷ 1 million nodes", Ratio),
        (Start, "start", "from an empty start to the first read", Millis),
        (Bulk, "creates", "creates in multis of 50", Rate),
        (EnsembleGet, "get", "three servers: get, 50 × 8", Rate),
        (EnsembleSet, "set", "three servers: set, 50 × 8", Rate),
        (EnsembleLatency, "p50", "three servers: set through a follower, 1 × 1, p50", Micros),
        // These two occur only in sample files of 0.1.0.
        (Failover, "gap", "write pause when the leader is killed", Millis),
        (Failover, "gap-fast", "write pause when the leader is killed, tickTime=500", Millis),
        (MixedEnsemble, "our-follower", "as follower beside two reference servers: set", Rate),
        (MixedEnsemble, "our-leader", "as leader of two reference servers: set", Rate),
        (TlsGet, "get", "TLS: get, 50 × 8", Rate),
        (TlsMemory, "bytes", "TLS: memory per idle session", Bytes),
        (SlowDisk, "set", "slow disk: set, 50 × 8", Rate),
        (SlowDisk, "p50", "slow disk: set, 1 × 1, p50", Micros),
    ];
    let mut rows: Vec<_> =
        fixed.map(|(benchmark, key, title, unit)| (benchmark, key.into(), title.into(), unit)).into();
    for (benchmark, op, title) in [
        (HalfLoadTail, "get", "get at half the reference's peak"),
        (HalfLoadTail, "set", "set at half the reference's peak"),
        (SetTail, "set", "set at 10,000 a second"),
        (FlushDelayTail, "set", "flushDelay=1: set at 10,000 a second"),
        (SlowDisk, "set", "slow disk: set at 10,000 a second"),
        (EnsembleTail, "set", "three servers: set at 10,000 a second"),
    ] {
        rows.extend([("p50", "p50"), ("p99", "p99"), ("p999", "p99.9")].map(|(key, percentile)| {
            (benchmark, format!("{op}-{key}"), format!("{title}, {percentile}"), Micros)
        }));
    }
    for (key, signal) in [
        ("term", "SIGTERM"),
        ("kill", "SIGKILL"),
        ("stop", "SIGSTOP"),
        ("stop-timeout", "SIGSTOP, leaderTimeout=1000"),
    ] {
        rows.extend(
            [("gap", "longest write gap", Millis), ("closed", "connections closed, of 2", Count)].map(
                |(prefix, title, unit)| {
                    (Failover, format!("{prefix}-{key}"), format!("leader gets {signal}: {title}"), unit)
                },
            ),
        );
    }
    for (benchmark, size, title) in SCALING_VARIANTS {
        rows.extend(
            ["get", "set"]
                .map(|op| (benchmark, format!("{op}-{size}"), format!("{title}: {op}, 50 × 8"), Rate)),
        );
    }
    rows.push((Faults, "faults".into(), "errors, wrong replies and lost requests".into(), Count));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_unique() {
        let keys: std::collections::HashSet<_> =
            all().into_iter().map(|metric| (metric.benchmark, metric.key)).collect();
        assert_eq!(keys.len(), all().len());
    }

    #[test]
    fn a_range_uses_the_unit_of_its_median() {
        assert_eq!(Unit::Rate.format(&[712_345.0]), "712 k");
        assert_eq!(Unit::Micros.format(&[2345.6, 900.0, 12_000.0]), "2.35 ms (0.90–12.0)");
    }
}
