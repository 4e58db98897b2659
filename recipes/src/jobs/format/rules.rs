//! A job's kind, key, tenant, dependencies and place in a fan-out, and when they let it run.
//!
//! A job waits only for running jobs and for jobs that were submitted before it, so there are no cycles.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::jobs::error::validate_name;
use crate::jobs::format::json::is_default;
use crate::jobs::format::names::Name;
use crate::jobs::format::options::MAX_MS;
use crate::jobs::{MAX_DEPENDENCIES, MAX_KEY_CONCURRENCY, MAX_NAME_BYTES, MAX_SHARDS, RateLimit};

/// Submission order: the job's `czxid`, and its position within that transaction.
pub(crate) type Sequence = (i64, u32);

/// The ID of a shard of the fan-out `id`, such as `report.3`.
pub fn shard_id(id: &str, index: u32) -> String {
    format!("{id}.{index}")
}

/// A job's place in a [fan-out](crate::jobs::NewJob::shards).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shard {
    /// From 0 to `count - 1`.
    pub index: u32,
    /// The number of shards.
    pub count: u32,
}

/// The outcome of a dependency that lets a job run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Condition {
    /// See [`NewJob::after`](crate::jobs::NewJob::after).
    #[default]
    Succeeded,
    /// See [`NewJob::after_finished`](crate::jobs::NewJob::after_finished).
    Finished,
    /// See [`NewJob::after_failed`](crate::jobs::NewJob::after_failed).
    Failed,
}

/// Unknown fields are an error, so that no rule is ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rules {
    #[serde(skip_serializing_if = "is_default")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub key_concurrency: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub shard: Option<Shard>,
    /// For the final job of a fan-out, the number of shards.
    #[serde(skip_serializing_if = "is_default")]
    pub after_shards: Option<u32>,
    /// For those of `after` that need not succeed.
    #[serde(skip_serializing_if = "is_default")]
    pub conditions: BTreeMap<String, Condition>,
    /// For the shards of a final job.
    #[serde(skip_serializing_if = "is_default")]
    pub shard_condition: Condition,
    #[serde(skip_serializing_if = "is_default")]
    pub key_rate: Option<RateLimit>,
    /// Counts from the job's earliest start.
    #[serde(skip_serializing_if = "is_default")]
    pub start_within_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub tenant: Option<String>,
    /// Empty if the job has none.
    #[serde(skip_serializing_if = "is_default")]
    pub kind: Name,
}

