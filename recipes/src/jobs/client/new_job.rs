//! Submits a job, a fan-out of jobs, or a list of jobs.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::options::{MAX_MS, to_unclamped_millis};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::JobInput;
use crate::jobs::store::batch::{self, Item};
use crate::jobs::store::submission::Plan;
use crate::jobs::{Condition, Debounced, JobError, JobOptions, JobQueue, RateLimit, Submission};

/// Leaves room for the nonce in the IDs of a name's jobs.
const MAX_DEBOUNCE_NAME_BYTES: usize = 180;

/// A job that is not submitted yet. Created by [`JobQueue::job`].
///
/// ```no_run
/// # async fn example(queue: zk_recipes::jobs::JobQueue<String, u64>) -> Result<(), zk_recipes::jobs::JobError> {
/// queue.job("debit-17", &"debit".to_owned()).key("account-7").submit().await?;
/// queue.job("report", &"count".to_owned()).after(["debit-17"]).shards(8).final_job(&"sum".to_owned()).submit().await?;
/// let total = queue.wait("report").await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "call submit"]
pub struct NewJob<'a, P, R> {
    queue: Cow<'a, JobQueue<P, R>>,
    id: String,
    input: Result<JobInput>,
    options: JobOptions,
    rules: Rules,
    shards: Option<u32>,
    final_input: Option<Result<JobInput>>,
}

impl<P, R> fmt::Debug for NewJob<'_, P, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewJob").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Starts a job that can have a key, dependencies or shards. It has this handle's options and context.
    pub fn job(&self, id: &str, payload: &P) -> NewJob<'_, P, R> {
        NewJob::new(Cow::Borrowed(self), id, payload)
    }

    /// Submits [jobs](JobQueue::job) in this order, and returns the effect on each. Like [`submit`](JobQueue::submit), it leaves a job
    /// alone that exists already.
    ///
    /// Up to [`MAX_ATOMIC_JOBS`](crate::jobs::MAX_ATOMIC_JOBS) jobs and 1,040,000 bytes are submitted all or not at all. Each job
    /// counts with its payload, context and rules, and about 750 bytes. A longer list is submitted in parts of that size, one after the
    /// other. If the call fails or is dropped, the earlier parts remain, and repeating it submits the rest, as well as any job that
    /// has been deleted meanwhile. A full server deletes jobs early, so resume where [`JobError::PartlySubmitted`] says.
    ///
    /// Nothing is submitted if a job is invalid, is a fan-out, belongs to another queue, appears twice, or depends on one of the list.
    ///
    /// ```no_run
    /// # async fn example(queue: zk_recipes::jobs::JobQueue<u32, u32>) -> Result<(), zk_recipes::jobs::JobError> {
    /// queue.submit_many((0..5000).map(|n| queue.job(&format!("resize-{n}"), &n))).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn submit_many<'a>(
        &self,
        jobs: impl IntoIterator<Item = NewJob<'a, P, R>>,
    ) -> impl Future<Output = Result<Vec<Submission>>> + Send + '_ {
        self.submit_items(self.items(jobs))
    }

    pub(super) fn items<'a>(&self, jobs: impl IntoIterator<Item = NewJob<'a, P, R>>) -> Result<Vec<Item>> {
        jobs.into_iter().map(|job| job.into_item(self)).collect()
    }

    pub(super) async fn submit_items(&self, items: Result<Vec<Item>>) -> Result<Vec<Submission>> {
        let (items, mut ids) = (items?, HashSet::new());
        if let Some(Item { id, .. }) = items.iter().find(|item| !ids.insert(&item.id)) {
            return Err(JobError::InvalidRules(format!("job {id:?} appears twice in the list")));
        }
        if let Some(id) = items.iter().flat_map(|item| &item.rules.after).find(|id| ids.contains(id)) {
            return Err(JobError::InvalidRules(format!(
                "a job depends on {id:?} of the same list; submit that first"
            )));
        }
        Box::pin(batch::submit_many(&self.store, items, &|a, b| self.codecs.payload.same_value(a, b))).await
    }
}

