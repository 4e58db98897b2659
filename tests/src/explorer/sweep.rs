//! Sweeps: every await point and every reply of a run fails once, in a run of its own.
//!
//! A run counts its *points*: each time that a cancellable operation is suspended, and each request. A sweep repeats
//! the run once for each point, and drops that operation there, or loses that request's reply. The runs are
//! identical up to the point, so none is left out.

use std::cell::Cell;

use super::env::Phase;
use super::{Plan, run};
use crate::sim::Tracing;

/// The one fault that a run of a sweep adds to its plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// No fault. The run only counts its points.
    Count,
    /// The operation is dropped at this suspension, counted over all operations.
    Suspension(u64),
    /// This request is applied, and its connection breaks before the reply.
    Reply(u64),
}

/// Counts the points of a run while faults are injected.
#[derive(Debug, Clone, Default)]
pub(super) struct Points {
    suspensions: Cell<u64>,
    replies: Cell<u64>,
}

impl Points {
    /// Counts a suspension, and returns whether the plan drops the operation there.
    pub(super) fn drops(&self, plan: &Plan, phase: Phase) -> bool {
        phase == Phase::Faulty && plan.point == Some(Point::Suspension(next(&self.suspensions)))
    }

    /// Counts a request, and returns whether the plan loses its reply.
    pub(super) fn loses_reply(&self, plan: &Plan, phase: Phase) -> bool {
        phase == Phase::Faulty && plan.point == Some(Point::Reply(next(&self.replies)))
    }
}

fn next(counter: &Cell<u64>) -> u64 {
    counter.replace(counter.get() + 1)
}

/// Runs the plan to count its points, and returns a plan for each of them.
pub fn sweep_plans(plan: &Plan) -> Vec<Plan> {
    let at = |point| Plan { point: Some(point), ..plan.clone() };
    let Points { suspensions, replies } = run(at(Point::Count), Tracing::Off).points;
    let suspensions = (0..suspensions.get()).map(Point::Suspension);
    suspensions.chain((0..replies.get()).map(Point::Reply)).map(at).collect()
}
