//! What a seed decides before it starts.

use fastrand::Rng;

use super::{Accent, MS, SECOND, Us};

/// Faults per simulated minute, by kind; 0 for a kind that does not happen with this seed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Faults {
    /// kill -9 of one process at any moment: nothing written is lost.
    pub kill: f64,
    /// Power loss of one machine at any moment: of what was not synced, anything may be lost.
    pub power: f64,
    /// One of the two in the middle of a disk operation.
    pub crash_in_operation: f64,
    /// The leader is killed.
    pub kill_leader: f64,
    /// All machines lose power.
    pub power_all: f64,
    /// A write or sync fails.
    pub disk_error: f64,
    /// A disk has no space for a while.
    pub disk_full: f64,
    /// A bit changes in a log or snapshot.
    pub bit_rot: f64,
    /// A file of a stopped server is deleted, cut or replaced.
    pub accident: f64,
    /// A disk is slow for a while.
    pub slow_disk: f64,
    /// A leader's disk takes nothing for many seconds.
    pub stop_disk: f64,
    /// Some directions of some links carry nothing for a while.
    pub partition: f64,
    /// A connection between servers breaks; one end may not notice.
    pub drop_connection: f64,
    /// A process stands still for a while.
    pub pause: f64,
    /// A wall clock jumps.
    pub clock_jump: f64,
    /// A client loses its connection.
    pub drop_client: f64,
    /// Messages take longer for a while.
    pub slow_network: f64,
    /// Servers that connect to the leader hear nothing, until somebody restarts it.
    pub mute_leader: f64,
    /// The membership changes.
    pub reconfig: f64,
}

impl Faults {
    /// Whether anything goes wrong at all.
    pub fn any(&self) -> bool {
        self.total() > 0.0
    }

    /// All kinds together, per minute.
    pub fn total(&self) -> f64 {
        let Faults { kill, power, crash_in_operation, kill_leader, power_all, disk_error, .. } = self;
        let Faults { disk_full, bit_rot, slow_disk, partition, drop_connection, pause, clock_jump, .. } =
            self;
        kill + power
            + crash_in_operation
            + kill_leader
            + power_all
            + disk_error
            + disk_full
            + bit_rot
            + slow_disk
            + partition
            + drop_connection
            + pause
            + clock_jump
            + self.drop_client
            + self.slow_network
            + self.mute_leader
            + self.stop_disk
            + self.reconfig
            + self.accident
    }

    fn draw(rng: &mut Rng) -> Faults {
        // Each kind is off, rare or frequent: a seed that has few kinds goes deep where one with all of them
        // never gets a write done.
        let mut rate = |max: f64| match rng.u8(0..4) {
            0 | 1 => 0.0,
            2 => max / 4.0,
            _ => max,
        };
        Faults {
            kill: rate(4.0),
            power: rate(4.0),
            crash_in_operation: rate(6.0),
            kill_leader: rate(4.0),
            power_all: rate(1.0),
            disk_error: rate(2.0),
            slow_disk: rate(3.0),
            partition: rate(4.0),
            drop_connection: rate(8.0),
            pause: rate(4.0),
            clock_jump: rate(2.0),
            drop_client: rate(8.0),
            slow_network: rate(3.0),
            disk_full: rate(1.0),
            bit_rot: rate(1.0),
            mute_leader: 0.0,
            stop_disk: 0.0,
            reconfig: 0.0,
            accident: 0.0,
        }
    }
}

