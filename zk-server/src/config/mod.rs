//! The configuration of a server: a [`ServerConfig`], built in code with [`ServerConfig::builder`] or read from a
//! `zoo.cfg` with [`ServerConfig::load`].
//!
//! The file has the same grammar and meaning as in Apache ZooKeeper, so an existing file works unchanged. There are three
//! deliberate differences: keys without effect are reported (Apache ignores typos silently), an invalid value of a known
//! key is an error, and a few defaults are safer (see [`Config`]).
//!
//! [`properties`] splits the text into entries. `settings` resolves names and precedence and validates each value against
//! the table in [`keys`]. `assemble` and `server_config` check combinations and fill the structs. Loading opens no socket,
//! creates no file and resolves no host name.
//!
//! ```
//! use zk_server::config::{Overrides, ServerConfig};
//!
//! let dir = tempfile::tempdir()?;
//! let file = dir.path().join("zoo.cfg");
//! let data_dir = dir.path().display().to_string().replace('\\', "/");
//! std::fs::write(&file, format!("dataDir={data_dir}\nclientPort=2181\nticktime=2000\n"))?;
//! let (config, warnings) = ServerConfig::load(&file, &Overrides::default(), false)?;
//! assert_eq!(config.client_port, Some(2181));
//! let expected = "zoo.cfg:3: unknown key `ticktime` ignored; did you mean `tickTime`?";
//! assert!(warnings[0].to_string().ends_with(expected));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fmt;
use std::path::PathBuf;

#[doc(hidden)]
pub mod apache;
mod assemble;
mod builder;
mod ensemble;
mod error;
pub(crate) mod installation;
mod jaas;
mod java_properties;
pub mod keys;
mod load;
mod overrides;
mod quorum;
mod raw;
mod reader;
pub(crate) mod rewrite;
mod safety;
pub(crate) mod sasl;
mod server_config;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod value;
mod whitelist;
mod written;

pub use crate::model::membership::{HostPort, Membership, PeerAddress, PeerType, ServerId, ServerSpec};
pub use crate::model::properties;
pub use crate::model::sanitized::SanitizedText;
pub use builder::{ServerConfigBuilder, ServerTls};
pub use error::{ConfigError, Origin, Problem, PropertySource, Warning};
pub use overrides::{Overrides, Property};
pub use quorum::QuorumConfig;
pub use reader::{CONFIG_BYTES_MAX, Reader};
pub use server_config::{AdminCommands, ServerConfig};
pub use value::{Kind, Value};
pub use whitelist::{FourLetterWhitelist, FourLetterWord};

/// The former name of [`SanitizedText`].
#[deprecated(note = "renamed to `SanitizedText`")]
pub type Shown = SanitizedText;

