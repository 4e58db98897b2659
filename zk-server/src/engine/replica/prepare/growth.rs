//! Decides which writes may grow the tree while memory or disk space is short.
//!
//! Writes that do not grow it always pass. Small ones may use a reserve, which is divided so that a leak cannot exhaust it:
//!
//! | part of the reserve | open to |
//! |---|---|
//! | first half | writes outside the largest subtrees |
//! | third quarter | containers, new ACLs and the next row |
//! | last quarter | ephemeral nodes of sessions that have few |

use zk_proto::SessionId;

use crate::engine::tree::{Subtree, Tree};
use crate::engine::zab::wire::Shortage;

/// The reserve is a tenth of the tree's size, but at least this.
const RESERVE_MIN_BYTES: u64 = 512 << 10;

/// The reserve while the disk is short. A quarter exceeds a large node, which would otherwise exclude all its siblings.
const DISK_RESERVE_BYTES: u64 = 5 << 20;

/// Number of subtrees that a warning names.
const NAMED_MAX: usize = 3;

impl Shortage {
    /// The largest write that may use the reserve.
    fn small_bytes(self) -> u64 {
        match self {
            Shortage::Memory => 64 << 10,
            Shortage::Disk => 4 << 10,
        }
    }

    /// Whether this much data is refused even if it replaces as much, because it fills the log.
    pub(super) fn refuses_data(self, len: usize) -> bool {
        self == Shortage::Disk && len as u64 > self.small_bytes()
    }
}

/// One operation's demand for space.
#[derive(Debug, Clone, Copy)]
pub(super) struct Growth<'a> {
    pub(super) path: &'a str,
    /// The change of the tree's size.
    pub(super) bytes: i64,
    /// The length of the data that it writes to the log.
    pub(super) data_len: usize,
    pub(super) kind: GrowthKind,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum GrowthKind {
    Persistent,
    /// A container or its only child, which locks need as a parent and for their state, or an ACL, which an operator may need before deleting.
    Auxiliary,
    /// An ephemeral node, and an estimate of how many its session has.
    Ephemeral {
        owned: u64,
    },
}

/// The limit on the tree's size, and the other reasons to refuse growth.
#[derive(Debug, Default)]
pub(crate) struct GrowthLimit {
    /// `maxTreeBytes`.
    pub(crate) max_bytes: Option<u64>,
    pub(crate) disk_is_low: bool,
    /// What the followers lack, if those that lack nothing form no quorum.
    pub(crate) followers: Option<Shortage>,
    reserve: Option<Reserve>,
    warnings: WarningLimiter,
}

/// The state of the reserve during a shortage.
#[derive(Debug)]
struct Reserve {
    cause: Shortage,
    /// The size at which it begins: the limit, or the size of a tree that was already larger.
    start: u64,
    largest: Vec<Subtree>,
    /// The applied size when `largest` was determined.
    surveyed_at: Option<u64>,
}

impl GrowthLimit {
    /// What this server lacks for a tree of this size.
    pub(crate) fn shortage(&self, size: u64) -> Option<Shortage> {
        let is_full = self.max_bytes.is_some_and(|max| size > max);
        self.disk_is_low.then_some(Shortage::Disk).or(is_full.then_some(Shortage::Memory))
    }

    /// Checks an operation that follows prepared transactions which add `pending` bytes.
    pub(super) fn check(&mut self, tree: &Tree, pending: i64, growth: Growth<'_>) -> Result<(), Shortage> {
        let size = tree.size().saturating_add_signed(pending);
        let Some(cause) = self.shortage(size.saturating_add_signed(growth.bytes.max(0))).or(self.followers)
        else {
            self.reserve = None;
            return Ok(());
        };
        let fills_disk = cause.refuses_data(growth.data_len);
        if growth.bytes < 0 || growth.bytes == 0 && !fills_disk {
            return Ok(());
        }
        self.reserve.take_if(|reserve| reserve.cause != cause);
        let reserve = self.reserve.get_or_insert(Reserve {
            cause,
            start: size,
            largest: Vec::new(),
            surveyed_at: None,
        });
        let floor =
            self.max_bytes.filter(|max| cause == Shortage::Memory && size + growth.bytes as u64 > *max);
        reserve.start = reserve.start.min(size).max(floor.unwrap_or(0));
        reserve.survey(tree);
        if !fills_disk && reserve.admits(tree, size, growth) { Ok(()) } else { Err(cause) }
    }

