//! The interface-level registration of one URL.

use zk_client::{Client, Mode, Parents};

use super::Url;
use crate::error::Result;
use crate::internal::departure::withdrawn;
use crate::internal::retry::reconnected;
use crate::node::PersistentNode;

/// A registered URL, from [`Registry::register`](super::Registry::register).
///
/// Dropping it unregisters a dynamic URL in the background. A URL with `dynamic=false` remains.
#[derive(Debug)]
#[must_use = "a dynamic URL is unregistered when this is dropped"]
pub struct Registration {
    client: Client,
    url: Url,
    path: String,
    node: Option<PersistentNode>,
}

impl Registration {
    pub(super) async fn start(client: &Client, url: &Url, path: String, data: String) -> Result<Self> {
        let node = if url.flag("dynamic", true) {
            let node = PersistentNode::builder(client, &path, data).parents(Parents::Persistent).takeover();
            Some(node.start().await?)
        } else {
            put(client, &path, data).await?;
            None
        };
        Ok(Registration { client: client.clone(), url: url.clone(), path, node })
    }

    /// The URL.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Whether the URL is known to be registered. `false` without a session, and while another process owns a node of
    /// the same name.
    pub fn is_registered(&self) -> bool {
        self.node.as_ref().is_none_or(|node| node.path().is_some())
    }

    /// The path of the URL's node.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Deletes the node and waits for the deletion. A dynamic URL is never registered again, even if this future is
    /// dropped.
    ///
    /// Fails with [`Timeout`](crate::RecipeError::Timeout) after 10 s, or once the session may have expired. A shutdown should
    /// then go on.
    pub async fn unregister(self) -> Result<()> {
        withdrawn(&self.client.clone(), self.withdraw()).await
    }

    /// Like [`unregister`](Self::unregister), but waits for a server however long that takes.
    pub(crate) async fn withdraw(self) -> Result<()> {
        match self.node {
            Some(node) => node.delete().await,
            None => Ok(self.client.delete(&self.path).if_exists().idempotent().await?),
        }
    }
}

/// Creates a persistent node, replacing an ephemeral one. An existing persistent node is left unchanged, because its
/// name is the whole URL.
async fn put(client: &Client, path: &str, data: String) -> Result<()> {
    loop {
        let created = client.create(path, data.clone()).parents(Parents::Persistent).await;
        let error = match created {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        if !error.is_node_exists() {
            reconnected(client, error).await?;
            continue;
        }
        match client.exists(path).await {
            Ok(Some(stat)) if stat.ephemeral_owner == 0 => return Ok(()),
            Ok(Some(stat)) => {
                let swap = client.multi().delete(path, Some(stat.version));
                match swap.create(path, data.clone(), Mode::Persistent).await {
                    Ok(_) => return Ok(()),
                    Err(error) if error.is_no_node() || error.is_bad_version() => {}
                    Err(error) => reconnected(client, error).await?,
                }
            }
            Ok(None) => {}
            Err(error) => reconnected(client, error).await?,
        }
    }
}
