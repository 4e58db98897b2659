//! The circumstances of a run: settings, links and directories that are unusual, but no faults.
//!
//! They have their own random sequence, so they do not change which faults a seed injects.

use fastrand::Rng;
use zk_proto::{Acl, Perms};

use super::models::Recipe;
use super::plan::{FaultRates, Plan};
use crate::sim::script::default_leader_timeout_ms;
use crate::sim::{Faults as ServerFaults, SECOND};

/// What surrounds a directory whose sequence numbers run out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Directory {
    /// Anybody may replace it.
    #[default]
    Open,
    /// It has an ACL of its own, which must survive.
    Private,
    /// Its parent is read-only, so it cannot be replaced.
    ReadOnlyParent,
    /// It has a child that is no contender, so it never becomes empty.
    Nested,
}

/// The circumstances of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Circumstances {
    /// The members' `maxSessionTimeout` differ, and change while faults are injected.
    pub has_unequal_timeouts: bool,
    /// The bandwidth of each client's link in bytes per second, while faults are injected. Every client then transfers
    /// large nodes beside its recipe.
    pub link_bytes_per_s: Option<u64>,
    /// The connect string is one name, which leads to any member.
    pub has_one_name: bool,
    /// Each partition begins with a late handshake of a process that had the session earlier, which asks for a short timeout.
    pub has_stale_handshakes: bool,
    /// The state of the recipe's directory.
    pub directory: Directory,
    /// A quorum works and is reachable throughout, so no hold may be lost.
    pub is_survivable: bool,
}

impl Circumstances {
    /// Whether the recipe cannot get past the last sequence number, and must say so.
    pub fn is_directory_stuck(&self) -> bool {
        matches!(self.directory, Directory::ReadOnlyParent | Directory::Nested)
    }
}

/// The ACL of a [`Directory::Private`], which admits the simulated clients.
pub(super) fn private_acl() -> Vec<Acl<'static>> {
    vec![Acl { perms: Perms::ALL, scheme: Some("ip".into()), id: Some("10.1.0.0/16".into()) }]
}

/// Adds random circumstances to a plan.
pub(super) fn draw(mut plan: Plan) -> Plan {
    let rng = &mut Rng::with_seed(plan.seed ^ 0x6369_7263_756d_7374);
    let holds = plan.recipe.relies_on_leases();
    if holds && rng.u8(0..5) == 0 {
        plan = survivable(plan);
    } else if holds {
        plan.faults.close = *rng.choice(&[0.0, 0.0, 3.0, 10.0]).unwrap_or(&0.0);
    }
    let is_survivable = plan.circumstances.is_survivable;
    // A session of a quarter of the usual length leaves no time to replace a frozen member.
    plan.circumstances.has_unequal_timeouts = rng.u8(0..3) == 0 && !is_survivable;
    plan.circumstances.has_one_name = rng.u8(0..3) == 0;
    if rng.u8(0..if is_survivable { 2 } else { 8 }) == 0 {
        plan.circumstances.link_bytes_per_s = rng.choice([1_250_000, 2_500_000, 12_500_000]);
    }
    if holds && rng.u8(0..4) == 0 {
        // No watch at all, one, or a few.
        plan.servers.watch_bytes_per_session = rng.choice([1, 32, 200]);
    }
    if let Some(path) = plan.recipe.wait_queue().filter(|_| plan.exhaust_sequence || rng.u8(0..8) == 0) {
        draw_directory(&mut plan, path, rng);
    }
    plan.circumstances.has_stale_handshakes = holds && rng.u8(0..4) == 0;
    plan
}

fn draw_directory(plan: &mut Plan, path: &str, rng: &mut Rng) {
    use Directory::{Nested, Open, Private, ReadOnlyParent};
    plan.exhaust_sequence = true;
    plan.servers.preset = plan.recipe.initial_nodes(true);
    plan.circumstances.directory = rng.choice([Open, Private, ReadOnlyParent, Nested]).unwrap_or_default();
    match plan.circumstances.directory {
        Open => {}
        Private => plan.servers.preset_acls.push((path.to_owned(), private_acl())),
        ReadOnlyParent => {
            plan.servers.preset_acls.push(("/".to_owned(), vec![Acl { perms: Perms::READ, ..Acl::open() }]))
        }
        Nested => plan.servers.preset.push((format!("{path}/nested"), 0)),
    }
}

/// Three members with default settings, of which one at a time freezes.
fn survivable(mut plan: Plan) -> Plan {
    const TICK_MS: u64 = 2000;
    plan.circumstances.is_survivable = true;
    plan.faults = FaultRates { cancel: plan.faults.cancel, freeze: 10.0, ..FaultRates::default() };
    (plan.session_timeout_ms, plan.faulty_us) = (10_000, 60 * SECOND);
    plan.latency_us = (0, plan.latency_us.1.min(5000));
    plan.plain_servers.clear();
    let servers = &mut plan.servers;
    (servers.voters, servers.faults) = (3, ServerFaults::default());
    (servers.tick_ms, servers.init_limit, servers.sync_limit) = (TICK_MS, 10, 5);
    servers.leader_timeout_ms = default_leader_timeout_ms(TICK_MS);
    plan
}

impl Recipe {
    /// Whether the recipe's model checks that holders exclude each other.
    pub(super) fn relies_on_leases(self) -> bool {
        use Recipe::{Election, Latch, Lock, LockOptions, Multi, Mutex, Rw, Semaphore, Single};
        matches!(self, Lock | LockOptions | Latch | Election | Rw | Single | Semaphore | Mutex | Multi)
    }

    /// The directory of a recipe that is one queue of contenders.
    fn wait_queue(self) -> Option<&'static str> {
        match self {
            Recipe::Lock => Some("/lock"),
            Recipe::Latch => Some("/latch"),
            Recipe::Election => Some("/election"),
            _ => None,
        }
    }
}
