//! Finds the members whose disks are slow or stalled. They still reply promptly, so nothing else reveals them.

use super::probe::Report;

/// A server reports its log's latency from 20 ms on. This stands in for a lower one.
const UNREPORTED_MS: u64 = 10;
const STALLED_MS: u64 = 1000;
/// A log is slow at this multiple of the other members' median.
const SLOW_FACTOR: u64 = 4;

/// A member's log latency that deserves attention.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DiskProblem {
    Slow(u64),
    Stalled(u64),
}

impl DiskProblem {
    /// Judges one member's report beside those of `all` members, including its own.
    pub fn of<'a>(member: &Report, all: impl Iterator<Item = &'a Report>) -> Option<Self> {
        let latency_ms = member.log_latency_ms?;
        let is_comparable = |other: &&Report| {
            !std::ptr::eq(*other, member) && other.is_serving() && other.zk_server_version().is_some()
        };
        let mut others: Vec<_> =
            all.filter(is_comparable).map(|other| other.log_latency_ms.unwrap_or(UNREPORTED_MS)).collect();
        others.sort_unstable();
        match others.get(others.len().saturating_sub(1) / 2) {
            _ if latency_ms >= STALLED_MS => Some(Self::Stalled(latency_ms)),
            Some(median_ms) if latency_ms >= SLOW_FACTOR * median_ms => Some(Self::Slow(latency_ms)),
            _ => None,
        }
    }

    pub fn describe(self, member: &str) -> String {
        match self {
            Self::Slow(ms) => {
                format!("{member} has a slow disk: its log takes {ms} ms, much longer than the others'")
            }
            Self::Stalled(ms) => format!("{member} has a stalled disk: a write to its log has taken {ms} ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems<const N: usize>(latencies: [Option<u64>; N]) -> [Option<DiskProblem>; N] {
        let version = Some("3.9.5-zk-server-0.1.2".to_owned());
        let reports = latencies.map(|log_latency_ms| Report {
            role: "follower".into(),
            version: version.clone(),
            log_latency_ms,
            ..Report::default()
        });
        reports.each_ref().map(|report| DiskProblem::of(report, reports.iter()))
    }

    #[test]
    fn a_disk_is_slow_only_beside_faster_ones_and_stalled_regardless() {
        assert_eq!(problems([None, Some(50), None]), [None, Some(DiskProblem::Slow(50)), None]);
        assert_eq!(problems([None, Some(22), Some(25)]), [None; 3]);
        assert_eq!(problems([Some(80); 3]), [None; 3]);
        assert_eq!(problems([Some(3000); 2]), [Some(DiskProblem::Stalled(3000)); 2]);
    }
}
