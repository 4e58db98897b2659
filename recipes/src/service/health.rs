//! What a service knows of itself without a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use zk_client::SessionStates;

use crate::{Held, TaskCtx};

/// The life of a service, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Starting,
    Registering,
    Ready,
    Unregistering,
    HandingOver,
    Draining,
}

/// The state of this replica of a [`Service`](crate::Service). Its methods send no request. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Health(Arc<Board>);

#[derive(Debug)]
struct Board {
    stage: watch::Sender<Stage>,
    session: SessionStates,
    /// By path and shard. The task of a singleton has no shard.
    tasks: Mutex<BTreeMap<Arc<str>, BTreeMap<String, TaskCtx>>>,
    /// By number, with the last number.
    jobs: Mutex<(BTreeMap<u64, RunningJob>, u64)>,
}

/// What a replica is doing, from [`Health::status`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// See [`Health::is_ready`].
    pub is_ready: bool,
    /// Whether it has begun to stop.
    pub is_stopping: bool,
    /// Whether it has a connection to a server.
    pub is_connected: bool,
    /// The paths of the singletons whose tasks run here.
    pub leads: Vec<String>,
    /// The shards whose tasks run here, by their path.
    pub shards: BTreeMap<String, Vec<String>>,
    /// The jobs that run here, oldest first.
    pub jobs: Vec<RunningJob>,
}

/// A job whose handler or compensation runs on this replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RunningJob {
    /// Its ID.
    pub id: String,
    /// Its kind.
    pub kind: &'static str,
}

/// Calls a function when it is dropped.
pub(super) struct OnDrop<F: FnMut()>(pub F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Health {
    pub(super) fn new(session: SessionStates) -> Self {
        let (stage, (tasks, jobs)) = (watch::Sender::new(Stage::Starting), Default::default());
        Health(Arc::new(Board { stage, session, tasks, jobs }))
    }

    /// Whether every part has started, and the service has not begun to stop. This is the answer to a readiness probe.
    ///
    /// It stays `true` while the servers are unreachable, because their outage would otherwise take every replica out of its load balancer.
    pub fn is_ready(&self) -> bool {
        *self.0.stage.borrow() == Stage::Ready
    }

    /// Whether the task of the singleton at `path` runs here.
    pub fn leads(&self, path: &str) -> bool {
        self.has_shard(path, "")
    }

    /// Whether the task of this shard of those at `path` runs here.
    pub fn has_shard(&self, path: &str, shard: &str) -> bool {
        let ctx = self.0.tasks.lock().get(path).and_then(|tasks| tasks.get(shard).cloned());
        ctx.is_some_and(|ctx| ctx.is_held())
    }

    /// Everything that runs here. It can be serialized for a status page.
    pub fn status(&self) -> ServiceStatus {
        let (stage, mut leads, mut shards) =
            (*self.0.stage.borrow(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
        let tasks = self.0.tasks.lock().clone();
        for (path, tasks) in tasks {
            for (shard, _) in tasks.into_iter().filter(|(_, ctx)| ctx.is_held()) {
                match shard.is_empty() {
                    true => leads.push(path.to_string()),
                    false => shards.entry(path.to_string()).or_default().push(shard),
                }
            }
        }
        ServiceStatus {
            is_ready: stage == Stage::Ready,
            is_stopping: stage > Stage::Ready,
            is_connected: self.0.session.current().connected_session().is_some(),
            leads,
            shards,
            jobs: self.0.jobs.lock().0.values().cloned().collect(),
        }
    }

    /// Resolves when a [task](crate::ServiceBuilder::task) should finish its work and return. Cancel safe, and may outlive this value.
    pub fn stop_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        self.reached(Stage::Draining)
    }

    pub(super) fn reached(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let mut stages = self.0.stage.subscribe();
        async move { drop(stages.wait_for(|now| *now >= stage).await) }
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.0.stage.send_modify(|now| *now = stage.max(*now));
    }

    /// Lists a task until the returned value is dropped.
    pub(super) fn list_task(self, path: Arc<str>, shard: String, ctx: &TaskCtx) -> impl Send + use<> {
        let token = ctx.token();
        let replaced =
            self.0.tasks.lock().entry(path.clone()).or_default().insert(shard.clone(), ctx.clone());
        drop(replaced);
        OnDrop(move || {
            // The run of a later session may have begun already.
            let is_own = |ctx: &TaskCtx| ctx.token() == token;
            let mut all = self.0.tasks.lock();
            all.get_mut(&path)
                .filter(|tasks| tasks.get(&shard).is_some_and(is_own))
                .map(|tasks| tasks.remove(&shard));
        })
    }

    /// Lists a job until the returned value is dropped.
    #[cfg(feature = "jobs")]
    pub(super) fn list_job(self, kind: &'static str, id: &str) -> impl Send + use<> {
        let job = RunningJob { id: id.to_owned(), kind };
        let number = {
            let (jobs, last) = &mut *self.0.jobs.lock();
            *last += 1;
            jobs.insert(*last, job);
            *last
        };
        OnDrop(move || drop(self.0.jobs.lock().0.remove(&number)))
    }
}
