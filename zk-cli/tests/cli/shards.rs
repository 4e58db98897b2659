//! `zk shards`, and what `zk inspect` shows of shards and singletons.

use std::time::Duration;

use zk_recipes::{Client, DistributedLock, Shards, Singleton, TaskCtx};
use zk_test_support::wait_until;

use crate::support::Fixture;

async fn serve(shard: String, ctx: TaskCtx) -> Result<(), &'static str> {
    if shard == "bad" {
        return Err("no \x1b schema");
    }
    ctx.stop_requested().await;
    Ok(())
}

#[test]
fn shards_are_listed_changed_moved_and_drained() {
    let (zk, runtime) = (Fixture::new(), tokio::runtime::Runtime::new().unwrap());
    let run = |command: &str| zk.run(&Vec::from_iter(command.split(' ')));
    let fail = |command: &str| zk.fail(&Vec::from_iter(command.split(' ')));
    let shows = |text: &str| wait_until(text, || zk.pipe(&["inspect", "/", "-r"], "").1.contains(text));
    assert!(fail("shards add /s a").contains("there are no shards at /s"));
    let client = runtime.block_on(Client::connect(&zk.server.connect_string()).into_future()).unwrap();
    let replicas = ["ann", "ben"]
        .map(|id| runtime.spawn(Shards::new(&client, "/s", ["a"], id).min_uptime(Duration::ZERO).run(serve)));
    shows("/s: shards; 1 shard, 2 replicas");
    run("shards add /s b c");
    for replica in ["ann", "ben"] {
        run(&format!("shards move /s b {replica}"));
        assert_eq!(run("shards owner /s b"), format!("{replica}\n"));
    }
    shows("on ben, moved there");
    run("shards drain /s ben");
    let served = || {
        zk.json(&["shards", "list", "/s"])["entries"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|entry| entry["detail"] == "on ann")
            .count()
    };
    wait_until("ann has all", || served() == 3);
    assert!(
        fail("shards drain /s ann").contains("no other replica")
            && fail("shards resume /s ann").contains("not drained")
    );
    run("shards resume /s ben");
    assert!(fail("shards remove /s a typo").contains("none was removed"));
    run("shards remove /s a");
    run("shards add /s bad");
    shows("Warning: the tasks keep failing for 1 shard");
    shows(r"no \u{1b} schema");
    replicas.iter().for_each(|replica| replica.abort());
    shows("3 shards, 0 replicas\nWarning: no replica runs 3 shards");
}

#[test]
fn a_singleton_shows_its_priority_and_a_free_lock_its_period() {
    let (zk, runtime) = (Fixture::new(), tokio::runtime::Runtime::new().unwrap());
    let client = runtime.block_on(Client::connect(&zk.server.connect_string()).into_future()).unwrap();
    runtime.spawn(Singleton::new(&client, "/one", "ann").priority(5).run(|ctx| serve(String::new(), ctx)));
    let lock = DistributedLock::builder(&client, "/report").at_least(Duration::from_secs(300)).build();
    runtime.block_on(async { lock.acquire().await?.release().await }).unwrap();
    wait_until("it shows the priority", || zk.pipe(&["inspect", "/one"], "").1.contains(", priority 5"));
    for command in [&["inspect", "/report"][..], &["inspect", "/", "-r"]] {
        let text = zk.run(command);
        assert!(
            text.contains("/report: lock; 0 holders")
                && text.contains("at least 5m between")
                && !text.contains("-ext")
                && !text.contains("ephemeral"),
            "{text}"
        );
    }
}
