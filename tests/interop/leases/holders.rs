//! Holds locks, each in a session of its own. The first WRITERS sessions also write all the time.
//!
//! Usage: `lease_holders CONNECT_STRING SESSION_TIMEOUT_MS HOLDERS WRITERS`
//!
//! Answers each line of the standard input with a JSON object: the number of locks `held`, the `reconnects` since the
//! start, and the `least_lease` that any holder had since the previous line, as a share of the timeout.

use std::error::Error;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use zk_client::{Client, SessionState};
use zk_recipes::{DistributedLock, Held, LockGuard};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Sessions that are opened at once.
const BATCH: usize = 50;

async fn hold(connect: String, timeout: Duration, number: usize) -> Result<(Client, LockGuard)> {
    let zk = Client::connect(&connect).session_timeout(timeout).request_timeout(timeout / 2).await?;
    let guard = DistributedLock::new(&zk, &format!("/lock-{number}")).acquire().await?;
    Ok((zk, guard))
}

async fn write(zk: Client) {
    loop {
        // Timeouts and connection losses are expected.
        let _ = zk.set("/", "").await;
        sleep(Duration::from_millis(200)).await;
    }
}

fn reconnects(zk: &Client) -> u64 {
    match zk.state() {
        SessionState::Connected { generation, .. } => generation - 1,
        _ => 1,
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [connect, timeout, count, writers] = &args[..] else {
        return Err("usage: lease_holders CONNECT_STRING SESSION_TIMEOUT_MS HOLDERS WRITERS".into());
    };
    let (timeout, count) = (Duration::from_millis(timeout.parse()?), count.parse()?);
    let mut holders = Vec::new();
    while holders.len() < count {
        let numbers = (holders.len()..count).take(BATCH);
        let batch: JoinSet<_> = numbers.map(|number| hold(connect.clone(), timeout, number)).collect();
        holders.extend(batch.join_all().await.into_iter().collect::<Result<Vec<_>>>()?);
    }
    for (zk, _) in holders.iter().take(writers.parse()?) {
        tokio::spawn(write(zk.clone()));
    }
    let (mut lines, mut samples, mut least) =
        (BufReader::new(stdin()).lines(), interval(timeout / 50), timeout);
    loop {
        tokio::select! {
            _ = samples.tick() => {
                let left = |zk: &Client| zk.lease_deadline().saturating_duration_since(Instant::now());
                least = holders.iter().map(|(zk, _)| left(zk)).fold(least, Duration::min);
            }
            line = lines.next_line() => {
                if line?.is_none() {
                    return Ok(());
                }
                let report = json!({
                    "held": holders.iter().filter(|(_, guard)| guard.is_held()).count(),
                    "reconnects": holders.iter().map(|(zk, _)| reconnects(zk)).sum::<u64>(),
                    "least_lease": std::mem::replace(&mut least, timeout).div_duration_f64(timeout),
                });
                println!("{report}");
            }
        }
    }
}
