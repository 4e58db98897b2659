//! Decides which jobs their keys and dependencies admit. No I/O.
//!
//! A job waits only for running jobs and for jobs that were submitted before it, so there are no cycles. The work of
//! an update depends on the jobs that it affects, and not on the number of blocked ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use crate::jobs::JobState;
use crate::jobs::format::record::{Job, Sequence, without_nonce};
use crate::jobs::format::rules::Rules;

#[derive(Default)]
pub(super) struct Order {
    /// The jobs with a key or dependencies, until they succeed.
    members: HashMap<String, Member>,
    keys: HashMap<String, Key>,
    /// The members that name each job.
    dependents: HashMap<String, BTreeSet<String>>,
    /// Cancelled attempts whose handlers are still stopping, by node name.
    stopping: BTreeMap<String, Rules>,
    /// Every job up to this zxid is known. A later one may have an unknown predecessor in its key.
    horizon: i64,
    /// Keys whose next job is beyond the horizon.
    early_keys: BTreeSet<String>,
    changed_keys: BTreeSet<String>,
    /// Jobs for which [`admits`](Order::admits) or [`is_needed`](Order::is_needed) may have changed.
    changed_jobs: BTreeSet<String>,
    /// Pending members with a broken dependency.
    doomed: BTreeSet<String>,
}

struct Member {
    rules: Rules,
    sequence: Sequence,
    state: JobState,
    /// The dependencies that have not succeeded.
    unmet: BTreeSet<String>,
    /// Those of them that have failed, were cancelled, or are unknown.
    broken: BTreeSet<String>,
}

/// The values of the maps are each job's limit.
#[derive(Default)]
struct Key {
    pending: BTreeMap<(Sequence, String), u32>,
    running: BTreeMap<String, u32>,
    stopping: BTreeMap<String, u32>,
    /// The pending jobs that have one of the key's places.
    admitted: BTreeSet<String>,
}

impl Member {
    /// Records the state of a dependency. Returns whether that changes what the master must do with this job.
    fn note(&mut self, id: &str, dependency: Option<&Job>) -> bool {
        let was_blocked = !self.unmet.is_empty();
        let state = dependency.filter(|job| job.sequence() < self.sequence).map(|job| job.record.state);
        let is_met = state == Some(JobState::Succeeded);
        let is_broken = !is_met && state.is_none_or(JobState::is_finished);
        for (set, contains) in [(&mut self.unmet, !is_met), (&mut self.broken, is_broken)] {
            let _ = if contains { set.insert(id.to_owned()) } else { set.remove(id) };
        }
        was_blocked == self.unmet.is_empty()
    }

    fn is_doomed(&self) -> bool {
        self.state == JobState::Pending && !self.broken.is_empty()
    }
}

