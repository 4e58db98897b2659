//! `zk shards`: operates the shards of a `zk_recipes::Shards`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::try_join_all;
use serde_json::json;
use zk_client::Client;
use zk_recipes::shard_nodes::PLAN;
use zk_recipes::{RecipeError, Shards};

use super::inspect::Inspector;
use crate::arguments::parse_directory;
use crate::connect::{Common, parse_timeout};
use crate::error::{Error, Exit, Result};
use crate::output::{escape, print_json, print_line};

#[derive(Subcommand)]
pub enum ShardsCommand {
    /// Show the replicas, and each shard's owner or why it has none.
    List(Target),
    /// Print the ID of the replica that runs a shard. Exits with 1 if there is none.
    Owner {
        #[command(flatten)]
        target: Target,
        /// The shard's name.
        shard: String,
    },
    /// Add shards. Repeating the command has no effect.
    Add(Names),
    /// Remove shards, which stops their tasks.
    Remove(Names),
    /// Move a shard to a replica, and wait until it runs there. It stays until that replica leaves.
    Move {
        #[command(flatten)]
        target: Target,
        /// The shard's name.
        shard: String,
        /// The replica's ID.
        replica: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move all shards away from a replica, and wait until its tasks have ended. It gets none until it is resumed, even after a restart.
    Drain {
        #[command(flatten)]
        target: Target,
        /// The replica's ID.
        replica: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a drained replica have shards again.
    Resume {
        #[command(flatten)]
        target: Target,
        /// The replica's ID.
        replica: String,
    },
}

#[derive(Args)]
pub struct Target {
    /// The path of the shards.
    #[arg(value_parser = parse_directory)]
    path: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub struct Names {
    #[command(flatten)]
    target: Target,
    /// Their names.
    #[arg(value_name = "SHARD", required = true)]
    shards: Vec<String>,
}

#[derive(Args)]
pub struct Wait {
    /// Stop waiting after this time, and exit with 75. The change still takes effect.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_timeout)]
    timeout: Duration,
}

impl Target {
    /// Refuses a mistyped path, which would otherwise get the nodes of a new set of shards.
    fn run(&self, command: impl AsyncFnOnce(&Client, Shards) -> Result<()>) -> Result<()> {
        self.common.run(async |zk| {
            if zk.linearizable().exists(&format!("{}/{PLAN}", self.path)).await?.is_none() {
                return Err(format!(
                    "there are no shards at {}; check the path, or start a replica",
                    self.path
                )
                .into());
            }
            command(zk, Shards::dynamic(zk, &self.path, "zk")).await
        })
    }
}

impl Wait {
    async fn on(&self, change: impl Future<Output = Result<(), RecipeError>>) -> Result<()> {
        match tokio::time::timeout(self.timeout, Box::pin(change)).await {
            Ok(changed) => Ok(changed?),
            Err(_) => Err(Error::new(Exit::Timeout, "the shards have not moved yet; see `zk shards list`")),
        }
    }
}

pub fn run(command: &ShardsCommand) -> Result<ExitCode> {
    match command {
        ShardsCommand::List(target) => target.run(async |zk, _| {
            let view = Inspector::new(zk).inspect(&target.path, usize::MAX).await?;
            Ok(if target.common.json { print_json(&json!(view)) } else { print_line(&view.to_string()) }?)
        }),
        ShardsCommand::Owner { target, shard } => target.run(async |_, shards| {
            let owner = shards.owner(shard).await?.ok_or_else(|| format!("no replica runs {shard:?}"))?;
            Ok(if target.common.json {
                print_json(&json!({ "owner": owner }))
            } else {
                print_line(&escape(&owner))
            }?)
        }),
        ShardsCommand::Add(Names { target, shards: names }) => target.run(async |_, shards| {
            Ok(try_join_all(names.iter().map(|name| shards.add(name))).await.map(drop)?)
        }),
        ShardsCommand::Remove(Names { target, shards: names }) => target.run(async |_, shards| {
            let known = shards.list().await?;
            if let Some(name) = names.iter().find(|name| !known.contains(*name)) {
                return Err(format!("there is no shard {name:?}, so none was removed").into());
            }
            Ok(try_join_all(names.iter().map(|name| shards.remove(name))).await.map(drop)?)
        }),
        ShardsCommand::Move { target, shard, replica, wait } => {
            target.run(async |_, shards| wait.on(shards.move_to(shard, replica)).await)
        }
        ShardsCommand::Drain { target, replica, wait } => {
            target.run(async |_, shards| wait.on(shards.drain(replica)).await)
        }
        ShardsCommand::Resume { target, replica } => {
            target.run(async |_, shards| match shards.resume(replica).await? {
                true => Ok(()),
                false => Err(format!("the replica {replica:?} is not drained").into()),
            })
        }
    }?;
    Ok(ExitCode::SUCCESS)
}
