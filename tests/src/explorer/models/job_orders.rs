//! Recipe explorer model for whole workflows (see [`Model`] for how a model is run).
//!
//! Each process runs a worker with a compensation, a customer who places orders, and an operator. An order has steps that fail once, a
//! sleep, an event, children and a tenant. Whatever the operator does, a charged order ends shipped or refunded, and never both.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use zk_recipes::jobs::{Attempt, Failure, Job, JobError, JobOptions, JobQueue, JobState, SpanKind};
use zk_server::internals::tree::Tree;

use super::job_structure::{check_catalog, check_slots, json};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals, descendants};

const ROOT: &str = "/jobs";
const HOUR: Duration = Duration::from_secs(3600);
const TENANTS: [&str; 2] = ["a", "b"];
const TENANT_CONCURRENCY: u32 = 2;
const PARCELS: usize = 2;

type Queue = JobQueue<Task, ()>;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Task {
    Order(Trouble),
    Pack { fails: bool },
}

impl Job for Task {
    const KIND: &str = "";
    type Output = ();

    fn options() -> JobOptions {
        options()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Trouble {
    None,
    Unpaid,
    PackingFails,
    ShippingFails,
}

/// The services that the handlers call. Each call is idempotent.
#[derive(Default)]
struct Shop {
    /// By their jobs.
    calls: BTreeSet<(String, &'static str)>,
    effects: BTreeSet<(String, &'static str)>,
}

impl Shop {
    fn has(&self, order: &str, effect: &'static str) -> bool {
        self.effects.contains(&(order.to_owned(), effect))
    }
}

#[derive(Default)]
pub(super) struct JobOrdersModel {
    shop: Arc<Mutex<Shop>>,
    /// All that may have been submitted, and those of them that are known to have ended.
    orders: RefCell<BTreeMap<String, Trouble>>,
    ended: RefCell<BTreeSet<String>>,
    checked_zxid: Cell<Option<zk_proto::Zxid>>,
    clients: Cell<usize>,
}

/// Two attempts suffice only because each step renews them.
fn options() -> JobOptions {
    let options = JobOptions::default().max_attempts(2).max_interruptions(u32::MAX);
    options.backoff(Duration::ZERO, Duration::ZERO).retention(HOUR).failed_retention(HOUR)
}

/// A call has its effect half way. The first to end loses its reply.
async fn step(shop: &Mutex<Shop>, attempt: &Attempt, name: &'static str) -> Result<(), Failure> {
    let call = (attempt.job_id().to_owned(), name);
    let run = async {
        sleep(Duration::from_millis(100)).await;
        shop.lock().effects.insert(call.clone());
        sleep(Duration::from_millis(100)).await;
        if shop.lock().calls.insert(call) { Err(format!("{name} is flaky").into()) } else { Ok(()) }
    };
    attempt.step(name, run).await
}

async fn handle(shop: Arc<Mutex<Shop>>, task: Task, attempt: Attempt) -> Result<(), Failure> {
    let trouble = match task {
        Task::Order(trouble) => trouble,
        Task::Pack { fails: true } => return Err(Failure::permanent("as planned")),
        Task::Pack { fails: false } => return step(&shop, &attempt, "pack").await,
    };
    step(&shop, &attempt, "charge").await?;
    let patience = if trouble == Trouble::Unpaid { Duration::from_secs(1) } else { HOUR };
    let (_, confirmed) =
        tokio::join!(attempt.sleep("nap", Duration::from_millis(300)), attempt.event("confirmed", patience));
    let Some(true) = confirmed? else { return Err(Failure::permanent("unconfirmed, as planned")) };
    let parcels =
        (0..PARCELS).map(|index| Task::Pack { fails: index == 0 && trouble == Trouble::PackingFails });
    attempt.children("pack", parcels).submit().await?.results().await?;
    if trouble == Trouble::ShippingFails {
        return attempt.step("ship", async { Err(Failure::permanent("as planned")) }).await;
    }
    step(&shop, &attempt, "ship").await?;
    attempt.log("shipped");
    Ok(())
}

async fn compensate(shop: Arc<Mutex<Shop>>, attempt: Attempt) -> Result<(), Failure> {
    if attempt.recorded::<()>("charge").await?.is_some() {
        step(&shop, &attempt, "refund").await?;
    }
    Ok(())
}

impl JobOrdersModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_: &Plan) -> Self {
        JobOrdersModel::default()
    }

    async fn place_order(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        use Trouble::{PackingFails, ShippingFails, Unpaid};
        let id = format!("order-{}", self.orders.borrow().len());
        let trouble =
            actor.pick(&[Trouble::None, Trouble::None, Trouble::None, Unpaid, PackingFails, ShippingFails]);
        self.orders.borrow_mut().insert(id.clone(), trouble);
        actor.set_status(format!("placing {id} with {trouble:?}"));
        queue.limit_tenants(|limits| limits.concurrency = Some(TENANT_CONCURRENCY)).await?;
        queue.job(&id, &Task::Order(trouble)).tenant(actor.pick(&TENANTS)).submit().await?;
        actor.random_sleep(2500).await;
        self.see_through(actor, queue, &id, trouble).await
    }

    /// Confirms an order, waits for its end and judges that.
    async fn see_through(
        &self,
        actor: &Actor,
        queue: &Queue,
        id: &str,
        trouble: Trouble,
    ) -> Result<(), JobError> {
        // The second event must change nothing. A cancelled job refuses the first, and may still be retried.
        let mut events: &[bool] = if trouble == Trouble::Unpaid { &[] } else { &[true, false] };
        let outcome = loop {
            while let [value, later @ ..] = events {
                match queue.send_event(id, "confirmed", value).await {
                    Ok(_) => events = later,
                    Err(JobError::NotFound(_) | JobError::EventTooLate { .. }) => break,
                    Err(error) => return Err(error),
                }
            }
            actor.set_status(format!("waiting for {id}: {:?}", queue.waiting(id).await));
            match timeout(Duration::from_secs(3), queue.wait(id)).await {
                Ok(outcome) => break outcome,
                // An operator may have crashed before resuming it.
                Err(_) => {
                    for tenant in TENANTS {
                        queue.limit_tenant(tenant, |limits| limits.paused = false).await?;
                    }
                }
            }
        };
        let is_right = match &outcome {
            Ok(()) => self.shop.lock().has(id, "ship"),
            Err(JobError::Failed { error, .. }) => {
                (trouble != Trouble::None && error.contains("as planned")) || error.contains("was cancelled")
            }
            Err(JobError::Cancelled(_) | JobError::NotFound(_)) => true,
            Err(_) => false,
        };
        if !is_right {
            actor.violation(format!("{id} with {trouble:?} has ended with {outcome:?}"));
        } else if let (Ok(()), Ok(job)) = (outcome, queue.details(id).await) {
            let steps =
                job.timeline.iter().filter(|span| span.kind != SpanKind::Attempt && span.outcome.is_none());
            let ended = BTreeSet::from_iter(
                steps.filter(|span| span.ended_ms.is_some()).map(|span| span.name.as_str()),
            );
            if ended.len() != 5 || job.log.last().is_none_or(|line| line.text != "shipped") {
                actor.violation(format!(
                    "the timeline or the log of {id} is incomplete: {:?}, {:?}",
                    job.timeline, job.log
                ));
            }
        }
        self.ended.borrow_mut().insert(id.to_owned());
        Ok(())
    }

    async fn operate(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        actor.random_sleep(4000).await;
        let orders = self.orders.borrow().len() as u64;
        let (id, tenant) =
            (format!("order-{}", orders.saturating_sub(1 + actor.random_below(4))), actor.pick(&TENANTS));
        let action = actor.random_below(12);
        actor.set_status(format!("action {action} on {id}"));
        let result = match action {
            0..=2 => queue.cancel(&id).await.map(drop),
            3 => queue.cancel_all(false).await.map(drop),
            4 => queue.cancel_tenant(tenant, actor.chance(0.5)).await.map(drop),
            5 => queue.retry_failed().await.map(drop),
            6 => queue.retry(&id).await.map(drop),
            7 => queue.start_now(&id).await.map(drop),
            8 | 9 => {
                let state = actor.pick(&[
                    JobState::Pending,
                    JobState::Succeeded,
                    JobState::Failed,
                    JobState::Cancelled,
                ]);
                let jobs = queue.list_newest(usize::MAX, Some(state), |_| true).await?;
                queue
                    .delete_many(&Vec::from_iter(jobs.into_iter().map(|job| job.id)), Some(state))
                    .await
                    .map(drop)
            }
            10 => {
                let weight = Some(1 + actor.random_below(3) as u32);
                queue.limit_tenant(tenant, |limits| limits.weight = weight).await
            }
            _ => queue.limit_tenant(tenant, |limits| limits.paused = true).await,
        };
        match result {
            Err(JobError::NotFound(_) | JobError::Undone { .. }) => Ok(()),
            result => result,
        }
    }

    async fn work(&self, actor: &Actor, queue: &Queue, is_needed: impl Fn() -> bool) -> Result<(), JobError> {
        let (shop, other) = (self.shop.clone(), self.shop.clone());
        let worker = queue.worker(&actor.name()).concurrency(1 + actor.random_below(4) as usize);
        let worker = worker.compensation(move |_, attempt| compensate(other, attempt));
        let run = Box::pin(
            worker.run_until(actor.random_sleep(20_000), move |task, attempt| handle(shop, task, attempt)),
        );
        // The progress of workers is checked through the orders.
        let last_order = async {
            while is_needed() {
                actor.record_success();
                sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::select! {
            biased;
            () = last_order => Ok(()),
            stopped = actor.maybe_cancel(run) => stopped.unwrap_or(Ok(())),
        }
    }

    fn check_jobs(&self, env: &Env) -> Result<(), String> {
        let paths = env.children("/jobs/tasks").unwrap_or_default();
        let jobs =
            BTreeMap::from_iter(paths.iter().map(|path| (&path["/jobs/tasks/".len()..], json(env, path))));
        let is_finished =
            |id: &str| jobs.get(id).is_none_or(|job| job["state"] != "pending" && job["state"] != "running");
        for (id, (parent, name)) in jobs.keys().filter_map(|id| Some((id, id.split_once(":child-")?))) {
            if !name.starts_with("pack.") {
                return Err(format!("{parent} has submitted its children twice: {id}"));
            } else if jobs.contains_key(parent) && is_finished(parent) && !is_finished(id) {
                return Err(format!("{id} has outlived its parent"));
            }
        }
        for tenant in TENANTS {
            let running =
                jobs.values().filter(|job| job["state"] == "running" && job["rules"]["tenant"] == tenant);
            if running.count() > TENANT_CONCURRENCY as usize {
                return Err(format!("tenant {tenant} has exceeded its concurrency"));
            }
        }
        let shop = self.shop.lock();
        for (order, _) in shop.effects.iter().filter(|(_, effect)| *effect == "charge") {
            match (shop.has(order, "ship"), shop.has(order, "refund")) {
                (true, true) => return Err(format!("{order} is both shipped and refunded")),
                (false, false) if is_finished(order) && !jobs.is_empty() => {
                    return Err(format!("{order} is charged, and neither shipped nor refunded"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Model for JobOrdersModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn actors_per_process(&self) -> usize {
        3
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        /// Counts a customer or an operator until it exits or crashes.
        struct Client<'a>(&'a Cell<usize>);
        impl Drop for Client<'_> {
            fn drop(&mut self) {
                self.0.set(self.0.get() - 1);
            }
        }
        Box::pin(async move {
            let queue = Queue::new(actor.client(), ROOT).options(options());
            self.clients.set(self.clients.get() + usize::from(actor.role != 0));
            let _client = (actor.role != 0).then(|| Client(&self.clients));
            let is_needed = || !actor.is_finishing() || (actor.role == 0 && self.clients.get() > 0);
            let run = async {
                while is_needed() {
                    match actor.role {
                        0 => Box::pin(self.work(&actor, &queue, is_needed)).await?,
                        1 => Box::pin(self.place_order(&actor, &queue)).await?,
                        _ => Box::pin(self.operate(&actor, &queue)).await?,
                    }
                    actor.record_success();
                }
                // The customers of these have crashed.
                let mut left = self.orders.borrow().clone();
                left.retain(|id, _| actor.role == 1 && !self.ended.borrow().contains(id));
                for (id, trouble) in left {
                    Box::pin(self.see_through(&actor, &queue, &id, trouble)).await?;
                }
                Ok::<_, JobError>(())
            };
            match run.await {
                Ok(()) => actor.set_status("finished"),
                Err(error) => actor.violation(error.to_string()),
            }
        })
    }

    /// The operator may delete the election's nodes and the catalog.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let rebuilt = ["epoch", "unfinished", "finished"].map(|node| format!("/jobs/leader-ext/{node}"));
        let mut nodes = descendants(tree, ROOT);
        nodes.retain(|path| path == "/jobs/leader" || rebuilt.iter().any(|node| path.starts_with(node)));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        if env.last_zxid() <= self.checked_zxid.get() {
            return Ok(());
        }
        self.checked_zxid.set(env.last_zxid());
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)?;
        self.check_jobs(env)
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
