//! When a member may stop, once Kubernetes has asked it to.
//!
//! Kubernetes deletes all surplus pods at once, and a disruption budget covers only evictions. So the member itself has the last
//! word, whoever has deleted its pod.

use std::time::Duration;

use super::ensemble::Ensemble;
use super::state::{Key, STOPPING, State, Update};
use super::wait::Wait;
use super::{Id, Wanted};

/// How long a server that does not serve counts as taking part in an election.
const ELECTION: Duration = Duration::from_secs(30);
/// How long a tool may take to replace the role. After that, it counts as uninstalled.
const ROLE_CHANGE: Duration = Duration::from_secs(15);

pub enum Cluster<'a> {
    Known(&'a State, Wanted),
    Unreachable,
    /// The API has refused this pod's account for so long.
    Refused(Duration),
    /// The namespace, or the StatefulSet with its pods, has been deleted.
    Uninstalled,
}

pub struct View<'a> {
    pub id: Id,
    pub cluster: Cluster<'a>,
    pub ensemble: &'a Ensemble,
    pub has_history: bool,
    /// The time since the request to stop, or since the server last served if that is shorter.
    pub down_for: Duration,
}

#[derive(Debug)]
pub enum Step {
    /// Stop if this update, if any, succeeds.
    Stop(Option<Update>),
    Wait(Wait),
}

pub fn decide(&View { id, ref cluster, ensemble, has_history, down_for }: &View<'_>) -> Step {
    let is_out = !ensemble.serves(id) && (down_for >= ELECTION || !has_history);
    let (state, wanted) = match *cluster {
        Cluster::Known(state, wanted) if !wanted.is_stopped() => (state, wanted),
        Cluster::Refused(time) if time < ROLE_CHANGE => return Step::Wait(Wait::Api),
        Cluster::Unreachable if !is_out => return Step::Wait(Wait::Api),
        _ => return Step::Stop(None),
    };
    // The current membership, and the one that the operator may be changing to.
    let sizes =
        ensemble.leader().map(|leader| [leader.voters, state.size(Key::NextSize).unwrap_or(leader.voters)]);
    let holds_for_both =
        |test: &dyn Fn(usize) -> bool| sizes.is_some_and(|sizes| sizes.into_iter().all(test));
    if id > wanted.replicas && has_history && !holds_for_both(&|voters| id > voters) {
        // This pod will not return, so it stays as long as it may be a voter.
        return Step::Wait(Wait::Removal);
    } else if !is_out && !holds_for_both(&|voters| ensemble.can_spare(id, voters, wanted, state)) {
        return Step::Wait(Wait::Needed);
    }
    Step::Stop(state.update([(Key::Credentials(id), Some(STOPPING))]))
}