impl Rules {
    pub const FIELDS: [&str; 11] = [
        "key",
        "key_concurrency",
        "after",
        "shard",
        "after_shards",
        "conditions",
        "shard_condition",
        "key_rate",
        "start_within_ms",
        "tenant",
        "kind",
    ];
    pub const NONE: &'static Rules = &Rules {
        key: None,
        key_concurrency: None,
        after: Vec::new(),
        shard: None,
        after_shards: None,
        conditions: BTreeMap::new(),
        shard_condition: Condition::Succeeded,
        key_rate: None,
        start_within_ms: None,
        tenant: None,
        kind: Name::new_static(""),
    };

    pub fn of_kind(kind: &Name) -> Self {
        Rules { kind: kind.clone(), ..Rules::default() }
    }

    /// Whether the job has no rule besides its kind.
    pub fn are_plain(&self) -> bool {
        *self == Rules::of_kind(&self.kind)
    }

    pub fn validate(&self) -> Result<(), String> {
        let in_range = |what: &str, value: Option<u32>, max: u32| match value {
            Some(value) if !(1..=max).contains(&value) => {
                Err(format!("{what} is {value}; expected 1 to {max}"))
            }
            _ => Ok(()),
        };
        in_range("the key's concurrency", self.key_concurrency, MAX_KEY_CONCURRENCY)?;
        in_range("the number of shards", self.after_shards, MAX_SHARDS)?;
        in_range("the number of shards", self.shard.map(|shard| shard.count), MAX_SHARDS)?;
        match (&self.key, &self.tenant) {
            (None, _) if self.key_concurrency.is_some() => {
                return Err("a key's concurrency needs a key".into());
            }
            (None, _) if self.key_rate.is_some() => return Err("a key's rate needs a key".into()),
            (_, Some(_)) if self.key_rate.is_some() => {
                return Err("a job with a tenant has the tenant's rate, and cannot have a key's".into());
            }
            _ => {}
        }
        validate_kind(&self.kind)?;
        self.key.iter().try_for_each(|key| validate_label("key", key))?;
        self.tenant.iter().try_for_each(|tenant| validate_label("tenant", tenant))?;
        if self.shard.is_some_and(|shard| shard.index >= shard.count) {
            return Err("a shard's index must be less than the number of shards".into());
        }
        if self.key_rate.is_some_and(|rate| rate.jobs() == 0 || rate.period().is_zero()) {
            return Err("a key's rate must allow at least one attempt, in a period of at least 1 ms".into());
        }
        if self.start_within_ms.is_some_and(|ms| !(1..=MAX_MS).contains(&ms)) {
            return Err("the time to start must be from 1 ms to ten years".into());
        }
        if self.shard_condition != Condition::Succeeded && self.after_shards.is_none() {
            return Err("only a final job can tolerate failed shards".into());
        }
        if self.after.len() > MAX_DEPENDENCIES {
            return Err(format!("{} dependencies exceed the limit of {MAX_DEPENDENCIES}", self.after.len()));
        }
        if let Some(id) =
            self.conditions.keys().find(|id| self.after.iter().filter(|other| other == id).count() != 1)
        {
            return Err(format!("{id:?} must be named as a dependency once, with one condition"));
        }
        self.after.iter().try_for_each(|id| validate_name(id).map_err(|error| format!("dependency: {error}")))
    }

    /// How many jobs of the key may run beside this one, including itself.
    pub fn key_limit(&self) -> u32 {
        self.key_concurrency.unwrap_or(1)
    }

    /// Whether these are the rules of a job that was submitted with `wanted`. Like an option, the start deadline does not count.
    pub fn matches(&self, wanted: &Rules) -> bool {
        Rules { start_within_ms: wanted.start_within_ms, ..self.clone() } == *wanted
    }

    pub fn has_dependencies(&self) -> bool {
        !self.after.is_empty() || self.after_shards.is_some()
    }

    pub fn has_conditions(&self) -> bool {
        !self.conditions.is_empty() || self.shard_condition != Condition::Succeeded
    }

    /// The condition for one of the [`dependencies`](Rules::dependencies).
    pub fn condition(&self, dependency: &str) -> Condition {
        let is_shard =
            self.shard_condition != Condition::Succeeded && !self.after.iter().any(|id| id == dependency);
        if is_shard {
            self.shard_condition
        } else {
            self.conditions.get(dependency).copied().unwrap_or_default()
        }
    }

    /// The dependencies that must fail.
    pub fn reacts_to(&self) -> impl Iterator<Item = &String> {
        self.conditions.iter().filter(|(_, condition)| **condition == Condition::Failed).map(|(id, _)| id)
    }

    /// The dependencies that must succeed.
    pub fn required(&self, id: &str) -> Vec<String> {
        self.dependencies(id).into_iter().filter(|id| self.condition(id) == Condition::Succeeded).collect()
    }

    /// The jobs that must finish before the job `id`.
    pub fn dependencies(&self, id: &str) -> Vec<String> {
        let shards = (0..self.after_shards.unwrap_or(0)).map(|index| shard_id(id, index));
        self.after.iter().cloned().chain(shards).collect()
    }

    /// Whether `other` is one of the [`dependencies`](Rules::dependencies).
    pub fn depends_on(&self, id: &str, other: &str) -> bool {
        let index = other.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
        let is_shard = |index| Some(index) < self.after_shards && shard_id(id, index) == other;
        index.is_some_and(is_shard) || self.after.iter().any(|after| after == other)
    }

    /// Orders the jobs of one transaction.
    pub fn position(&self) -> Option<u16> {
        let in_fan_out = self.after_shards.or(self.shard.map(|shard| shard.index));
        in_fan_out.map(|position| position as u16)
    }
}