/// The parameters of one run: ensemble, timing and fault rates.
#[derive(Debug, Clone, PartialEq)]
pub struct Swarm {
    /// Decides everything that is decided later.
    pub seed: u64,
    /// Servers with a vote.
    pub voters: usize,
    /// Servers without.
    pub observers: usize,
    /// Sessions at a time.
    pub clients: usize,
    /// Mean time between two requests of one client.
    pub op_interval_us: Us,
    /// How long there are faults.
    pub duration_us: Us,
    /// How long everything may take to be in order again.
    pub healing_us: Us,
    /// When faults begin.
    pub faults_from_us: Us,
    /// Faults and their rates.
    pub faults: Faults,
    /// `tickTime`.
    pub tick_ms: u64,
    /// `initLimit`.
    pub init_limit: u32,
    /// `syncLimit`.
    pub sync_limit: u32,
    /// How far from the true speed clocks may be, millionths.
    pub clock_drift_ppm: u64,
    /// A node whose clock runs far too fast or too slowly, and how much faster, millionths.
    pub odd_clock: Option<(usize, i64)>,
    /// Delay of a message between servers.
    pub latency_us: (Us, Us),
    /// Time of a disk operation.
    pub disk_us: (Us, Us),
    /// `commitLogCount`.
    pub history: usize,
    /// `snapCount`.
    pub snap_count: u64,
    /// Log files are followed by a new one from this size on.
    pub log_bytes_max: u64,
    /// `snapshotSizeFactor`.
    pub snapshot_size_factor: Option<f64>,
    /// See [`zk_server::zab::leader::LeaderOptions::snapshot_instead_of_truncation_bytes`].
    pub snapshot_instead_of_truncation_bytes: u64,
    /// Whether a sync is answered only after a quorum was asked.
    pub confirm_syncs: bool,
    /// The older election algorithm.
    pub query_rounds: bool,
    /// The leader steps down at this counter.
    pub roll_over_counter: u32,
    /// A node that speaks differently.
    pub accent: Option<(usize, Accent)>,
    /// Followers serve the observers, `observerMasterPort`.
    pub observer_masters: bool,
    /// `leaderServes`: clients may be connected to the leader.
    pub leader_serves: bool,
    /// `syncEnabled`: observers write what they hear into their logs.
    pub observers_keep_logs: bool,
    /// `localSessionsEnabled` and `localSessionsUpgradingEnabled`.
    pub local_sessions: bool,
    /// `readonlymode.enabled`: a server that finds no leader for so long lets clients read.
    pub read_only_after_ms: Option<u64>,
    /// Votes are counted by groups: of two, two and one voter.
    pub groups: bool,
    /// `reconfigEnabled`.
    pub reconfig_enabled: bool,
    /// All servers start by themselves.
    pub autostart: bool,
    /// Nodes that are there from the beginning, with the number of children that were ever created below them.
    pub preset: Vec<(String, i32)>,
    /// Empty containers are looked for this often, ms.
    pub container_check_ms: u64,
    /// Chance that the disk is looked at as after a power loss when an acknowledgement leaves.
    pub look_at_disk: f64,
}

impl Swarm {
    /// Three servers, nothing goes wrong.
    pub fn calm(seed: u64) -> Swarm {
        Swarm {
            seed,
            voters: 3,
            observers: 0,
            clients: 4,
            op_interval_us: 200 * MS,
            duration_us: 60 * SECOND,
            healing_us: 60 * SECOND,
            faults_from_us: 10 * SECOND,
            faults: Faults::default(),
            tick_ms: 400,
            init_limit: 10,
            sync_limit: 5,
            clock_drift_ppm: 0,
            odd_clock: None,
            latency_us: (200, 2000),
            disk_us: (200, 3000),
            history: 500,
            snap_count: 100_000,
            log_bytes_max: 1 << 20,
            snapshot_size_factor: Some(0.33),
            snapshot_instead_of_truncation_bytes: 0,
            confirm_syncs: true,
            query_rounds: false,
            roll_over_counter: u32::MAX - 1000,
            accent: None,
            observer_masters: false,
            leader_serves: true,
            observers_keep_logs: true,
            local_sessions: false,
            read_only_after_ms: None,
            groups: false,
            reconfig_enabled: false,
            autostart: true,
            preset: Vec::new(),
            container_check_ms: 5000,
            look_at_disk: 0.002,
        }
    }

