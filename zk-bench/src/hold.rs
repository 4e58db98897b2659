//! Measures the cost of idle sessions and watches.

use std::time::{Duration, Instant};

use super::conn::Conn;
use super::endpoint::Endpoint;
use super::engine::{self, Extent, Load, Pace};
use super::error::Result;
use super::process;
use super::script::Exists;
use super::space::Space;
use super::stats::{Faults, Latencies};
use super::swarm::Swarm;
use super::target::Target;

/// File descriptors reserved for other uses.
const SPARE_FILES: u64 = 500;

/// Caps a session count at the open-file limit, which the server usually shares.
pub fn sessions_possible(wanted: usize) -> usize {
    let limit = process::raise_file_limit().saturating_sub(SPARE_FILES);
    wanted.min(usize::try_from(limit).unwrap_or(usize::MAX)).max(1)
}

/// Cost of idle sessions.
pub struct Idle {
    /// CPU time of the server per second, when its pid is known.
    pub cores: Option<f64>,
    /// Latencies of pings from their due moment.
    pub pings: Latencies,
    pub faults: Faults,
}

/// Holds the sessions of `swarm` for `duration`; each pings every `interval`. Before the measurement begins,
/// all have pinged once.
pub fn idle(swarm: &mut Swarm, duration: Duration, interval: Duration, pid: Option<u32>) -> Result<Idle> {
    let mut faults = Faults::default();
    swarm.idle(interval, interval, &mut faults)?;
    let cpu = || pid.map(process::cpu_seconds).transpose();
    let (start, before) = (Instant::now(), cpu()?);
    let pings = swarm.idle(duration, interval, &mut faults)?;
    let cores = match (before, cpu()?) {
        (Some(before), Some(after)) => Some((after - before) / start.elapsed().as_secs_f64()),
        _ => None,
    };
    Ok(Idle { cores, pings, faults })
}

/// Watches that are armed and held.
pub struct Watches {
    pub count: u64,
    pub faults: Faults,
    /// The watching connections. Dropping them removes the watches.
    pub conns: Vec<Conn>,
}

/// Lets each of `sessions` watch every key of the space.
pub fn arm_watches(
    server: Endpoint,
    space: &Space,
    sessions: usize,
    session_timeout_ms: i32,
) -> Result<Watches> {
    let load = Load {
        connections: sessions,
        threads: 1,
        pace: Pace::Closed { depth: 16 },
        extent: Extent::Count { per_connection: u64::from(space.keys) },
        session_timeout_ms,
    };
    let outcome = engine::run(&Target::server(server, None), &load, |_| Exists::watching(space))?;
    Ok(Watches { count: outcome.answered, faults: outcome.faults, conns: outcome.conns })
}
