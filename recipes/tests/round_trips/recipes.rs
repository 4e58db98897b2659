//! The recipes, except Dubbo.

use std::time::Duration;

use futures::future::try_join_all;
use zk_recipes::coordination::{Agent, BusEvent, EventBus, Scheduler};
use zk_recipes::testing::UnlessBusy;
use zk_recipes::{
    ConfigWatch, DistributedLock, GroupEvent, GroupLayout, GroupMonitor, Json, Migration, Migrations,
    MultiLock, MultiNonBlockingLease, PartitionState, Partitioner, Publication, ShardedQueue, TreeCache,
    WorkQueue, stm,
};

use crate::{connect, create_all, numbered, server};

#[tokio::test(start_paused = true)]
async fn the_first_lock_on_a_new_path_takes_two_round_trips() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    for path in ["/lock", "/app/locks/orders/7"] {
        let lock = DistributedLock::new(&zk, path);
        trips.at_most(2, lock.acquire()).await.unwrap().release().await.unwrap();
        trips.at_most(1, lock.acquire()).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_reads_its_participants_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    zk.ensure_path("/lock").await.unwrap();
    create_all(&zk, &numbered("/lock/other-lock-000000", 50)).await;
    assert_eq!(trips.at_most(2, DistributedLock::new(&zk, "/lock").participants()).await.unwrap().len(), 50);
}

#[tokio::test(start_paused = true)]
async fn a_multi_lock_releases_its_locks_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let locks = MultiLock::new(numbered("/lock", 20).iter().map(|path| DistributedLock::new(&zk, path)));
    let guard = locks.acquire().await.unwrap();
    trips.at_most(1, guard.release()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cache_loads_hundreds_of_nodes_at_a_time() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    zk.ensure_path("/c").await.unwrap();
    create_all(&zk, &numbered("/c/", 2000)).await;
    assert_eq!(trips.at_most(11, TreeCache::start(&zk, "/c")).await.unwrap().snapshot().len(), 2001);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_catches_up_with_hundreds_of_events_at_a_time() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let bus = EventBus::<u32>::new(&zk, "/app", "log", Json);
    try_join_all((0..1000).map(async |_| bus.publish(&7).await)).await.unwrap();
    let mut consumer = bus.consumer("late").await.unwrap();
    consumer.next().await.unwrap();
    let catch_up = async {
        for sequence in 1..1000 {
            assert_eq!(consumer.next().await.unwrap(), BusEvent::Event { sequence, value: 7 });
        }
    };
    trips.at_most(5, catch_up).await;
}

#[tokio::test(start_paused = true)]
async fn a_publication_of_many_keys_creates_their_directories_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let paths = numbered("/config/key", 50);
    let keys =
        try_join_all(paths.iter().map(|path| ConfigWatch::<u32>::open(&zk, path, Json))).await.unwrap();
    for (value, limit) in [(1, 7), (2, 3)] {
        let publication = keys.iter().fold(Publication::new(&zk), |all, key| all.put(key, &value).unwrap());
        assert_eq!(trips.at_most(limit, publication.commit()).await.unwrap().unwrap().len(), 50);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_the_parent_of_another_is_created_only_by_the_publication() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let open = |path| ConfigWatch::<u32>::builder(&zk, path, Json).history(0).open();
    let (outer, inner) = tokio::try_join!(open("/config/a"), open("/config/a/b")).unwrap();
    let publication = Publication::new(&zk).put(&outer, &1).unwrap().put(&inner, &2).unwrap();
    let versions = publication.commit().await.unwrap().unwrap();
    assert_eq!((versions[0].0, versions[1].0), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_configuration_history_is_read_together_and_in_order() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let config = ConfigWatch::<i32>::builder(&zk, "/config", Json).history(50).open().await.unwrap();
    for value in 0..50 {
        config.publish(&value).await.unwrap();
    }
    let history = trips.at_most(3, config.history()).await.unwrap();
    assert!(history.iter().map(|revision| revision.version).eq(0..50));
}

#[tokio::test(start_paused = true)]
async fn an_agent_finds_its_oldest_job_in_two_round_trips() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let agent = trips.at_most(2, Agent::start(&zk, "/app", "worker")).await.unwrap();
    for job in numbered("job", 50).iter().rev() {
        Scheduler::new(&zk, "/app").assign(job, "worker", "").await.unwrap();
    }
    assert_eq!(trips.at_most(2, agent.next()).await.unwrap().id, "job0049");
}

