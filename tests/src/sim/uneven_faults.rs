//! The faults of a run that checks progress: stalled disks and links, kills and handovers.
//!
//! They come one at a time, each after the ensemble has recovered from the last, so a quorum is always healthy.

use super::node::Crash;
use super::progress_checker::LONG_STALL;
use super::{MS, Micros, NodeId, SECOND, Simulation, Violation, trace};

/// The longest stall of a disk or link that is merely busy. It is well below `leaderTimeout`.
const SHORT_STALL_MAX: Micros = 300 * MS;

impl Simulation {
    /// Checks progress under faults, until the phase with faults ends.
    pub(super) fn run_uneven_faults(&mut self) -> Result<(), Violation> {
        self.wait_until("all servers run", |sim| sim.nodes.iter().all(|node| node.process.is_some()))?;
        self.expect_progress()?;
        while self.now < self.params.duration_us {
            let calm_ms = self.rng.u64(500..3000);
            self.wait_ms(calm_ms)?;
            if self.has_recovered() && self.now >= self.params.faults_from_us {
                self.inject_uneven_fault()?;
            }
        }
        Ok(())
    }

    fn inject_uneven_fault(&mut self) -> Result<(), Violation> {
        self.counts.faults += 1;
        let [any, other] = [(); 2].map(|()| self.rng.usize(0..self.nodes.len()));
        let node = self.leader().filter(|_| self.rng.u8(0..4) == 0).unwrap_or(any);
        let short = self.rng.u64(10 * MS..SHORT_STALL_MAX);
        let long = self.rng.u64(LONG_STALL..15 * SECOND);
        match self.rng.u8(0..8) {
            0 => self.stall_disk_for(node, short),
            1 | 2 => self.stall_disk_for(node, long),
            3 => self.stall_peer_link([node, other], short),
            4 => self.crash_and_restart(node, Crash::Kill, long / 3),
            5 => return self.hand_over_at_random(),
            _ => (0..self.clients.len()).for_each(|client| self.disconnect_client(client)),
        }
        Ok(())
    }

    /// Lets no sync of a node complete until `duration` has passed.
    pub(super) fn stall_disk_for(&mut self, node: NodeId, duration: Micros) {
        trace::set_node(node + 1);
        self.trace.log(|| format!("its disk stalls for {} ms", duration / MS));
        self.nodes[node].disk_stalled_until = self.now + duration;
        self.excuse_disk_stall(node, duration);
    }

    /// Delays whatever two nodes send to each other until `duration` has passed.
    fn stall_peer_link(&mut self, [a, b]: [NodeId; 2], duration: Micros) {
        trace::set_node(a + 1);
        self.trace.log(|| format!("its link to node {} stalls for {} ms", b + 1, duration / MS));
        self.net.occupy(a, b, self.now, duration);
        self.net.occupy(b, a, self.now, duration);
        self.excuse_link_stall([a, b], self.now + duration);
    }
}
