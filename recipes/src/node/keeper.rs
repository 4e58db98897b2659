//! The task of a [`PersistentNode`](super::PersistentNode), which reconciles the node with its desired state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;
use zk_client::{
    Cleanup, Client, Error, Mode, OneShot, Parents, ServerCode, SessionId, SessionState, SessionStates, Stat,
};

use super::{Desired, NodeStatus, PersistentNodeBuilder, PersistentNodeMode, PersistentNodeState, Stop};
use crate::error::{RecipeError, Result};
use crate::internal::exhaustion::explain;
use crate::internal::limits::check_size;
use crate::internal::retry::{is_permanent, waits};

pub(super) struct Keeper {
    client: Client,
    /// Where to create the node first.
    base: String,
    mode: PersistentNodeMode,
    parents: Parents,
    takeover: bool,
    desired: watch::Receiver<Desired>,
    publish: watch::Sender<NodeStatus>,
    /// The full name, once it is certain; the node is created again under it.
    path: Option<Arc<str>>,
    /// The session that owns the node, and this client's earlier sessions.
    session: SessionId,
    past: Vec<SessionId>,
    /// Transaction that created the node.
    czxid: Option<i64>,
    /// A create was sent: there may be a node.
    tried: bool,
    /// The latest revision that the server accepted.
    written: u64,
    taken: Option<Bytes>,
    /// Latest revision that was refused.
    refused: u64,
}

impl Keeper {
    pub fn new(
        builder: PersistentNodeBuilder,
        desired: watch::Receiver<Desired>,
        publish: watch::Sender<NodeStatus>,
    ) -> Self {
        let PersistentNodeBuilder { client, path, mode, protected, parents, takeover, .. } = builder;
        let certain: Option<String> = match (mode, protected, path.rsplit_once('/')) {
            (PersistentNodeMode::EphemeralSequential, ..) => None,
            (_, true, Some((dir, name))) => Some(format!("{dir}/_c_{}-{name}", client.guid())),
            _ => Some(path.clone()),
        };
        Keeper {
            client,
            base: path,
            mode,
            parents,
            takeover,
            desired,
            publish,
            path: certain.map(Arc::from),
            session: SessionId::NONE,
            past: Vec::new(),
            czxid: None,
            tried: false,
            written: 0,
            taken: None,
            refused: 0,
        }
    }

    pub async fn run(mut self, mut stopped: watch::Receiver<Stop>) {
        let expiry = report_expiry(self.mode, self.client.states(), self.publish.clone());
        let stop = tokio::select! {
            stop = stopped.wait_for(|stop| *stop != Stop::No) => stop.map_or(Stop::Retire, |stop| *stop),
            () = self.keep_alive() => Stop::No,
            never = expiry => match never {},
        };
        match stop {
            Stop::No => {}
            Stop::Leave(czxid) if self.czxid == Some(czxid) => {}
            Stop::Leave(_) | Stop::Retire => self.retire().await,
        }
        self.publish(PersistentNodeState::Closed);
    }

    /// Keeps the node alive until the client ends.
    async fn keep_alive(&mut self) {
        let mut states = self.client.states();
        let mut waits = waits();
        loop {
            let error = match self.reconcile().await {
                Ok(watch) => {
                    waits = self::waits();
                    tokio::select! {
                        _ = watch.fired() => {}
                        _ = self.desired.changed() => {}
                        () = next_connection(&mut states) => {}
                    }
                    continue;
                }
                Err(error) => error,
            };
            match &error {
                RecipeError::Client(Error::Closed | Error::AuthFailed(_) | Error::HistoryReset(_)) => return,
                RecipeError::Client(Error::SessionExpired(_)) if self.client.pinned_session().is_some() => {
                    return;
                }
                RecipeError::Client(Error::ConnectionLoss { .. } | Error::SessionExpired(_)) => {
                    if self.client.connected().await.is_err() {
                        return;
                    }
                    continue;
                }
                RecipeError::Client(client) if client.is_retryable() => {}
                _ if self.reject_data(&error) => continue,
                _ => self.publish(PersistentNodeState::Refused(error.clone())),
            }
            if matches!(&error, RecipeError::Client(error) if is_permanent(error)) {
                // Only new data can change the outcome.
                tokio::select! {
                    Ok(()) = self.desired.changed() => continue,
                    _ = states.wait_for(|_| false) => return,
                }
            }
            tracing::debug!(path = %self.base, %error, "failed to maintain a persistent node; retrying");
            tokio::select! {
                () = sleep(waits.next().unwrap_or(Duration::from_secs(5))) => {}
                _ = self.desired.changed() => {}
            }
        }
    }

