//! Recipes that keep a local copy.

use zk_client::{Client, Mode, Multi};
use zk_recipes::{ConfigWatch, Json, TreeCache, ValueEvent};

use crate::run::{Result, Run, repeat};

/// The operations in one transaction of the writer.
const BATCH: usize = 500;

pub async fn work(run: &Run, zk: &Client, index: usize) -> Result<()> {
    if run.recipe() == "config" {
        return config(run, zk, index).await;
    }
    // The writer's requests count too.
    let (path, size, changes) = (&run.path, run.size, run.size * 3 / 40);
    zk.ensure_path(path).await?;
    write(zk, size, |multi, n| multi.create(&format!("{path}/{n}"), "0", Mode::Persistent)).await?;
    match run.recipe() {
        "tree-load" => repeat!(run, size, {
            let cache = TreeCache::start(zk, path).await?;
            if cache.snapshot().len() != size + 1 {
                return Err("the cache lacks nodes".into());
            }
            cache.close().await;
        }),
        "tree-burst" => {
            let (cache, writer) = (TreeCache::start(zk, path).await?, run.connect().await?);
            repeat!(run, changes, {
                let data = run.next_number().to_string() + "+";
                write(&writer, changes, |multi, n| multi.set(&format!("{path}/{n}"), data.clone(), None))
                    .await?;
                for n in 0..changes {
                    until(&cache, || cache.get(&format!("{path}/{n}")).is_some_and(|node| node.data == data))
                        .await;
                }
            })
        }
        "tree-expiry" => {
            let cache = TreeCache::start(zk, path).await?;
            repeat!(run, 2 * changes, {
                let owner = run.connect().await?;
                write(&owner, changes, |multi, n| multi.create(&format!("{path}/e{n}"), "", Mode::Ephemeral))
                    .await?;
                until(&cache, || cache.snapshot().len() == size + 1 + changes).await;
                owner.close().await?;
                until(&cache, || cache.snapshot().len() == size + 1).await;
            })
        }
        _ => Err(run.unknown()),
    }
}

async fn write(zk: &Client, count: usize, add: impl for<'a> Fn(Multi<'a>, usize) -> Multi<'a>) -> Result<()> {
    for first in (0..count).step_by(BATCH) {
        (first..count.min(first + BATCH)).fold(zk.multi(), &add).commit().await?;
    }
    Ok(())
}

async fn until(cache: &TreeCache, is_reached: impl Fn() -> bool) {
    while !(is_reached() && cache.is_current()) {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

/// The first worker publishes a value whenever all others have the last.
async fn config(run: &Run, zk: &Client, index: usize) -> Result<()> {
    let config = ConfigWatch::<u64>::open(zk, &run.path, Json).await?;
    let mut events = config.events();
    run.barrier.wait().await;
    if index == 0 {
        repeat!(run, 1, {
            config.publish(&run.next_number()).await?;
            run.take_credits(run.sessions - 1).await?;
        })
    }
    while let Some(event) = events.next().await {
        run.credits.add_permits(matches!(event, ValueEvent::Changed(_)).into());
    }
    Ok(())
}
