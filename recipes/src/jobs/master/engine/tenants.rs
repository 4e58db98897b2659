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
}

pub(super) struct Tenant {
    pub name: Arc<str>,
    pub limits: TenantLimits,
    pub running: u32,
    jobs: u32,
}

impl Tenant {
    pub fn weight(&self) -> u32 {
        self.limits.weight.unwrap_or(1).clamp(1, MAX_TENANT_WEIGHT)
    }

    /// Whether its pause or its concurrency lets no further job start.
    pub fn is_full(&self) -> bool {
        self.limits.paused || self.limits.concurrency.is_some_and(|limit| self.running >= limit)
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
            let tenant = Tenant { name: name.into(), limits: self.settings.of(name), running: 0, jobs: 0 };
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
