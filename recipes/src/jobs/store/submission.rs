//! The jobs of one submission, and the transaction that creates them all.

use std::time::Duration;

use serde_json::{Value, json};
use zk_client::{Mode, Multi};

use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::json::to_json;
use crate::jobs::format::record::{JobKind, Record, VERSION_GUARD};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::{INBOX, JobInput, Store, TASKS, failed_operation, retrying};
use crate::jobs::{JobError, JobOptions, JobState, Shard, Submission, shard_id};

/// Maximum size of the operations that create a fan-out. Leaves room for the rest of a 1 MiB request.
pub(crate) const MAX_PLAN_BYTES: usize = 1_040_000;

/// The jobs of one submission.
pub(crate) struct Plan<'a> {
    pub options: JobOptions,
    pub rules: Rules,
    pub input: &'a JobInput,
    pub shards: Option<u32>,
    pub final_input: Option<&'a JobInput>,
}

impl Plan<'_> {
    pub fn validate(&self, id: &str) -> Result<()> {
        let invalid = |reason: &str| Err(JobError::InvalidRules(reason.to_owned()));
        Rules { after_shards: self.shards, ..self.rules.clone() }
            .validate()
            .map_err(JobError::InvalidRules)?;
        match self.shards {
            Some(count) => validate_name(&shard_id(id, count - 1))?,
            None if self.final_input.is_some() => return invalid("a final job needs shards"),
            None => {}
        }
        if !self.rules.after.is_empty() && self.ids(id).iter().any(|id| self.rules.after.contains(id)) {
            return invalid("a job cannot depend on itself or on its own shards");
        }
        Ok(())
    }

    /// The shards and then the final job, or the only job.
    fn jobs(&self, id: &str) -> Vec<(String, Rules, &JobInput)> {
        let Some(count) = self.shards else { return vec![(id.to_owned(), self.rules.clone(), self.input)] };
        let shards = (0..count).map(|index| {
            (
                shard_id(id, index),
                Rules { shard: Some(Shard { index, count }), ..self.rules.clone() },
                self.input,
            )
        });
        let rules = Rules { after: Vec::new(), after_shards: Some(count), ..self.rules.clone() };
        shards.chain(self.final_input.map(|input| (id.to_owned(), rules, input))).collect()
    }

    pub fn ids(&self, id: &str) -> Vec<String> {
        self.jobs(id).into_iter().map(|(id, ..)| id).collect()
    }

    /// The size of the operations that [`creating`](Plan::creating) adds, or some size above [`MAX_PLAN_BYTES`].
    pub fn size(&self, store: &Store, id: &str) -> usize {
        // An oversized fan-out could take a gigabyte to encode.
        match self.input.len().saturating_mul(self.shards.unwrap_or(1) as usize) {
            data if data > MAX_PLAN_BYTES => data,
            _ => self.creating(store, store.client.multi(), id).request_bytes(),
        }
    }

    /// Adds the creation of the jobs and of their inbox entries.
    pub fn creating<'a>(&self, store: &Store, multi: Multi<'a>, id: &str) -> Multi<'a> {
        let options = self.shards.map(|_| changed_options(self.options));
        self.jobs(id).into_iter().fold(multi, |multi, (id, rules, input)| {
            let record = match &options {
                // Omitting the defaults leaves more of the request for payloads.
                Some(options) => to_json(
                    &json!({"state": JobState::Pending, "options": options, "rules": rules, "task_zxid": VERSION_GUARD}),
                ),
                None => to_json(&Record::new(self.options).with_rules(rules)),
            };
            let path = store.task(&id);
            input.creating(store.notify(multi, &id).create(&path, record, Mode::Persistent), &path)
        })
    }

    pub async fn submit(&self, store: &Store, id: &str) -> Result<Submission> {
        self.validate(id)?;
        store.refresh_acl(Duration::ZERO).await?;
        if let Some(count) = self.shards
            && let size @ MAX_PLAN_BYTES.. = self.size(store, id)
        {
            return Err(JobError::InvalidRules(format!(
                "{count} shards take at least {size} bytes, but a fan-out is limited to {MAX_PLAN_BYTES}; \
                 use fewer shards or a smaller payload"
            )));
        }
        store.client.gate("jobs: submit").await;
        // The checks come last, so that a repeated submission is recognized after a dependency has expired.
        let after = &self.rules.after;
        let multi = || {
            let multi = self.creating(store, store.client.multi(), id);
            after.iter().fold(multi, |multi, dependency| multi.check(&store.task(dependency), None))
        };
        loop {
            match retrying!(store, multi().commit()) {
                Ok(_) => {
                    tracing::debug!(queue = store.name(), job = id, "job submitted");
                    return Ok(Submission::Created);
                }
                Err(error) if error.is_no_node() => {
                    let check =
                        failed_operation(&error).and_then(|at| (at + after.len()).checked_sub(multi().len()));
                    match check.and_then(|check| after.get(check)) {
                        Some(dependency) => return Err(JobError::NotFound(dependency.clone())),
                        None => store.ensure(&[TASKS, INBOX]).await?,
                    }
                }
                Err(error) if error.is_node_exists() => return self.compare(store, id).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Decides whether the jobs that have this plan's IDs come from an earlier submission of it.
    async fn compare(&self, store: &Store, id: &str) -> Result<Submission> {
        let planned = self.jobs(id);
        let existing = store.jobs(&self.ids(id)).await?;
        let found: Vec<_> = planned
            .iter()
            .zip(&existing)
            .filter_map(|(planned, job)| Some((planned, job.as_ref()?)))
            .collect();
        // The jobs have just been deleted. They may be this call's own, so they must not be submitted again.
        let (Some(first), Some(last)) = (found.first(), found.last()) else { return Ok(Submission::Created) };
        let conflict = |id: &str| Err(JobError::Conflict(id.to_owned()));
        for ((id, rules, _), job) in &found {
            if job.kind != JobKind::Regular || job.record.rules() != rules {
                return conflict(id);
            }
        }
        for ((id, _, input), _) in [first, last].into_iter().take(found.len()) {
            if store.get(&store.payload(id)).await?.is_some_and(|(stored, _)| stored != input.payload) {
                return conflict(id);
            }
        }
        let final_state = (last.1.id == id).then_some(last.1.record.state);
        // Shards may expire once the final job has succeeded.
        if found.len() < planned.len() && final_state != Some(JobState::Succeeded) {
            let missing = planned.iter().zip(&existing).filter(|(_, job)| job.is_none());
            let missing = missing.map(|((id, ..), _)| id.clone()).collect();
            return Err(JobError::IncompleteFanOut { id: id.to_owned(), missing });
        }
        let states = || found.iter().map(|(_, job)| job.record.state);
        let state = final_state.or(states().filter(|state| !state.is_finished()).max()).or(states().max());
        Ok(Submission::Existing(state.unwrap_or(last.1.record.state)))
    }
}

/// The options that differ from the defaults of the record format.
fn changed_options(options: JobOptions) -> Value {
    let (mut options, defaults) = (json!(options), json!(JobOptions::default()));
    if let Some(options) = options.as_object_mut() {
        options.retain(|name, value| defaults.get(name) != Some(value));
    }
    options
}
