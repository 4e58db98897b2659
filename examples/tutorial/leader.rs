//! Runs a task on exactly one replica, until Ctrl-C.

use tracing_subscriber::filter::LevelFilter;
use zk_recipes::{Client, Singleton, TaskCtx};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: leader NAME")?;
    let servers = std::env::var("ZK_CONNECT").unwrap_or("127.0.0.1:2181".into());
    let zk = Client::connect(&servers).await?;
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init(); // shows the task's errors

    println!("{name} is a candidate");
    let ctrl_c = async { drop(tokio::signal::ctrl_c().await) };
    Singleton::new(&zk, "/singletons/scheduler", &name)
        .run_until(ctrl_c, async |ctx| lead(&name, ctx).await)
        .await?;
    Ok(zk.close().await?)
}

async fn lead(name: &str, ctx: TaskCtx) -> std::io::Result<()> {
    println!("{name} leads");
    ctx.stop_requested().await; // the leader's work goes here
    Ok(())
}
