//! Hands out the places of each key.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::jobs::JobState;
use crate::jobs::format::record::Job;
use crate::jobs::format::rules::{Sequence, admitted};
use crate::jobs::format::worker::Stopping;

#[derive(Default)]
pub(super) struct Keys {
    keys: HashMap<String, Key>,
    /// The keys whose places must be handed out again.
    changed: Vec<String>,
    /// Every change up to this zxid is known. After it, an earlier job of a key may have been submitted or retried unnoticed.
    horizon: i64,
}

#[derive(Debug, Default, PartialEq)]
struct Key {
    /// Each job's limit and `mzxid`.
    pending: BTreeMap<(Sequence, String), (u32, i64)>,
    /// The limits of running jobs by ID, and of stopping attempts by node.
    running: BTreeMap<String, u32>,
    stopping: BTreeMap<String, u32>,
    /// The pending jobs that have a place.
    admitted: BTreeSet<String>,
    /// It is in `changed`.
    is_changed: bool,
}

impl Key {
    /// The jobs that have a place, and whether one of them would but for the horizon.
    fn places(&self, horizon: i64) -> (BTreeSet<String>, bool) {
        let active = self.running.values().chain(self.stopping.values()).copied();
        let pending = self.pending.iter().map(|((_, id), (limit, mzxid))| ((id, *mzxid), *limit));
        let mut jobs = admitted(active, pending).peekable();
        let known = std::iter::from_fn(|| jobs.next_if(|(_, mzxid)| *mzxid <= horizon));
        (known.map(|(id, _)| id.clone()).collect(), jobs.peek().is_some())
    }
}

impl Keys {
    pub fn insert(&mut self, job: &Job) {
        let (rules, id) = (job.record.rules(), &job.id);
        match (self.changed_key(&rules.key), job.record.state) {
            (Some(key), JobState::Pending) => {
                key.pending.insert((job.sequence(), id.clone()), (rules.key_limit(), job.stat.mzxid));
            }
            (Some(key), JobState::Running) => drop(key.running.insert(id.clone(), rules.key_limit())),
            _ => {}
        }
    }

    pub fn remove(&mut self, job: &Job) {
        if let Some(key) = self.changed_key(&job.record.rules().key) {
            key.pending.remove(&(job.sequence(), job.id.clone()));
            key.running.remove(&job.id);
            key.admitted.remove(&job.id);
        }
    }

    pub fn replace_stopping(&mut self, old: &BTreeMap<String, Stopping>, new: &BTreeMap<String, Stopping>) {
        for (node, attempt) in old {
            self.changed_key(&attempt.key).map(|key| key.stopping.remove(node));
        }
        for (node, attempt) in new {
            self.changed_key(&attempt.key).map(|key| key.stopping.insert(node.clone(), attempt.key_limit()));
        }
    }

    fn changed_key(&mut self, name: &Option<String>) -> Option<&mut Key> {
        let name = name.as_ref()?;
        let key = self.keys.entry(name.clone()).or_default();
        if !std::mem::replace(&mut key.is_changed, true) {
            self.changed.push(name.clone());
        }
        Some(key)
    }

    pub fn advance_horizon(&mut self, zxid: i64) {
        self.horizon = self.horizon.max(zxid);
    }

    /// Whether a job waits only for the horizon, as of the last [`settle`](Keys::settle).
    pub fn awaits_horizon(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Hands out the places of the changed keys, and returns the jobs that have gained or lost one.
    pub fn settle(&mut self) -> Vec<String> {
        let mut jobs = Vec::new();
        self.changed.retain(|name| {
            let Some(key) = self.keys.get_mut(name) else { return false };
            let (admitted, awaits_horizon) = key.places(self.horizon);
            jobs.extend(admitted.symmetric_difference(&key.admitted).cloned());
            (key.admitted, key.is_changed) = (admitted, awaits_horizon);
            if *key == Key::default() {
                self.keys.remove(name);
            }
            awaits_horizon
        });
        jobs
    }

    /// Whether a pending job needs no place or has one, as of the last [`settle`](Keys::settle).
    pub fn admits(&self, job: &Job) -> bool {
        let has_place = |name| self.keys.get(name).is_some_and(|key: &Key| key.admitted.contains(&job.id));
        job.record.rules().key.as_ref().is_none_or(has_place)
    }

    /// Panics unless the keys are what `jobs` make them.
    pub fn check_invariants<'a>(&self, jobs: impl Iterator<Item = &'a Job>) {
        let mut expected = Keys::default();
        jobs.for_each(|job| expected.insert(job));
        for (name, key) in &self.keys {
            let Key { pending, running, .. } = expected.keys.remove(name).unwrap_or_default();
            assert_eq!((&key.pending, &key.running), (&pending, &running), "the jobs of key {name:?}");
            assert_eq!(key.admitted, key.places(self.horizon).0, "the places of key {name:?}");
            assert_ne!(*key, Key::default(), "an idle key costs nothing");
        }
        assert!(
            expected.keys.values().all(|key| key.pending.is_empty() && key.running.is_empty()),
            "a key is missing"
        );
        assert_eq!(self.changed.len(), self.keys.values().filter(|key| key.is_changed).count());
    }
}
