//! Recipes that announce a process, or find one.

use std::time::Duration;

use futures::future::try_join_all;
use zk_client::Client;
use zk_recipes::coordination::{Heartbeat, Progress, WorkState};
use zk_recipes::discovery::balance::Call;
use zk_recipes::discovery::{Instance, ServiceDiscovery};
use zk_recipes::naming::{Endpoint, Resolver};
use zk_recipes::{GroupMember, PersistentNode, TtlNode};

use crate::run::{Result, Run, repeat};

/// The picks in one step.
const PICKS: usize = 1000;

pub async fn work(run: &Run, zk: &Client, index: usize) -> Result<()> {
    let (path, id) = (&run.path, index.to_string());
    let (own, discovery) = (format!("{path}/{id}"), ServiceDiscovery::new(zk, path));
    let instance = |id: &str| Instance::new("shop", id, "10.0.0.7").port(8080);
    match run.recipe() {
        "node" => repeat!(run, 1, { PersistentNode::start(zk, &own, "").await?.close().await? }),
        "ttl-node" => {
            repeat!(run, 1, { TtlNode::start(zk, &own, "", Duration::from_secs(60)).await?.delete().await? })
        }
        "group" => repeat!(run, 1, { GroupMember::join(zk, path, &id, "").await?.leave().await? }),
        "register" => repeat!(run, 1, { discovery.register(instance(&id)).await?.unregister().await? }),
        "pick" => {
            let _all =
                try_join_all((0..run.size).map(|n| discovery.register(instance(&n.to_string())))).await?;
            let provider = discovery.provider("shop").start().await?;
            repeat!(run, PICKS, {
                for _ in 0..PICKS {
                    std::hint::black_box(provider.pick(Call::default()).ok_or("no instance")?);
                }
                tokio::task::yield_now().await;
            })
        }
        "resolver" => {
            let (resolver, endpoint) =
                (Resolver::new(zk, path), Endpoint::new("10.0.0.7", index.try_into()?));
            repeat!(run, 1, { resolver.announce("shop", &endpoint).await?.unregister().await? })
        }
        "heartbeat" => {
            let heartbeat = Heartbeat::start(zk, path, &id, "host").await?;
            repeat!(run, 1, { heartbeat.beat().await? })
        }
        "progress" => repeat!(run, 1, {
            let task = run.next_number().to_string();
            Progress::start(zk, path, &task, &id, 1).await?.finish(WorkState::Done, "").await?
        }),
        _ => Err(run.unknown()),
    }
}
