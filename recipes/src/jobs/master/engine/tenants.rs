//! The tenants of the unfinished jobs, with their limits and their running attempts.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::FixedState;
use slab::Slab;

use super::table::Entry;
use crate::jobs::{MAX_TENANT_WEIGHT, TenantLimits, TenantSettings};

/// The lanes of tenants are numbered from here, and those of keys from zero.
const FIRST_LANE: u32 = 1 << 31;

#[derive(Default)]
pub(super) struct Tenants {
    settings: TenantSettings,
    tenants: Slab<Tenant>,
    lanes: HashMap<Arc<str>, u32, FixedState>,
    /// The lanes whose last jobs have left. One that has a job again by the end of the step keeps its turn.
    emptied: Vec<u32>,
    /// The cancelled attempts that are still stopping, also of tenants without jobs.
    stopping: HashMap<String, u32, FixedState>,
}

pub(super) struct Tenant {
    pub name: Arc<str>,
    pub limits: TenantLimits,
    pub running: u32,
    stopping: u32,
    jobs: u32,
}

impl Tenant {
    pub fn weight(&self) -> u32 {
        self.limits.weight.unwrap_or(1).clamp(1, MAX_TENANT_WEIGHT)
    }

    /// Whether its pause or its concurrency lets no further job start.
    pub fn is_full(&self) -> bool {
        self.limits.paused
            || self.limits.concurrency.is_some_and(|limit| self.running + self.stopping >= limit)
    }

    /// Whether it may have jobs that are granted but wait for a slot.
    pub fn is_unlimited(&self) -> bool {
        !self.limits.paused && self.limits.concurrency.is_none() && self.limits.rate.is_none()
    }
}

impl Tenants {
    pub fn settings(&self) -> &TenantSettings {
        &self.settings
    }

    /// Returns the lanes of the tenants whose limits have changed.
    pub fn replace_settings(&mut self, settings: TenantSettings) -> Vec<u32> {
        if settings == self.settings {
            return Vec::new();
        }
        let changed = self.tenants.iter_mut().filter_map(|(number, tenant)| {
            let limits = settings.of(&tenant.name);
            (std::mem::replace(&mut tenant.limits, limits) != limits).then_some(FIRST_LANE + number as u32)
        });
        let changed = changed.collect();
        self.settings = settings;
        changed
    }

    /// Takes the tenant of each stopping attempt. Returns the lanes of those that have or had some.
    pub fn replace_stopping<'a>(&mut self, names: impl Iterator<Item = &'a String>) -> Vec<u32> {
        self.stopping.values_mut().for_each(|count| *count = 0);
        names.for_each(|name| *self.stopping.entry(name.clone()).or_default() += 1);
        let mut lanes = Vec::new();
        self.stopping.retain(|name, count| {
            if let Some(lane) = self.lanes.get(name.as_str()) {
                self.tenants[(lane - FIRST_LANE) as usize].stopping = *count;
                lanes.push(*lane);
            }
            *count > 0
        });
        lanes.sort_unstable();
        lanes
    }

    pub fn lane_of(&self, name: &str) -> Option<u32> {
        self.lanes.get(name).copied()
    }

    pub fn of(&self, entry: &Entry) -> Option<&Tenant> {
        Some(&self.tenants[entry.tenant.checked_sub(FIRST_LANE)? as usize])
    }

    pub fn of_mut(&mut self, entry: &Entry) -> Option<&mut Tenant> {
        Some(&mut self.tenants[entry.tenant.checked_sub(FIRST_LANE)? as usize])
    }

    pub fn insert(&mut self, entry: &mut Entry, name: &str) {
        entry.tenant = self.lane_of(name).unwrap_or_else(|| {
            let stopping = self.stopping.get(name).copied().unwrap_or(0);
            let tenant =
                Tenant { name: name.into(), limits: self.settings.of(name), running: 0, stopping, jobs: 0 };
            let name = tenant.name.clone();
            *self.lanes.entry(name).or_insert(FIRST_LANE + self.tenants.insert(tenant) as u32)
        });
        self.of_mut(entry).into_iter().for_each(|tenant| tenant.jobs += 1);
    }

    pub fn remove(&mut self, entry: &mut Entry) {
        let Some(tenant) = self.of_mut(entry) else { return };
        tenant.jobs -= 1;
        if tenant.jobs == 0 {
            self.emptied.push(entry.tenant);
        }
        entry.tenant = 0;
    }

    /// Drops the tenants without jobs, and returns their lanes.
    pub fn settle(&mut self) -> Vec<u32> {
        let mut lanes = std::mem::take(&mut self.emptied);
        lanes.retain(|lane| {
            let number = (lane - FIRST_LANE) as usize;
            let is_empty = self.tenants.get(number).is_some_and(|tenant| tenant.jobs == 0);
            is_empty && self.lanes.remove(&self.tenants.remove(number).name).is_some()
        });
        lanes
    }

    /// Panics unless the counts are those of these entries, each with whether it has a slot.
    pub fn check_invariants<'a>(&self, entries: impl Iterator<Item = (&'a Entry, bool)>) {
        let mut counts = HashMap::<u32, (u32, u32)>::new();
        for (entry, is_running) in entries.filter(|(entry, _)| entry.tenant > 0) {
            let (jobs, running) = counts.entry(entry.tenant).or_default();
            (*jobs, *running) = (*jobs + 1, *running + u32::from(is_running));
        }
        let known = self
            .tenants
            .iter()
            .map(|(number, tenant)| (FIRST_LANE + number as u32, (tenant.jobs, tenant.running)));
        assert_eq!(counts, known.collect(), "the jobs and the running attempts of each tenant");
    }
}