#[tokio::test(start_paused = true)]
async fn the_reasons_of_members_that_left_together_are_read_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    zk.ensure_path("/group").await.unwrap();
    let paths = numbered("/group/", 100);
    create_all(&zk, &paths).await;
    let monitor = GroupMonitor::start(&zk, "/group", GroupLayout::Curator).await.unwrap();
    let mut events = monitor.events();
    while !matches!(events.next().await.unwrap(), GroupEvent::Initialized) {}
    let (members, mut left) = (monitor.members(), Vec::new());
    zk.ensure_path("/group-left").await.unwrap();
    for member in &members {
        zk.create(&format!("/group-left/{:016x}", member.token), member.id.clone()).await.unwrap();
    }
    paths.iter().fold(zk.multi(), |multi, path| multi.delete(path, None)).await.unwrap();
    let read = async {
        while left.len() < 100 {
            let Some(GroupEvent::Left { member, reason }) = events.next().await else { panic!("not Left") };
            assert_eq!(reason.unwrap(), member.id);
            left.push(member.id);
        }
    };
    trips.at_most(2, read).await;
    left.sort();
    assert!(left.iter().eq(members.iter().map(|member| &member.id)));
}

#[tokio::test(start_paused = true)]
async fn a_lease_pool_does_not_lock_the_slots_of_other_holders() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let (pool, day) =
        (|holder: &str| MultiNonBlockingLease::new(&zk, 30, "/pool", holder), Duration::from_secs(86_400));
    for holder in numbered("holder", 29) {
        pool(&holder).try_acquire(day).await.unless_busy().unwrap().unwrap();
    }
    let lease = trips.at_most(10, pool("last").try_acquire(day)).await.unwrap();
    assert!(lease.path.starts_with("/pool/29/"), "{lease:?}");
    assert!(trips.at_most(1, pool("late").try_acquire(day)).await.unwrap_err().is_busy());
}

#[tokio::test(start_paused = true)]
async fn applied_migrations_are_checked_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let add = |all: Migrations, path| all.then(Migration::new().create(path, ""));
    let migrations = numbered("/m", 100).into_iter().fold(Migrations::new(&zk, "/migrations", "set"), add);
    assert_eq!(migrations.run().await.unwrap(), 100);
    assert_eq!(trips.at_most(10, migrations.run()).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_partitioner_locks_its_free_items_together_and_none_beyond_a_busy_one() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let busy = DistributedLock::builder(&zk, "/p/locks/item0050").layout(zk_recipes::Layout::Kazoo).build();
    let busy = busy.acquire().await.unwrap();
    let builder = Partitioner::builder(&zk, "/p", numbered("item", 200), "a").time_boundary(Duration::ZERO);
    let mut partitioner = builder.start().await.unwrap();
    // The virtual clock stops for every round trip, so the partitioner is blocked by then.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let nodes = zk.ephemerals("/p/locks").await.unwrap();
    assert_eq!(nodes.len(), 50 + 2, "50 locks, and a holder and a waiter of the busy item");
    let acquire = async {
        busy.release().await.unwrap();
        loop {
            if let PartitionState::Acquired(items) = partitioner.changed().await.unwrap() {
                return items.names().len();
            }
        }
    };
    assert_eq!(trips.at_most(30, acquire).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_reads_its_blind_writes_and_their_parents_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let paths = &numbered("/accounts/", 100);
    let write = |tx: zk_recipes::Tx| async move {
        paths.iter().for_each(|path| tx.set(&format!("{path}/balance"), "0"));
        Ok(())
    };
    trips.at_most(4, stm(&zk, write)).await.unwrap();
    assert_eq!(zk.count_descendants("/accounts").await.unwrap(), 200);
}

#[tokio::test(start_paused = true)]
async fn queues_count_their_shards_and_remove_items_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    zk.ensure_path("/sharded").await.unwrap();
    create_all(&zk, &numbered("/sharded/queue-", 30)).await;
    let sharded = ShardedQueue::<u32>::builder(&zk, "/sharded").start().await.unwrap();
    sharded.put(&1).await.unwrap();
    assert_eq!(trips.at_most(2, sharded.len()).await.unwrap(), 1);

    let queue = WorkQueue::<u32>::builder(&zk, "/work").layout(zk_recipes::QueueLayout::Id).build();
    for item in 0..30 {
        queue.put_with_id(&item, if item == 7 { "kept" } else { "removed" }).await.unwrap();
    }
    assert_eq!(trips.at_most(8, queue.remove("removed")).await.unwrap(), 29);
    assert_eq!(queue.len().await.unwrap(), 1);
}
