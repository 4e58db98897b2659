//! The methods with which a handler submits jobs exactly once, and waits for them without a slot.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;

use super::attempt::Backend;
use super::call::{Call, decode};
use super::flow::Obstacle;
use super::order::ARRIVED;
use crate::jobs::error::validate_name;
use crate::jobs::format::checkpoint::Submitted;
use crate::jobs::format::context;
use crate::jobs::format::json::to_text;
use crate::jobs::format::names::{CHILD, Name, parent_of};
use crate::jobs::format::record::{Awaits, Job, JobKind, Phase};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::batch::{Item, creating};
use crate::jobs::store::{BATCH, JobInput};
use crate::jobs::{
    self, Attempt, DependencyOutcome, Failure, JobError, JobOptions, JobState, MAX_ATOMIC_JOBS, SpanKind,
};
use crate::{Codec, Json};

/// Leaves room for the largest checkpoint in a request of 1 MiB.
const MAX_SUBMISSION_BYTES: usize = 700_000;

/// Children that are not submitted yet. Created by [`Attempt::child`] and [`Attempt::children`].
#[must_use = "call submit"]
pub struct NewChildren<'a, J> {
    attempt: &'a Attempt,
    name: String,
    payloads: Result<Vec<Bytes>, Failure>,
    is_single: bool,
    options: JobOptions,
    rules: Rules,
    kind: PhantomData<fn() -> J>,
}

/// The children that a job has submitted under one name. `J` is their [kind](jobs::Job).
pub struct Children<J> {
    attempt: Attempt,
    name: String,
    ids: Vec<String>,
    kind: PhantomData<fn() -> J>,
}

impl<J> fmt::Debug for Children<J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Children").field("ids", &self.ids).finish_non_exhaustive()
    }
}

impl<J> fmt::Debug for NewChildren<'_, J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewChildren").field("name", &self.name).finish_non_exhaustive()
    }
}

