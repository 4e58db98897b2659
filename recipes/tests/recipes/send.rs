//! Recipe futures are `Send` with any codec, so they can be spawned on a multi-threaded runtime.

use bytes::Bytes;
use zk_client::Client;
use zk_recipes::{
    AtomicLong, Barrier, CachedAtomicLong, ConfigWatch, DistributedLock, DoubleBarrier, FifoQueue,
    GroupMember, LeaderLatch, NonBlockingLease, Partitioner, PersistentNode, Raw, RwLock, Semaphore,
    SharedCount, SharedValue, WorkQueue,
};

fn is_send<T: Send>(_: T) {}

/// Compile-time check; never called.
#[allow(dead_code)]
fn futures_are_send(zk: &Client) {
    let work = WorkQueue::<Bytes>::builder(zk, "/q").codec(Raw).build();
    is_send(work.put(&Bytes::new()));
    is_send(work.claim());
    is_send(FifoQueue::with_codec(zk, "/q", Raw).take());
    is_send(SharedValue::open(zk, "/v", &Bytes::new(), Raw));
    is_send(SharedCount::open(zk, "/v", 0));
    is_send(AtomicLong::new(zk, "/v").add(1));
    is_send(CachedAtomicLong::new(zk, "/v", 1).next());
    is_send(ConfigWatch::<Bytes>::open(zk, "/c", Raw));
    is_send(DistributedLock::new(zk, "/l").acquire());
    is_send(RwLock::new(zk, "/l").write());
    is_send(Semaphore::new(zk, "/s", 1).acquire());
    is_send(LeaderLatch::start(zk, "/e", "me"));
    is_send(Barrier::new(zk, "/b").wait());
    is_send(DoubleBarrier::new(zk, "/b", 2).enter());
    is_send(PersistentNode::start(zk, "/n", ""));
    is_send(GroupMember::join(zk, "/g", "me", ""));
    is_send(Partitioner::start(zk, "/p", ["a"], "me"));
    is_send(NonBlockingLease::new(zk, "/t", "me").try_acquire(std::time::Duration::ZERO));
}

/// A web framework requires this of what its handlers await.
#[allow(dead_code, reason = "it only has to compile")]
fn operations_on_shards_and_kinds_can_be_spawned<J: zk_recipes::jobs::Job + Sync>(
    shards: zk_recipes::Shards,
    jobs: zk_recipes::jobs::Jobs,
    job: J,
    service: zk_recipes::Service,
) {
    tokio::spawn(async move {
        let _ =
            (shards.add("a").await, shards.remove("a").await, shards.list().await, shards.owner("a").await);
        let _ = (shards.move_to("a", "b").await, shards.drain("b").await, shards.resume("b").await);
        let _ = shards.owners().await.unwrap().changes().next().await;
        let _ = (
            jobs.submit("a", &job).await,
            jobs.submit_many([jobs.job("b", &job)]).await,
            jobs.wait::<J>("a").await,
        );
        let _ = jobs.schedule("a", &zk_recipes::jobs::Schedule::cron("@daily").unwrap(), &job).await;
        let _ = (service.ready().await, service.run().await);
    });
}