/// The core fields of a [`ServerConfig`], which dereferences to this type. Its own constructors are deprecated, because it
/// cannot hold TLS or SASL settings.
///
/// Each field names its `zoo.cfg` key. The defaults for the listen backlog, autopurge and hard quotas are safer than those
/// of Apache 3.9.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// `dataDir`: snapshots, `myid` and epoch files.
    pub data_dir: PathBuf,
    /// `dataLogDir`: transaction logs. Default: `data_dir`.
    pub data_log_dir: PathBuf,
    /// `datadir.autocreate`: create missing directories.
    pub data_dir_autocreate: bool,
    /// `db.autocreate`: start with an empty tree when there is no data. If false, an `initialize`
    /// marker file must say that this is intended.
    pub db_autocreate: bool,
    /// `--truncate-corrupt-log` (command line only): truncate a standalone server's log at the first corrupt record. An
    /// ensemble member fetches its history from the leader instead.
    pub cut_damaged_log: bool,
    /// Content of `<dataDir>/myid`, if that file exists.
    pub server_id: Option<ServerId>,

    /// `clientPort`, or the client port in this server's `server.N` line. `None`: no plaintext port.
    pub client_port: Option<u16>,
    /// `clientPortAddress`: name or address to listen on, not resolved. `None`: all interfaces.
    pub client_port_address: Option<String>,
    /// `clientPortListenBacklog`: connections that may wait for accept. Default 4096 (Apache: 50,
    /// which a reconnect storm overruns).
    pub client_listen_backlog: u32,
    /// `clientTcpKeepAlive`: TCP keep-alive on client connections.
    pub client_tcp_keep_alive: bool,
    /// `maxClientCnxns`: connections per client address. `None`: no limit.
    pub max_client_cnxns: Option<u32>,
    /// `maxCnxns`: connections in total. `None`: no limit.
    pub max_cnxns: Option<u32>,
    /// `nio.sessionlessCnxnTimeout`: a connection that sends no connect request is closed after
    /// this.
    pub sessionless_cnxn_timeout_ms: u32,

    /// `tickTime`: the unit of time; granularity of session expiry.
    pub tick_time_ms: u32,
    /// `minSessionTimeout`: shortest session timeout a client can get. Default: 2 ticks.
    pub min_session_timeout_ms: u32,
    /// `maxSessionTimeout`: longest session timeout a client can get. Default: 20 ticks.
    pub max_session_timeout_ms: u32,
    /// `localSessionsEnabled`: sessions that only one ensemble member knows. A standalone server ignores it.
    pub local_sessions_enabled: bool,
    /// `localSessionsUpgradingEnabled`: a local session becomes global when it creates its first ephemeral node.
    pub local_sessions_upgrading_enabled: bool,
    /// `closeSessionTxn.enabled`: the transaction that closes a session names its ephemeral nodes.
    pub close_session_txn_enabled: bool,
    /// `strictSessionSecret` (not an Apache key): session passwords are derived from it, so a session ID alone is not enough
    /// to take over a session. Must be equal on all members. `None`: derive passwords as Apache does.
    pub session_secret: Option<Secret>,
    /// `readonlymode.enabled`: serve read-only clients without a quorum.
    pub read_only_mode_enabled: bool,

    /// `jute.maxbuffer`: largest request.
    pub jute_max_buffer_bytes: u32,
    /// `jute.maxbuffer.extrasize`: extra space in a record for the fields that the server adds to a request. Default:
    /// `jute.maxbuffer`; at least 1024.
    pub jute_max_buffer_extra_bytes: u32,
    /// `globalOutstandingLimit`: requests in flight before the server stops reading.
    pub global_outstanding_limit: u32,
    /// `connection_throttle_*`: how fast new connections are admitted.
    pub connection_throttle: ConnectionThrottle,
    /// `request_throttle_*` and related keys: limits on requests in flight.
    pub request_throttle: RequestThrottle,
    /// `largeRequestThreshold`: size from which a request counts as large. `None`: no limit on
    /// them.
    pub large_request_threshold_bytes: Option<u64>,
    /// `largeRequestMaxBytes`: sum of all large requests in flight.
    pub large_request_max_bytes: u64,

    /// `forceSync`: acknowledge a write only after fsync. If false, a power failure loses acknowledged writes.
    pub force_sync: bool,
    /// `fsync.warningthresholdms`: a slower fsync is logged and counted.
    pub fsync_warning_threshold_ms: u32,
    /// `preAllocSize`: log files grow in steps of this.
    pub pre_alloc_size_kib: u32,
    /// `snapCount`: transactions between snapshots, at least 2. The actual interval is random between half and all of it, so
    /// that members do not snapshot at the same time.
    pub snap_count: u32,
    /// `snapSizeLimitInKb`: log size that also triggers a snapshot. `None`: off.
    pub snap_size_limit_kib: Option<u64>,
    /// `txnLogSizeLimitInKb`: begin a new log file at this size. `None`: off.
    pub txn_log_size_limit_kib: Option<u64>,
    /// `snapshot.compression.method`.
    pub snapshot_compression: SnapshotCompression,
    /// `snapshot.trust.empty`: start from logs without any snapshot (data of Apache 3.4).
    pub snapshot_trust_empty: bool,
    /// `serializeLastProcessedZxid.enabled`: snapshots end with the zxid they contain.
    pub serialize_last_processed_zxid: bool,
    /// `autopurge.*`: on by default, five snapshots, hourly (Apache: off).
    pub autopurge: Autopurge,

    /// `digest.enabled`: keep and verify the running digest of the tree.
    pub digest_enabled: bool,
    /// `extendedTypesEnabled`: TTL nodes.
    pub extended_types_enabled: bool,
    /// `znode.container.*`: how empty containers and expired TTL nodes are removed.
    pub containers: ContainerSweep,
    /// `enforceQuota`: reject writes that exceed a hard quota. Default true (Apache only logs them).
    pub enforce_quota: bool,
    /// `reconfigEnabled`: if false, reconfig fails with ReconfigDisabled. A standalone server rejects reconfig either way.
    pub reconfig_enabled: bool,

    /// `skipACL`: no permission checks at all.
    pub skip_acl: bool,
    /// `DigestAuthenticationProvider.enabled`: offer the digest scheme.
    pub digest_auth_enabled: bool,
    /// `DigestAuthenticationProvider.digestAlg`: hash of digest identities.
    pub digest_alg: DigestAlg,
    /// `DigestAuthenticationProvider.superDigest`: `user:base64(hash("user:password"))` of the
    /// identity that passes every ACL.
    pub super_digest: Option<Secret>,
    /// `enforce.auth.enabled` and `enforce.auth.schemes`: a session must authenticate with one of these schemes. `None`: not
    /// enforced. [`ServerConfig`] records the schemes `sasl` and `x509`.
    pub enforce_auth: Option<Vec<AuthScheme>>,
    /// `ensembleAuthName`, or `authProvider.*` with EnsembleAuthenticationProvider: the names of this ensemble. A client that
    /// expects another name is disconnected. An empty list accepts any name. `None`: the scheme is disabled.
    pub ensemble_auth_names: Option<Vec<String>>,
    /// `audit.enable`: see [`crate::model::audit`].
    pub audit_enabled: bool,

    /// `4lw.commands.whitelist`.
    pub four_letter_whitelist: FourLetterWhitelist,
    /// `admin.*`: the HTTP admin server. Off unless configured (Apache: on, on all interfaces).
    pub admin: AdminConfig,
    /// `metricsProvider.*`.
    pub metrics: MetricsConfig,

    /// The ensemble; `None` without any `server.N` line. A single listed server may still run standalone: see
    /// [`Config::is_distributed`].
    pub quorum: Option<QuorumConfig>,
}

