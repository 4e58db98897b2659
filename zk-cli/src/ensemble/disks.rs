//! Finds the members whose disks are slow, stalled or full. They still reply promptly, so nothing else reveals them.

use super::probe::Report;

/// A server reports its log's latency from 20 ms on. This stands in for a lower one.
const UNREPORTED_MS: u64 = 10;
pub const STALLED_MS: u64 = 1000;
/// A log is slow at this multiple of the other members' median.
const SLOW_FACTOR: u64 = 4;

/// What delays a member's log, with its latency in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DiskProblem {
    Slow(u64),
    Stalled(u64),
    Full,
}

impl DiskProblem {
    /// Judges one member's report beside those of `all` members, including its own.
    pub fn of<'a>(member: &Report, all: impl Iterator<Item = &'a Report>) -> Option<Self> {
        if member.disk_is_full {
            return Some(Self::Full);
        }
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

    /// What to do about a disk that does not work at all.
    pub fn repair(self) -> Option<&'static str> {
        match self {
            Self::Slow(_) => None,
            Self::Stalled(_) => Some(
                "check whether its disk is full or failing, and fix that before you stop any other member",
            ),
            Self::Full => {
                Some("free space on its volume, or enlarge it; see docs/operating/recovery.md#a-full-disk")
            }
        }
    }

    pub fn describe(self, member: &str) -> String {
        match self {
            Self::Slow(ms) => {
                format!("{member} has a slow disk: its log takes {ms} ms, much longer than the others'")
            }
            Self::Stalled(ms) => format!("{member} has a stalled disk: a write to its log has taken {ms} ms"),
            Self::Full => format!("{member} has a full disk: its log waits for space"),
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