/// # Children
///
/// A child is a job of the same queue, with this job's tenant and context. It has the options of its [kind](jobs::Job). Cancelling
/// this job cancels it.
impl Attempt {
    /// Starts a step that submits one child.
    ///
    /// ```
    /// # use zk_recipes::jobs::{Attempt, Failure, Job};
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Factorial(u64);
    ///
    /// impl Job for Factorial {
    ///     const KIND: &str = "factorial";
    ///     type Output = u64;
    /// }
    ///
    /// async fn factorial(_: (), Factorial(n): Factorial, attempt: Attempt) -> Result<u64, Failure> {
    ///     if n == 0 {
    ///         return Ok(1);
    ///     }
    ///     Ok(n * attempt.child("rest", &Factorial(n - 1)).submit().await?.result().await?)
    /// }
    /// ```
    pub fn child<J: jobs::Job>(&self, name: &str, job: &J) -> NewChildren<'_, J> {
        let children = self.new_children(name, encode(job).map(|payload| vec![payload]));
        NewChildren { is_single: true, ..children.of_their_kind() }
    }

    /// Starts a step that submits up to [`MAX_ATOMIC_JOBS`] children, which with their payloads may take 700,000 bytes.
    pub fn children<J: jobs::Job>(
        &self,
        name: &str,
        jobs: impl IntoIterator<Item = J>,
    ) -> NewChildren<'_, J> {
        self.new_children(name, jobs.into_iter().map(|job| encode(&job)).collect()).of_their_kind()
    }

    /// Like [`children`](Attempt::children), with payloads that are encoded already. They have this job's kind and options, but no delay.
    pub fn raw_children(
        &self,
        name: &str,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> NewChildren<'_, Bytes> {
        self.new_children(name, Ok(payloads.into_iter().collect()))
    }

    fn new_children<J>(&self, name: &str, payloads: Result<Vec<Bytes>, Failure>) -> NewChildren<'_, J> {
        let rules =
            Rules { tenant: self.shared.rules.tenant.clone(), ..Rules::of_kind(&self.shared.rules.kind) };
        let (name, options) = (name.to_owned(), self.shared.options.undelayed());
        NewChildren { attempt: self, name, payloads, is_single: false, options, rules, kind: PhantomData }
    }

    /// The children that were submitted under this name. A compensation finds its own, or else those of the handler.
    pub async fn submitted<J>(&self, name: &str) -> Result<Option<Children<J>>, Failure> {
        let call = Call::new(self, SpanKind::Children, name);
        let ids = self.shared.checkpointer.read(|checkpoint| {
            let step = checkpoint.find(name, call.compensates()).or(checkpoint.find(name, false));
            step.filter(|step| step.kind == SpanKind::Children).map(|step| step.children())
        });
        let ids = ids.await.map_err(Obstacle::from);
        Ok(call.end(ids).await?.map(|ids| Children {
            attempt: self.clone(),
            name: name.to_owned(),
            ids,
            kind: PhantomData,
        }))
    }

    /// Reads children that have all finished. One that has been deleted is `None`. A handler that settles waits for them too, because
    /// they may still complete what it has begun.
    pub(super) async fn finished_children(&self, ids: &[String]) -> Result<Vec<Option<Job>>, Obstacle> {
        let mut jobs = match &self.shared.backend {
            Backend::Queue(claim) => claim.grant.store.jobs(ids).await?,
            Backend::Test(test) => ids.iter().map(|id| Some(test.world.lock().child(id))).collect(),
        };
        jobs.iter_mut().for_each(|job| drop(job.take_if(|job| job.kind == JobKind::Foreign)));
        // The last one tends to finish last.
        if let Some(job) = jobs.iter().flatten().rfind(|job| !job.record.state.is_finished()) {
            return Err(Obstacle::Wait(
                i64::MAX,
                Awaits { events: Vec::new(), jobs: vec![job.id.to_string()] },
            ));
        }
        // A cancellation that the handler has already gone on from is part of its past.
        let is_stopped =
            |job: &Job| job.record.state == JobState::Cancelled && job.record.handled_by.is_none();
        if self.shared.phase() == Some(Phase::Settling) && jobs.iter().flatten().any(is_stopped) {
            return Err(Obstacle::Settled);
        }
        let failures = jobs.iter().flatten().filter(|job| job.record.state != JobState::Succeeded);
        self.shared.flow.state().seen_failures.extend(failures.cloned());
        Ok(jobs)
    }
}

fn encode(payload: &impl jobs::Job) -> Result<Bytes, Failure> {
    Json.encode(payload)
        .map_err(|error| Failure::permanent(format!("failed to encode the payload of a child: {error}")))
}

impl<J: jobs::Job> NewChildren<'_, J> {
    fn of_their_kind(mut self) -> Self {
        (self.options, self.rules.kind) = (J::options(), Name::new_static(J::KIND));
        self
    }
}

impl NewChildren<'_, Bytes> {
    /// Replaces their parent's [kind](jobs::Job::KIND).
    pub fn kind(mut self, kind: &str) -> Self {
        self.rules.kind = kind.into();
        self
    }
}

