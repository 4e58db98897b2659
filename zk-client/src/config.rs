//! Client configuration types.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::hosts::{Host, HostProvider};
use crate::metrics::MetricsSink;
use crate::retry::RetryPolicy;
use crate::state::SessionTicket;
use crate::transport::Connector;

/// An owned access control list entry.
pub type Acl = zk_proto::Acl<'static>;

/// Credentials. They are sent first on every connection.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    /// The scheme: `digest`, `ip`, or another one that the servers support.
    pub scheme: String,
    /// The scheme's token.
    pub token: Vec<u8>,
}

const SASL: &str = "sasl";
const KERBEROS: &str = "kerberos";

impl Auth {
    /// Credentials of any scheme.
    pub fn new(scheme: impl Into<String>, token: impl Into<Vec<u8>>) -> Self {
        Auth { scheme: scheme.into(), token: token.into() }
    }

    /// Credentials for the `digest` scheme. Servers accept any pair: a wrong password yields a different
    /// identity, not an error.
    pub fn digest(user: &str, password: &str) -> Self {
        Auth::new("digest", format!("{user}:{password}"))
    }

    /// Credentials for the `sasl` scheme; pass them to [`ConnectBuilder::auth`](crate::ConnectBuilder::auth).
    /// Client and server authenticate each other with DIGEST-MD5, which does not send the password. A wrong
    /// password terminates the client with [`Error::AuthFailed`](crate::Error::AuthFailed).
    #[cfg(feature = "sasl")]
    pub fn sasl(user: &str, password: &str) -> Self {
        Auth::new(SASL, format!("{user}:{password}"))
    }

    /// Kerberos credentials for [`ConnectBuilder::auth`](crate::ConnectBuilder::auth), from the ticket cache or from the
    /// keytab in `KRB5_CLIENT_KTNAME`. `service_principal` is usually `zookeeper/_HOST`, where `_HOST` stands for each
    /// host of the connect string. The resulting identity has the scheme `sasl`.
    #[cfg(feature = "kerberos")]
    pub fn kerberos(service_principal: &str) -> Self {
        Auth::new(KERBEROS, service_principal)
    }

    /// Whether these are sent in a SASL exchange instead of an auth packet.
    pub(crate) fn is_sasl(&self) -> bool {
        self.scheme == SASL || self.is_kerberos()
    }

    pub(crate) fn is_kerberos(&self) -> bool {
        self.scheme == KERBEROS
    }
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

/// What happens when a server confirms that the session is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OnExpired {
    /// Open a new session. Pending requests fail with `SessionExpired`, one-shot watches fire `SessionLost`,
    /// persistent ones are added again and yield `SessionLost`, then `Resync`.
    #[default]
    NewSession,
    /// Terminate the client: every call fails with `SessionExpired`.
    Fail,
}

/// What proves that the session is alive, for [`Client::lease_deadline`](crate::Client::lease_deadline).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum LeaseProof {
    /// The leader's confirmation that it still has a quorum. Safe even if the connected server is partitioned
    /// from the quorum. Costs eight pings per session timeout, only while a lease is held. Where no confirmation
    /// arrives, as with Apache ZooKeeper, the proof is a committed write: eight to twelve per session timeout.
    #[default]
    Commit,
    /// Any reply. Costs nothing, but overestimates the lease by up to `syncLimit * tickTime` if the server is
    /// partitioned from its leader.
    Ping,
}

/// Chooses the ACL of nodes that are created without one.
pub trait AclProvider: Send + Sync + 'static {
    /// Returns a non-empty ACL for `path`, which is relative to the chroot.
    fn acl(&self, path: &str) -> Vec<Acl>;
}

impl AclProvider for Vec<Acl> {
    fn acl(&self, _path: &str) -> Vec<Acl> {
        self.clone()
    }
}

/// The immutable configuration of a running client.
pub(crate) struct Config {
    pub hosts: Vec<Host>,
    pub host_provider: Option<Arc<dyn HostProvider>>,
    pub connector: Arc<dyn Connector>,
    /// Whether `connector` wraps every connection in TLS.
    pub tls: bool,
    pub session_timeout: Duration,
    /// Whether the application has left the connector below TLS as it is.
    pub has_default_connector: bool,
    pub connect_timeout: Option<Duration>,
    pub initial_connect_timeout: Duration,
    pub request_timeout: Option<Duration>,
    pub close_timeout: Option<Duration>,
    pub read_only: bool,
    pub reconnect: RetryPolicy,
    pub on_expired: OnExpired,
    pub fail_on_history_reset: bool,
    pub resume: Option<SessionTicket>,
    pub auth: Vec<Auth>,
    /// `None`: `world:anyone` may do everything.
    pub default_acl: Option<Arc<dyn AclProvider>>,
    pub max_in_flight: usize,
    pub max_in_flight_bytes: usize,
    pub max_request_bytes: usize,
    pub max_reply_bytes: usize,
    pub lease_proof: LeaseProof,
    pub lease_margin: Option<Duration>,
    pub track_ensemble: bool,
    pub metrics: Option<Arc<dyn MetricsSink>>,
    pub seed: Option<u64>,
}
