//! The limits of a queue's tenants.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::is_default;
use super::rules::Rules;
use crate::jobs::{MAX_TENANT_WEIGHT, RateLimit};

/// Precedes a tenant in the name of its rate's window. No key has a control character.
pub(crate) const TENANT_WINDOW: char = '\t';

/// What the jobs of a [tenant](crate::jobs::NewJob::tenant) may use. An exception that lacks a limit has that of the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TenantLimits {
    /// The attempts that the tenant starts in each round of turns, from 1 to [`MAX_TENANT_WEIGHT`].
    /// Default 1.
    #[serde(skip_serializing_if = "is_default")]
    pub weight: Option<u32>,
    /// Maximum number of its running attempts. A job that sleeps or waits does not count.
    #[serde(skip_serializing_if = "is_default")]
    pub concurrency: Option<u32>,
    /// Maximum rate at which its attempts start, including retries and resumptions.
    #[serde(skip_serializing_if = "is_default")]
    pub rate: Option<RateLimit>,
    /// Whether none of its jobs is assigned. A paused default pauses all tenants.
    #[serde(skip_serializing_if = "is_default")]
    pub paused: bool,
}

/// The limits of all tenants, from [`JobQueue::tenants`](crate::jobs::JobQueue::tenants).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TenantSettings {
    /// Those of each tenant.
    pub default: TenantLimits,
    /// The tenants that have limits of their own.
    pub exceptions: BTreeMap<String, TenantLimits>,
}

impl TenantLimits {
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.weight.is_some_and(|weight| !(1..=MAX_TENANT_WEIGHT).contains(&weight)) {
            return Err(format!("a weight must be from 1 to {MAX_TENANT_WEIGHT}"));
        } else if self.concurrency == Some(0) || self.rate.is_some_and(|rate| rate.jobs() == 0) {
            return Err("a limit must allow at least one attempt; to allow none, pause the tenant".to_owned());
        }
        Ok(())
    }
}

impl TenantSettings {
    /// The limits that apply to a tenant.
    pub fn of(&self, tenant: &str) -> TenantLimits {
        let (own, default) = (self.exceptions.get(tenant).copied().unwrap_or_default(), self.default);
        TenantLimits {
            weight: own.weight.or(default.weight),
            concurrency: own.concurrency.or(default.concurrency),
            rate: own.rate.or(default.rate),
            paused: own.paused || default.paused,
        }
    }

    /// The name of the window that counts a job's attempts, and its limit.
    pub(crate) fn rate_of(&self, rules: &Rules) -> Option<(String, RateLimit)> {
        match &rules.tenant {
            Some(tenant) => self.of(tenant).rate.map(|rate| (format!("{TENANT_WINDOW}{tenant}"), rate)),
            None => rules.key_rate.and_then(|rate| Some((rules.key.clone()?, rate))),
        }
    }
}