impl<J> NewChildren<'_, J> {
    /// Replaces their options.
    pub fn options(self, options: JobOptions) -> Self {
        NewChildren { options, ..self }
    }

    /// Gives them a [key](crate::jobs::NewJob::key). It cannot be their parent's, which they would wait for.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.rules.key = Some(key.into());
        self
    }

    /// Replaces their parent's [tenant](crate::jobs::NewJob::tenant).
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.rules.tenant = Some(tenant.into());
        self
    }

    /// Creates the children, unless an earlier attempt has. The job fails for good if they are invalid or too large.
    pub async fn submit(self) -> Result<Children<J>, Failure> {
        let mut call = Call::new(self.attempt, SpanKind::Children, &self.name);
        let ids = Box::pin(self.create(&mut call)).await;
        Ok(Children {
            ids: call.end(ids).await?,
            attempt: self.attempt.clone(),
            name: self.name,
            kind: PhantomData,
        })
    }

    async fn create(&self, call: &mut Call<'_>) -> Result<Vec<String>, Obstacle> {
        if let Some(step) = call.recorded().await? {
            call.keep_name();
            return Ok(step.children());
        }
        call.admit().await?;
        let shared = &self.attempt.shared;
        // The IDs can be taken by the children of an earlier job with this ID.
        for suffix in [String::new(), format!("-{:x}", shared.token.0)] {
            let (submitted, items) = self.plan(format!("{}{CHILD}{}{suffix}", shared.id, self.name))?;
            let step = call.new_step(to_text(&submitted));
            let is_created = match &shared.backend {
                Backend::Queue(claim) => {
                    let store = claim.grant.store.clone();
                    let bytes = creating(&store, store.client.multi(), &Vec::from_iter(&items), false)
                        .request_bytes();
                    if bytes > MAX_SUBMISSION_BYTES {
                        return Err(self
                            .invalid(&format!("{bytes} bytes exceed the limit of {MAX_SUBMISSION_BYTES}")));
                    }
                    let change = shared.checkpointer.change_with(
                        |checkpoint| checkpoint.steps.push(step),
                        Box::new(move |multi| creating(&store, multi, &Vec::from_iter(&items), false)),
                    );
                    change.await.map_err(|error| call.unrecordable(error))?
                }
                Backend::Test(test) => {
                    call.record(step).await?;
                    test.world.lock().children.extend(items);
                    true
                }
            };
            if is_created {
                call.note_progress();
                return Ok(submitted.ids());
            }
        }
        Err(format!("the IDs of the children {:?} are taken", self.name).into())
    }

    fn invalid(&self, reason: &str) -> Obstacle {
        Failure::permanent(format!("the children {:?} cannot be submitted: {reason}", self.name)).into()
    }

    fn plan(&self, id: String) -> Result<(Submitted, Vec<Item>), Obstacle> {
        let (shared, payloads) = (&self.attempt.shared, self.payloads.clone()?);
        self.rules.validate().map_err(|reason| self.invalid(&reason))?;
        if payloads.len() > MAX_ATOMIC_JOBS {
            return Err(self.invalid(&format!("{} exceed the limit of {MAX_ATOMIC_JOBS}", payloads.len())));
        } else if self.rules.key.is_some() && self.rules.key == shared.rules.key {
            return Err(self.invalid("they have their parent's key, so they would wait for it"));
        } else if parent_of(&id) != Some(&shared.id) {
            return Err(self.invalid(&format!("their name contains {CHILD:?}")));
        }
        let submitted = Submitted { id, count: (!self.is_single).then_some(payloads.len() as u32) };
        let context = context::encode(&shared.context).map_err(JobError::InvalidContext)?;
        let items = submitted.ids().into_iter().zip(payloads).map(|(id, payload)| {
            validate_name(&id).map_err(|error| self.invalid(&error.to_string()))?;
            let input = JobInput { payload, context: context.clone() };
            Ok(Item { id, options: self.options, rules: self.rules.clone(), input })
        });
        items.collect::<Result<_, _>>().map(|items| (submitted, items))
    }
}

impl<J: jobs::Job> Children<J> {
    /// Waits like [`results`](Children::results), and returns that of the first child.
    pub async fn result(&self) -> Result<J::Output, Failure> {
        let first = self.results().await?.into_iter().next();
        first.ok_or_else(|| Failure::permanent(format!("there is no child {:?}", self.name)))
    }

    /// Suspends the job until all have finished, and returns their results in order. If one has not succeeded, this
    /// returns a [permanent](Failure::permanent) failure that names it.
    pub async fn results(&self) -> Result<Vec<J::Output>, Failure> {
        let results = self.raw_results().await?;
        let results = self.ids.iter().zip(&results).map(|(id, data)| decode_result(id, data));
        Call::new(&self.attempt, SpanKind::Children, &self.name).end(results.collect()).await
    }

