//! Recipes that change a number.

use futures::future::try_join_all;
use zk_client::Client;
use zk_recipes::{AtomicLong, CachedAtomicLong, Counter, IdGenerator, SharedCount, stm};

use crate::run::{Result, Run, repeat};

pub async fn work(run: &Run, zk: &Client, _index: usize) -> Result<()> {
    let path = &run.path;
    match run.recipe() {
        "atomic-long" | "atomic-long-tasks" => {
            let number = AtomicLong::new(zk, path);
            let task = async |_| -> Result<()> {
                repeat!(run, 1, { run.unique(number.increment().await?.after.try_into()?)? })
            };
            try_join_all((0..run.size).map(task)).await.map(drop)
        }
        "cached-long" => {
            let numbers = CachedAtomicLong::new(zk, path, 100);
            repeat!(run, 1, { run.unique(numbers.next().await?.try_into()?)? })
        }
        "shared-count" => {
            let count = SharedCount::open(zk, path, 0).await?;
            repeat!(run, 1, { run.unique(count.add(1).await?.try_into()?)? })
        }
        "counter" => {
            let counter = Counter::new(zk, path, 0i64);
            repeat!(run, 1, { run.unique(counter.add(1).await?.after.try_into()?)? })
        }
        "ids" => {
            let ids = IdGenerator::new(zk, path);
            repeat!(run, 1, { run.unique(ids.next_id().await?.into())? })
        }
        "stm" => {
            let paths = &["a", "b"].map(|name| format!("{path}/{name}"));
            repeat!(run, 1, {
                let counted = stm(zk, |tx| async move {
                    let mut count = 0;
                    for path in paths {
                        let data = tx.get(path).await?.and_then(|data| data[..].try_into().ok());
                        count = data.map_or(0, u64::from_be_bytes) + 1;
                        tx.set(path, count.to_be_bytes().to_vec());
                    }
                    Ok(count)
                });
                run.unique(counted.await?)?
            })
        }
        _ => Err(run.unknown()),
    }
}
