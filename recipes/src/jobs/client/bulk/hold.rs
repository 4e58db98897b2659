//! Keeps the master from acting on a bulk action that is only partly done.

use zk_client::{Client, Mode, Result};

use crate::internal::retry::is_conflict;
use crate::jobs::store::{HOLD, SETTINGS, Store, is_node_error, is_out_of_space, retrying};

/// An ephemeral child of the settings. The master waits while there is one. It is deleted when dropped.
#[derive(Default)]
pub(crate) struct Hold {
    node: Option<(Client, String)>,
    /// This client lacks the permissions.
    is_forbidden: bool,
}

impl Hold {
    /// Creates the node, unless it exists or the server refuses it. Returns whether it has.
    pub async fn take(&mut self, store: &Store) -> Result<bool> {
        while self.node.is_none() && !self.is_forbidden {
            store.client.connected().await?;
            match Self::create(&store.with_client(store.client.pinned())).await {
                Ok(hold) => {
                    *self = hold;
                    return Ok(true);
                }
                Err(error) if is_conflict(&error) || store.is_transient(&error) => {}
                // No job can start either, until the action has made room.
                Err(error) if is_out_of_space(&error) => break,
                Err(error) if is_node_error(&error) => {
                    tracing::warn!(queue = store.name(), %error, "jobs may start during a bulk action");
                    self.is_forbidden = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn create(store: &Store) -> Result<Self> {
        let (settings, path) = (store.path(&[SETTINGS]), store.path(&[SETTINGS, &store.with_nonce(HOLD)]));
        store.ensure(&[SETTINGS]).await?;
        let (data, stat) = retrying!(store, store.client.get(&settings))?;
        let hold = Hold { node: Some((store.client.clone(), path.clone())), is_forbidden: false };
        // The new version fails every write that the master has decided without knowing of the hold.
        let multi = store.client.multi().set(&settings, data, Some(stat.version));
        // A hold that this client may not delete would stop the queue.
        let multi = multi.create(&path, "", Mode::Ephemeral).delete(&path, None);
        multi.create(&path, "", Mode::Ephemeral).commit().await.map(|_| hold)
    }

    pub fn path(&self) -> Option<&str> {
        self.node.as_ref().map(|(_, path)| path.as_str())
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some((client, path)) = &self.node {
            drop(client.delete(path).in_background());
        }
    }
}
