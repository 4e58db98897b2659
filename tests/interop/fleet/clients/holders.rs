//! An application that uses the real client: lock holders that know the members by name, and sessions behind a load balancer.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::JoinSet;
use tokio::time::sleep;
use zk_client::Client;
use zk_recipes::{DistributedLock, Held, LockGuard};

use crate::Result;

const HOLDERS: usize = 8;
const BALANCED_SESSIONS: usize = 60;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Command {
    /// Blocks the runtime for this many seconds.
    Block(u64),
    /// Opens one more session. A failure counts as an expired session.
    Connect(String),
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
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            Command::Block(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
            Command::Connect(names) => {
                let connected =
                    Client::connect(&names).initial_connect_timeout(Duration::from_secs(15)).await;
                report.lock().expired += u64::from(connected.is_err());
            }
            Command::Reset => {
                let mut report = report.lock();
                (report.expired, report.lost) = (0, 0);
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

async fn write_bursts(zk: Client) {
    loop {
        // Connection losses are expected.
        let write = |zk: Client| async move { zk.set("/rust", vec![0; 3000]).await };
        vec![zk.clone(); 64].into_iter().map(write).collect::<JoinSet<_>>().join_all().await;
        sleep(Duration::from_secs(1)).await;
    }
}
