//! Metrics in the text format 0.0.4 of Prometheus, under the names of the Prometheus provider of Apache ZooKeeper 3.9:
//! without `zk_`, and without `_total` for counters.
//!
//! Times are in milliseconds, as dashboards expect. A quantile without samples or without a histogram is
//! `NaN`, which Apache also reports for an empty window.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use super::mntr::{EntryValue, KEYED_COUNTERS, Keyed, KeyedValue, MntrReport, gauges};
use crate::model::metrics::{Counter, Latency, LatencyValue, Summary, SummaryValue};

/// The content type of [`metrics`].
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A metric outside Apache's catalogue. A name that ends in `_total` is a counter; any other is a gauge.
pub(crate) type Extra = (&'static str, f64);

/// Formats the page. `report` is `None` while the server starts.
pub(crate) fn metrics(report: Option<&MntrReport<'_>>, extras: &[Extra]) -> String {
    let mut page = Page { text: String::with_capacity(48 << 10) };
    if let Some(report) = report {
        page.report(report);
    }
    for (name, value) in extras {
        page.family(name, if name.ends_with("_total") { "counter" } else { "gauge" });
        page.sample(name, "", value);
    }
    page.text
}

struct Page {
    text: String,
}

impl Page {
    fn report(&mut self, report: &MntrReport<'_>) {
        for entry in gauges(report) {
            if let EntryValue::Number(number) = entry.value {
                self.family(&entry.name, "gauge");
                self.sample(&entry.name, "", number);
            }
        }
        for counter in Counter::ALL {
            self.family(counter.name(), "counter");
            self.sample(counter.name(), "", report.metrics.counter(counter));
        }
        for summary in Summary::ALL {
            self.family(summary.name(), "summary");
            let unit = if summary.is_time() { 1000.0 } else { 1.0 };
            let median = report.metrics.median(summary).map(|median| median as f64 / unit);
            self.summary(summary.name(), "", report.metrics.summary(summary), median, unit);
        }
        for latency in Latency::ALL {
            self.family(latency.name(), "summary");
            self.latency(latency.name(), "", report.metrics.latency(latency), report.metrics.p90(latency));
        }
        // The format requires the samples of a family to be contiguous.
        let mut families: BTreeMap<&str, Vec<&Keyed<'_>>> = BTreeMap::new();
        for keyed in &report.keyed {
            families.entry(keyed.name).or_default().push(keyed);
        }
        for (name, members) in families {
            let plain = members.iter().all(|keyed| matches!(keyed.value, KeyedValue::Number(_)));
            let number = if KEYED_COUNTERS.contains(&name) { "counter" } else { "gauge" };
            self.family(name, if plain { number } else { "summary" });
            for Keyed { key, value, .. } in members {
                let key = format!("key=\"{}\"", escaped(key));
                match *value {
                    KeyedValue::Number(number) => self.sample(name, &key, number),
                    KeyedValue::Summary(value) => self.summary(name, &key, value, None, 1.0),
                    KeyedValue::Latency(value) => self.latency(name, &key, value, None),
                }
            }
        }
    }

    fn family(&mut self, name: &str, kind: &str) {
        self.line(format_args!("# HELP {name} {name}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        match labels {
            "" => self.line(format_args!("{name} {value}")),
            labels => self.line(format_args!("{name}{{{labels}}} {value}")),
        }
    }

    fn quantile(&mut self, name: &str, labels: &str, quantile: &str, value: f64) {
        let comma = if labels.is_empty() { "" } else { "," };
        self.sample(name, &format!("{labels}{comma}quantile=\"{quantile}\""), value);
    }

    fn summary(&mut self, name: &str, labels: &str, value: SummaryValue, median: Option<f64>, unit: f64) {
        self.quantile(name, labels, "0.5", median.unwrap_or(f64::NAN));
        self.count_and_sum(name, labels, value, unit);
    }

    fn latency(&mut self, name: &str, labels: &str, value: LatencyValue, p90: Option<u64>) {
        for (quantile, microseconds) in [("0.5", Some(value.p50)), ("0.9", p90), ("0.99", Some(value.p99))] {
            let ms =
                microseconds.filter(|_| value.values.count > 0).map_or(f64::NAN, |us| us as f64 / 1000.0);
            self.quantile(name, labels, quantile, ms);
        }
        self.count_and_sum(name, labels, value.values, 1000.0);
    }

    fn count_and_sum(&mut self, name: &str, labels: &str, value: SummaryValue, unit: f64) {
        self.sample(&format!("{name}_count"), labels, value.count);
        self.sample(&format!("{name}_sum"), labels, value.sum as f64 / unit);
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = self.text.write_fmt(line);
        self.text.push('\n');
    }
}

/// Escapes a label value. Keys are znode names, which clients choose.
fn escaped(key: &str) -> String {
    key.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests;
