//! An application that hosts its own ensemble: each replica embeds a member, and one of them runs a task.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use zk_recipes::{Client, Held, Singleton, TaskCtx};
use zk_server::Server;
use zk_server::config::ServerConfig;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// When a replica dies, its task waits about this long for a successor.
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Parser)]
struct Args {
    /// The position of this replica in MEMBERS, from 1
    id: u32,
    /// A directory that this replica keeps across restarts
    data: PathBuf,
    /// All replicas, in the same order everywhere, as HOST:QUORUM_PORT:ELECTION_PORT:CLIENT_PORT
    #[arg(required = true)]
    members: Vec<String>,
}

#[tokio::main]
async fn main() -> Result {
    let Args { id, data, members } = Args::parse();
    let mut config = ServerConfig::builder().data_dir(data).server_id(id);
    config = config.set("tickTime", 500).set("initLimit", 40).set("syncLimit", 10);
    let mut servers = Vec::new();
    for (number, member) in (1..).zip(&members) {
        let [host, quorum, election, client] = member.split(':').collect::<Vec<_>>()[..] else {
            return Err(format!("{member} is not HOST:QUORUM_PORT:ELECTION_PORT:CLIENT_PORT").into());
        };
        config =
            config.set(&format!("server.{number}"), format!("{host}:{quorum}:{election};{host}:{client}"));
        servers.push(format!("{host}:{client}"));
    }
    let member = Server::builder().server_config(config.build()?).on_failure(exit).start()?;

    // There is no quorum until a second replica has started, so the client must not wait for one here.
    let zk = Client::connect(&servers.join(",")).session_timeout(SESSION_TIMEOUT).lazy()?;
    let singleton = Singleton::new(&zk, "/singletons/scheduler", &format!("replica-{id}"));
    singleton.run_until(shutdown_signal()?, schedule).await?;

    // The task and the session end first, while this member still counts for the quorum.
    if let Err(error) = zk.close().await {
        eprintln!("the session is left to expire: {error}");
    }
    member.shutdown().await;
    Ok(())
}

async fn schedule(ctx: TaskCtx) -> Result {
    println!("running with fencing token {}", ctx.token());
    ctx.stop_requested().await;
    println!("stopped");
    Ok(())
}

/// A member that has failed serves no longer, and only a restart brings it back.
fn exit(reason: &str) {
    eprintln!("the member failed: {reason}");
    std::process::exit(1);
}

#[cfg(unix)]
fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    })
}

#[cfg(not(unix))]
fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    Ok(async { drop(tokio::signal::ctrl_c().await) })
}
