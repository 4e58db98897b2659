//! Recipes that are acquired, held and released.

use std::time::Duration;

use zk_client::Client;
use zk_recipes::{
    Barrier, BarrierQueue, DistributedLock, DoubleBarrier, LeaderElection, LeaderLatch, MultiLock,
    NonBlockingLease, RwLock, Semaphore, SemaphoreMutex, SingleNodeLock,
};

use crate::run::{Result, Run, repeat};

/// Repeats the acquisition of a guard that has that share of the recipe, and its release.
macro_rules! take_turns {
    ($run:ident, $acquire:expr, $share:expr, $most:expr) => {
        repeat!($run, 1, {
            let guard = $acquire.await?;
            $run.hold($share, $most).await?;
            guard.release().await?;
        })
    };
}

pub async fn work(run: &Run, zk: &Client, index: usize) -> Result<()> {
    let (path, id, all) = (&run.path, index.to_string(), run.sessions);
    let lock = |name: &str| DistributedLock::new(zk, &format!("{path}/{name}"));
    match run.recipe() {
        "lock" => {
            let lock = lock("one");
            take_turns!(run, lock.acquire(), 1, 1)
        }
        "lock-alone" => {
            let lock = lock(&id);
            take_turns!(run, lock.acquire(), 1, all)
        }
        "multi-lock" => {
            let both = MultiLock::new([lock("a"), lock("b")]);
            take_turns!(run, both.acquire(), 1, 1)
        }
        "rw-lock" => match (RwLock::new(zk, path), index % 3) {
            (lock, 0) => take_turns!(run, lock.write(), all, all),
            (lock, _) => take_turns!(run, lock.read(), 1, all),
        },
        "single-node-lock" => {
            let lock = SingleNodeLock::new(zk, path);
            take_turns!(run, lock.acquire(""), 1, 1)
        }
        "semaphore" => {
            let semaphore = Semaphore::new(zk, path, run.size.try_into()?);
            take_turns!(run, semaphore.acquire(), 1, run.size)
        }
        "semaphore-mutex" => {
            let mutex = SemaphoreMutex::new(zk, path);
            take_turns!(run, mutex.acquire(), 1, 1)
        }
        "latch" => take_turns!(run, LeaderLatch::start(zk, path, &id).await?.into_leadership(), 1, 1),
        "election" => {
            let election = LeaderElection::new(zk, path, &id);
            repeat!(run, 1, { election.run(|_| run.hold(1, 1)).await?? })
        }
        "lease" => {
            let lease = NonBlockingLease::new(zk, &format!("{path}/{id}"), &id);
            repeat!(run, 1, { drop(lease.try_acquire(Duration::from_secs(60)).await?) })
        }
        "barrier" => repeat!(run, 1, {
            let barrier = Barrier::new(zk, path);
            if index == 0 {
                barrier.set().await?;
            }
            run.barrier.wait().await;
            if index == 0 {
                run.pause().await;
                barrier.remove().await?;
            }
            barrier.wait().await?;
            run.barrier.wait().await;
        }),
        "double-barrier" => {
            let mut round = 0;
            repeat!(run, 1, {
                round += 1;
                let inside = DoubleBarrier::new(zk, &format!("{path}/{round}"), all).enter().await?;
                run.pause().await;
                inside.leave().await?;
            })
        }
        "barrier-queue" => {
            if index == 0 {
                BarrierQueue::create(zk, path, all).await?;
            }
            run.barrier.wait().await;
            let queue = BarrierQueue::open(zk, path);
            repeat!(run, 1, {
                let turn = queue.join("").await?;
                run.hold(1, 1).await?;
                turn.finish().await?;
            })
        }
        _ => Err(run.unknown()),
    }
}
