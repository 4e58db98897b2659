//! Tells the master and clients that outcomes wait for space on the server, or that the worker was asked to stop.

use tokio::sync::Mutex;
use zk_client::Result;

use crate::jobs::format::worker::WorkerCondition;
use crate::jobs::store::{Store, or_default, retrying};

pub(crate) struct Condition {
    /// The worker's directory.
    path: String,
    /// It is locked while the node is written, so that the last write is the true one.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting_outcomes: usize,
    is_stopped: bool,
}

impl State {
    fn condition(&self) -> WorkerCondition {
        WorkerCondition { out_of_space: self.waiting_outcomes > 0, stopped: self.is_stopped }
    }
}

impl Condition {
    pub fn new(path: String) -> Self {
        Condition { path, state: Mutex::default() }
    }

    /// Notes that an outcome has begun or ceased to wait.
    pub async fn note_outcome(&self, store: &Store, is_waiting: bool) -> Result<()> {
        let count = |state: &mut State| match is_waiting {
            true => state.waiting_outcomes += 1,
            false => state.waiting_outcomes -= 1,
        };
        self.change(store, count).await
    }

    pub async fn note_stop(&self, store: &Store) -> Result<()> {
        self.change(store, |state| state.is_stopped = true).await
    }

    async fn change(&self, store: &Store, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.state.lock().await;
        let before = state.condition();
        change(&mut state);
        if state.condition() != before {
            let data = state.condition().encode();
            or_default(retrying!(store, store.client.set(&self.path, data.clone())).map(drop))?;
        }
        Ok(())
    }
}