    /// Logs a refusal, unless one was logged recently.
    pub(super) fn warn(&mut self, tree: &Tree, now_ms: i64, session: i64, path: &str) {
        let Some(reserve) = self.reserve.as_ref().filter(|_| self.warnings.is_due(now_ms)) else { return };
        let shorten = |path: &str| format!("{:.200}", path.escape_debug().to_string());
        let largest = reserve.largest.iter().take(NAMED_MAX);
        let largest: Vec<_> =
            largest.map(|subtree| format!("{} ({} bytes)", shorten(&subtree.path), subtree.bytes)).collect();
        let why = match (reserve.cause, self.followers) {
            (Shortage::Disk, _) if self.disk_is_low => "this server's disk is nearly full",
            (Shortage::Disk, _) => "the disks of too many followers are nearly full",
            (Shortage::Memory, Some(_)) if self.shortage(tree.size()).is_none() => {
                "the tree has reached the maxTreeBytes of too many followers"
            }
            (Shortage::Memory, _) => "the tree has reached maxTreeBytes",
        };
        tracing::warn!(
            session = %SessionId(session),
            path = %shorten(path),
            tree_bytes = tree.size(),
            limit_bytes = self.max_bytes,
            largest_subtrees = %largest.join(", "),
            "refusing growth: {why}. Deletes still work; see docs/operating/incidents.md#requests-fail-with-quota_exceeded"
        );
    }
}

impl Reserve {
    fn bytes(&self) -> u64 {
        match self.cause {
            Shortage::Memory => RESERVE_MIN_BYTES.max(self.start / 10),
            Shortage::Disk => DISK_RESERVE_BYTES,
        }
    }

    /// Finds the largest subtrees again if the tree's size has changed noticeably.
    fn survey(&mut self, tree: &Tree) {
        let (size, large) = (tree.size(), (self.bytes() / 4).max(tree.size() / 40));
        if self.surveyed_at.is_none_or(|at| at.abs_diff(size) > large / 8) {
            (self.largest, self.surveyed_at) = (tree.large_subtrees(large), Some(size));
        }
    }

    fn admits(&self, tree: &Tree, size: u64, growth: Growth<'_>) -> bool {
        let (bytes, quarter) = (growth.bytes as u64, self.bytes() / 4);
        // While most of the tree is still pending, the survey cannot show where it lies.
        let is_elsewhere = size < 2 * tree.size() + quarter
            && !self.largest.iter().any(|subtree| subtree.includes(growth.path));
        let quarters = match growth.kind {
            GrowthKind::Ephemeral { owned } if (owned + 1) * bytes <= quarter / 4 => 4,
            GrowthKind::Auxiliary => 3,
            _ if is_elsewhere => 2,
            _ => return false,
        };
        bytes <= self.cause.small_bytes() && size + bytes <= self.start + quarters * quarter
    }
}

/// Rate limiter for a warning that clients can trigger at will.
#[derive(Debug, Default)]
pub(super) struct WarningLimiter {
    last_ms: Option<i64>,
}

impl WarningLimiter {
    const INTERVAL_MS: u64 = 10_000;

    pub(super) fn is_due(&mut self, now_ms: i64) -> bool {
        // The wall clock may jump backwards.
        let due = self.last_ms.is_none_or(|last_ms| now_ms.abs_diff(last_ms) >= Self::INTERVAL_MS);
        if due {
            self.last_ms = Some(now_ms);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_rate_limited() {
        let mut warnings = WarningLimiter::default();
        let times = [0, 1, 9_999, 10_000, 19_999, 20_001, 3];
        let due: Vec<i64> = times.into_iter().filter(|ms| warnings.is_due(*ms)).collect();
        assert_eq!(due, [0, 10_000, 20_001, 3], "at 3 the clock was set back");
    }
}
