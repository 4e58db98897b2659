//! Which worker gets a job.

use std::time::Duration;

use crate::jobs::format::record::{Job, MAX_DECLINED, nonce, without_nonce};

/// How long a retry waits for a worker that has not tried it, before any other may take it.
const PREFER_UNTRIED: Duration = Duration::from_secs(5);
/// The same, if the other worker is a [suspect](Candidate::suspect).
const AVOID_SUSPECT: Duration = Duration::from_secs(300);

/// The waits after which a retry accepts more workers.
pub(super) const STAGES: [Duration; 2] = [PREFER_UNTRIED, AVOID_SUSPECT];

/// The fields of a record that restrict the choice of worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Placement {
    avoid: Vec<String>,
    tried: Vec<String>,
    declined: Vec<String>,
    pub alone: bool,
    min_format: u32,
    accepts_tried: bool,
    accepts_suspect: bool,
}

/// A worker that accepts jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub node: &'a str,
    /// Without the slots of stopping attempts.
    pub concurrency: usize,
    /// It gets no jobs for now, but may later.
    pub suspended: bool,
    /// Several jobs have failed on it since its last success.
    pub suspect: bool,
    pub format: u32,
}

pub(super) struct Slots<'a> {
    pub worker: Candidate<'a>,
    pub running: usize,
    /// It runs a job that must run alone, or is being emptied for one.
    pub reserved: bool,
}

impl Slots<'_> {
    fn free(&self) -> usize {
        if self.reserved { 0 } else { self.worker.concurrency.saturating_sub(self.running) }
    }
}

impl Placement {
    pub fn of(job: &Job, waited: Duration) -> Self {
        let record = &job.record;
        let (avoid, tried, declined) = (record.avoid.clone(), record.tried.clone(), record.declined.clone());
        let is_retry = !avoid.is_empty();
        Placement {
            avoid,
            tried,
            declined,
            alone: record.runs_alone(),
            min_format: record.min_format(),
            accepts_tried: is_retry && waited >= PREFER_UNTRIED,
            accepts_suspect: is_retry && waited >= AVOID_SUSPECT,
        }
    }

    fn is_supported_by(&self, worker: &Candidate<'_>) -> bool {
        worker.format >= self.min_format
    }

    fn is_declined_by(&self, node: &str) -> bool {
        self.declined.iter().any(|declined| declined == nonce(node))
    }

    pub fn is_retry(&self) -> bool {
        !self.avoid.is_empty()
    }

    pub fn is_declined_by_all(&self, workers: &[Candidate<'_>]) -> bool {
        let mut workers = workers.iter().filter(|worker| self.is_supported_by(worker)).peekable();
        let everyone = workers.peek().is_some() && workers.all(|worker| self.is_declined_by(worker.node));
        everyone || self.declined.len() >= MAX_DECLINED
    }

    /// Chooses a worker that has not tried the job, or else the one that tried it longest ago. If those are busy the job
    /// waits for a while: a broken worker fails fast, so it is always free and would use up every job's attempts.
    ///
    /// For a job that runs alone, the worker may still have to finish its other jobs.
    pub fn choose(&self, workers: &[Slots<'_>]) -> Option<usize> {
        let position = |list: &[String], item: &str| list.iter().position(|other| other == item);
        let eligible = |(_, slots): &(usize, &Slots<'_>)| {
            let worker = slots.worker;
            let is_usable = !worker.suspended && worker.concurrency > 0 && self.is_supported_by(&worker);
            is_usable && !self.is_declined_by(worker.node)
        };
        let preference = |(_, slots): &(usize, &Slots<'_>)| {
            let node = slots.worker.node;
            let history = (position(&self.tried, nonce(node)), position(&self.avoid, without_nonce(node)));
            let load = if self.alone { slots.running } else { usize::MAX - slots.free() };
            (history, slots.reserved, load)
        };
        let is_free =
            |(_, slots): &(usize, &Slots<'_>)| if self.alone { !slots.reserved } else { slots.free() > 0 };
        let eligible = || workers.iter().enumerate().filter(eligible);
        let preferred = eligible().min_by_key(preference).filter(is_free);
        if !self.accepts_tried {
            return preferred.map(|(index, _)| index);
        }
        // A job that runs alone takes an idle worker before it has a busy one emptied.
        let is_idle =
            |worker: &(usize, &Slots<'_>)| is_free(worker) && (!self.alone || worker.1.running == 0);
        let others = eligible().filter(|(_, slots)| self.accepts_suspect || !slots.worker.suspect);
        let other = others.filter(is_idle).min_by_key(preference);
        preferred.filter(is_idle).or(other).or(preferred).map(|(index, _)| index)
    }
}