impl Order {
    /// Records that a job has changed or, if it is `None`, was deleted.
    pub fn update<'a>(&mut self, id: &str, job: Option<&Job>, find: impl Fn(&str) -> Option<&'a Job>) {
        for dependent in self.dependents.get(id).into_iter().flatten() {
            let Some(member) = self.members.get_mut(dependent) else { continue };
            if member.note(id, job) {
                self.changed_jobs.insert(dependent.clone());
            }
            let _ = match member.is_doomed() {
                true => self.doomed.insert(dependent.clone()),
                false => self.doomed.remove(dependent),
            };
        }
        self.leave(id);
        if let Some(job) = job.filter(|job| is_ordered(job) && job.record.state != JobState::Succeeded) {
            self.join(job, find);
        }
    }

    fn join<'a>(&mut self, job: &Job, find: impl Fn(&str) -> Option<&'a Job>) {
        let (id, rules, sequence, state) = (&job.id, job.record.rules(), job.sequence(), job.record.state);
        let mut member =
            Member { rules: rules.clone(), sequence, state, unmet: BTreeSet::new(), broken: BTreeSet::new() };
        for dependency in rules.dependencies(id) {
            member.note(&dependency, find(&dependency));
            self.dependents.entry(dependency).or_default().insert(id.clone());
        }
        if member.is_doomed() {
            self.doomed.insert(id.clone());
        }
        match (self.changed_key(rules), state) {
            (Some(key), JobState::Pending) => key.pending.insert((sequence, id.clone()), rules.key_limit()),
            (Some(key), JobState::Running) => key.running.insert(id.clone(), rules.key_limit()),
            _ => None,
        };
        self.members.insert(id.clone(), member);
    }

    fn leave(&mut self, id: &str) {
        let Some(member) = self.members.remove(id) else { return };
        self.doomed.remove(id);
        for dependency in member.rules.dependencies(id) {
            if self
                .dependents
                .get_mut(&dependency)
                .is_some_and(|others| others.remove(id) && others.is_empty())
            {
                self.dependents.remove(&dependency);
            }
            self.changed_jobs.insert(dependency);
        }
        if let Some(key) = self.changed_key(&member.rules) {
            key.pending.remove(&(member.sequence, id.to_owned()));
            key.running.remove(id);
            key.admitted.remove(id);
        }
    }

    fn changed_key(&mut self, rules: &Rules) -> Option<&mut Key> {
        let name = rules.key.as_ref()?;
        self.changed_keys.insert(name.clone());
        Some(self.keys.entry(name.clone()).or_default())
    }

    pub fn set_stopping(&mut self, stopping: BTreeMap<String, Rules>) {
        for (node, rules) in std::mem::take(&mut self.stopping) {
            self.changed_key(&rules).map(|key| key.stopping.remove(&node));
        }
        for (node, rules) in &stopping {
            self.changed_key(rules).map(|key| key.stopping.insert(node.clone(), rules.key_limit()));
        }
        self.stopping = stopping;
    }

    pub fn stopping_count(&self) -> usize {
        self.stopping.len()
    }

    pub fn is_stopping(&self, id: &str) -> bool {
        !self.stopping.is_empty() && {
            let prefix = format!("{id}@");
            self.stopping.range(prefix.clone()..).next().is_some_and(|(node, _)| node.starts_with(&prefix))
        }
    }

    /// The jobs whose IDs start with `prefix`, and whose cancelled attempts are still stopping.
    pub fn stopping_jobs<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let nodes = self.stopping.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        nodes.map_while(move |(node, _)| node.starts_with(prefix).then(|| without_nonce(node)))
    }

    /// Records that every job that was submitted up to `zxid` has been loaded.
    pub fn advance_horizon(&mut self, zxid: i64) {
        if zxid > self.horizon {
            self.horizon = zxid;
            self.changed_keys.extend(std::mem::take(&mut self.early_keys));
        }
    }

    /// Hands out the places of the changed keys, and returns the jobs that the index must examine again.
    pub fn settle(&mut self) -> BTreeSet<String> {
        for name in std::mem::take(&mut self.changed_keys) {
            let Some(key) = self.keys.get_mut(&name) else { continue };
            let active = key.running.len() + key.stopping.len();
            let mut limit =
                key.running.values().chain(key.stopping.values()).copied().min().unwrap_or(u32::MAX);
            let mut admitted = BTreeSet::new();
            for (((zxid, _), id), own_limit) in &key.pending {
                limit = limit.min(*own_limit);
                if active + admitted.len() >= limit as usize {
                    break;
                }
                if *zxid > self.horizon {
                    self.early_keys.insert(name.clone());
                    break;
                }
                admitted.insert(id.clone());
            }
            self.changed_jobs.extend(admitted.symmetric_difference(&key.admitted).cloned());
            key.admitted = admitted;
            if active == 0 && key.pending.is_empty() {
                self.keys.remove(&name);
            }
        }
        std::mem::take(&mut self.changed_jobs)
    }

    /// Whether a pending job may be assigned, as of the last [`settle`](Order::settle).
    pub fn admits(&self, job: &Job) -> bool {
        let has_place = |name| self.keys.get(name).is_some_and(|key: &Key| key.admitted.contains(&job.id));
        !is_ordered(job)
            || (self.members.get(&job.id).is_some_and(|member| member.unmet.is_empty())
                && job.record.rules().key.as_ref().is_none_or(has_place))
    }

    /// Whether a job that has not succeeded names this one, which must therefore be retained.
    pub fn is_needed(&self, job: &Job) -> bool {
        // A newer job under the same ID is no dependency. Retaining it could form a cycle.
        let is_later =
            |id| self.members.get(id).is_some_and(|member: &Member| job.sequence() < member.sequence);
        self.dependents.get(&job.id).is_some_and(|dependents| dependents.iter().any(is_later))
    }

    pub fn has_doomed(&self) -> bool {
        !self.doomed.is_empty()
    }

    /// Up to `limit` pending jobs, each with a dependency that is broken as far as the master knows.
    pub fn take_doomed(&mut self, limit: usize) -> Vec<(String, String)> {
        let ids = std::iter::from_fn(|| self.doomed.pop_first()).take(limit);
        ids.filter_map(|id| Some((id.clone(), self.members.get(&id)?.broken.first()?.clone()))).collect()
    }

    pub fn is_doomed_by(&self, id: &str, dependency: &str) -> bool {
        self.members.get(id).is_some_and(|member| member.is_doomed() && member.broken.contains(dependency))
    }
}

fn is_ordered(job: &Job) -> bool {
    let rules = job.record.rules();
    rules.key.is_some() || !rules.after.is_empty() || rules.after_shards.is_some()
}
