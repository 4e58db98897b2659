//! The entries of `changes`, which tell the master what clients and workers have done.
//!
//! An entry is named `<id>@<nonce>` after a job that has changed, so that the master can read both at once. The ID may be empty. The
//! data is empty, or a [`Notice`] as a line of JSON. In a report, the result follows that line.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::activity::OutcomeCounts;
use super::catalog::EntryKey;
use super::json::{from_json, is_default, to_json};
use super::names::Name;
use super::options::from_millis;
use super::record::{Awaits, Job, Record};
use crate::jobs::{Failure, JobState};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notice {
    /// The jobs that the master must read.
    #[serde(skip_serializing_if = "is_default")]
    pub jobs: Vec<Name>,
    /// They are new, have the same options and kind and no other rules, and are named in the order of their [`positions`]. So the master need read
    /// only the first before their turn is near.
    #[serde(rename = "alike", skip_serializing_if = "is_default")]
    pub are_alike: bool,
    /// The finished jobs that are retried or deleted, each with the `mzxid` of its outcome.
    #[serde(skip_serializing_if = "is_default")]
    replaced: Vec<(Name, i64)>,
    /// The outcomes that the entry's transaction has recorded, without the `successes`.
    #[serde(skip_serializing_if = "is_default")]
    pub finished: OutcomeCounts,
    #[serde(skip_serializing_if = "is_default")]
    pub successes: Vec<Success>,
    /// It shows that the entry is a report.
    #[serde(skip_serializing)]
    outcome: Option<Outcome>,
    #[serde(skip)]
    pub report: Option<Report>,
}

/// A success that a worker has written to its job: the ID, the attempt's fencing token, the bytes of all the job's nodes, and the
/// handler's run time in milliseconds. It saves the master a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Success(pub Name, pub i64, pub u32, pub u64);

/// The end of an attempt, which the master is to write to the job.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Report {
    pub token: i64,
    outcome: Outcome,
    #[serde(default)]
    error: String,
    retry_after_ms: Option<u64>,
    duration_ms: Option<u64>,
    #[serde(default)]
    awaits: Awaits,
    #[serde(skip)]
    result: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Succeeded,
    Failed,
    FailedForGood,
    Snoozed,
}

impl Report {
    /// The record that ends the attempt of `running`.
    pub fn ending(&self, running: &Record) -> Record {
        let delay = self.retry_after_ms.map(from_millis);
        let mut next = match self.outcome {
            Outcome::Succeeded => running.ended(Ok(self.result.clone())),
            Outcome::Failed => {
                running.failed(&delay.into_iter().fold(Failure::from(&*self.error), Failure::retry_after))
            }
            Outcome::FailedForGood => running.failed(&Failure::permanent(&self.error)),
            Outcome::Snoozed => running.suspended(delay.unwrap_or_default(), self.awaits.clone()),
        };
        next.duration_ms = self.duration_ms;
        next
    }
}

/// The positions of the jobs of one submission. They go by their IDs unless they state some.
pub(crate) fn positions<'a>(ids: impl Iterator<Item = &'a str>) -> impl Iterator<Item = u16> {
    let is_sorted = ids.is_sorted();
    (0..=u16::MAX).map(move |position| if is_sorted { 0 } else { position })
}

impl Notice {
    pub fn of_jobs(jobs: impl IntoIterator<Item = impl Into<Name>>) -> Self {
        Notice { jobs: jobs.into_iter().map(Into::into).collect(), ..Notice::default() }
    }

    /// Adds the change of `job` to a state, or else its deletion.
    pub fn add(&mut self, job: &Job, next: Option<JobState>) {
        self.jobs.push(job.id.clone());
        if job.record.state.is_finished() {
            self.replaced.push((job.id.clone(), job.stat.mzxid));
        }
        if let Some(state) = next.filter(|state| state.is_finished()) {
            self.finished.add(state, 1);
        }
    }

    /// The ID for the entry's name, and its data.
    pub fn encode(mut self) -> (Name, Vec<u8>) {
        let id = if self.jobs.is_empty() { Name::default() } else { self.jobs.remove(0) };
        (id, if is_default(&self) { Vec::new() } else { to_json(&self) })
    }

    /// The result does not have the job in the entry's name.
    pub fn decode(data: &Bytes) -> serde_json::Result<Self> {
        if data.is_empty() {
            return Ok(Notice::default());
        }
        let end = data.iter().position(|byte| *byte == b'\n').unwrap_or(data.len());
        let line = &data[..end];
        let notice: Notice = serde_json::from_slice(line)?;
        if notice.outcome.is_none() {
            return Ok(notice);
        }
        let result = Bytes::copy_from_slice(data.get(end + 1..).unwrap_or_default());
        Ok(Notice { report: Some(Report { result, ..from_json(line)? }), ..Notice::default() })
    }

    /// The entries that the change has taken out of the catalog.
    pub fn replaced(&self) -> impl Iterator<Item = EntryKey> {
        self.replaced.iter().map(|(id, mzxid)| EntryKey { mzxid: *mzxid, id: id.clone() })
    }

    pub fn outcomes(&self) -> OutcomeCounts {
        let mut outcomes = self.finished;
        outcomes.add(JobState::Succeeded, self.successes.len() as u64);
        outcomes
    }

    /// All jobs that the data names.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.jobs.iter().chain(self.successes.iter().map(|Success(id, ..)| id)).map(Name::as_str)
    }
}
