//! Every decision of the chart's pods, as a function from what a pod has observed to its next step.
//!
//! A pod reads the [`state::State`] before anything else, and changes it only if nobody else has since. Steps that must not
//! coincide are recorded there first, so it does not matter how old an observation is, or where a pod dies.

pub mod ensemble;
pub mod mirror;
pub mod operator;
pub mod restore;
pub mod start;
pub mod state;
pub mod stop;
mod view;
pub mod wait;

use std::ops::RangeInclusive;

/// A server ID. Member I runs in the pod `RELEASE-(I-1)`, and an ensemble of N has the voters 1 to N.
pub type Id = usize;

pub const MEMBERS_MAX: usize = 7;
pub const IDS: RangeInclusive<Id> = 1..=MEMBERS_MAX;

/// What the StatefulSet asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Wanted {
    pub replicas: usize,
    pub maintenance: bool,
    /// Whether the settings define voting groups, which fix the membership.
    pub has_groups: bool,
}

impl Wanted {
    /// Whether no server should run.
    pub fn is_stopped(&self) -> bool {
        self.maintenance || self.replicas == 0
    }
}
