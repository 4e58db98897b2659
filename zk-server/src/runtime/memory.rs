//! Divides the process's memory: limits for the data, and whatever the data leaves for the buffers.

use std::sync::Arc;

use crate::config::ServerConfig;
use crate::engine::watch::WatchLimits;
use crate::model::budget::Budget;
use crate::platform;

/// Memory that the data leaves for buffers and the program itself, but at most half of all memory.
const WORKING_BYTES: u64 = 192 << 20;

/// The default shares of the memory for data.
const TREE_PERCENT: u64 = 70;
const WATCH_PERCENT: u64 = 15;

/// The time between two measurements of the process.
const MEASURE_INTERVAL_MS: u64 = 20;

/// The memory of an idle client connection, without and with TLS.
const CONNECTION_BYTES: u64 = 2 << 10;
const TLS_CONNECTION_BYTES: u64 = 16 << 10;

/// The limits that follow from the memory and the settings. `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryLimits {
    /// What the process may use.
    pub(crate) total: Option<u64>,
    pub(crate) tree: Option<u64>,
    pub(crate) watches: WatchLimits,
    /// Unsent bytes per learner.
    pub(crate) backlog: usize,
    /// Bytes of recent transactions, which include those that wait for the log.
    pub(crate) history: usize,
}

impl MemoryLimits {
    /// `memory` is `None` if the system does not report it.
    pub(crate) fn new(config: &ServerConfig, memory: Option<u64>) -> Self {
        Self::beside_tree(config, memory, u64::MAX)
    }

    /// The limits while the tree takes `tree_bytes`. By default, the watches may borrow half of what it leaves of its share.
    pub(crate) fn beside_tree(config: &ServerConfig, memory: Option<u64>, tree_bytes: u64) -> Self {
        let share = |percent: u64| memory.map(|all| (all - working_bytes(all)) / 100 * percent);
        let limit =
            |setting: Option<u64>, default: Option<u64>| setting.or(default).filter(|bytes| *bytes > 0);
        let borrowed = share(TREE_PERCENT).unwrap_or(0).saturating_sub(tree_bytes) / 2;
        let server = limit(config.max_watch_bytes, share(WATCH_PERCENT).map(|own| own + borrowed));
        let session = limit(config.max_session_watch_bytes, server.map(|bytes| bytes / 2));
        let tree = limit(config.max_tree_bytes, share(TREE_PERCENT));
        MemoryLimits {
            // An operator who removes the tree's limit wants no refusals.
            total: memory.filter(|_| tree.is_some()),
            tree,
            watches: WatchLimits { server, session, refuses: config.refuse_with_quota_exceeded },
            backlog: (memory.unwrap_or(u64::MAX) / 8).clamp(16 << 20, 256 << 20) as usize,
            history: (memory.unwrap_or(u64::MAX) / 16).clamp(8 << 20, 64 << 20) as usize,
        }
    }

    /// The client connections that fit into an eighth of the memory.
    pub(crate) fn connections(&self, has_tls: bool) -> Option<u32> {
        let each = if has_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
        u32::try_from(self.total? / 8 / each).ok()
    }

    /// The receive buffer of a client's socket, which Linux doubles. The kernel would grow each to megabytes, within a limit
    /// that suits the whole machine but not a container.
    pub(crate) fn receive_buffer(&self, machine_bytes: u64) -> Option<usize> {
        self.total
            .filter(|total| *total < machine_bytes / 2)
            .map(|total| (total / 8192).max(64 << 10) as usize)
    }

    /// The largest tree that fits, without much else.
    pub(crate) fn fitting_tree(&self) -> Option<u64> {
        self.total.map(|total| total.saturating_sub(2 * headroom(total) + self.history as u64) / 9 * 8)
    }

