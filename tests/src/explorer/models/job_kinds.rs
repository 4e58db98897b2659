//! Recipe explorer model for several kinds of job, and for the schedules of a `Service` (see [`Model`] for how a model is run).
//!
//! Each process runs a service that keeps restarting with some of the kinds and with one of two sets of schedules. Its client submits
//! jobs of all kinds, with keys, tenants, dependencies and children across them, and reuses their IDs for other kinds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zk_recipes::Service;
use zk_recipes::jobs::{Attempt, Failure, Job, JobError, JobOptions, Jobs, Schedule};
use zk_server::internals::tree::Tree;

use super::job_structure::{check_catalog, check_slots, json};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals, descendants};

const ROOT: &str = "/jobs";
const KINDS: [&str; 3] = ["a", "b", "c"];
const TENANT_CONCURRENCY: u32 = 2;

/// All kinds have the same payload, so only the result shows which handler has run.
#[derive(Serialize, Deserialize)]
struct Work<const KIND: usize> {
    millis: u64,
    children: usize,
}

impl<const KIND: usize> Job for Work<KIND> {
    const KIND: &'static str = KINDS[KIND];
    type Output = usize;

    fn options() -> JobOptions {
        JobOptions::default().max_interruptions(u32::MAX).backoff(Duration::ZERO, Duration::ZERO)
    }
}

async fn handle<const KIND: usize>(_: (), work: Work<KIND>, attempt: Attempt) -> Result<usize, Failure> {
    sleep(Duration::from_millis(work.millis)).await;
    if work.children > 0 {
        let children = (0..work.children).map(|_| Work::<2> { millis: 0, children: 0 });
        if attempt.children("part", children).submit().await?.results().await? != vec![2; work.children] {
            return Err(Failure::permanent("a child has run as another kind"));
        }
    }
    Ok(KIND)
}

#[derive(Default)]
pub(super) struct JobKindsModel {
    checked_zxid: Cell<Option<zk_proto::Zxid>>,
    clients: Cell<usize>,
    /// Whether the schedule that both versions declare has existed.
    has_schedule: Cell<bool>,
}

