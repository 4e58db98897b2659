//! Which workers a job accepts.

use std::time::Duration;

use super::kinds::KindId;
use crate::jobs::format::names::{nonce, without_nonce};
use crate::jobs::format::record::Record;

/// How long a retry waits for the best kind of worker, before any other may take it.
const PREFER_UNTRIED: Duration = Duration::from_secs(5);
/// The same, if the other worker is a suspect.
const AVOID_SUSPECT: Duration = Duration::from_secs(300);

/// The waits after which a retry accepts more workers.
pub(super) const STAGES: [Duration; 2] = [PREFER_UNTRIED, AVOID_SUSPECT];

/// What a worker has had to do with a job, from the best to the worst for another attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Past {
    Untried,
    /// Another worker with its name has tried it, which may be the same one before a restart.
    SameName,
    Tried,
    TriedLast,
}

/// The fields of a record that restrict the choice of worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Placement {
    pub kind: KindId,
    avoid: Vec<String>,
    tried: Vec<String>,
    /// Sorted.
    pub declined: Vec<String>,
    pub alone: bool,
    pub min_format: u32,
    /// It needs a worker with a compensation.
    pub is_undone: bool,
    /// It is under way, so it waits for a new worker if all have declined it.
    pub is_patient: bool,
    /// How many of the [`STAGES`] have passed.
    stage: u8,
}

impl Placement {
    pub fn of(record: &Record, kind: KindId, waited: Duration) -> Self {
        let (avoid, tried, mut declined) =
            (record.avoid.clone(), record.tried.clone(), record.declined.clone());
        declined.sort_unstable();
        let stage = STAGES.iter().filter(|stage| avoid.is_empty() || waited >= **stage).count() as u8;
        Placement {
            kind,
            avoid,
            tried,
            declined,
            alone: record.runs_alone(),
            min_format: record.format(),
            is_undone: record.undo.is_some(),
            is_patient: record.steps > 0 || record.undo.is_some(),
            stage,
        }
    }

    /// Forgets the order of the attempts before the last, which only decides between acceptable workers.
    pub fn normalized(mut self) -> Self {
        self.avoid.sort_unstable();
        if let Some((_, earlier)) = self.tried.split_last_mut() {
            earlier.sort_unstable();
        }
        self
    }

    /// The index of the next of the [`STAGES`].
    pub fn next_stage(&self) -> Option<u8> {
        (usize::from(self.stage) < STAGES.len()).then_some(self.stage)
    }

    pub fn is_declined_by(&self, worker: &str) -> bool {
        self.declined.binary_search_by(|other| other.as_str().cmp(nonce(worker))).is_ok()
    }

    pub fn avoids(&self, name: &str) -> bool {
        self.avoid.iter().any(|other| other == name)
    }

    /// With the position of the worker's attempt, so that the one that tried longest ago sorts first.
    pub fn past(&self, worker: &str) -> (Past, usize) {
        match self.tried.iter().position(|other| other == nonce(worker)) {
            Some(position) if position + 1 == self.tried.len() => (Past::TriedLast, position),
            Some(position) => (Past::Tried, position),
            None if self.avoids(without_nonce(worker)) => (Past::SameName, 0),
            None => (Past::Untried, 0),
        }
    }

    /// Whether the job has waited long enough to take a worse worker than the best. A broken worker fails fast, so it is always
    /// free and would otherwise use up every job's attempts.
    pub fn settles_for(&self, is_suspect: bool) -> bool {
        self.stage > u8::from(is_suspect)
    }
}