    /// The largest tree to accept from a leader. It is above any that a server with the same limit builds.
    pub(crate) fn tree_capacity(&self) -> Option<u64> {
        let (fitting, limit) = self.fitting_tree().zip(self.tree)?;
        Some(fitting.max(limit.saturating_add(limit / 5)))
    }

    /// Warns if a tree that was just loaded leaves little room.
    pub(crate) fn check_tree(&self, tree_bytes: u64) {
        if let Some(limit_bytes) = self.tree.filter(|limit| tree_bytes > limit / 5 * 4) {
            tracing::warn!(
                tree_bytes,
                limit_bytes,
                "the tree takes {}% of maxTreeBytes, at which growth is refused; delete nodes or give the server more \
                 memory, see docs/reference/limits.md#memory",
                tree_bytes.saturating_mul(100) / limit_bytes
            );
        }
    }
}

/// The least memory with which a tree of this size is within its default limit.
pub fn memory_for_tree(bytes: u64) -> u64 {
    let data = bytes.div_ceil(TREE_PERCENT).saturating_mul(100);
    data.saturating_add(data.min(WORKING_BYTES))
}

fn working_bytes(total: u64) -> u64 {
    WORKING_BYTES.min(total / 2)
}

/// For the program, and for what is allocated between two measurements.
fn headroom(total: u64) -> u64 {
    (working_bytes(total) / 4).max(total / 64)
}

/// Keeps the [`Budget`] up to date with the memory that the process really uses.
pub(crate) struct MemoryMonitor {
    budget: Arc<Budget>,
    limits: MemoryLimits,
    /// What the kernel holds for this process, and charges to the same limit.
    kernel_bytes: u64,
    next_ms: u64,
}

impl MemoryMonitor {
    pub(crate) fn new(budget: Arc<Budget>, limits: MemoryLimits, kernel_bytes: u64) -> Self {
        MemoryMonitor { budget, limits, kernel_bytes, next_ms: 0 }
    }

    pub(crate) fn total(&self) -> Option<u64> {
        self.limits.total
    }

    pub(crate) fn measure_if_due(&mut self, now_ms: u64) {
        if let Some(total) = self.limits.total.filter(|_| now_ms >= self.next_ms) {
            self.next_ms = now_ms + MEASURE_INTERVAL_MS;
            let used = platform::memory_in_use().unwrap_or(0) + self.kernel_bytes;
            divide(&self.budget, total, self.limits.history as u64, used);
        }
    }
}