/// Counts a client until it exits or crashes.
struct Counted<'a>(&'a Cell<usize>);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl JobKindsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_: &Plan) -> Self {
        JobKindsModel::default()
    }

    /// One life of a replica. Once the faults have stopped, all have every kind and the new schedules.
    async fn serve(&self, actor: &Actor, jobs: &Jobs, is_needed: impl Fn() -> bool) -> Result<(), String> {
        let (is_final, slots) = (actor.is_healthy(), || 1 + actor.random_below(3) as usize);
        let has = || is_final || actor.chance(0.6);
        let mut service = Service::builder(actor.client(), "shop", &actor.name(), ())
            .schedule_linger(Duration::from_secs(1));
        service = if has() { service.handle(jobs, handle::<0>, slots()) } else { service };
        service = if has() { service.handle(jobs, handle::<1>, slots()) } else { service };
        service = if has() { service.handle(jobs, handle::<2>, slots()) } else { service };
        let (own, cron) = if has() { ("new", "0 2 1 1 * 2099") } else { ("old", "0 1 1 1 * 2099") };
        let schedule = Schedule::cron(&format!("0 {cron}")).map_err(|error| error.to_string())?;
        for name in ["kept", own] {
            service = service.schedule(jobs, name, &schedule, &Work::<0> { millis: 0, children: 0 });
        }
        // It is dropped, because a stop would close the client of the process.
        let life = async {
            let end = tokio::time::Instant::now() + Duration::from_millis(actor.random_below(10_000));
            while is_needed() && (is_final || tokio::time::Instant::now() < end) {
                let stored = actor.env.children("/jobs/job-schedules").unwrap_or_default();
                let is_new = |path: &String| {
                    !path.ends_with("old") && json(&actor.env, path)["cron"] == "0 0 2 1 1 * 2099"
                };
                actor.set_status(format!("serving with the schedules {stored:?}"));
                if !actor.is_healthy() || (stored.len() == 2 && stored.iter().all(is_new)) {
                    actor.record_success();
                }
                sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            biased;
            () = life => Ok(()),
            result = service.start().run_until(std::future::pending()) => result.map_err(|error| error.to_string()),
        }
    }

    async fn submit<const KIND: usize>(
        actor: &Actor,
        jobs: &Jobs,
        id: &str,
        after: Option<&String>,
    ) -> Result<(), JobError> {
        let work =
            Work::<KIND> { millis: actor.pick(&[0, 0, 0, 300]), children: actor.pick(&[0, 0, 0, 0, 2]) };
        let mut job = jobs.job(id, &work).after(after);
        job = if actor.chance(0.3) { job.key("key") } else { job };
        job = if actor.chance(0.3) { job.tenant("tenant") } else { job };
        job.submit().await.map(drop)
    }

    async fn run_batch(&self, actor: &Actor, jobs: &Jobs) -> Result<(), JobError> {
        jobs.limit_tenants(|limits| limits.concurrency = Some(TENANT_CONCURRENCY)).await?;
        let ids =
            Vec::from_iter((0..1 + actor.random_below(6)).map(|number| format!("{}-{number}", actor.name())));
        let mut kinds = Vec::new();
        for (number, id) in ids.iter().enumerate() {
            let (kind, after) = (actor.pick(&[0, 1, 2]), ids[..number].last().filter(|_| actor.chance(0.3)));
            actor.set_status(format!("submitting {id}"));
            match kind {
                0 => Self::submit::<0>(actor, jobs, id, after).await?,
                1 => Self::submit::<1>(actor, jobs, id, after).await?,
                _ => Self::submit::<2>(actor, jobs, id, after).await?,
            }
            kinds.push(kind);
        }
        for (id, kind) in ids.iter().zip(kinds) {
            actor.set_status(format!("waiting for {id}: {:?}", jobs.waiting(id).await));
            let result = jobs.of::<Work<0>>().kind(KINDS[kind]).wait(id).await?;
            if result != kind {
                actor.violation(format!("{id} is of the kind {kind}, and has run as {result}"));
            }
        }
        for id in &ids {
            match jobs.delete(id).await {
                Ok(()) | Err(JobError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        actor.random_sleep(500).await;
        Ok(())
    }

    fn check_jobs(env: &Env) -> Result<(), String> {
        let mut running = BTreeMap::<&str, u32>::new();
        for path in env.children("/jobs/tasks").unwrap_or_default() {
            let job = json(env, &path);
            let Some(worker) = job["assignment"]["worker"].as_str().filter(|_| job["state"] == "running")
            else {
                continue;
            };
            let worker = json(env, &format!("/jobs/workers/{worker}"));
            if !worker.is_null() && worker["kind"] != job["rules"]["kind"] {
                return Err(format!("{path} has gone to a worker of another kind: {job}, {worker}"));
            }
            for (rule, limit) in [("key", 1), ("tenant", TENANT_CONCURRENCY)] {
                let count = running.entry(rule).or_default();
                *count += u32::from(job["rules"][rule] == rule);
                if *count > limit {
                    return Err(format!("the {rule} has exceeded its concurrency"));
                }
            }
        }
        Ok(())
    }
}

impl Model for JobKindsModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let jobs = Jobs::new(actor.client(), ROOT);
            self.clients.set(self.clients.get() + actor.role);
            let _counted = (actor.role == 1).then(|| Counted(&self.clients));
            let is_needed = || !actor.is_finishing() || (actor.role == 0 && self.clients.get() > 0);
            while is_needed() {
                let result = match actor.role {
                    0 => Box::pin(self.serve(&actor, &jobs, is_needed)).await,
                    _ => Box::pin(self.run_batch(&actor, &jobs))
                        .await
                        .map(|()| actor.record_success())
                        .map_err(|error| error.to_string()),
                };
                if let Err(error) = result {
                    return actor.violation(error);
                }
                actor.random_sleep(300).await;
            }
            actor.set_status("finished");
        })
    }

    /// The operator may delete the election's nodes, the catalog and the versions of the service.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let rebuilt =
            ["leader-ext/epoch", "leader-ext/unfinished", "leader-ext/finished", "job-services/shop/"]
                .map(|node| format!("/jobs/{node}"));
        let mut nodes = descendants(tree, ROOT);
        nodes.retain(|path| path == "/jobs/leader" || rebuilt.iter().any(|node| path.starts_with(node)));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        if env.last_zxid() <= self.checked_zxid.get() {
            return Ok(());
        }
        self.checked_zxid.set(env.last_zxid());
        let has_schedule = env.data("/jobs/job-schedules/kept").is_some();
        if self.has_schedule.replace(has_schedule) && !has_schedule {
            return Err("a schedule that every version declares has been removed".to_owned());
        }
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)?;
        Self::check_jobs(env)
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
