//! What the unfinished jobs wait for. The work of an update depends on the jobs that it affects, and not on the number of
//! blocked ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::messages::Version;
use crate::jobs::JobState;
use crate::jobs::format::catalog::bytes_of;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::rules::{Sequence, Standing};

#[derive(Default)]
pub(super) struct Dependencies {
    /// The jobs that unfinished ones name.
    named: HashMap<String, Named>,
    /// Those of them that must be read.
    unread: BTreeSet<String>,
    /// For each job with dependencies, those that have not succeeded.
    waits: HashMap<String, Waits>,
}

#[derive(Default)]
struct Named {
    /// `None` if it is no job, or has not been read.
    seen: Option<Seen>,
    dependents: BTreeMap<String, Sequence>,
}

#[derive(Clone, Copy)]
pub(super) struct Seen {
    sequence: Sequence,
    state: JobState,
    kind: JobKind,
    version: i32,
    bytes: u64,
}

#[derive(Debug, Default, PartialEq)]
struct Waits {
    unfinished: BTreeSet<String>,
    broken: BTreeSet<String>,
}

/// What a job's dependencies allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Run,
    Wait,
    Fail,
}

impl Seen {
    /// A job whose record is not in memory.
    pub fn pending(sequence: Sequence) -> Self {
        Seen { sequence, state: JobState::Pending, kind: JobKind::Regular, version: 0, bytes: 0 }
    }

    pub fn of(job: Option<&Job>) -> Option<Self> {
        let job = job.filter(|job| job.kind != JobKind::Foreign)?;
        Some(Seen {
            sequence: job.sequence(),
            state: job.record.state,
            kind: job.kind,
            version: job.stat.version,
            bytes: bytes_of(job),
        })
    }
}

impl Named {
    fn is_needed(&self, czxid: i64) -> bool {
        self.dependents.values().any(|(dependent, _)| *dependent >= czxid)
    }

    fn standing(&self, dependent: Sequence) -> Standing {
        Standing::of(dependent, self.seen.map(|seen| (seen.sequence, seen.state)))
    }
}

impl Waits {
    fn note(&mut self, id: &str, standing: Standing) {
        let sets = [
            (&mut self.unfinished, standing == Standing::Unfinished),
            (&mut self.broken, standing.failure().is_some()),
        ];
        for (set, contains) in sets {
            let _ = if contains { set.insert(id.to_owned()) } else { set.remove(id) };
        }
    }

    fn verdict(&self) -> Verdict {
        match (self.broken.is_empty(), self.unfinished.is_empty()) {
            (false, _) => Verdict::Fail,
            (true, false) => Verdict::Wait,
            (true, true) => Verdict::Run,
        }
    }
}

impl Dependencies {
    /// Adds a job. `find` knows the unfinished jobs. Any other dependency is read, unless it is known to have succeeded.
    pub fn join(&mut self, job: &Job, find: impl Fn(&str) -> Option<Seen>) {
        for id in job.record.rules().dependencies(&job.id) {
            let named = self.named.entry(id.clone()).or_default();
            named.dependents.insert(job.id.clone(), job.sequence());
            match find(&id) {
                Some(seen) => named.seen = Some(seen),
                None if named.standing(job.sequence()) == Standing::Succeeded => {}
                None => drop(self.unread.insert(id.clone())),
            }
            self.waits.entry(job.id.clone()).or_default().note(&id, named.standing(job.sequence()));
        }
    }

    pub fn leave(&mut self, job: &Job) {
        if self.waits.remove(&job.id).is_none() {
            return;
        }
        for id in job.record.rules().dependencies(&job.id) {
            let Some(named) = self.named.get_mut(&id) else { continue };
            named.dependents.remove(&job.id);
            if named.dependents.is_empty() {
                self.named.remove(&id);
                self.unread.remove(&id);
            }
        }
    }

    /// Takes the record of a job, or `None` if it is gone. Returns the dependents whose verdict has changed.
    pub fn note(&mut self, id: &str, job: Option<&Job>) -> Vec<String> {
        let Some(named) = self.named.get_mut(id) else { return Vec::new() };
        named.seen = Seen::of(job);
        let changed = named.dependents.iter().filter(|(dependent, sequence)| {
            self.waits.get_mut(*dependent).is_some_and(|waits| {
                let before = waits.verdict();
                waits.note(id, named.standing(**sequence));
                before != waits.verdict()
            })
        });
        changed.map(|(dependent, _)| dependent.clone()).collect()
    }

    pub fn take_unread(&mut self) -> impl Iterator<Item = String> {
        std::iter::from_fn(|| self.unread.pop_first())
    }

    pub fn read_all_again(&mut self) {
        self.unread.extend(self.named.keys().cloned());
    }

    pub fn verdict(&self, id: &str) -> Verdict {
        self.waits.get(id).map_or(Verdict::Run, Waits::verdict)
    }

    /// Why a job fails, and the version of the dependency that this rests on.
    pub fn failure(&self, job: &Job) -> Option<(String, Option<Version>)> {
        let id = self.waits.get(&job.id)?.broken.first()?;
        let named = self.named.get(id)?;
        let standing = named.standing(job.sequence());
        let seen = named.seen.filter(|_| standing != Standing::Gone);
        let version = seen.map(|seen| Version { id: id.clone(), kind: seen.kind, number: seen.version });
        Some((format!("dependency {id:?} {}", standing.failure()?), version))
    }

    /// Whether an unfinished job names this one, which must therefore be retained.
    pub fn is_needed(&self, id: &str, czxid: i64) -> bool {
        self.named.get(id).is_some_and(|named| named.is_needed(czxid))
    }

    /// The bytes of each finished job that an unfinished one needs.
    pub fn needed_bytes(&self) -> impl Iterator<Item = u64> {
        self.named.values().filter_map(|named| {
            let seen = named.seen.filter(|seen| seen.state.is_finished())?;
            named.is_needed(seen.sequence.0).then_some(seen.bytes)
        })
    }

    /// Panics unless the dependencies are what `jobs` make them.
    pub fn check_invariants<'a>(&self, jobs: impl Iterator<Item = &'a Job>) {
        let (mut dependents, mut links) = (0, 0);
        for job in jobs {
            if let Some(named) = self.named.get(&job.id) {
                assert_eq!(
                    named.seen.map(|seen| seen.state),
                    Some(job.record.state),
                    "the state of {:?}",
                    job.id
                );
            }
            let (ids, mut waits) =
                (BTreeSet::from_iter(job.record.rules().dependencies(&job.id)), Waits::default());
            for id in &ids {
                let named = &self.named[id];
                assert_eq!(named.dependents.get(&job.id), Some(&job.sequence()));
                waits.note(id, named.standing(job.sequence()));
            }
            assert_eq!(
                self.waits.get(&job.id),
                (!ids.is_empty()).then_some(&waits),
                "the waits of {:?}",
                job.id
            );
            (dependents, links) = (dependents + usize::from(!ids.is_empty()), links + ids.len());
        }
        assert!(self.unread.is_empty() && self.named.values().all(|named| !named.dependents.is_empty()));
        assert_eq!(
            (self.waits.len(), self.named.values().map(|named| named.dependents.len()).sum()),
            (dependents, links)
        );
    }
}
