//! Parses the metrics page as Prometheus would.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::model::metrics::Metrics;
use crate::ops::format::four_letter::tests::server_stats;
use crate::ops::format::mntr::{Gauges, LeaderGauges, QuorumGauges, mntr};

const PROCESS: [Extra; 3] = [
    ("process_resident_memory_bytes", 4096.0),
    ("process_open_fds", 7.0),
    ("process_cpu_seconds_total", 0.25),
];

/// The metrics page and the `mntr` reply of a leader that has served reads and writes under `/app`.
fn pages() -> (String, String) {
    let metrics = Metrics::default();
    let recorder = metrics.recorder();
    recorder.add(Counter::BytesReceivedCount, 563);
    for microseconds in [1000, 2000, 500_000] {
        recorder.latency(Latency::ReadLatency, microseconds);
        recorder.summary(Summary::FsyncTime, microseconds);
    }
    let snapshot = metrics.snapshot();
    let keyed = |key: &str, name, value| Keyed { key: key.into(), name, value };
    let read = KeyedValue::Summary(SummaryValue::new(3, 249, 78, 93));
    let server = server_stats();
    let report = MntrReport {
        server: &server,
        metrics: &snapshot,
        gauges: Gauges { watches: 5, ..Gauges::default() },
        quorum: Some(QuorumGauges { leader: Some(LeaderGauges::default()), ..QuorumGauges::default() }),
        keyed: vec![
            keyed("app", "quota_bytes_usage_per_namespace", KeyedValue::Number(12)),
            keyed("app", "read_per_namespace", read),
            keyed("b\"\\\nad", "quota_bytes_usage_per_namespace", KeyedValue::Number(-1)),
            keyed("3", "learner_handler_qp_time_ms", KeyedValue::Latency(LatencyValue::default())),
        ],
    };
    (super::metrics(Some(&report), &PROCESS), mntr(&report))
}

/// Groups the samples by metric family. Panics if the page violates the exposition format.
fn families(page: &str) -> BTreeMap<String, Vec<(String, f64)>> {
    let mut families = BTreeMap::new();
    let mut family = String::new();
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# ") {
            let words: Vec<_> = rest.split(' ').collect();
            assert_eq!(words.len(), 3, "{line}");
            if words[0] == "TYPE" {
                assert!(["gauge", "counter", "summary"].contains(&words[2]), "{line}");
                words[1].clone_into(&mut family);
                assert!(families.insert(family.clone(), Vec::new()).is_none(), "{family} twice");
            }
            continue;
        }
        let (name, value) = line.rsplit_once(' ').expect("name and value");
        let rest = name.strip_prefix(&family).unwrap_or_else(|| panic!("{name} belongs to no metric family"));
        assert!(["", "_count", "_sum"].contains(&rest.split('{').next().unwrap()), "{line}");
        families.get_mut(&family).unwrap().push((rest.to_owned(), value.parse().expect("a number")));
    }
    families
}

#[test]
fn every_mntr_metric_is_exported() {
    let (page, mntr) = pages();
    let families = families(&page);
    let prefixes = ["avg_", "min_", "max_", "cnt_", "sum_", "p50_", "p95_", "p99_", "p999_"];
    let mut missing = BTreeSet::new();
    for line in mntr.lines().skip(3) {
        let name = line.split('\t').next().unwrap().trim_start_matches("zk_");
        let bare = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
        let keyed = ["app_", "3_", "b\"\\", "ad_"].iter().any(|key| bare.starts_with(key));
        if !families.contains_key(name) && !families.contains_key(bare) && !keyed {
            missing.insert(name);
        }
    }
    assert_eq!(missing, BTreeSet::new());
    // Metrics that dashboards built for Apache's provider query.
    for name in
        ["znode_count", "num_alive_connections", "approximate_data_size", "election_time", "avg_latency"]
    {
        assert!(families.contains_key(name), "{name}");
    }
}

#[test]
fn samples_have_the_expected_types_labels_and_values() {
    let (page, _) = pages();
    for line in [
        "# TYPE bytes_received_count counter\nbytes_received_count 563\n",
        "# HELP watch_count watch_count\n# TYPE watch_count gauge\nwatch_count 5\n",
        "fsynctime{quantile=\"0.5\"} 2.047\nfsynctime_count 3\nfsynctime_sum 503\n",
        "readlatency_count 3\nreadlatency_sum 503\n",
        "snapshottime{quantile=\"0.5\"} NaN\nsnapshottime_count 0\nsnapshottime_sum 0\n",
        "updatelatency{quantile=\"0.99\"} NaN\n",
        "quota_bytes_usage_per_namespace{key=\"app\"} 12\n\
         quota_bytes_usage_per_namespace{key=\"b\\\"\\\\\\nad\"} -1\n",
        "read_per_namespace{key=\"app\",quantile=\"0.5\"} NaN\nread_per_namespace_count{key=\"app\"} 3\n",
        "process_resident_memory_bytes 4096\n",
        "process_open_fds 7\n",
        "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total 0.25\n",
    ] {
        assert!(page.contains(line), "{line}\n{page}");
    }
    let read = &families(&page)["readlatency"];
    let quantiles: Vec<_> = read.iter().filter(|(labels, _)| labels.starts_with('{')).collect();
    let [median, _, high] = quantiles[..] else { panic!("{quantiles:?}") };
    assert!((2.0..=2.2).contains(&median.1) && high.1 == 500.0, "{quantiles:?}");
}

#[test]
fn a_starting_server_exports_only_process_metrics() {
    assert_eq!(families(&super::metrics(None, &PROCESS)).len(), 3);
}
