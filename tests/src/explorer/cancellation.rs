//! Cancellation injection for the recipe explorer.
//!
//! An application can drop a future at any await point. To test that recipes are cancel safe, actors run their
//! operations through a [`Cancellation`], which drops the future at a random point, or at that of a sweep.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::timeout;

use super::env::{Env, Phase};

/// The randomly chosen point at which an operation's future is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Never,
    /// After this much virtual time.
    After(Duration),
    /// Once it has returned `Pending` this many times.
    AtPoll(u32),
}

impl Trigger {
    fn random(rng: &mut Rng, probability: f64) -> Trigger {
        if rng.f64() >= probability {
            return Trigger::Never;
        }
        match rng.u8(0..3) {
            0 => Trigger::After(Duration::from_millis(rng.u64(0..50))),
            1 => Trigger::After(Duration::from_millis(rng.u64(0..5000))),
            // Most operations finish within a few polls. The rest of the range reaches the end of long and retried ones.
            _ => Trigger::AtPoll(rng.u32(1..12) + if rng.u8(0..4) == 0 { rng.u32(0..48) } else { 0 }),
        }
    }
}

/// Decides whether and where one operation's future is dropped.
#[derive(Clone)]
pub struct Cancellation {
    trigger: Trigger,
    env: Rc<Env>,
}

impl fmt::Debug for Cancellation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.trigger.fmt(f)
    }
}

impl Cancellation {
    /// Draws a cancellation point with the plan's probability. Nothing is cancelled after the faults have stopped.
    pub(super) fn draw(env: &Rc<Env>, rng: &mut Rng) -> Cancellation {
        let trigger = match env.phase() {
            Phase::Faulty => Trigger::random(rng, env.plan.faults.cancel),
            Phase::Healthy | Phase::Finishing => Trigger::Never,
        };
        Cancellation { trigger, env: env.clone() }
    }

    /// Runs `operation` up to the cancellation point. Returns `None` if it was cancelled.
    pub async fn apply<F: Future>(self, operation: F) -> Option<F::Output> {
        let Cancellation { trigger, env } = self;
        let mut operation = pin!(operation);
        let mut polls = 0;
        let counted = poll_fn(|cx| {
            if let Poll::Ready(output) = operation.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            polls += 1;
            let drops = env.points.drops(&env.plan, env.phase()) || trigger == Trigger::AtPoll(polls);
            if drops { Poll::Ready(None) } else { Poll::Pending }
        });
        match trigger {
            Trigger::After(delay) => timeout(delay, counted).await.ok().flatten(),
            Trigger::Never | Trigger::AtPoll(_) => counted.await,
        }
    }
}
