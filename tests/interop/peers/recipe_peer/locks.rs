//! Recipes that are acquired and released: locks, semaphores and leadership.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use zk_recipes::{
    DistributedLock, LatchBuilder, Layout, LeaderElection, LeaderLatch, Lease, LockGuard, MultiGuard,
    MultiLock, ReadGuard, RecipeError, RwLock, Semaphore, SemaphoreLayout, SemaphoreMutex, WriteGuard,
};

use crate::{Args, BoxError, CallFuture, Context, Handle, Library, unknown_method};

/// The timeout of an acquisition that must succeed.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    let zk = &context.client;
    let (layout, semaphore) = match context.library {
        _ if context.has_defaults => (Layout::default(), SemaphoreLayout::default()),
        Library::Curator => (Layout::Curator, SemaphoreLayout::Curator),
        Library::Kazoo => (Layout::Kazoo, SemaphoreLayout::Kazoo),
    };
    let path = args.text(0)?;
    let lock = |path| DistributedLock::builder(zk, path).layout(layout.clone()).build();
    let recipe = match kind {
        "lock" | "revocable" => Recipe::Lock(lock(path)),
        "multi-lock" => Recipe::Multi(MultiLock::new([lock(path), lock(args.text(1)?)])),
        "latch" if context.has_defaults => Recipe::Latch(LeaderLatch::builder(zk, path, args.text(1)?)),
        "read" => Recipe::Read(RwLock::builder(zk, path).layout(layout).build()),
        "write" => Recipe::Write(RwLock::builder(zk, path).layout(layout).build()),
        "latch" => Recipe::Latch(LeaderLatch::builder(zk, path, args.text(1)?).layout(layout)),
        "election" => {
            Recipe::Election(LeaderElection::builder(zk, path, args.text(1)?).layout(layout).build())
        }
        "semaphore" => {
            Recipe::Semaphore(Semaphore::builder(zk, path, args.number(1)?).layout(semaphore).build())
        }
        "semaphore-mutex" => Recipe::SemaphoreMutex(SemaphoreMutex::new(zk, path)),
        _ => return Ok(None),
    };
    Ok(Some(Box::new(Holder { context: context.clone(), recipe, guard: None })))
}

struct Holder {
    context: Context,
    recipe: Recipe,
    guard: Option<Guard>,
}

enum Recipe {
    Lock(DistributedLock),
    Multi(MultiLock),
    Read(RwLock),
    Write(RwLock),
    Latch(LatchBuilder),
    Election(LeaderElection),
    Semaphore(Semaphore),
    SemaphoreMutex(SemaphoreMutex),
}

enum Guard {
    Lock(LockGuard),
    Multi(MultiGuard),
    Read(ReadGuard),
    Write(WriteGuard),
    Lease(Lease),
    Latch(LeaderLatch),
    /// The task leads until the sender fires.
    Election(oneshot::Sender<()>, JoinHandle<Result<(), RecipeError>>),
}

impl Recipe {
    async fn acquire(&self, limit: Duration) -> Result<Option<Guard>, BoxError> {
        Ok(match self {
            Recipe::Lock(lock) => unless_timeout(lock.acquire_within(limit).await)?.map(Guard::Lock),
            Recipe::Semaphore(semaphore) => {
                unless_timeout(semaphore.acquire_within(limit).await)?.map(Guard::Lease)
            }
            Recipe::SemaphoreMutex(mutex) => {
                unless_timeout(mutex.acquire_within(limit).await)?.map(Guard::Lease)
            }
            Recipe::Read(lock) => unless_timeout(lock.read_within(limit).await)?.map(Guard::Read),
            Recipe::Write(lock) => unless_timeout(lock.write_within(limit).await)?.map(Guard::Write),
            Recipe::Multi(locks) => timeout(limit, locks.acquire()).await.ok().transpose()?.map(Guard::Multi),
            Recipe::Latch(builder) => {
                let latch = builder.clone().start().await?;
                match timeout(limit, latch.await_leadership()).await {
                    Ok(term) => {
                        term?;
                        Some(Guard::Latch(latch))
                    }
                    Err(_) => {
                        latch.close().await?;
                        None
                    }
                }
            }
            Recipe::Election(election) => lead(election.clone(), limit).await?,
        })
    }

