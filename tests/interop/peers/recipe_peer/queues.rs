//! Queues.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::Value;
use tokio::time::timeout;
use zk_client::Client;
use zk_recipes::{Claim, FifoQueue, QueueLayout, Raw, RecipeError, ShardedQueue, WorkQueue};

use crate::{Args, BoxError, CallFuture, Context, Handle, hex, unknown_method};

pub fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    let layout = match kind {
        "simple-queue" => {
            let queue = FifoQueue::with_codec(&context.client, args.text(0)?, Raw);
            return Ok(Some(Box::new(FifoQueueHandle(queue))));
        }
        "sharded-queue" => {
            let (client, path) = (context.client.clone(), args.text(0)?.to_owned());
            return Ok(Some(Box::new(ShardedQueueHandle { client, path, queue: None })));
        }
        "work-queue" => QueueLayout::Plain,
        "id-queue" => QueueLayout::Id,
        "priority-queue" => QueueLayout::Priority,
        "delay-queue" => QueueLayout::Delay,
        "queue" => QueueLayout::Kazoo,
        "locking-queue" => QueueLayout::KazooLocking,
        _ => return Ok(None),
    };
    let mut queue = WorkQueue::<Bytes>::builder(&context.client, args.text(0)?).layout(layout).codec(Raw);
    if let Ok(locks) = args.text(1) {
        queue = queue.lock_path(locks);
    }
    let hold = layout == QueueLayout::KazooLocking;
    Ok(Some(Box::new(WorkQueueHandle { queue: queue.build(), layout, hold, claim: None })))
}

struct FifoQueueHandle(FifoQueue<Bytes, Raw>);

impl Handle for FifoQueueHandle {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "put" => {
                    self.0.put(&args.bytes(0)?).await?;
                    Ok(Value::Null)
                }
                "take" => {
                    let item = timeout(args.duration(0)?, self.0.take()).await.ok().transpose()?;
                    Ok(item.map(|item| hex(&item)).into())
                }
                "peek" => Ok(self.0.peek().await?.map(|item| hex(&item)).into()),
                _ => Err(unknown_method(method)),
            }
        })
    }
}

struct ShardedQueueHandle {
    client: Client,
    path: String,
    /// Started on first use.
    queue: Option<ShardedQueue<Bytes, Raw>>,
}

impl ShardedQueueHandle {
    async fn queue(&mut self) -> Result<&ShardedQueue<Bytes, Raw>, BoxError> {
        if self.queue.is_none() {
            let builder = ShardedQueue::<Bytes>::builder(&self.client, &self.path).codec(Raw);
            let builder = builder.items_per_shard(5).max_shards(3).check_every(Duration::from_millis(100));
            self.queue = Some(builder.start().await?);
        }
        self.queue.as_ref().ok_or_else(|| "closed".into())
    }

    async fn take(&mut self) -> Result<String, BoxError> {
        let claim = self.queue().await?.claim().await?;
        let item = hex(claim.item());
        claim.done().await?;
        Ok(item)
    }
}

impl Handle for ShardedQueueHandle {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "put" => self.queue().await?.put(&args.bytes(0)?).await?,
                "consume" => drop(self.queue().await?),
                "take" => return Ok(timeout(args.duration(0)?, self.take()).await.ok().transpose()?.into()),
                "close" => {
                    if let Some(queue) = self.queue.take() {
                        queue.close().await?;
                    }
                }
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}

struct WorkQueueHandle {
    queue: WorkQueue<Bytes, Raw>,
    layout: QueueLayout,
    /// Whether a taken item stays claimed until `done` or `fail`. Otherwise it is completed at once.
    hold: bool,
    claim: Option<Claim<Bytes>>,
}

impl WorkQueueHandle {
    async fn put(&self, item: &Bytes, args: &Args) -> Result<(), BoxError> {
        let more = args.text(1);
        match (self.layout, more) {
            (QueueLayout::Id, Ok(id)) => self.queue.put_with_id(item, id).await?,
            (QueueLayout::Delay, Ok(ms)) => {
                self.queue.put_at(item, SystemTime::now() + Duration::from_millis(ms.parse()?)).await?;
            }
            (_, Ok(priority)) => self.queue.put_with_priority(item, priority.parse()?).await?,
            (_, Err(_)) => self.queue.put(item).await?,
        }
        Ok(())
    }

    async fn take(&mut self) -> Result<String, BoxError> {
        loop {
            let claim = self.queue.claim().await?;
            let item = hex(claim.item());
            if self.hold {
                self.claim = Some(claim);
                return Ok(item);
            }
            match claim.done().await {
                Ok(()) => return Ok(item),
                // A consumer that does not claim items took this one first.
                Err(RecipeError::Lost(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Handle for WorkQueueHandle {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "put" => self.put(&args.bytes(0)?, args).await?,
                "consume" => self.hold = args.text(0)? == "hold",
                "take" => return Ok(timeout(args.duration(0)?, self.take()).await.ok().transpose()?.into()),
                "done" => {
                    self.claim.take().ok_or("nothing is claimed")?.done().await?;
                    return Ok(true.into());
                }
                "fail" => self.claim.take().ok_or("nothing is claimed")?.release().await?,
                "remove" => return Ok(self.queue.remove(args.text(0)?).await?.into()),
                "close" => self.claim = None,
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}
