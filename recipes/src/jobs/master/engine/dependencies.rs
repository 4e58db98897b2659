//! What the unfinished jobs wait for. The work of an update depends on the jobs that it affects, and not on the number of
//! blocked ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::messages::Version;
use crate::jobs::format::catalog::bytes_of;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::rules::{Condition, Sequence, Standing, Verdict};

#[derive(Default)]
pub(super) struct Dependencies {
    /// The jobs that unfinished ones name.
    named: HashMap<String, Named>,
    /// Those of them that must be read.
    unread: BTreeSet<String>,
    /// For each job with dependencies, those that keep it from running.
    waits: HashMap<String, Waits>,
}

#[derive(Default)]
struct Named {
    /// `None` if it is no job, or has not been read.
    seen: Option<Seen>,
    dependents: BTreeMap<String, (Sequence, Condition)>,
}

#[derive(Clone, Copy)]
pub(super) struct Seen {
    sequence: Sequence,
    standing: Standing,
    kind: JobKind,
    version: i32,
    bytes: u64,
}

/// Dependencies by their verdicts.
#[derive(Debug, Default, PartialEq)]
struct Waits(BTreeSet<(Verdict, String)>);

impl Seen {
    /// A job whose record is not in memory.
    pub fn pending(sequence: Sequence) -> Self {
        Seen { sequence, standing: Standing::Unfinished, kind: JobKind::Regular, version: 0, bytes: 0 }
    }

    pub fn of(job: Option<&Job>) -> Option<Self> {
        let job = job.filter(|job| job.kind != JobKind::Foreign)?;
        Some(Seen {
            sequence: job.sequence(),
            standing: job.record.standing(),
            kind: job.kind,
            version: job.stat.version,
            bytes: bytes_of(job),
        })
    }
}

impl Named {
    fn is_needed(&self, czxid: i64) -> bool {
        self.dependents.values().any(|((dependent, _), _)| *dependent >= czxid)
    }

    fn standing(&self, dependent: Sequence) -> Standing {
        Standing::of(dependent, self.seen.map(|seen| (seen.sequence, seen.standing)))
    }

    fn verdict(&self, (dependent, condition): (Sequence, Condition)) -> Verdict {
        self.standing(dependent).verdict(condition)
    }
}

impl Waits {
    fn note(&mut self, id: &str, verdict: Verdict) {
        let mut entry = (verdict, id.to_owned());
        for old in [Verdict::Wait, Verdict::Fail, Verdict::Skip] {
            entry.0 = old;
            self.0.remove(&entry);
        }
        self.0.extend((verdict != Verdict::Run).then_some((verdict, entry.1)));
    }

    fn verdict(&self) -> Verdict {
        self.0.last().map_or(Verdict::Run, |(verdict, _)| *verdict)
    }
}

impl Dependencies {
    /// Adds a job. `find` knows the unfinished jobs. Any other dependency is read, unless it is known to have succeeded.
    pub fn join(&mut self, job: &Job, find: impl Fn(&str) -> Option<Seen>) {
        for id in job.record.dependencies(&job.id) {
            let named = self.named.entry(id.clone()).or_default();
            let link = (job.sequence(), job.record.rules().condition(&id));
            named.dependents.insert(job.id.to_string(), link);
            match find(&id) {
                // The other dependents learn of a change from `note`.
                Some(seen) if named.dependents.len() == 1 => named.seen = Some(seen),
                Some(_) => {}
                None if named.standing(job.sequence()) == Standing::Succeeded => {}
                None => drop(self.unread.insert(id.clone())),
            }
            self.waits.entry(job.id.to_string()).or_default().note(&id, named.verdict(link));
        }
    }

    pub fn leave(&mut self, job: &Job) {
        if self.waits.remove(&*job.id).is_none() {
            return;
        }
        for id in job.record.dependencies(&job.id) {
            let Some(named) = self.named.get_mut(&id) else { continue };
            named.dependents.remove(&*job.id);
            if named.dependents.is_empty() {
                self.named.remove(&id);
                self.unread.remove(&id);
            }
        }
    }

    /// Takes the record of a job, or `None` if it is gone. Returns the dependents whose verdict has changed.
    pub fn note(&mut self, id: &str, job: Option<&Job>) -> Vec<String> {
        let Some(named) = self.named.get_mut(id) else { return Vec::new() };
        let (old, new) = (std::mem::replace(&mut named.seen, Seen::of(job)), named.seen);
        let meaning = |seen: Seen| (seen.sequence, seen.standing);
        if old.map(meaning) == new.map(meaning) {
            return Vec::new();
        }
        let changed =
            named.dependents.iter().inspect(|_| super::work::visit()).filter(|(dependent, link)| {
                self.waits.get_mut(*dependent).is_some_and(|waits| {
                    let before = waits.verdict();
                    waits.note(id, named.verdict(**link));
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

    /// The record of a job that its dependencies fail or skip, and the version of the dependency that this rests on.
    pub fn ending(&self, job: &Job) -> Option<(Record, Option<Version>)> {
        let waits = self.waits.get(&*job.id).filter(|waits| waits.verdict() >= Verdict::Fail)?;
        let (verdict, id) = waits.0.range((waits.verdict(), String::new())..).next()?;
        let named = self.named.get(id)?;
        let standing = named.standing(job.sequence());
        let seen = named.seen.filter(|_| standing != Standing::Gone);
        let version = seen.map(|seen| Version { id: id.clone(), kind: seen.kind, number: seen.version });
        let reason = format!("dependency {id:?} {}", standing.describe());
        Some((
            if *verdict == Verdict::Skip {
                job.record.skipped(&reason)
            } else {
                job.record.abandoned(&reason)
            },
            version,
        ))
    }

    /// Whether an unfinished job names this one, which must therefore be retained.
    pub fn is_needed(&self, id: &str, czxid: i64) -> bool {
        self.named.get(id).is_some_and(|named| named.is_needed(czxid))
    }

    /// The bytes of each finished job that an unfinished one needs.
    pub fn needed_bytes(&self) -> impl Iterator<Item = u64> {
        self.named.values().filter_map(|named| {
            let seen = named.seen.filter(|seen| seen.standing != Standing::Unfinished)?;
            named.is_needed(seen.sequence.0).then_some(seen.bytes)
        })
    }

    /// Panics unless the dependencies are what `jobs` make them.
    pub fn check_invariants<'a>(&self, jobs: impl Iterator<Item = &'a Job>) {
        let (mut dependents, mut links) = (0, 0);
        for job in jobs {
            if let Some(named) = self.named.get(&*job.id) {
                assert_eq!(
                    named.seen.map(|seen| seen.standing),
                    Some(job.record.standing()),
                    "the state of {:?}",
                    job.id
                );
            }
            let (ids, mut waits) = (BTreeSet::from_iter(job.record.dependencies(&job.id)), Waits::default());
            for id in &ids {
                let named = &self.named[id];
                let link = (job.sequence(), job.record.rules().condition(id));
                assert_eq!(named.dependents.get(&*job.id), Some(&link));
                waits.note(id, named.verdict(link));
            }
            assert_eq!(
                self.waits.get(&*job.id),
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
