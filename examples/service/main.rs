//! One replica of a shop with several tenants. Start it three times, with an ID and a port of its own:
//!
//! ```sh
//! cargo run --example service -- 127.0.0.1:2181 shop-1 8081
//! ```

use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use zk_recipes::discovery::{Instance, ServiceDiscovery};
use zk_recipes::jobs::{Attempt, Job, Jobs, Schedule};
use zk_recipes::{Client, Health, Service, Shards, Singleton, TaskCtx};

#[derive(Serialize, Deserialize)]
struct Order {
    item: String,
}

impl Job for Order {
    const KIND: &str = "order";
    type Output = String;
}

#[derive(Serialize, Deserialize)]
struct Mail {
    text: String,
}

impl Job for Mail {
    const KIND: &str = "mail";
    type Output = ();
}

#[derive(Serialize, Deserialize)]
struct Report;

impl Job for Report {
    const KIND: &str = "report";
    type Output = u64;
}

/// What the handlers and tasks share.
#[derive(Clone)]
struct Shop {
    id: String,
    jobs: Jobs,
}

impl Shop {
    /// Stands for a call to another system, which must tolerate a repetition.
    async fn call(&self, action: &str, subject: &str) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        println!("{} {action} {subject}", self.id);
    }
}

async fn fulfil(shop: Shop, Order { item }: Order, attempt: Attempt) -> Result<String> {
    let call = |action| shop.call(action, attempt.job_id()).map(Ok);
    attempt.step("charge", call("charges")).await?;
    attempt.sleep("cooling-off", Duration::from_millis(200)).await?;
    attempt.step("ship", call("ships")).await?;
    let text = format!("your {item} is on its way");
    attempt.child("mail", &Mail { text: text.clone() }).submit().await?.result().await?;
    Ok(text)
}

async fn refund(shop: Shop, _: Order, attempt: Attempt) -> Result<()> {
    if attempt.has_begun("charge").await? {
        shop.call("refunds", attempt.job_id()).await;
    }
    Ok(())
}

async fn send(shop: Shop, Mail { text }: Mail, _: Attempt) -> Result<()> {
    shop.call("mails", &text).await;
    Ok(())
}

async fn report(shop: Shop, _: Report, _: Attempt) -> Result<u64> {
    Ok(shop.jobs.activity().await?.totals.succeeded)
}

/// Runs on one replica.
async fn bill(shop: Shop, ctx: TaskCtx) -> Result<()> {
    while !ctx.is_stop_requested() {
        shop.call("runs", "billing").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    shop.call("leaves", "billing").await;
    Ok(())
}

/// Runs on one replica for each tenant.
async fn serve(shop: Shop, tenant: String, ctx: TaskCtx) -> Result<()> {
    shop.call("runs", &tenant).await;
    ctx.stop_requested().await;
    shop.call("leaves", &tenant).await;
    Ok(())
}

/// Answers `/readyz`, and any other path, with the replica's status. A real service has a web framework here.
async fn probe(listener: TcpListener, health: Health) -> Result<()> {
    loop {
        let (mut stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            () = health.stop_requested() => return Ok(()),
        };
        let code = if health.is_ready() { "200 OK" } else { "503 Service Unavailable" };
        let reply = format!("HTTP/1.0 {code}\r\n\r\n{}\n", serde_json::to_string(&health.status())?);
        tokio::spawn(async move {
            let _request = stream.read(&mut [0; 4096]).await?;
            stream.write_all(reply.as_bytes()).await
        });
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let [_, servers, id, port] =
        std::env::args().collect::<Vec<_>>().try_into().ok().context("usage: service SERVERS ID PORT")?;
    let listener = TcpListener::bind(("127.0.0.1", port.parse()?)).await?;
    let instance = Instance::new("shop", &id, "127.0.0.1").port(listener.local_addr()?.port());
    let zk = Client::connect(&servers).await?;
    let (jobs, discovery) = (Jobs::new(&zk, "/shop/jobs"), ServiceDiscovery::new(&zk, "/services"));
    let service = Service::builder(&zk, "shop", &id, Shop { id: id.clone(), jobs: jobs.clone() })
        .handle(&jobs, fulfil, 8)
        .compensate(&jobs, refund)
        .handle(&jobs, send, 2)
        .handle(&jobs, report, 1)
        .schedule(&jobs, "report", &Schedule::cron("* * * * *")?, &Report)
        .singleton(Singleton::new(&zk, "/shop/billing", &id), bill)
        .shards(Shards::new(&zk, "/shop/tenants", ["acme", "globex", "initech"], &id), serve)
        .task("probe", |_, health| probe(listener, health))
        .register(discovery.register(instance));
    Ok(service.start().run().await?)
}