    /// Waits like [`outcomes`](Children::outcomes), and returns the result of each child that has succeeded.
    pub async fn successes(&self) -> Result<Vec<Option<J::Output>>, Failure> {
        let (_, results) = Box::pin(self.wait(|_| true)).await?;
        let results = self
            .ids
            .iter()
            .zip(results)
            .map(|(id, data)| data.map(|data| decode_result(id, &data)).transpose());
        Call::new(&self.attempt, SpanKind::Children, &self.name).end(results.collect()).await
    }
}

impl<J> Children<J> {
    /// Their IDs, in the order of their payloads.
    pub fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Like [`results`](Children::results), without decoding.
    pub async fn raw_results(&self) -> Result<Vec<Bytes>, Failure> {
        let failure =
            |jobs: &[Option<Job>]| self.outcomes_of(jobs).find(|child| child.state != JobState::Succeeded);
        let (jobs, results) = Box::pin(self.wait(|jobs| failure(jobs).is_none())).await?;
        match failure(&jobs) {
            Some(DependencyOutcome { id, state: JobState::Failed, error }) => {
                Err(Failure::permanent(format!("child {id:?} failed: {}", error.unwrap_or_default())))
            }
            Some(child) => Err(Failure::permanent(format!("child {:?} was cancelled", child.id))),
            None => Ok(results.into_iter().flatten().collect()),
        }
    }

    /// Suspends the job until all have finished, and says how each has ended. One that was deleted counts as failed.
    pub async fn outcomes(&self) -> Result<Vec<DependencyOutcome>, Failure> {
        let (jobs, _) = Box::pin(self.wait(|_| false)).await?;
        Ok(self.outcomes_of(&jobs).collect())
    }

    fn outcomes_of(&self, jobs: &[Option<Job>]) -> impl Iterator<Item = DependencyOutcome> {
        self.ids.iter().cloned().zip(jobs).map(|(id, job)| match job {
            Some(Job { record, .. }) => {
                DependencyOutcome { id, state: record.state, error: record.error.clone() }
            }
            None => {
                DependencyOutcome { id, state: JobState::Failed, error: Some("it was deleted".to_owned()) }
            }
        })
    }

    /// Returns the finished children, and the results of those that have succeeded if it `wants_results`.
    async fn wait(
        &self,
        wants_results: impl FnOnce(&[Option<Job>]) -> bool,
    ) -> Result<(Vec<Option<Job>>, Vec<Option<Bytes>>), Failure> {
        let mut call = Call::waiting(&self.attempt, SpanKind::Children, &self.name);
        let read = async {
            self.attempt.shared.flow.require_open()?;
            let jobs = self.attempt.finished_children(&self.ids).await?;
            let wanted = 0..if wants_results(&jobs) { jobs.len() } else { 0 };
            let results =
                stream::iter(wanted).map(|index| self.result_of(jobs[index].as_ref())).buffered(BATCH);
            let results = results.try_collect().await?;
            call.finish(ARRIVED).await.map(|()| (jobs, results))
        };
        let read = read.await;
        call.end(read).await
    }

    async fn result_of(&self, job: Option<&Job>) -> Result<Option<Bytes>, Obstacle> {
        let Some(job) = job.filter(|job| job.record.state == JobState::Succeeded) else { return Ok(None) };
        let data = match &self.attempt.shared.backend {
            Backend::Queue(claim) => claim.grant.store.result_of(job).await?,
            Backend::Test(_) => Some(job.record.result.clone()),
        };
        Ok(Some(data.ok_or_else(|| format!("the result of child {:?} was deleted", job.id))?))
    }
}

fn decode_result<T: DeserializeOwned>(id: &str, data: &[u8]) -> Result<T, Obstacle> {
    decode(&format!("the result of child {id:?}"), data)
}
