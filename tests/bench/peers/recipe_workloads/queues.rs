//! Recipes that carry items. The first workers produce one for each that has been consumed, so that the backlog stays the same.

use std::time::Instant;

use futures::{StreamExt, TryStreamExt, stream};
use zk_client::Client;
use zk_recipes::coordination::{Agent, BusEvent, EventBus, Scheduler};
use zk_recipes::{FifoQueue, Json, ShardedQueue, WorkQueue};

use crate::run::{Result, Run, repeat};

const PRODUCERS: usize = 3;
/// The puts that each producer has in flight.
const PUTS: usize = 10;

pub async fn work(run: &Run, zk: &Client, index: usize) -> Result<()> {
    let (path, is_producer) = (&run.path, index < PRODUCERS);
    match run.recipe() {
        "work-queue" | "work-queue-idle" => {
            let queue = WorkQueue::<u64>::new(zk, path);
            begin(run, is_producer, |number| {
                let queue = queue.clone();
                async move { Ok(queue.put(&number).await?) }
            })
            .await?;
            repeat!(run, 1, {
                let claim = queue.claim().await?;
                consume(run, *claim.item()).await?;
                claim.done().await?;
            })
        }
        "sharded-queue" => {
            let queue = &ShardedQueue::<u64>::builder(zk, path).start().await?;
            begin(run, is_producer, |number| async move { Ok(queue.put(&number).await?) }).await?;
            repeat!(run, 1, {
                let claim = queue.claim().await?;
                consume(run, *claim.item()).await?;
                claim.done().await?;
            })
        }
        "fifo" | "fifo-idle" => {
            let queue = &FifoQueue::<u64>::new(zk, path);
            begin(run, is_producer, |number| async move { Ok(queue.put(&number).await?) }).await?;
            repeat!(run, 1, { consume(run, queue.take().await?).await? })
        }
        "bus" => bus(run, zk, index).await,
        "bus-catch-up" => catch_up(run, zk).await,
        "scheduler" => {
            let (name, scheduler) = (index.to_string(), Scheduler::new(zk, path));
            let agent = Agent::start(zk, path, &name).await?;
            repeat!(run, 1, {
                scheduler.assign(&run.next_number().to_string(), &name, "").await?;
                agent.done(&agent.next().await?, "").await?;
            })
        }
        _ => Err(run.unknown()),
    }
}

/// Returns to a consumer once the backlog exists. A producer goes on for ever.
async fn begin<F: Future<Output = Result<()>>>(
    run: &Run,
    is_producer: bool,
    put: impl Fn(u64) -> F,
) -> Result<()> {
    if !is_producer {
        run.barrier.wait().await;
        return Ok(());
    }
    let backlog = stream::iter(0..run.size.div_ceil(PRODUCERS)).map(Ok);
    backlog.try_for_each_concurrent(PUTS, |_| put(run.next_number())).await?;
    run.barrier.wait().await;
    let replace = |()| async {
        run.take_credits(1).await?;
        put(run.next_number()).await
    };
    stream::repeat(()).map(Ok).try_for_each_concurrent(PUTS, replace).await
}

async fn consume(run: &Run, number: u64) -> Result<()> {
    run.unique(number)?;
    run.pause().await;
    run.credits.add_permits(1);
    Ok(())
}

/// The first worker publishes an event whenever all others have received and committed the last, on top of a history of `size` events.
async fn bus(run: &Run, zk: &Client, index: usize) -> Result<()> {
    let bus = EventBus::<u64>::new(zk, &run.path, "bus", Json).history(run.size.try_into()?);
    if index == 0 {
        publish(&bus, run.size).await?;
        run.barrier.wait().await;
        repeat!(run, 1, {
            bus.publish(&1).await?;
            run.take_credits(run.sessions - 1).await?;
        })
    }
    run.barrier.wait().await;
    let mut consumer = bus.consumer(&index.to_string()).await?;
    loop {
        if value(consumer.next().await?)? == 1 {
            consumer.commit().await?;
            run.credits.add_permits(1);
        }
    }
}

async fn catch_up(run: &Run, zk: &Client) -> Result<()> {
    let bus = EventBus::<u64>::new(zk, &run.path, "bus", Json).history(run.size.try_into()?);
    publish(&bus, run.size).await?;
    loop {
        let (began, mut consumer) = (Instant::now(), bus.consumer(&run.next_number().to_string()).await?);
        for _ in 0..run.size {
            value(consumer.next().await?)?;
        }
        run.record(began, run.size);
    }
}

async fn publish(bus: &EventBus<u64>, events: usize) -> Result<()> {
    let publish = |_| async { bus.publish(&0).await.map(drop) };
    Ok(stream::iter(0..events).map(Ok).try_for_each_concurrent(100, publish).await?)
}

fn value(event: BusEvent<u64>) -> Result<u64> {
    match event {
        BusEvent::Event { value, .. } => Ok(value),
        other => Err(format!("the consumer got {other:?}").into()),
    }
}
