//! Three processes of the example `service` go through a deployment and kills, while orders arrive.
#![cfg(unix)]

mod common;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use zk_recipes::discovery::ServiceDiscovery;
use zk_recipes::jobs::JobQueue;
use zk_recipes::{Client, Shards};
use zk_server::Server;
use zk_test_support::{eventually, soon};

const TASKS: [&str; 5] = ["acme", "billing", "globex", "initech", "umbrella"];

/// The replicas append to one file, so their lines are in the order of their events.
struct Shop {
    servers: String,
    log: tempfile::NamedTempFile,
    discovery: ServiceDiscovery,
}

impl Shop {
    fn append(&self) -> File {
        File::options().append(true).open(self.log.path()).unwrap()
    }

    async fn start(&self, id: &str) -> (String, Child) {
        let mut command = Command::new(common::binary("service"));
        let child =
            command.args([&self.servers, id, "0"]).stdout(self.append()).kill_on_drop(true).spawn().unwrap();
        eventually(async || {
            let Some(instance) = self.discovery.query_one("shop", id).await.unwrap() else { return false };
            let (mut probe, mut reply) =
                (TcpStream::connect(("127.0.0.1", instance.port.unwrap())).await.unwrap(), String::new());
            probe.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await.unwrap();
            probe.read_to_string(&mut reply).await.unwrap();
            reply.starts_with("HTTP/1.0 200")
        })
        .await;
        (id.to_owned(), child)
    }

    /// The replica that runs each task. Panics if two have run one at the same time.
    fn owners(&self) -> BTreeMap<String, String> {
        let (log, mut owners, mut dead) = (
            std::fs::read_to_string(self.log.path()).unwrap(),
            BTreeMap::<String, String>::new(),
            BTreeSet::new(),
        );
        for line in log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            match Vec::from_iter(line.split(' '))[..] {
                [id, "runs", task] if !dead.contains(id) => {
                    let previous = owners.insert(task.into(), id.into());
                    assert!(previous.is_none_or(|previous| previous == id), "an overlap of {task}:\n{log}");
                }
                [_, "leaves", task] => drop(owners.remove(task)),
                [id, "dies"] => {
                    owners.retain(|_, owner| owner != id);
                    dead.insert(id);
                }
                _ => {}
            }
        }
        owners
    }

    async fn until_all_run(&self) {
        eventually(async || self.owners().keys().eq(TASKS)).await;
    }
}

#[tokio::test]
async fn no_job_is_lost_and_no_task_overlaps() {
    let timeout = Duration::from_secs(5);
    let server = Server::builder().memory().session_timeouts(timeout, timeout).start().unwrap();
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let (log, discovery) = (tempfile::NamedTempFile::new().unwrap(), ServiceDiscovery::new(&zk, "/services"));
    let (shop, mut orders) = (Shop { servers: server.connect_string(), log, discovery }, Vec::new());
    let queue = JobQueue::<Value, String>::new(&zk, "/shop/jobs").kind("order");
    let mut order = async || {
        for tenant in ["acme", "globex"].repeat(10) {
            let id = format!("order-{}", orders.len());
            queue.job(&id, &json!({ "item": "book" })).tenant(tenant).submit().await.unwrap();
            orders.push(id);
        }
    };
    let old = [shop.start("old-1").await, shop.start("old-2").await, shop.start("old-3").await];
    Shards::dynamic(&zk, "/shop/tenants", "test").add("umbrella").await.unwrap();
    shop.until_all_run().await;

    let mut replicas = Vec::new();
    for (id, mut child) in old {
        replicas.push(shop.start(&id.replace("old", "new")).await);
        order().await;
        assert!(Command::new("kill").arg(child.id().unwrap().to_string()).status().await.unwrap().success());
        assert!(soon(child.wait()).await.unwrap().success());
        assert!(
            shop.discovery.query_one("shop", &id).await.unwrap().is_none()
                && !shop.owners().values().any(|owner| *owner == id)
        );
    }
    for task in ["billing", "acme"] {
        shop.until_all_run().await;
        let owner = shop.owners()[task].clone();
        let (id, mut child) = replicas.swap_remove(replicas.iter().position(|(id, _)| *id == owner).unwrap());
        order().await;
        child.kill().await.unwrap();
        shop.append().write_all(format!("{id} dies\n").as_bytes()).unwrap();
        replicas.push(shop.start(&format!("{id}+")).await);
    }
    shop.until_all_run().await;
    for id in &orders {
        assert_eq!(soon(queue.wait(id)).await.unwrap(), "your book is on its way");
    }
    let log = std::fs::read_to_string(shop.log.path()).unwrap();
    let has = |action, id| log.contains(&format!(" {action} {id}\n"));
    assert!(orders.iter().all(|id| has("charges", id) && has("ships", id) && !has("refunds", id)), "{log}");
    let report = queue.run_schedule_now("report").await.unwrap().remove(0);
    assert!(
        soon(JobQueue::<(), usize>::new(&zk, "/shop/jobs").wait(&report)).await.unwrap() >= 2 * orders.len()
    );
}

#[test]
fn the_example_is_short() {
    let source = include_str!("../service/main.rs");
    assert!(
        source.lines().count() < 150 && source.split_once("async fn main").unwrap().1.lines().count() <= 20
    );
}