pub(crate) fn validate_label(what: &str, label: &str) -> Result<(), String> {
    match label.is_empty() || label.len() > MAX_NAME_BYTES || label.contains(char::is_control) {
        true => Err(format!("a {what} must have 1 to {MAX_NAME_BYTES} bytes and no control characters")),
        false => Ok(()),
    }
}

pub(crate) fn validate_kind(kind: &str) -> Result<(), String> {
    if kind.is_empty() { Ok(()) } else { validate_label("kind", kind) }
}

/// The places of a key. The lowest [limit](Rules::key_limit) among those who hold one applies.
pub(crate) struct Places {
    taken: u32,
    limit: u32,
}

impl Places {
    pub fn new(active: impl IntoIterator<Item = u32>) -> Self {
        let mut places = Places { taken: 0, limit: u32::MAX };
        for limit in active {
            places.take(limit);
        }
        places
    }

    /// Gives places to as many of `jobs` with this limit as fit, and returns their number.
    pub fn take_up_to(&mut self, jobs: usize, limit: u32) -> usize {
        let count = jobs.min(self.limit.min(limit).saturating_sub(self.taken) as usize);
        if count > 0 {
            (self.taken, self.limit) = (self.taken + count as u32, self.limit.min(limit));
        }
        count
    }

    /// Returns whether the next job, which has this limit, gets a place.
    pub fn take(&mut self, limit: u32) -> bool {
        (self.taken, self.limit) = (self.taken + 1, self.limit.min(limit));
        self.taken <= self.limit
    }
}

/// The pending jobs of a key that may start. `active` has the [limits](Rules::key_limit) of the attempts that hold the key,
/// and `pending` the jobs with their limits, in submission order.
pub(crate) fn admitted<T>(
    active: impl IntoIterator<Item = u32>,
    pending: impl IntoIterator<Item = (T, u32)>,
) -> impl Iterator<Item = T> {
    let mut places = Places::new(active);
    pending.into_iter().map_while(move |(job, limit)| places.take(limit).then_some(job))
}

/// What a dependency means for a job that names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Succeeded,
    Unfinished,
    Failed,
    Cancelled,
    Skipped,
    /// No job has its ID, or only a newer one.
    Gone,
}

/// What dependencies allow. Of several, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Run,
    Wait,
    Fail,
    /// The job is not needed, and never will be.
    Skip,
}

impl Standing {
    pub fn of(dependent: Sequence, dependency: Option<(Sequence, Standing)>) -> Self {
        dependency
            .filter(|(sequence, _)| *sequence < dependent)
            .map_or(Standing::Gone, |(_, standing)| standing)
    }

    pub fn verdict(self, condition: Condition) -> Verdict {
        match (self, condition) {
            (Standing::Unfinished, _) => Verdict::Wait,
            (Standing::Gone, _) | (Standing::Failed | Standing::Cancelled, Condition::Succeeded) => {
                Verdict::Fail
            }
            (Standing::Skipped, Condition::Succeeded | Condition::Failed)
            | (Standing::Succeeded, Condition::Failed) => Verdict::Skip,
            _ => Verdict::Run,
        }
    }

    /// Completes "the dependency …".
    pub fn describe(self) -> &'static str {
        match self {
            Standing::Succeeded => "has succeeded",
            Standing::Unfinished => "has not finished",
            Standing::Failed => "failed",
            Standing::Cancelled => "was cancelled",
            Standing::Skipped => "was skipped",
            Standing::Gone => "was deleted, has expired or is not a job",
        }
    }
}
