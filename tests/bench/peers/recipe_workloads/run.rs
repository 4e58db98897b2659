//! One measurement: its settings, its clock, and the checks that its workers share.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use tokio::sync::{Barrier, Semaphore, watch};
use zk_client::Client;

pub type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Repeats a step for ever, and records it as that many operations.
macro_rules! repeat {
    ($run:expr, $operations:expr, $step:block) => {
        loop {
            let began = std::time::Instant::now();
            $step;
            $run.record(began, $operations);
        }
    };
}
pub(crate) use repeat;

pub struct Run {
    row: String,
    address: String,
    pub path: String,
    pub sessions: usize,
    pub size: usize,
    hold: Duration,
    length: Duration,
    meter: Mutex<Meter>,
    is_finished: watch::Sender<bool>,
    holders: AtomicUsize,
    seen: Mutex<HashSet<u64>>,
    numbers: AtomicU64,
    /// For all workers.
    pub barrier: Barrier,
    /// Has a permit for each item that has been consumed, or for each worker that has seen a change.
    pub credits: Semaphore,
}

#[derive(Default)]
struct Meter {
    /// The steps before the measurement.
    warm_up: usize,
    began: Option<Instant>,
    operations: usize,
    latencies: Vec<Duration>,
}

impl Run {
    pub fn parse(line: &str) -> Result<Self> {
        let [row, address, path, sessions, size, hold, length] = line.split(' ').collect::<Vec<_>>()[..]
        else {
            return Err(format!("invalid command {line:?}").into());
        };
        Ok(Run {
            row: row.to_owned(),
            address: address.to_owned(),
            path: path.to_owned(),
            sessions: sessions.parse()?,
            size: size.parse()?,
            hold: Duration::from_millis(hold.parse()?),
            length: Duration::from_millis(length.parse()?),
            meter: Mutex::default(),
            is_finished: watch::Sender::new(false),
            holders: AtomicUsize::default(),
            seen: Mutex::default(),
            numbers: AtomicU64::default(),
            barrier: Barrier::new(sessions.parse()?),
            credits: Semaphore::new(0),
        })
    }

    pub fn family(&self) -> &str {
        self.row.split_once('/').unwrap_or_default().0
    }

    pub fn recipe(&self) -> &str {
        self.row.split_once('/').unwrap_or_default().1
    }

    pub fn unknown(&self) -> Box<dyn Error + Send + Sync> {
        format!("unknown row {}", self.row).into()
    }

    pub async fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.address).session_timeout(Duration::from_secs(60)).await?)
    }

    /// The measurement begins and ends with a step, so that long steps count exactly.
    pub fn record(&self, began: Instant, operations: usize) {
        let (now, mut meter) = (Instant::now(), self.meter.lock().expect("no worker panics"));
        let Some(start) = meter.began else {
            meter.warm_up += 1;
            if meter.warm_up >= self.sessions {
                meter.began = Some(now);
                println!("begun");
            }
            return;
        };
        meter.operations += operations;
        meter.latencies.push(now - began);
        if now - start >= self.length && !self.is_finished.send_replace(true) {
            meter.latencies.sort_unstable();
            let p99 = meter.latencies[meter.latencies.len() * 99 / 100];
            println!("{} {} {}", meter.operations, (now - start).as_micros(), p99.as_micros());
        }
    }

    pub async fn finished(&self, patience: Duration) {
        let mut is_finished = self.is_finished.subscribe();
        let _ = tokio::time::timeout(self.length + patience, is_finished.wait_for(|it| *it)).await;
        if !self.is_finished.send_replace(true) {
            let began = self.meter.lock().expect("no worker panics").began.replace(Instant::now());
            println!("{}0 1 0", if began.is_some() { "" } else { "begun\n" });
        }
    }

    /// What a holder or a consumer does.
    pub async fn pause(&self) {
        if !self.hold.is_zero() {
            tokio::time::sleep(self.hold).await;
        }
    }

    /// Pauses, and fails if the holders' shares add up to more than `most`.
    pub async fn hold(&self, share: usize, most: usize) -> Result<()> {
        if self.holders.fetch_add(share, SeqCst) + share > most && !*self.is_finished.borrow() {
            return Err(format!("{} has too many holders", self.row).into());
        }
        self.pause().await;
        self.holders.fetch_sub(share, SeqCst);
        Ok(())
    }

    /// Fails if a worker has got this number before.
    pub fn unique(&self, number: u64) -> Result<()> {
        let is_new = self.seen.lock().expect("no worker panics").insert(number);
        if is_new || *self.is_finished.borrow() {
            Ok(())
        } else {
            Err(format!("{} repeats {number}", self.row).into())
        }
    }

    pub fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, SeqCst)
    }

    pub async fn take_credits(&self, count: usize) -> Result<()> {
        self.credits.acquire_many(count.try_into()?).await?.forget();
        Ok(())
    }
}