    /// What a seed decides.
    pub fn draw(seed: u64) -> Swarm {
        let mut rng = Rng::with_seed(seed ^ 0x5eed_5eed_5eed_5eed);
        let rng = &mut rng;
        let ms = |rng: &mut Rng, low: u64, high: u64| rng.u64(low..high) * MS;
        let mut swarm = Swarm {
            voters: *rng.choice(&[3, 3, 3, 3, 5, 1, 2]).unwrap_or(&3),
            observers: *rng.choice(&[0, 0, 1, 2]).unwrap_or(&0),
            clients: rng.usize(2..8),
            op_interval_us: ms(rng, 50, 400),
            duration_us: rng.u64(60..300) * SECOND,
            faults: Faults::draw(rng),
            clock_drift_ppm: *rng.choice(&[0, 100, 50_000]).unwrap_or(&0),
            latency_us: *rng
                .choice(&[(100, 500), (200, 2000), (1000, 20_000), (100, 80_000)])
                .unwrap_or(&(200, 2000)),
            disk_us: *rng.choice(&[(50, 500), (200, 3000), (2000, 30_000)]).unwrap_or(&(200, 3000)),
            history: *rng.choice(&[0, 1, 5, 50, 500]).unwrap_or(&500),
            snap_count: *rng.choice(&[20, 100, 1000, 100_000]).unwrap_or(&1000),
            log_bytes_max: *rng.choice(&[2 << 10, 16 << 10, 1 << 20]).unwrap_or(&(1 << 20)),
            snapshot_size_factor: *rng.choice(&[Some(0.33), Some(0.0), None, Some(10.0)]).unwrap_or(&None),
            snapshot_instead_of_truncation_bytes: *rng.choice(&[0, 0, 16 << 20]).unwrap_or(&0),
            query_rounds: rng.u8(0..6) == 0,
            roll_over_counter: *rng.choice(&[u32::MAX - 1000, u32::MAX - 1000, 50]).unwrap_or(&50),
            ..Swarm::calm(seed)
        };
        // With fewer voters there is nobody to spare.
        if swarm.voters >= 3 {
            swarm.faults.reconfig = *rng.choice(&[0.0, 0.0, 1.0, 4.0]).unwrap_or(&0.0);
        }
        swarm.reconfig_enabled = swarm.faults.reconfig > 0.0;
        swarm.observer_masters = rng.bool();
        swarm.groups = swarm.voters == 5 && !swarm.reconfig_enabled && rng.bool();
        // Those that no server has to notice, or that every one can.
        let accents = [
            Accent::DiffWithHole(rng.usize(0..3)),
            Accent::FuzzySnap,
            Accent::AcksDiffAfter,
            Accent::AcksDiffBefore,
            Accent::AcksLate,
        ];
        if rng.u8(0..6) == 0 {
            swarm.accent = rng.choice(&accents).map(|&accent| (rng.usize(0..swarm.voters), accent));
        }
        swarm.faults.mute_leader = *rng.choice(&[0.0, 0.0, 0.0, 1.0]).unwrap_or(&0.0);
        // Somebody has to serve.
        swarm.leader_serves = swarm.voters < 3 || rng.u8(0..6) > 0;
        swarm.observers_keep_logs = rng.u8(0..3) > 0;
        swarm.local_sessions = rng.u8(0..4) == 0;
        swarm.read_only_after_ms = *rng.choice(&[None, None, Some(500), Some(2000)]).unwrap_or(&None);
        if rng.u8(0..6) == 0 {
            let faster = *rng.choice(&[1_000_000, 300_000, -500_000]).unwrap_or(&1_000_000);
            swarm.odd_clock = Some((rng.usize(0..swarm.servers()), faster));
        }
        swarm.faults.accident = *rng.choice(&[0.0, 0.0, 0.5, 2.0]).unwrap_or(&0.0);
        swarm
    }

    /// How many times faster than time itself a clock runs, at most.
    pub fn haste(&self) -> f64 {
        1.0 + self.odd_clock.map_or(0.0, |(_, faster_ppm)| faster_ppm.max(0) as f64 / 1e6)
    }

    /// Members in total.
    pub fn servers(&self) -> usize {
        self.voters + self.observers
    }
}

/// The group of a voter, by its index: two and two and one. Two groups decide, each by all of its members, so that three
/// voters are a quorum if they are the right ones.
pub(super) fn group_of(voter: usize) -> usize {
    voter / 2
}
