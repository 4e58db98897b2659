//! Starts and ends simulated clients on command, and reports what they have observed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::Result;
use crate::java_client::{JavaClient, Observations, Order};
use crate::workloads::{Kind, Workload};

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Command {
    Start(Kind, Range<usize>),
    Close(Kind, Range<usize>),
    Kill(Kind, Range<usize>),
    Ping(Kind, Range<usize>),
    Reconnect,
    Reset,
    Report,
}

struct Running {
    task: JoinHandle<()>,
    orders: UnboundedSender<Order>,
    is_ready: Arc<Mutex<bool>>,
}

pub async fn run(seed: u64, services: usize, members: Arc<[SocketAddr]>) -> Result<()> {
    let (mut random, observations) = (fastrand::Rng::with_seed(seed), Arc::<Mutex<Observations>>::default());
    let (mut clients, mut closing) = (BTreeMap::new(), Vec::new());
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let now = Instant::now();
        match serde_json::from_str(&line)? {
            Command::Start(kind, indexes) => {
                for index in indexes {
                    let ((sender, orders), is_ready) = (unbounded_channel(), Arc::default());
                    let client = JavaClient {
                        workload: Workload { kind, index, services },
                        members: members.clone(),
                        observations: observations.clone(),
                        is_ready: Arc::clone(&is_ready),
                        orders,
                        random: random.fork(),
                    };
                    let task = tokio::spawn(client.run());
                    clients.insert((kind, index), Running { task, orders: sender, is_ready });
                }
            }
            Command::Close(kind, indexes) => {
                for client in indexes.filter_map(|index| clients.remove(&(kind, index))) {
                    client.orders.send(Order::Close)?;
                    closing.push(client.task);
                }
            }
            Command::Kill(kind, indexes) => {
                if kind == Kind::Victim {
                    observations.lock().victim = Some((indexes.start, now));
                }
                indexes
                    .filter_map(|index| clients.remove(&(kind, index)))
                    .for_each(|client| client.task.abort());
            }
            Command::Ping(kind, indexes) => indexes
                .filter_map(|index| clients.get(&(kind, index)))
                .try_for_each(|client| client.orders.send(Order::Ping))?,
            Command::Reconnect => {
                clients.values().try_for_each(|client| client.orders.send(Order::Reconnect))?
            }
            Command::Reset => {
                *observations.lock() = Observations { last_write: Some(now), ..Default::default() }
            }
            Command::Report => {}
        }
        closing.retain(|task| !task.is_finished());
        let seen = observations.lock();
        let report = json!({
            "busy": closing.len() + clients.values().filter(|client| !*client.is_ready.lock()).count(),
            "expired": seen.expired,
            "disconnects": seen.disconnects,
            "refusals": seen.refusals,
            "gap": seen.longest_gap.max(now - seen.last_write.unwrap_or(now)).as_secs_f64(),
            "freed": seen.freed_after.map(|after| after.as_secs_f64()),
        });
        println!("{report}");
    }
    Ok(())
}
