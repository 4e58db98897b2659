//! Watches an owned node for deletion and for revocation requests.

use std::future::pending;

use futures::FutureExt;
use tokio::time::{Instant, sleep_until};
use zk_client::{EventKind, ServerCode};

use crate::error::{RecipeError, Result};
use crate::internal::owned_node::OwnedNode;
use crate::internal::retry::reconnected;
use crate::internal::trigger::{self, Trigger};

/// What Curator's `Revoker` writes into the node of a holder.
pub(crate) const REVOKE: &[u8] = b"__REVOKE__";

/// A lazily set watch. Most uncontended holds are too short to need it.
#[derive(Debug, Default)]
pub(crate) enum OwnNodeWatch {
    /// Not set.
    #[default]
    Unset,
    /// To be set at this time.
    Later(Instant),
    Set {
        /// A timer if the server is at its watch limit, or the node's ACL denies reading.
        watch: Trigger,
        /// The node contained [`REVOKE`].
        revoked: bool,
    },
}

impl OwnNodeWatch {
    /// Sets the watch once it is due. Fails with `NodeDeleted` if the node is gone. Cancel safe.
    pub async fn arm(&mut self, node: &OwnedNode) -> Result<()> {
        match self {
            OwnNodeWatch::Unset => {}
            OwnNodeWatch::Later(at) => sleep_until(*at).await,
            OwnNodeWatch::Set { .. } => return Ok(()),
        }
        *self = OwnNodeWatch::set(node).await?;
        Ok(())
    }

    /// Whether the watch is set and has not fired. Fails with `NodeDeleted` if it has reported that.
    pub fn is_quiet(&mut self, node: &OwnedNode) -> Result<bool> {
        let is_set = matches!(self, OwnNodeWatch::Set { watch: Trigger::Watch(_), .. });
        Ok(is_set && self.changed(node).now_or_never().transpose()?.is_none())
    }

    /// [Sets](OwnNodeWatch::arm) the watch once it is due, and waits for it to fire. Cancel safe.
    pub async fn changed(&mut self, node: &OwnedNode) -> Result<()> {
        self.arm(node).await?;
        let OwnNodeWatch::Set { watch, .. } = self else { return pending().await };
        let event = watch.await;
        *self = OwnNodeWatch::Unset;
        if event.kind == EventKind::Deleted { Err(RecipeError::NodeDeleted) } else { Ok(()) }
    }

    async fn set(node: &OwnedNode) -> Result<OwnNodeWatch> {
        loop {
            match trigger::get(&node.client, &node.path).await {
                Ok((data, stat, watch)) if node.is_same(&stat) => {
                    return Ok(OwnNodeWatch::Set { watch, revoked: data == REVOKE });
                }
                Ok(_) => return Err(RecipeError::NodeDeleted),
                Err(error) if error.is_no_node() => return Err(RecipeError::NodeDeleted),
                Err(error) if error.code() == Some(ServerCode::NO_AUTH) => {
                    if node.is_missing_from_session().await {
                        return Err(RecipeError::NodeDeleted);
                    }
                    return Ok(OwnNodeWatch::Set { watch: Trigger::timer(), revoked: false });
                }
                Err(error) => reconnected(&node.client, error).await?,
            }
        }
    }
}
