//! Tells the master and clients that outcomes wait for space on the server.

use tokio::sync::Mutex;
use zk_client::Result;

use crate::jobs::format::worker::WorkerCondition;
use crate::jobs::store::{Store, or_default, retrying};

pub(crate) struct Shortage {
    /// The worker's directory.
    path: String,
    /// The number of waiting outcomes. It is locked while the node is written, so that the last write is the true one.
    waiting: Mutex<usize>,
}

impl Shortage {
    pub fn new(path: String) -> Self {
        Shortage { path, waiting: Mutex::new(0) }
    }

    /// Notes that an outcome has begun or ceased to wait.
    pub async fn note(&self, store: &Store, is_waiting: bool) -> Result<()> {
        let mut waiting = self.waiting.lock().await;
        let was_short = *waiting > 0;
        *waiting = if is_waiting { *waiting + 1 } else { *waiting - 1 };
        if was_short != (*waiting > 0) {
            let data = WorkerCondition { out_of_space: !was_short }.encode();
            or_default(retrying!(store, store.client.set(&self.path, data.clone())).map(drop))?;
        }
        Ok(())
    }
}
