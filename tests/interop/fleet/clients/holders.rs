//! An application that uses the real client: lock holders that know the members by name, and sessions behind a load balancer.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use zk_client::Client;
use zk_recipes::{DistributedLock, Held, LockGuard};

use crate::Result;

const HOLDERS: usize = 8;
const BALANCED_SESSIONS: usize = 60;
/// Shorter than the few seconds for which zk-server paces the writers while a follower catches up.
const WRITER_TIMEOUT: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Command {
    /// Blocks the runtime for this many seconds.
    Block(u64),
    /// Opens one more session. A failure counts as an expired session.
    Connect(String),
    /// Sets the number of further holders, which write bursts and have short sessions.
    Writers(usize),
    Reset,
    Report,
}

#[derive(Default, serde::Serialize)]
struct Report {
    /// The clients that lack their session or locks.
    busy: usize,
    expired: u64,
    /// How often a client has lost any of its locks.
    lost: u64,
    /// The least time that was left of a holder's lease, in seconds.
    lease: Option<f64>,
}

pub async fn run(names: &str, balancer: &str, locks: usize) -> Result<()> {
    let report = Arc::new(Mutex::new(Report { busy: HOLDERS + BALANCED_SESSIONS, ..Report::default() }));
    for number in 0..HOLDERS {
        let zk = Client::connect(names).lazy()?;
        if number == 1 {
            tokio::spawn(write_bursts(zk.clone()));
        }
        tokio::spawn(hold(zk, number, if number == 0 { locks } else { 1 }, report.clone()));
    }
    for number in HOLDERS..HOLDERS + BALANCED_SESSIONS {
        let locks = usize::from(number < 2 * HOLDERS);
        tokio::spawn(hold(Client::connect(balancer).lazy()?, number, locks, report.clone()));
    }
    let mut writers = JoinSet::new();
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            Command::Block(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
            Command::Connect(names) => {
                let connected =
                    Client::connect(&names).initial_connect_timeout(Duration::from_secs(15)).await;
                report.lock().expired += u64::from(connected.is_err());
            }
            Command::Writers(count) => {
                writers.shutdown().await;
                for number in 0..count {
                    let zk = Client::connect(names).session_timeout(WRITER_TIMEOUT).lazy()?;
                    writers.spawn(write_while_holding(zk, number, report.clone()));
                }
            }
            Command::Reset => {
                let mut report = report.lock();
                (report.expired, report.lost, report.lease) = (0, 0, None);
            }
            Command::Report => {}
        }
        println!("{}", serde_json::to_string(&*report.lock())?);
    }
    Ok(())
}

/// Keeps a session with this many locks, and after a loss with one. Acquiring thousands again would prolong the event.
async fn hold(zk: Client, number: usize, mut locks: usize, report: Arc<Mutex<Report>>) -> Result<()> {
    let mut session = zk.connected().await?;
    loop {
        let acquire = |n| {
            let lock = DistributedLock::new(&zk, &format!("/rust/{number}-{n}"));
            async move { lock.acquire().await }
        };
        let acquired =
            stream::iter(0..locks).map(acquire).buffer_unordered(100).try_collect::<Vec<_>>().await;
        if let Ok(guards) = acquired {
            report.lock().busy -= 1;
            // The holds of a client share its lease.
            while zk.session_id() == session && guards.first().is_none_or(LockGuard::is_held) {
                if locks > 0 {
                    let left = zk.lease_deadline().saturating_duration_since(Instant::now()).as_secs_f64();
                    let least = &mut report.lock().lease;
                    *least = Some(least.map_or(left, |least| least.min(left)));
                }
                sleep(CHECK_INTERVAL).await;
            }
            let mut report = report.lock();
            report.busy += 1;
            locks = locks.min(1);
            report.lost += locks as u64;
        }
        sleep(CHECK_INTERVAL).await;
        let previous = std::mem::replace(&mut session, zk.connected().await?);
        report.lock().expired += u64::from(previous != session);
    }
}

/// Ends when it has lost its lock, or could not acquire it.
async fn write_while_holding(zk: Client, number: usize, report: Arc<Mutex<Report>>) {
    if let Ok(guard) = DistributedLock::new(&zk, &format!("/rust/writer-{number}")).acquire().await {
        tokio::select! {
            _ = guard.lost() => {}
            () = write_bursts(zk) => {}
        }
    }
    report.lock().lost += 1;
}

async fn write_bursts(zk: Client) {
    loop {
        // Connection losses are expected.
        let write = |zk: Client| async move { zk.set("/rust", vec![0; 3000]).await };
        vec![zk.clone(); 64].into_iter().map(write).collect::<JoinSet<_>>().join_all().await;
        sleep(Duration::from_secs(1)).await;
    }
}
