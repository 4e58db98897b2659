//! Replaces ten replicas one at a time, and measures for how long their singleton and each shard are not served.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::FutureExt;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use zk_examples::stage::Result;
use zk_recipes::{Client, Shards, Singleton, TaskCtx};

const REPLICAS: usize = 10;
const SINGLETON: &str = "singleton";
/// The time between the steps of the deployment.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Parser)]
struct Args {
    /// Servers to use instead of an embedded one, as host:port,host:port
    #[arg(long, value_name = "SERVERS")]
    connect: Option<String>,
    /// The number of shards
    #[arg(long, default_value_t = 120)]
    shards: usize,
    /// Start each new replica before the old one stops
    #[arg(long)]
    surge: bool,
}

#[derive(Default)]
struct Gaps {
    /// Since when each task has not run. `None` while it does.
    stopped: BTreeMap<String, Option<Instant>>,
    singleton: Vec<Duration>,
    shards: Vec<Duration>,
}

async fn serve(gaps: Arc<Mutex<Gaps>>, task: String, ctx: TaskCtx) -> std::io::Result<()> {
    {
        let mut gaps = gaps.lock().await;
        let gap = gaps.stopped.insert(task.clone(), None).flatten().map(|since| since.elapsed());
        if task == SINGLETON { gaps.singleton.extend(gap) } else { gaps.shards.extend(gap) }
    }
    ctx.stop_requested().await;
    gaps.lock().await.stopped.insert(task, Some(Instant::now()));
    Ok(())
}

struct Replica(oneshot::Sender<()>, JoinHandle<zk_recipes::Result<()>>);

impl Replica {
    async fn start(servers: &str, id: String, shards: usize, gaps: &Arc<Mutex<Gaps>>) -> Result<Self> {
        let (zk, gaps, (stop, stopped)) = (Client::connect(servers).await?, gaps.clone(), oneshot::channel());
        let run = async move {
            let (stopped, for_shards) = (stopped.map(drop).shared(), gaps.clone());
            let singleton = Singleton::new(&zk, "/singleton", &id);
            let shards = Shards::new(&zk, "/shards", (0..shards).map(|shard| shard.to_string()), &id);
            tokio::try_join!(
                singleton.run_until(stopped.clone(), async move |ctx| serve(
                    gaps.clone(),
                    SINGLETON.into(),
                    ctx
                )
                .await),
                shards.run_until(stopped, |shard, ctx| serve(for_shards, shard, ctx)),
            )?;
            Ok(zk.close().await?)
        };
        Ok(Replica(stop, tokio::spawn(run)))
    }

    async fn stop(self) -> Result {
        drop(self.0);
        Ok(self.1.await??)
    }
}

fn report(name: &str, gaps: &mut [Duration]) {
    gaps.sort_unstable();
    if let (Some(median), Some(longest)) = (gaps.get(gaps.len() / 2), gaps.last()) {
        println!(
            "{name}: {} moves, unserved for {median:.1?} in the median and at most {longest:.1?}",
            gaps.len()
        );
    }
}

#[tokio::main]
async fn main() -> Result {
    let Args { connect, shards, surge } = Args::parse();
    let embedded = zk_server::Server::builder().memory().start()?;
    let servers = connect.unwrap_or_else(|| embedded.connect_string());
    let zk = Client::connect(&servers).await?;
    let root = format!("/example-{}", zk.session_id());
    let (servers, gaps) = (format!("{servers}{root}"), Arc::<Mutex<Gaps>>::default());
    let start = async |id| {
        let replica = Replica::start(&servers, id, shards, &gaps).await;
        sleep(PAUSE).await;
        replica
    };
    let (mut old, mut new) = (Vec::new(), Vec::new());
    for number in 0..REPLICAS {
        old.push(start(format!("old-{number}")).await?);
    }
    // The first replicas take their shares only once they have been up for 30 s.
    sleep(Duration::from_secs(31)).await;
    gaps.lock().await.shards.clear();
    for (number, old) in old.into_iter().enumerate() {
        if surge {
            new.push(start(format!("new-{number}")).await?);
        }
        old.stop().await?;
        sleep(PAUSE).await;
        if !surge {
            new.push(start(format!("new-{number}")).await?);
        }
    }
    let mut measured = std::mem::take(&mut *gaps.lock().await);
    if measured.stopped.len() != shards + 1 || measured.stopped.values().any(Option::is_some) {
        return Err("a task is not running".into());
    }
    report("singleton", &mut measured.singleton);
    report("shards", &mut measured.shards);
    futures::future::try_join_all(new.into_iter().map(Replica::stop)).await?;
    zk.delete(&root).recursive().await?;
    Ok(zk.close().await?)
}
