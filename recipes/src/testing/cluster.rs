//! An in-process ensemble for tests.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zk_client::{Client, ConnectBuilder, SessionId};
use zk_server::{Ensemble, EnsembleBuilder, Server, StartError};

use super::proxy::FaultProxy;
use crate::internal::deadline::deadline_after;

/// Interval for polling the servers' state.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An in-process ensemble on free loopback ports. Each server's data is in memory and survives a
/// [`restart`](TestCluster::restart). Dropping the cluster stops the servers.
///
/// ```
/// use zk_client::{Client, RetryPolicy};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut cluster = zk_recipes::testing::TestCluster::start(3)?;
/// let zk = cluster.client().await?;
/// zk.create("/config", "1").await?;
///
/// cluster.kill(cluster.leader().expect("started with a leader"));
/// // The connection is lost: this read is repeated until there is a new one.
/// let read = |zk: Client| async move { zk.get("/config").await };
/// assert_eq!(zk.retry(&RetryPolicy::default(), read).await?.0, "1");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TestCluster {
    ensemble: Ensemble,
}

impl TestCluster {
    /// Starts `servers` voters and waits until they serve. The tick is 200 ms, and session timeouts range
    /// from 0.4 s to 60 s.
    ///
    /// # Errors
    /// On [`StartError`], no server is left running.
    pub fn start(servers: usize) -> Result<Self, StartError> {
        // Allow sessions long enough to survive a busy machine.
        Self::with(Ensemble::builder().voters(servers).setting("maxSessionTimeout", "60000"))
    }

    /// Starts an ensemble with options: observers, another tick, settings of a `zoo.cfg`, a data directory.
    ///
    /// ```
    /// use std::time::Duration;
    /// use zk_recipes::testing::{Ensemble, TestCluster};
    ///
    /// let slow = Ensemble::builder().voters(3).observers(1).tick_time(Duration::from_secs(1));
    /// let cluster = TestCluster::with(slow)?;
    /// # Ok::<(), zk_recipes::testing::StartError>(())
    /// ```
    ///
    /// # Errors
    /// [`StartError`]; nothing keeps running then.
    pub fn with(ensemble: EnsembleBuilder) -> Result<Self, StartError> {
        Ok(TestCluster { ensemble: ensemble.start()? })
    }

    /// Returns a client builder for all the servers.
    pub fn client(&self) -> ConnectBuilder {
        Client::connect(&self.connect_string())
    }

    /// The connect string, including killed servers.
    pub fn connect_string(&self) -> String {
        self.ensemble.connect_string()
    }

    /// The server at `index`, if it is running.
    pub fn server(&self, index: usize) -> Option<&Server> {
        self.ensemble.server(index)
    }

    /// Index of the server that leads, if one does at the moment.
    pub fn leader(&self) -> Option<usize> {
        self.ensemble.leader()
    }

    /// Waits until every server that runs serves clients, at most for `within`. Returns whether they do. Cancel safe.
    pub async fn serving(&self, within: Duration) -> bool {
        let deadline = deadline_after(within);
        while !self.ensemble.all_serve() {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// A fault proxy in front of one server.
    ///
    /// # Errors
    /// See [`FaultProxy::start`]; `NotFound` if the server does not run.
    pub async fn proxy(&self, index: usize) -> io::Result<FaultProxy> {
        let server = self.server(index).ok_or(io::ErrorKind::NotFound)?;
        FaultProxy::start((Ipv4Addr::LOCALHOST, server.local_addr().port()).into()).await
    }

    /// Expires a session asynchronously, which deletes its ephemeral nodes. Returns `false` if there is no
    /// leader.
    pub fn expire_session(&self, session: SessionId) -> bool {
        let leader = self.leader().and_then(|leader| self.server(leader));
        leader.inspect(|leader| leader.expire_session(session)).is_some()
    }

    /// Closes one session's connection without expiring the session.
    pub fn drop_connection(&self, session: SessionId) {
        self.ensemble.servers().for_each(|server| server.drop_connection(session));
    }

    /// Closes all client connections without expiring their sessions.
    pub fn drop_connections(&self) {
        self.ensemble.servers().for_each(Server::drop_connections);
    }

    /// Stalls a server's client connections and session expiry. The server still participates in the
    /// ensemble.
    pub fn pause(&self, index: usize) {
        self.server(index).into_iter().for_each(Server::pause);
    }

    /// Ends [`TestCluster::pause`].
    pub fn resume(&self, index: usize) {
        self.server(index).into_iter().for_each(Server::resume);
    }

    /// Crashes a server, if it is running. Acknowledged writes survive for [`TestCluster::restart`].
    pub fn kill(&mut self, index: usize) {
        self.ensemble.kill(index);
    }

    /// Starts a server again with its data, under the same address; kills it first if it runs. Does not wait until it
    /// serves: see [`TestCluster::serving`].
    ///
    /// # Errors
    /// [`StartError`]
    pub fn restart(&mut self, index: usize) -> Result<(), StartError> {
        self.ensemble.kill(index);
        self.ensemble.restart(index)
    }

    /// The underlying ensemble.
    pub fn ensemble(&mut self) -> &mut Ensemble {
        &mut self.ensemble
    }
}
