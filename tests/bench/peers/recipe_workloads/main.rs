//! Runs the workloads of `tests/bench/recipes` with zk-recipes. `recipes.py` describes the commands.

mod caches;
mod holders;
mod members;
mod queues;
mod run;
mod values;

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use zk_client::Client;

use crate::run::{Result, Run};

/// A workload that makes no progress for this long has a rate of 0.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        measure(Arc::new(Run::parse(&line)?)).await?;
        println!("done");
    }
    Ok(())
}

async fn measure(run: Arc<Run>) -> Result<()> {
    let mut clients = Vec::new();
    for _ in 0..run.sessions {
        clients.push(run.connect().await?);
    }
    let mut workers = JoinSet::new();
    for (index, zk) in clients.iter().cloned().enumerate() {
        workers.spawn(work(run.clone(), zk, index));
    }
    tokio::select! {
        () = run.finished(PATIENCE) => {}
        Some(ended) = workers.join_next() => return ended?.and(Err("a worker has returned".into())),
    }
    workers.shutdown().await;
    for zk in clients {
        zk.close().await?;
    }
    Ok(())
}

async fn work(run: Arc<Run>, zk: Client, index: usize) -> Result<()> {
    match run.family() {
        "hold" => holders::work(&run, &zk, index).await,
        "value" => values::work(&run, &zk, index).await,
        "queue" => queues::work(&run, &zk, index).await,
        "cache" => caches::work(&run, &zk, index).await,
        "member" => members::work(&run, &zk, index).await,
        _ => Err(run.unknown()),
    }
}