impl<'a, P: 'static, R: 'static> NewJob<'a, P, R> {
    pub(super) fn new(queue: Cow<'a, JobQueue<P, R>>, id: &str, payload: &P) -> Self {
        NewJob {
            id: id.to_owned(),
            input: queue.encode(id, payload),
            options: queue.options,
            rules: Rules::of_kind(&queue.kind),
            shards: None,
            final_input: None,
            queue,
        }
    }

    /// Replaces the options of the queue handle.
    pub fn options(self, options: JobOptions) -> Self {
        NewJob { options, ..self }
    }

    /// Jobs with the same key run one at a time, in submission order. A job that waits for its start time, a retry or a
    /// dependency holds back those after it. One that has failed for good, or was cancelled or deleted, does not.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.rules.key = Some(key.into());
        self
    }

    /// The customer or team that the job runs for. Tenants take turns, so that the backlog of one delays no other, and each has the
    /// [limits](JobQueue::limit_tenants) that the queue stores. A tenant does not order its jobs.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.rules.tenant = Some(tenant.into());
        self
    }

    /// How many jobs of the [key](NewJob::key) may run at once. Default 1, at most
    /// [`MAX_KEY_CONCURRENCY`](crate::jobs::MAX_KEY_CONCURRENCY). Of jobs that would run together, the lowest number applies.
    pub fn key_concurrency(mut self, jobs: u32) -> Self {
        self.rules.key_concurrency = Some(jobs);
        self
    }

    /// Limits the attempts that start for the [key](NewJob::key), across all workers and failovers. A key at its limit delays no other.
    /// The rate of the key's next job applies, so give all its jobs the same. A job with a [tenant](NewJob::tenant) has that one's rate
    /// instead.
    pub fn key_rate(mut self, rate: RateLimit) -> Self {
        self.rules.key_rate = Some(rate);
        self
    }

    /// Fails the job unless its first attempt starts within this time of its submission, or of its start time if it has one. In a
    /// fan-out, it applies to the shards.
    pub fn start_within(mut self, time: Duration) -> Self {
        self.rules.start_within_ms = Some(to_unclamped_millis(time));
        self
    }

    /// Adds jobs that must succeed first, up to [`MAX_DEPENDENCIES`](crate::jobs::MAX_DEPENDENCIES). They must exist already,
    /// so there are no cycles. If one fails, or is cancelled or deleted, this job fails without an attempt.
    pub fn after(mut self, ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.rules.after.extend(ids.into_iter().map(Into::into));
        self
    }

    /// Like [`after`](NewJob::after), for jobs that may also fail, or be cancelled or skipped. The handler gets their
    /// [outcomes](crate::jobs::Attempt::outcomes).
    pub fn after_finished(self, ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.after_with(ids, Condition::Finished)
    }

    /// Like [`after`](NewJob::after), for jobs that must all fail for good or be cancelled. If one succeeds, this job is
    /// [skipped](crate::jobs::JobStatus::skipped): it is cancelled, and so are the jobs that depend on its success or failure.
    pub fn after_failed(self, ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.after_with(ids, Condition::Failed)
    }

    fn after_with(mut self, ids: impl IntoIterator<Item = impl Into<String>>, condition: Condition) -> Self {
        let ids: Vec<String> = ids.into_iter().map(Into::into).collect();
        self.rules.conditions.extend(ids.iter().map(|id| (id.clone(), condition)));
        self.after(ids)
    }

    /// Runs the [final job](NewJob::final_job) once all shards have finished, even if some have failed or were cancelled.
    pub fn tolerate_failed_shards(mut self) -> Self {
        self.rules.shard_condition = Condition::Finished;
        self
    }

    /// Submits `count` jobs in place of one, up to [`MAX_SHARDS`](crate::jobs::MAX_SHARDS). Each has the payload, options, key
    /// and dependencies, an [ID](crate::jobs::shard_id) such as `report.3`, and its [`Shard`](crate::jobs::Shard). All of them must fit one request.
    pub fn shards(self, count: u32) -> Self {
        NewJob { shards: Some(count), ..self }
    }

    /// Adds a job that depends on all [shards](NewJob::shards). It has the fan-out's own ID, options and key.
    pub fn final_job(self, payload: &P) -> Self {
        NewJob { final_input: Some(self.queue.encode(&self.id, payload)), ..self }
    }

    /// Submits all the jobs or none, and is idempotent like [`JobQueue::submit`]. Fails with [`JobError::NotFound`](crate::jobs::JobError::NotFound) if
    /// a dependency does not exist, and with [`JobError::InvalidRules`](crate::jobs::JobError::InvalidRules) beyond a limit. Repeating a fan-out that
    /// has lost jobs fails with [`JobError::IncompleteFanOut`](crate::jobs::JobError::IncompleteFanOut), unless its final job has succeeded.
    pub async fn submit(self) -> Result<Submission> {
        let NewJob { queue, id, input, options, rules, shards, final_input } = self;
        validate_name(&id)?;
        let (input, final_input) = (input?, final_input.transpose()?);
        let (store, plan) =
            (&queue.store, Plan { options, rules, input: &input, shards, final_input: final_input.as_ref() });
        plan.validate(&id)?;
        let call = queue.calls.submissions.begin();
        let item = (!call.is_alone && shards.is_none()).then(|| Item {
            id: id.clone(),
            options,
            rules: plan.rules.clone(),
            input: input.clone(),
        });
        let submission = match item.filter(Item::may_be_combined) {
            Some(item) => queue
                .calls
                .submissions
                .join(store, item, batch::submit_together)
                .await
                .map(|()| Submission::Created),
            None => None,
        };
        let submission = match submission {
            Some(submission) => submission,
            None => Box::pin(plan.submit(store, &id, &|a, b| queue.codecs.payload.same_value(a, b))).await?,
        };
        if submission == Submission::Created {
            tracing::debug!(queue = store.name(), job = id, "job submitted");
        }
        Ok(submission)
    }

    /// Treats the ID as a name, of which at most one job waits for its first attempt.
    ///
    /// If one does, this replaces its payload, and postpones it until there has been no submission for `quiet`, but no further than
    /// `max_delay` after its own submission. Otherwise this creates a job with the ID `<name>:run-<nonce>`, which is due after
    /// `quiet`. So submissions during a run cause exactly one more, and the last payload is never missed. A call that loses its
    /// connection can count twice.
    ///
    /// The name has up to 180 bytes. It is also the [key](NewJob::key) unless that is set, so its jobs never overlap. They cannot
    /// have dependencies, shards, a delay, or a key concurrency above 1.
    pub async fn submit_debounced(self, quiet: Duration, max_delay: Duration) -> Result<Debounced> {
        let NewJob { queue, id: name, input, options, mut rules, shards, final_input } = self;
        validate_name(&name)?;
        let invalid = |reason: &str| Err(JobError::InvalidRules(format!("a debounced job {reason}")));
        if name.len() > MAX_DEBOUNCE_NAME_BYTES {
            return invalid(&format!("cannot have a name of more than {MAX_DEBOUNCE_NAME_BYTES} bytes"));
        } else if quiet > max_delay {
            return invalid("cannot have a maximum delay that is shorter than its quiet period");
        } else if to_unclamped_millis(max_delay) > MAX_MS {
            return invalid("cannot have a maximum delay of more than ten years");
        } else if shards.is_some() || final_input.is_some() || rules.has_dependencies() {
            return invalid("cannot have dependencies or shards");
        } else if options.start_ms(0).is_some() || rules.key_limit() > 1 {
            return invalid("cannot have a delay, or a key concurrency above 1");
        }
        rules.key.get_or_insert_with(|| name.clone());
        let plan = Plan { options: options.delay(quiet), rules, input: &input?, shards, final_input: None };
        plan.validate(&name)?;
        Box::pin(queue.store.submit_debounced(&name, &plan, quiet, max_delay)).await
    }

    fn into_item(self, submitter: &JobQueue<P, R>) -> Result<Item> {
        let NewJob { queue, id, input, options, rules, shards, final_input } = self;
        validate_name(&id)?;
        let invalid = |reason: &str| Err(JobError::InvalidRules(format!("job {id:?} {reason}")));
        if shards.is_some() || final_input.is_some() {
            return invalid("is a fan-out, which must be submitted alone");
        } else if queue.store.name() != submitter.store.name() {
            return invalid("belongs to another queue");
        }
        match rules.validate() {
            Ok(()) => Ok(Item { input: input?, id, options, rules }),
            Err(error) => invalid(&format!("is invalid: {error}")),
        }
    }
}
