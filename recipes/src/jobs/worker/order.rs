//! Lets waits return in the order of their recorded ends, so that a `select!` has the same winner in every attempt.

use super::flow::{Flow, State};

/// The rank of a wait whose end is recorded is that record's position. These come after all of those: a wait for something that has
/// come, and then one whose time is up, which may have been later.
pub(super) const ARRIVED: usize = usize::MAX - 1;
pub(super) const EXPIRED: usize = usize::MAX;

/// A wait, from its first poll until it returns or parks. In each round, the lowest rank returns. The others enter the next round
/// only if they are polled again, so a loser that is kept but not awaited holds up nothing.
pub(super) struct Contender<'a> {
    flow: &'a Flow,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Reading,
    Entered { round: u64, rank: usize },
    Won,
}

impl<'a> Contender<'a> {
    pub fn new(flow: &'a Flow) -> Self {
        flow.state().order.unknown += 1;
        Contender { flow, stage: Stage::Reading }
    }

    /// Waits until this one may return.
    pub async fn win(&mut self, rank: usize) {
        let flow = self.flow;
        while !matches!(self.stage, Stage::Won) {
            let round = {
                let order = &mut flow.state().order;
                *order.ranks.entry(rank).or_default() += 1;
                order.round
            };
            drop(std::mem::replace(self, Contender { flow, stage: Stage::Entered { round, rank } }));
            // The other branches must have been polled once.
            tokio::task::yield_now().await;
            let is_first = |State { order, .. }: &State| {
                order.round == round
                    && order.unknown == 0
                    && !order.has_winner
                    && order.ranks.keys().next() == Some(&rank)
            };
            flow.wait_until(|state| state.order.round != round || is_first(state)).await;
            let mut state = flow.state();
            if is_first(&state) {
                (state.order.has_winner, self.stage) = (true, Stage::Won);
            }
        }
    }
}

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        let order = &mut self.flow.state().order;
        match self.stage {
            Stage::Reading => order.unknown -= 1,
            Stage::Entered { round, .. } if round != order.round => return,
            Stage::Entered { rank, .. } => {
                let others = order.ranks.remove(&rank).expect("it has entered this round") - 1;
                order.ranks.extend((others > 0).then_some((rank, others)));
            }
            Stage::Won => {
                (order.has_winner, order.ranks, order.round) = (false, Default::default(), order.round + 1)
            }
        }
        if order.unknown == 0 {
            self.flow.notify();
        }
    }
}
