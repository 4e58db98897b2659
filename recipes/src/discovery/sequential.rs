//! Creates a sequential node exactly once when its name cannot contain a GUID.

use bytes::Bytes;
use tokio::sync::oneshot;
use zk_client::{Cleanup, Client, Error, Parents};

use crate::error::{RecipeError, Result};
use crate::internal::exhaustion::explain;
use crate::internal::retry::{reconnected, recover};
use crate::sequence::Sequence;

/// A node that was created. Deleted in the background when this is dropped.
pub(super) struct Created {
    /// Bound to the session that owns the node.
    client: Client,
    pub path: String,
    armed: bool,
}

impl Created {
    /// Hands responsibility for the node to the caller.
    pub fn disarm(mut self) {
        self.armed = false;
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        if self.armed {
            drop(self.client.clean_up(Cleanup::Delete { path: std::mem::take(&mut self.path), czxid: None }));
        }
    }
}

/// Creates the ephemeral node `<dir>/<id><ten digits>`. After an unknown outcome, recognises the node by its data and
/// owner. Cancel safe: dropping the future deletes the node.
pub(super) async fn create(client: &Client, dir: &str, id: &str, data: Bytes) -> Result<Created> {
    let task = Task { client: client.clone(), dir: dir.to_owned(), id: id.to_owned(), data };
    let (answer, created) = oneshot::channel();
    // A separate task cannot be cancelled between the create and its reply. If the caller has gone, dropping the
    // result deletes the node.
    tokio::spawn(async move { drop(answer.send(task.run().await)) });
    created.await.unwrap_or(Err(Error::Closed.into()))
}

struct Task {
    client: Client,
    dir: String,
    id: String,
    data: Bytes,
}

impl Task {
    async fn run(&self) -> Result<Created> {
        loop {
            self.client.connected().await?;
            let client = self.client.pinned();
            match self.in_session(&client).await {
                Ok(path) => return Ok(Created { client, path, armed: true }),
                Err(error) if error.is_session_expired() && self.client.pinned_session().is_none() => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn in_session(&self, client: &Client) -> Result<String> {
        let base = format!("{}/{}", self.dir, self.id);
        loop {
            let create = client.create(&base, self.data.clone()).ephemeral().sequential();
            match create.parents(Parents::Container).await {
                Ok(created) => match Sequence::behind(&created.path, &base) {
                    Some(sequence) if !sequence.is_exhausted() => return Ok(created.path),
                    _ => {
                        drop(client.clean_up(Cleanup::Delete { path: created.path, czxid: None }));
                        return Err(RecipeError::SequenceExhausted(self.dir.clone()));
                    }
                },
                Err(error) => {
                    let unknown = error.may_have_been_applied();
                    recover(client, explain(client, &self.dir, error).await).await?;
                    if unknown && let Some(path) = self.find(client).await? {
                        return Ok(path);
                    }
                }
            }
        }
    }

    /// Finds the node of a create whose reply was lost.
    async fn find(&self, client: &Client) -> Result<Option<String>> {
        let fresh = client.linearizable();
        loop {
            match self.find_once(&fresh).await {
                Err(error) => reconnected(client, error).await?,
                found => return Ok(found?),
            }
        }
    }

    async fn find_once(&self, client: &Client) -> zk_client::Result<Option<String>> {
        let names = match client.children(&self.dir).await {
            Err(error) if error.is_no_node() => return Ok(None),
            listed => listed?.0,
        };
        let session = client.pinned_session();
        for name in names.iter().filter(|name| is_numbered(name, &self.id)) {
            let path = format!("{}/{name}", self.dir);
            if let Some((data, stat)) = client.get(&path).optional().await?
                && data == self.data
                && session.is_some_and(|session| session.0 == stat.ephemeral_owner)
            {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

/// Whether `name` is `id` followed by a sequence number.
fn is_numbered(name: &str, id: &str) -> bool {
    name.strip_prefix(id)
        .is_some_and(|digits| digits.len() == 10 && digits.bytes().all(|b| b.is_ascii_digit()))
}
