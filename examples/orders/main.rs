//! Runs two orders, and kills their worker with SIGKILL at every step: before its effect, after its effect, and while it sleeps.
//!
//! `order.rs` is the application. This file plays the shop, and checks that each order has exactly its effects.

mod order;
mod shop;

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use clap::Parser;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use zk_examples::stage::Result;
use zk_recipes::Client;
use zk_recipes::jobs::{JobError, JobQueue};
use zk_server::Server;

type Queue = JobQueue<String, String>;

/// A killed worker keeps its jobs for this long.
const SESSION_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Parser)]
struct Args {
    /// Servers to use instead of an embedded one, as host:port,host:port
    #[arg(long, value_name = "SERVERS")]
    connect: Option<String>,
    /// Run as the worker of this queue
    #[arg(long, value_name = "PATH", hide = true)]
    work: Option<String>,
}

/// What the shop has seen.
#[derive(Default)]
struct Shop {
    /// The points at which a worker has been killed.
    kills: BTreeSet<String>,
    /// Every call, including the repeated ones.
    calls: Vec<String>,
}

impl Shop {
    /// Runs a worker until it reaches a new point, and kills it there.
    async fn run_worker(&mut self, servers: &str, root: &str, queue: &Queue, order: &str) -> Result {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--connect", servers, "--work", root]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut worker = command.kill_on_drop(true).spawn()?;
        let (mut replies, requests) = worker.stdin.take().zip(worker.stdout.take()).ok_or("no pipes")?;
        let (mut requests, asleep) = (BufReader::new(requests).lines(), format!("{order} sleeps"));
        loop {
            let falls_asleep = async {
                while queue.status(order).await?.snoozes == 0 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Ok::<_, JobError>(())
            };
            let point = tokio::select! {
                biased;
                result = falls_asleep, if !self.kills.contains(&asleep) => result.map(|()| asleep.clone())?,
                line = requests.next_line() => line?.ok_or("the worker has exited")?,
            };
            let action = point.split_once(" calls ").map(|(_, action)| action.to_owned());
            self.calls.extend(action.clone());
            if self.kills.insert(point.clone()) {
                println!("kill -9: {point}");
                return Ok(worker.kill().await?);
            }
            replies.write_all(format!("{} done\n", action.unwrap_or_default()).as_bytes()).await?;
        }
    }
}

async fn run_order(
    servers: &str,
    root: &str,
    queue: &Queue,
    order: &str,
    item: &str,
    expected: [&str; 2],
) -> Result {
    queue.submit(order, &item.to_owned()).await?;
    // The order is not waiting for it yet.
    queue.send_event(order, "address", "the harbour").await?;
    let mut shop = Shop::default();
    let workers = async {
        loop {
            if let error @ Err(_) = shop.run_worker(servers, root, queue, order).await {
                return error;
            }
        }
    };
    let outcome = tokio::select! {
        error = workers => return error,
        outcome = queue.wait(order) => outcome,
    };
    match outcome {
        Ok(result) => println!("{order}: {result}"),
        Err(JobError::Failed { error, .. }) => println!("{order}: refunded: {error}"),
        Err(error) => return Err(error.into()),
    }
    // A call may be repeated at once, but never after the next step has begun.
    shop.calls.dedup();
    if shop.calls != expected {
        return Err(format!("{order} has made the calls {:?}", shop.calls).into());
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result {
    let args = Args::parse();
    let embedded =
        || Server::builder().memory().session_timeouts(SESSION_TIMEOUT, 60 * SESSION_TIMEOUT).start();
    let server = args.connect.is_none().then(embedded).transpose()?;
    let servers = args.connect.or(server.as_ref().map(Server::connect_string)).unwrap_or_default();
    if let Some(root) = args.work {
        let zk = Client::connect(&servers).session_timeout(SESSION_TIMEOUT).await?;
        return Ok(Queue::new(&zk, &root)
            .worker("worker")
            .compensation(order::refund)
            .run(order::fulfil)
            .await?);
    }
    let zk = Client::connect(&servers).await?;
    let root = format!("/example-{}", zk.guid());
    let queue = Queue::new(&zk, &root);
    run_order(&servers, &root, &queue, "order-1", "book", ["charge", "ship"]).await?;
    run_order(&servers, &root, &queue, "order-2", "unicorn", ["charge", "refund"]).await?;
    zk.delete(&root).recursive().await?;
    Ok(zk.close().await?)
}