impl Config {
    /// Whether this server is to run as a member of an ensemble.
    pub fn is_distributed(&self) -> bool {
        self.quorum.as_ref().is_some_and(QuorumConfig::is_distributed)
    }
}

/// `connection_throttle_*`: a token bucket for new connections, and a probability with which they
/// are dropped that rises while the bucket is empty.
#[derive(Debug, Clone, PartialEq)]
pub struct ConnectionThrottle {
    /// Size of the bucket. `None`: no throttling.
    pub tokens: Option<u32>,
    /// Time between refills.
    pub fill_time_ms: u32,
    /// Tokens per refill.
    pub fill_count: u32,
    /// Time between changes of the drop probability. `None`: it stays zero.
    pub freeze_time_ms: Option<u32>,
    /// Added to the drop probability when the bucket is empty.
    pub drop_increase: f64,
    /// Subtracted from it when the bucket is fuller than `decrease_ratio`.
    pub drop_decrease: f64,
    /// See `drop_decrease`.
    pub decrease_ratio: f64,
    /// Tokens per connection by the kind of its session instead of one.
    pub weights: Option<SessionWeights>,
}

/// Tokens that a connection takes by the kind of session it asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionWeights {
    /// For a new global session.
    pub global: u32,
    /// For a session that is resumed.
    pub renew: u32,
    /// For a new local session.
    pub local: u32,
}

/// Limits on requests in flight, and the handling of requests that waited too long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestThrottle {
    /// `request_throttle_max_requests`. `None`: no limit.
    pub max_requests: Option<u32>,
    /// `request_throttle_drop_stale`: drop requests that count as stale, and close their connections.
    pub drop_stale: bool,
    /// `request_stale_latency_check`: a request is stale if it waited longer than its session timeout.
    pub stale_latency_check: bool,
    /// `throttled_op_wait_time`: a request that waited longer is refused. `None`: never.
    pub throttled_op_wait_time_ms: Option<u32>,
    /// `request_throttler.shutdownTimeout`: time to drain at shutdown.
    pub shutdown_timeout_ms: u32,
}

/// `autopurge.*`: removal of old snapshots and of the logs that only they need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Autopurge {
    /// Snapshots to keep, at least 3.
    pub snap_retain_count: u32,
    /// Time between purges. `None`: off.
    pub purge_interval_ms: Option<u64>,
}

/// `znode.container.*`: removal of empty containers and expired TTL nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerSweep {
    /// Time between sweeps.
    pub check_interval_ms: u32,
    /// Nodes removed per minute at most.
    pub max_per_minute: u32,
    /// Age at which a container that never had a child is removed. `None`: never.
    pub max_never_used_interval_ms: Option<u64>,
}

/// `snapshot.compression.method`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SnapshotCompression {
    /// Plain files.
    #[default]
    None,
    /// `gz`
    Gzip,
    /// `snappy`
    Snappy,
}

/// `DigestAuthenticationProvider.digestAlg`: the hash in `user:base64(hash("user:password"))`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DigestAlg {
    /// `SHA1`, Apache's default.
    #[default]
    Sha1,
    /// `SHA-256`
    Sha256,
    /// `SHA-512`
    Sha512,
}

/// An authentication scheme that sessions can be required to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthScheme {
    /// The client's address: every connection has it.
    Ip,
    /// User and password.
    Digest,
}

/// `admin.*`: the HTTP admin server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminConfig {
    /// `admin.enableServer`. Default: true if the address or the port is configured.
    pub enabled: bool,
    /// `admin.serverAddress`. Default: the loopback address (Apache: all interfaces).
    pub address: Option<String>,
    /// `admin.serverPort`; 0 selects a free port.
    pub port: u16,
    /// `admin.commandURL`: URL prefix of the commands, without a trailing slash.
    pub command_url: String,
    /// `admin.idleTimeout`: idle time after which a connection is closed. 0 selects the default, because without a limit a
    /// few idle clients could occupy all connections.
    pub idle_timeout_ms: u32,
}

/// `metricsProvider.*`: the Prometheus endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsConfig {
    /// Whether `metricsProvider.className` names Apache's Prometheus provider.
    pub prometheus: bool,
    /// `metricsProvider.httpHost`.
    pub http_host: String,
    /// `metricsProvider.httpPort`; 0 selects a free port.
    pub http_port: u16,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Secret(text.into())
    }

    /// Returns the secret. Do not log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}
