//! One task for each shard: replicas divide the tenants, and pass them on as they come and go.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use zk_recipes::{Client, Partitioner, Shards, TaskCtx};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The replica that serves each tenant.
type Board = watch::Sender<BTreeMap<String, &'static str>>;

const PATH: &str = "/tenants";

/// What each process of an application runs. Dropping the returned sender shuts it down.
async fn replica(servers: &str, id: &'static str, board: Board) -> Result<oneshot::Sender<()>> {
    let serve = async move |tenant: String, ctx: TaskCtx| -> std::io::Result<()> {
        board.send_modify(|board| _ = board.insert(tenant.clone(), id));
        ctx.stop_requested().await;
        board.send_modify(|board| _ = board.remove(&tenant));
        Ok(())
    };
    let zk = Client::connect(servers).await?;
    let shards = Shards::new(&zk, PATH, ["a", "b", "c", "d"], id).min_uptime(Duration::from_millis(100));
    let (stop, stopped) = oneshot::channel();
    tokio::spawn(async move {
        if let Err(error) = shards.run_until(async { drop(stopped.await) }, serve).await {
            eprintln!("{id} gave up: {error}");
        }
    });
    Ok(stop)
}

/// Waits until each of these replicas serves `count` tenants.
async fn settle(event: &str, board: &Board, replicas: &[&str], count: usize) -> Result {
    let share = |board: &BTreeMap<_, &str>, id| board.values().filter(|owner| *owner == id).count();
    board.subscribe().wait_for(|board| replicas.iter().all(|id| share(board, id) == count)).await?;
    println!("{event}: {count} each for {}", replicas.join(", "));
    Ok(())
}

async fn run(servers: &str) -> Result {
    let board = Board::default();
    let ann = replica(servers, "ann", board.clone()).await?;
    settle("ann joined", &board, &["ann"], 4).await?;
    let ben = replica(servers, "ben", board.clone()).await?;
    settle("ben joined", &board, &["ann", "ben"], 2).await?;
    Partitioner::set_items(&Client::connect(servers).await?, PATH, ["a", "b", "c", "d", "e", "f"]).await?;
    settle("e and f added", &board, &["ann", "ben"], 3).await?;
    drop(ann);
    settle("ann left", &board, &["ben"], 6).await?;
    drop(ben);
    // Each replica's copy of the board goes when it has left.
    while board.sender_count() > 1 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[derive(clap::Parser)]
struct Args {
    /// Servers to use instead of an embedded one, as host:port,host:port
    #[arg(long, value_name = "SERVERS")]
    connect: Option<String>,
}

/// Calls `run` with a temporary chroot. An application would pass its own connect string.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let Args { connect } = clap::Parser::parse();
    let embedded = zk_server::Server::builder().memory().start()?;
    let servers = connect.unwrap_or_else(|| embedded.connect_string());
    let zk = Client::connect(&servers).await?;
    let root = format!("/example-{}", zk.session_id());
    zk.ensure_path(&root).await?;
    run(&format!("{servers}{root}")).await?;
    zk.delete(&root).recursive().await?;
    Ok(zk.close().await?)
}
