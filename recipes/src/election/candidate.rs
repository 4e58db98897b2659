//! The identity and options with which a process takes part in a [`LeaderElection`](crate::LeaderElection).

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use zk_client::Client;

use crate::error::Result;
use crate::internal::wait_queue::{Joined, WaitQueue};
use crate::lock::{Participant, participants};

/// When a participant rejoins the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Requeue {
    /// Never: [`run`](crate::LeaderElection::run) ends with the first term.
    #[default]
    Never,
    /// When leadership was lost or resigned; `run` ends when the work does.
    OnLoss,
    /// After each term; what the work returns is dropped, and `run` ends only with an error.
    Always,
}

/// A candidate's warm-up callback.
#[derive(Clone)]
pub(super) struct WarmUp(pub Arc<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>);

impl fmt::Debug for WarmUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WarmUp")
    }
}

/// One process's view of an election, shared by the election loop and its terms.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub client: Client,
    pub queue: WaitQueue,
    pub id: String,
    pub requeue: Requeue,
    pub warm_up: Option<WarmUp>,
}

impl Candidate {
    /// Creates this candidate's node at the end of the queue.
    pub async fn join(&self) -> Result<Joined> {
        self.queue.join(&self.client, &self.client.guid(), &self.id.clone().into()).await
    }

    /// Like [`join`](Candidate::join), for a candidate that has a node already. Returns `None` if the sequence numbers are
    /// exhausted, because it then has to leave first.
    pub async fn join_again(&self) -> Result<Option<Joined>> {
        self.queue.try_join(&self.client, &self.client.guid(), &self.id.clone().into()).await
    }

    pub async fn participants(&self) -> Result<Vec<Participant>> {
        participants(&self.client, &self.queue).await
    }
}