    /// Discards the latest data after a rejection and notifies its writers. Returns whether there is earlier
    /// data to fall back to.
    fn reject_data(&mut self, error: &RecipeError) -> bool {
        // A read-only server rejects every write, regardless of the data.
        if matches!(error, RecipeError::Client(error) if error.code() == Some(ServerCode::NOT_READ_ONLY)) {
            return false;
        }
        let latest = self.desired.borrow().revision;
        let was_tried = !self.desired.has_changed().unwrap_or(false);
        if !was_tried || latest <= self.written.max(self.refused) {
            return false;
        }
        self.refused = latest;
        self.publish.send_modify(|status| status.refused = Some((latest, error.clone())));
        self.taken.is_some()
    }

    /// The latest data that has not been rejected.
    fn wanted(&mut self) -> Desired {
        let latest = self.desired.borrow_and_update().clone();
        match &self.taken {
            Some(data) if latest.revision == self.refused => {
                Desired { data: data.clone(), revision: self.written }
            }
            _ => latest,
        }
    }

    /// Records that the server accepted this data.
    fn record_written(&mut self, Desired { data, revision }: Desired) {
        (self.written, self.taken) = (revision, Some(data));
    }

    /// Brings the node to its desired state and returns a watch on it.
    async fn reconcile(&mut self) -> Result<OneShot> {
        let session = self.client.connected().await?;
        let client = self.bind(session);
        loop {
            let Some(path) = self.path.clone() else {
                self.create_first(&client).await?;
                continue;
            };
            match client.get(&path).watched().await {
                Ok((data, stat, watch)) if self.is_ours(&stat) => {
                    self.czxid = Some(stat.czxid);
                    if !self.write(&client, &path, &data, &stat).await? {
                        continue;
                    }
                    // Take over only once, or two instances would keep replacing each other.
                    self.takeover = false;
                    self.publish(PersistentNodeState::Present { path, czxid: stat.czxid });
                    return Ok(watch);
                }
                Ok((_, stat, watch)) => {
                    let owner = SessionId(stat.ephemeral_owner);
                    if self.past.contains(&owner) {
                        // The node belongs to our expired session; this server has not deleted it yet.
                        self.publish(PersistentNodeState::Absent);
                        return Ok(watch);
                    }
                    if !self.takeover {
                        self.publish(PersistentNodeState::Taken { owner });
                        return Ok(watch);
                    }
                    self.replace(&client, &path, stat.version).await?;
                }
                Err(error) if error.is_no_node() => self.create(&client, &path).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the handle for one pass, pinned to the session if the node is ephemeral.
    fn bind(&mut self, session: SessionId) -> Client {
        if self.mode == PersistentNodeMode::Persistent {
            return self.client.clone();
        }
        let client = self.client.pinned();
        let session = client.pinned_session().unwrap_or(session);
        if session != self.session {
            if self.session != SessionId::NONE {
                self.past.push(self.session);
            }
            self.session = session;
            self.czxid = None;
            self.publish(PersistentNodeState::Absent);
        }
        client
    }

    fn is_ours(&self, stat: &Stat) -> bool {
        match self.mode {
            PersistentNodeMode::Persistent => stat.ephemeral_owner == 0,
            _ => stat.ephemeral_owner == self.session.0,
        }
    }

    /// Creates the sequential node for the first time. Cancel safe.
    async fn create_first(&mut self, client: &Client) -> Result<()> {
        let wanted = self.wanted();
        client.gate("node.create").await;
        let create = client.create(&self.base, wanted.data.clone()).ephemeral().sequential();
        let created = match create.parents(self.parents).protected().await {
            Ok(created) => created,
            Err(error) => {
                let dir = self.base.rsplit_once('/').map_or("/", |(dir, _)| dir);
                return Err(explain(client, dir, error).await);
            }
        };
        self.path = Some(created.path.into());
        self.czxid = Some(created.stat.czxid);
        self.record_written(wanted);
        Ok(())
    }

    async fn create(&mut self, client: &Client, path: &str) -> Result<()> {
        self.publish(PersistentNodeState::Absent);
        let wanted = self.wanted();
        client.gate("node.create").await;
        self.tried = true;
        self.czxid = None;
        match client.create(path, wanted.data.clone()).mode(self.create_mode()).parents(self.parents).await {
            Ok(created) => {
                self.czxid = Some(created.stat.czxid);
                self.record_written(wanted);
                client.gate("node.created").await;
                Ok(())
            }
            // The next read determines its owner.
            Err(error) if error.is_node_exists() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Atomically replaces another session's node, if it still has `version`.
    async fn replace(&mut self, client: &Client, path: &str, version: i32) -> Result<()> {
        let wanted = self.wanted();
        self.tried = true;
        self.czxid = None;
        let replace = client.multi().delete(path, Some(version));
        match replace.create(path, wanted.data.clone(), self.create_mode()).commit().await {
            Ok(_) => {
                self.record_written(wanted);
                Ok(())
            }
            Err(error) if error.is_no_node() || error.is_bad_version() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn create_mode(&self) -> Mode {
        match self.mode {
            PersistentNodeMode::Persistent => Mode::Persistent,
            _ => Mode::Ephemeral,
        }
    }

    /// Writes the data if it was not written yet. `false` when the node has changed meanwhile.
    async fn write(&mut self, client: &Client, path: &str, data: &[u8], stat: &Stat) -> Result<bool> {
        let wanted = self.wanted();
        if wanted.revision > self.written {
            if wanted.data != data {
                let create = client.multi().create(path, "", self.create_mode());
                check_size(client, path, wanted.data.len(), &create, 1, "the node must be re-creatable")?;
                client.gate("node.write").await;
                match client.set(path, wanted.data.clone()).version(stat.version).await {
                    Ok(_) => {}
                    Err(error) if error.is_no_node() || error.is_bad_version() => return Ok(false),
                    Err(error) => return Err(error.into()),
                }
            }
            self.record_written(wanted);
        }
        Ok(true)
    }

    /// Deletes our node, if it exists.
    async fn retire(&mut self) {
        let Some(path) = self.path.clone() else { return };
        if !self.tried && self.czxid.is_none() {
            return;
        }
        let mut waits = waits();
        loop {
            match self.retire_once(&path).await {
                Ok(()) => return,
                Err(error) if error.is_retryable() || self.outlives(&error) => {
                    if self.outlives(&error) && self.client.connected().await.is_err() {
                        return;
                    }
                    sleep(waits.next().unwrap_or(Duration::from_secs(5))).await;
                }
                Err(error) if error.is_session_fatal() => return,
                Err(error) => {
                    tracing::error!(%path, %error, "failed to delete a persistent node");
                    return self.publish.send_modify(|status| status.undeleted = Some(error));
                }
            }
        }
    }

    /// Whether the node survives this session expiry and must be deleted in the next session.
    fn outlives(&self, error: &Error) -> bool {
        let next_session =
            matches!(error, Error::SessionExpired(_)) && self.client.pinned_session().is_none();
        next_session && self.mode == PersistentNodeMode::Persistent
    }

    async fn retire_once(&self, path: &str) -> Result<(), Error> {
        if self.mode == PersistentNodeMode::Persistent {
            return self.retire_persistent(path).await;
        }
        if self.client.session_id() != self.session {
            return Ok(());
        }
        // A create may be in flight. This read is ordered after it.
        let client = self.client.pinned();
        let czxid = match self.czxid {
            Some(czxid) => czxid,
            None => {
                client.connected().await?;
                match client.linearizable().exists(path).await? {
                    Some(stat) if stat.ephemeral_owner == self.session.0 => stat.czxid,
                    _ => return Ok(()),
                }
            }
        };
        // The name may be reused, so check the czxid.
        client.clean_up(Cleanup::Delete { path: path.to_owned(), czxid: Some(czxid) }).await
    }

    async fn retire_persistent(&self, path: &str) -> Result<(), Error> {
        loop {
            self.client.connected().await?;
            let Some((data, stat)) = self.client.linearizable().get(path).optional().await? else {
                return Ok(());
            };
            let is_ours = match self.czxid {
                Some(czxid) => stat.czxid == czxid,
                // The create's reply was lost. Assume that an unmodified node with our data is ours.
                None => {
                    let looks_ours = data == self.desired.borrow().data || Some(&data) == self.taken.as_ref();
                    stat.czxid == stat.mzxid && looks_ours
                }
            };
            if !is_ours {
                return Ok(());
            }
            match self.client.delete(path).version(stat.version).if_exists().await {
                Err(error) if error.is_bad_version() => {}
                deleted => return deleted,
            }
        }
    }

    fn publish(&self, state: PersistentNodeState) {
        self.publish.send_if_modified(|status| {
            let same = match (&status.state, &state) {
                (
                    PersistentNodeState::Present { czxid: a, .. },
                    PersistentNodeState::Present { czxid: b, .. },
                ) => a == b,
                (PersistentNodeState::Taken { owner: a }, PersistentNodeState::Taken { owner: b }) => a == b,
                (PersistentNodeState::Absent, PersistentNodeState::Absent) => true,
                _ => false,
            } && status.written == self.written;
            (status.state, status.written) = (state, self.written);
            !same
        });
    }
}

/// Marks an ephemeral node as absent once its session may have expired, even if no server is reachable.
async fn report_expiry(
    mode: PersistentNodeMode,
    mut states: SessionStates,
    publish: watch::Sender<NodeStatus>,
) -> std::convert::Infallible {
    while mode != PersistentNodeMode::Persistent
        && let Some(state) = states.changed().await
    {
        if matches!(state, SessionState::Expired { .. } | SessionState::Connecting) {
            publish.send_if_modified(|status| {
                let was_present = matches!(status.state, PersistentNodeState::Present { .. });
                if was_present {
                    status.state = PersistentNodeState::Absent;
                }
                was_present
            });
        }
    }
    std::future::pending().await
}

/// Waits for a reconnect or for client termination.
pub(super) async fn next_connection(states: &mut SessionStates) {
    while let Some(state) = states.changed().await {
        if matches!(state, SessionState::Connected { .. } | SessionState::Closed | SessionState::AuthFailed) {
            return;
        }
    }
}
