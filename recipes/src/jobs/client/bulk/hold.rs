//! Keeps the master from acting on a bulk action that is only partly done.

use zk_client::{Client, Mode, Result};

use crate::internal::retry::is_conflict;
use crate::jobs::store::{HOLD, SETTINGS, Store, is_node_error, retrying};

/// An ephemeral child of the settings. The master waits while there is one. It is deleted when dropped.
pub(super) struct Hold {
    client: Client,
    path: String,
}

impl Hold {
    /// Returns `None` if the server refuses the node, for lack of space or permission.
    pub async fn take(store: &Store) -> Result<Option<Self>> {
        loop {
            store.client.connected().await?;
            match Self::create(&store.with_client(store.client.pinned())).await {
                Err(error) if is_conflict(&error) || store.is_transient(&error) => {}
                Err(error) if is_node_error(&error) => {
                    tracing::warn!(queue = store.name(), %error, "jobs may start during a bulk action");
                    return Ok(None);
                }
                result => return result.map(Some),
            }
        }
    }

    async fn create(store: &Store) -> Result<Self> {
        let settings = store.path(&[SETTINGS]);
        store.ensure(&[SETTINGS]).await?;
        let (data, stat) = retrying!(store, store.client.get(&settings))?;
        let hold =
            Hold { client: store.client.clone(), path: store.path(&[SETTINGS, &store.with_nonce(HOLD)]) };
        // The new version fails every assignment that the master has decided without knowing of the hold.
        let multi = store.client.multi().set(&settings, data, Some(stat.version));
        multi.create(&hold.path, "", Mode::Ephemeral).commit().await.map(|_| hold)
    }

    pub fn path(&self) -> &str {
        &self.path
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        drop(self.client.delete(&self.path).in_background());
    }
}