/// Updates the budget of a process that has `total` bytes and uses `used`.
fn divide(budget: &Budget, total: u64, history: u64, used: u64) {
    let headroom = headroom(total);
    // Buffers are copied as they grow, so they get only three quarters of what the data leaves. The second bound reaches
    // the same share from the measurement, if the data takes more than was estimated.
    let estimated = total.saturating_sub(headroom + history + budget.data_bytes.get()) / 4 * 3;
    let measured = total.saturating_sub(headroom + used).saturating_mul(3);
    budget.buffer_bytes.set(estimated.min(measured).max(headroom / 3 * 2));
    budget.free_bytes.set(total.saturating_sub(headroom / 2 + used));
    // Each condition ends well below where it begins.
    let exceeds = |mark: u64, does: bool| used > mark - if does { headroom / 4 } else { 0 };
    let is_short = exceeds(total - 2 * headroom, budget.memory_is_short.get());
    budget.memory_is_exhausted.set(exceeds(total - headroom / 2, budget.memory_is_exhausted.get()));
    match (budget.memory_is_short.set(is_short), is_short) {
        (true, true) => tracing::warn!(used_bytes = used, total_bytes = total, "memory is short"),
        (true, false) => tracing::info!("memory is no longer short"),
        (false, _) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn limits(memory_mib: Option<u64>, settings: &[(&str, &str)]) -> [Option<u64>; 3] {
        let builder = ServerConfig::builder().data_dir("data").client_port(0);
        let builder = settings.iter().fold(builder, |builder, (key, value)| builder.set(key, value));
        let limits = MemoryLimits::new(&builder.build().unwrap(), memory_mib.map(|mib| mib * MIB));
        [limits.tree, limits.watches.server, limits.watches.session].map(|bytes| Some(bytes? / MIB))
    }

    #[test]
    fn defaults_follow_the_memory_limit() {
        assert_eq!(limits(Some(256), &[]), [Some(89), Some(19), Some(9)]);
        assert_eq!(limits(Some(1024), &[]), [Some(582), Some(124), Some(62)]);
        assert_eq!(limits(None, &[]), [None; 3]);
        for tree in [7, 224, 7000] {
            assert_eq!(limits(Some(memory_for_tree(tree * MIB).div_ceil(MIB)), &[])[0], Some(tree));
        }
    }

    #[test]
    fn watches_borrow_from_a_small_tree() {
        let config = ServerConfig::builder().data_dir("data").client_port(0).build().unwrap();
        let limits = |tree_mib| MemoryLimits::beside_tree(&config, Some(512 * MIB), tree_mib * MIB);
        assert_eq!([0, 124, 300].map(|mib| limits(mib).watches.server.unwrap().div_ceil(MIB)), [160, 98, 48]);
    }

    #[test]
    fn receive_buffers_are_fixed_only_in_a_container() {
        let config = ServerConfig::builder().data_dir("data").client_port(0).build().unwrap();
        let buffer = |mib| MemoryLimits::new(&config, Some(mib * MIB)).receive_buffer(8192 * MIB);
        assert_eq!([512, 1024, 8192].map(buffer), [Some(64 << 10), Some(128 << 10), None]);
    }

    #[test]
    fn clients_are_disconnected_only_once_the_process_really_uses_its_memory() {
        let budget = Budget::default();
        let limits_mib = |used_mib| {
            divide(&budget, 512 * MIB, 32 * MIB, used_mib * MIB);
            [budget.buffers().for_clients() / MIB, budget.for_clients_max() / MIB]
        };
        assert_eq!([180, 488].map(limits_mib), [[162, 316], [16, 16]]);
    }

    #[test]
    fn a_learner_holds_a_larger_tree_than_a_leader_of_its_size_builds() {
        let capacity = |limit: &str| {
            let config = ServerConfig::builder().data_dir("data").client_port(0).set("maxTreeBytes", limit);
            MemoryLimits::new(&config.build().unwrap(), Some(512 * MIB))
                .tree_capacity()
                .map(|bytes| bytes / MIB)
        };
        assert_eq!(["1048576", "419430400", "0"].map(capacity), [Some(341), Some(480), None]);
    }

    #[test]
    fn settings_override_the_defaults_and_zero_removes_a_limit() {
        let settings = [("maxTreeBytes", "0"), ("maxWatchBytes", "8388608")];
        assert_eq!(limits(Some(1024), &settings), [None, Some(8), Some(4)]);
        assert_eq!(limits(Some(1024), &[("maxWatchBytes", "0")]), [Some(582), None, None]);
    }

    #[test]
    fn buffers_get_what_the_data_and_the_measurement_leave() {
        let budget = Budget::default();
        let step = |data_mib: u64, used_mib: u64| {
            budget.data_bytes.set(data_mib * MIB);
            divide(&budget, 512 * MIB, 32 * MIB, used_mib * MIB);
            (budget.buffer_bytes.get() / MIB, budget.memory_is_short.get(), budget.memory_is_exhausted.get())
        };
        assert_eq!(step(0, 10), (324, false, false));
        assert_eq!(step(272, 280), (120, false, false));
        assert_eq!(step(48, 440), (72, true, false), "the estimate is wrong");
        assert_eq!(budget.free_bytes.get(), 48 * MIB);
        assert_eq!(step(48, 490), (32, true, true));
        assert_eq!(step(48, 410), (162, true, false));
        assert_eq!(step(48, 400), (192, false, false));
    }
}