    async fn contenders(&self, library: Library) -> Result<Vec<String>, BoxError> {
        Ok(match self {
            // Curator lists a mutex's contenders by node name. Everything else lists IDs.
            Recipe::Lock(lock) if library == Library::Curator => {
                let name = |path: String| path.rsplit('/').next().unwrap_or_default().to_owned();
                lock.participants().await?.into_iter().map(|contender| name(contender.path)).collect()
            }
            Recipe::Lock(lock) => ids(lock.participants().await?),
            Recipe::Latch(builder) => {
                // Only a participant can list the others, so join at the end of the queue and leave again.
                let latch = builder.clone().start().await?;
                let mut ids = ids(latch.participants().await?);
                ids.pop();
                latch.close().await?;
                ids
            }
            Recipe::Election(election) => ids(election.participants().await?),
            Recipe::Semaphore(semaphore) => ids(semaphore.holders().await?),
            Recipe::Read(lock) | Recipe::Write(lock) => ids(lock.participants().await?),
            Recipe::SemaphoreMutex(_) | Recipe::Multi(_) => return Err(unknown_method("contenders")),
        })
    }
}

fn ids(participants: Vec<zk_recipes::Participant>) -> Vec<String> {
    participants.into_iter().map(|participant| participant.id).collect()
}

/// Runs the election in a task, and waits until that leads.
async fn lead(election: LeaderElection, limit: Duration) -> Result<Option<Guard>, BoxError> {
    let (elected_tx, mut elected) = tokio::sync::mpsc::channel(1);
    let (resign, resigned) = oneshot::channel();
    let task = tokio::spawn(async move {
        let resigned = std::sync::Arc::new(tokio::sync::Mutex::new(resigned));
        election
            .run(move |_term| {
                let (elected_tx, resigned) = (elected_tx.clone(), resigned.clone());
                async move {
                    let _ = elected_tx.send(()).await;
                    let _ = (&mut *resigned.lock().await).await;
                }
            })
            .await
    });
    if timeout(limit, elected.recv()).await.is_ok() {
        return Ok(Some(Guard::Election(resign, task)));
    }
    task.abort();
    let _ = task.await;
    Ok(None)
}

impl Guard {
    async fn release(self) -> Result<(), BoxError> {
        match self {
            Guard::Lock(guard) => guard.release().await?,
            Guard::Multi(guards) => guards.release().await?,
            Guard::Read(guard) => guard.release().await?,
            Guard::Write(guard) => guard.release().await?,
            Guard::Lease(lease) => lease.release().await?,
            Guard::Latch(latch) => latch.close().await?,
            Guard::Election(resign, task) => {
                let _ = resign.send(());
                task.await??;
            }
        }
        Ok(())
    }
}

impl Handle for Holder {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "acquire" => {
                    self.guard = self.recipe.acquire(args.duration(0)?).await?;
                    Ok(self.guard.is_some().into())
                }
                "release" => {
                    self.guard.take().ok_or("nothing is held")?.release().await?;
                    Ok(Value::Null)
                }
                "downgrade" => match self.guard.take() {
                    Some(Guard::Write(guard)) => {
                        self.guard = Some(Guard::Read(guard.downgrade().await?));
                        Ok(Value::Null)
                    }
                    _ => Err("no write lock is held".into()),
                },
                "revoke" => match &self.recipe {
                    Recipe::Lock(lock) => Ok(lock.revoke().await?.into()),
                    _ => Err(unknown_method(method)),
                },
                "revoked" => match &self.guard {
                    Some(Guard::Lock(guard)) => {
                        Ok(timeout(args.duration(0)?, guard.revoked()).await.is_ok().into())
                    }
                    _ => Err("no lock is held".into()),
                },
                "contenders" => Ok(self.recipe.contenders(self.context.library).await?.into()),
                "cycles" => self.cycles(args.number(0)?, args.text(1)?, args.text(2)?, args.number(3)?).await,
                _ => Err(unknown_method(method)),
            }
        })
    }
}

impl Holder {
    /// Acquires and releases `count` times, and counts violations of mutual exclusion. Each holder creates a marker
    /// node in `dir`, which the other peers can see.
    async fn cycles(&self, count: u32, dir: &str, mark: &str, max_shared: usize) -> Result<Value, BoxError> {
        let zk = &self.context.client;
        let mut overlaps = 0;
        for _ in 0..count {
            let guard = self.recipe.acquire(ACQUIRE_TIMEOUT).await?.ok_or("not acquired within 60 s")?;
            let marker = zk.create(&format!("{dir}/{mark}"), "").ephemeral().sequential().await?;
            let (names, _) = zk.children(dir).await?;
            let shared = mark.starts_with('s') && !names.iter().any(|name| name.starts_with('x'));
            overlaps += u32::from(names.len() > if shared { max_shared } else { 1 });
            zk.delete(&marker.path).await?;
            guard.release().await?;
        }
        Ok(json!({"cycles": count, "overlaps": overlaps}))
    }
}

/// Turns the error of a `_within` call that has timed out into `None`.
pub fn unless_timeout<T>(result: Result<T, RecipeError>) -> Result<Option<T>, RecipeError> {
    match result {
        Err(RecipeError::Timeout(_)) => Ok(None),
        result => result.map(Some),
    }
}
