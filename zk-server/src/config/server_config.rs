//! The complete server configuration.
//!
//! [`Config`] can be built with a struct literal, so it cannot gain fields. To add a setting, add a row to the key table, a
//! field to [`ServerConfig`] and a line to [`assemble`].

use std::ops::{Deref, DerefMut};

use zk_security::tls_config::TlsConfig;

use super::assemble::{core_config, has_provider};
use super::error::{Origin, Problem, Warning};
use super::reader::Reader;
use super::sasl::{SaslConfig, sasl};
use super::settings::{Settings, narrow};
use super::tls::{client_tls, quorum_tls};
use super::written::Written;
use super::{Config, SanitizedText};

/// A member runs its timers every 20 ms, and must send several PINGs within the timeout.
const LEADER_TIMEOUT_MIN_MS: u32 = 200;
const LEADER_TIMEOUT_RECOMMENDED_MS: u32 = crate::engine::member::DEFAULT_LEADER_TIMEOUT_MS;

/// The configuration of a server.
///
/// Create one in code with [`ServerConfig::builder`] or from a `zoo.cfg` with [`ServerConfig::load`], and pass it to
/// [`ServerBuilder::server_config`](crate::ServerBuilder::server_config). It dereferences to [`Config`], which holds most
/// of its fields.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The core settings. A server started from these alone has neither TLS nor SASL.
    pub core: Config,
    /// `ioThreads`: number of threads that serve client connections. `None`: one less than the number of cores.
    pub io_threads: Option<usize>,
    /// `flushDelay`: how long the log waits for more writes before an fsync. `None`: the key is not set.
    pub flush_delay_ms: Option<u32>,
    /// `maxBatchSize`: number of queued transactions that ends that wait; 0 means no limit. `None`: the key is not set.
    pub max_batch_size: Option<u32>,
    /// Whether `autopurge.purgeInterval` was set, as opposed to taking its default.
    pub autopurge_explicit: bool,
    /// Settings of the admin server's privileged commands.
    pub admin_commands: AdminCommands,
    /// `secureClientPort`, or the second client port in this server's `server.N` line: the TLS-only client port.
    pub secure_client_port: Option<u16>,
    /// `secureClientPortAddress`: name or address to listen on. `None`: all interfaces.
    pub secure_client_port_address: Option<String>,
    /// `netty.server.outstandingHandshake.limit`: concurrent TLS handshakes with clients. `None`: the built-in limit.
    pub max_outstanding_handshakes: Option<u32>,
    /// `holdConnections`: keep client connections open through an election.
    pub hold_connections: bool,
    /// `leaderTimeout`: silence after which followers replace this server as leader. `None`: `syncLimit`.
    pub leader_timeout_ms: Option<u32>,
    /// Whether that is set, rather than the default.
    pub(crate) has_leader_timeout: bool,
    /// `safeBootstrap`: a member without data votes only if no other voter has data.
    pub safe_bootstrap: bool,

    /// `maxTreeBytes`; 0 means no limit. `None`: derived from the available memory.
    pub(crate) max_tree_bytes: Option<u64>,
    /// `maxWatchBytes`, likewise.
    pub(crate) max_watch_bytes: Option<u64>,
    /// `maxWatchBytesPerSession`, likewise.
    pub(crate) max_session_watch_bytes: Option<u64>,
    /// `refuseWithQuotaExceeded`: the limits on memory and disk space fail requests with QUOTA_EXCEEDED.
    pub(crate) refuse_with_quota_exceeded: bool,
    /// `diskMarginBytes`. `None`: derived from the size of the volume.
    pub(crate) disk_margin_bytes: Option<u64>,
    /// Whether `znode.container.maxPerMinute` was set. Otherwise there is no limit.
    pub(crate) has_sweep_rate: bool,
    /// `activity.enabled`: keep the summaries that `zk top` shows.
    pub(crate) activity_enabled: bool,
    /// `activity.slowRequestMs`.
    pub(crate) slow_request_ms: u32,
    /// `activity.largeRequestBytes`.
    pub(crate) large_request_bytes: u32,
    /// `client.portUnification`: the plaintext client port also accepts TLS.
    pub(crate) client_port_unification: bool,
    /// `ssl.*`, if a client port accepts TLS.
    pub(crate) client_tls: Option<TlsConfig>,
    /// `sslQuorum`: connect to other servers with TLS.
    pub(crate) ssl_quorum: bool,
    /// `portUnification`: the quorum and election ports accept both TLS and plaintext.
    pub(crate) port_unification: bool,
    /// `ssl.quorum.*`, if the quorum ports accept TLS.
    pub(crate) quorum_tls: Option<TlsConfig>,
    /// SASL for clients and between servers.
    pub(crate) sasl: SaslConfig,
    /// Whether ACLs may use the scheme `x509`: a client port accepts TLS, or `authProvider.*` enables it.
    pub(crate) x509_in_acls: bool,
    /// `X509AuthenticationProvider.superUser`: the certificate subject, in RFC 2253 form, that bypasses ACLs.
    pub(crate) x509_super_user: Option<String>,
    /// Whether `sasl` is among the required schemes, in addition to [`Config::enforce_auth`].
    pub(crate) enforce_sasl: bool,
    /// Whether `x509` is among the required schemes.
    pub(crate) enforce_x509: bool,
    /// `emulate353TTLNodes`: the data may have TTL nodes that this server cannot expire.
    pub(crate) may_have_legacy_ttl_nodes: bool,
    /// The settings as written, with secrets redacted.
    pub(crate) written: Written,
}

/// Settings of the admin server's `snapshot` and `restore` commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdminCommands {
    /// `admin.rateLimiterIntervalInMS`: minimum time between two snapshot requests.
    pub snapshot_interval_ms: u32,
    /// `admin.snapshot.enabled`.
    pub snapshot_enabled: bool,
    /// `admin.restore.enabled`.
    pub restore_enabled: bool,
    /// `admin.legacyRootAcl`: besides the super user, also authorize users with ADMIN on `/`.
    pub legacy_root_acl: bool,
}

impl Deref for ServerConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.core
    }
}

impl DerefMut for ServerConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.core
    }
}

impl From<Config> for ServerConfig {
    /// Uses the defaults for all other settings.
    fn from(core: Config) -> Self {
        let defaults = assemble(&mut Settings::default(), "", None);
        let autopurge_explicit = core.autopurge.purge_interval_ms != defaults.autopurge.purge_interval_ms;
        let has_sweep_rate = core.containers.max_per_minute != defaults.containers.max_per_minute;
        ServerConfig { core, autopurge_explicit, has_sweep_rate, ..defaults }
    }
}

/// Builds the configuration. It is usable only if `s` has recorded no problems.
pub(super) fn assemble(s: &mut Settings, file: &str, reader: Option<Reader<'_>>) -> ServerConfig {
    let (core, secure) = core_config(s, file, reader);
    let in_ensemble = core.is_distributed();
    let client_port_unification = s.bool("client.portUnification");
    let accepts_tls = secure.port.is_some() || client_port_unification;
    let sasl_in_acls = has_provider(s, "SASL");
    let mut sasl = sasl(s, sasl_in_acls, reader);
    std::mem::take(&mut s.sasl_credentials).apply(&mut sasl, s);
    let leader_timeout_ms = leader_timeout_ms(s, &core);
    ServerConfig {
        core,
        io_threads: Some(s.u32("ioThreads") as usize).filter(|n| *n > 0),
        flush_delay_ms: s.int_if_set("flushDelay").map(narrow),
        max_batch_size: s.int_if_set("maxBatchSize").map(narrow),
        autopurge_explicit: s.mentions("autopurge.purgeInterval"),
        admin_commands: AdminCommands {
            snapshot_interval_ms: s.u32("admin.rateLimiterIntervalInMS"),
            snapshot_enabled: s.bool("admin.snapshot.enabled"),
            legacy_root_acl: s.bool("admin.legacyRootAcl"),
            restore_enabled: s.bool("admin.restore.enabled"),
        },
        secure_client_port: secure.port,
        secure_client_port_address: secure.address,
        max_outstanding_handshakes: Some(s.u32("netty.server.outstandingHandshake.limit")).filter(|n| *n > 0),
        activity_enabled: s.bool("activity.enabled"),
        slow_request_ms: s.u32("activity.slowRequestMs"),
        large_request_bytes: s.u32("activity.largeRequestBytes"),
        hold_connections: s.bool("holdConnections"),
        leader_timeout_ms,
        has_leader_timeout: s.get("leaderTimeout").is_some(),
        may_have_legacy_ttl_nodes: s.bool("emulate353TTLNodes"),
        safe_bootstrap: s.bool("safeBootstrap"),
        max_tree_bytes: byte_limit(s, "maxTreeBytes", 1 << 20),
        max_watch_bytes: byte_limit(s, "maxWatchBytes", 1 << 16),
        max_session_watch_bytes: byte_limit(s, "maxWatchBytesPerSession", 1 << 16),
        refuse_with_quota_exceeded: s.bool("refuseWithQuotaExceeded"),
        disk_margin_bytes: byte_limit(s, "diskMarginBytes", 1 << 20),
        has_sweep_rate: s.mentions("znode.container.maxPerMinute"),
        client_port_unification,
        client_tls: client_tls(s, file, accepts_tls),
        ssl_quorum: s.bool("sslQuorum"),
        port_unification: s.bool("portUnification"),
        quorum_tls: quorum_tls(s, file, in_ensemble),
        x509_in_acls: accepts_tls || has_provider(s, "X509"),
        x509_super_user: s.text("X509AuthenticationProvider.superUser"),
        enforce_sasl: enforce_sasl(s, &sasl),
        enforce_x509: enforce_x509(s, accepts_tls),
        sasl,
        written: Written::default(),
    }
}

/// A smaller limit than `min` is probably meant as megabytes or as a count.
fn byte_limit(s: &mut Settings, key: &str, min: u64) -> Option<u64> {
    let bytes = s.int_if_set(key)?.unsigned_abs();
    if (1..min).contains(&bytes) {
        s.conflict(key, format!("it is in bytes, and must be 0 or at least {min}"));
    }
    Some(bytes)
}

fn leader_timeout_ms(s: &mut Settings, core: &Config) -> Option<u32> {
    if s.get("leaderTimeout").is_none() {
        // A long tick asks for patience. The shortest session's connection is held for 0.6 ticks.
        return core.quorum.as_ref().map(|_| (core.tick_time_ms / 2).max(LEADER_TIMEOUT_RECOMMENDED_MS));
    }
    let timeout_ms = s.u32("leaderTimeout");
    if (1..LEADER_TIMEOUT_MIN_MS).contains(&timeout_ms) {
        let why = format!(
            "it is in milliseconds, and must be 0 or at least {LEADER_TIMEOUT_MIN_MS}; \
             {LEADER_TIMEOUT_RECOMMENDED_MS} is recommended"
        );
        s.conflict("leaderTimeout", why);
    }
    // The container and `dev` set the recommended value whatever `syncLimit` is, so that value is never reported.
    if let Some(quorum) = &core.quorum
        && timeout_ms
            > quorum.sync_limit_ticks.saturating_mul(core.tick_time_ms).max(LEADER_TIMEOUT_RECOMMENDED_MS)
        && let Some(at) = s.get("leaderTimeout").map(|setting| setting.at.clone())
    {
        let why = "it is longer than syncLimit ticks, after which a silent leader is replaced anyway";
        s.warnings.push(Warning::NoEffect { at, key: SanitizedText::new("leaderTimeout"), why });
    }
    (timeout_ms > 0).then_some(timeout_ms)
}

/// Returns the key that makes `scheme` one of the required schemes, if any.
fn enforced_by(s: &Settings, scheme: &str) -> Option<&'static str> {
    const SASL_ONLY: &str = "sessionRequireClientSASLAuth";
    const SCHEMES: &str = "enforce.auth.schemes";
    if s.bool(SASL_ONLY) {
        return (scheme == "sasl").then_some(SASL_ONLY);
    }
    (s.bool("enforce.auth.enabled") && s.list(SCHEMES).iter().any(|name| name == scheme)).then_some(SCHEMES)
}

fn enforce_sasl(s: &mut Settings, sasl: &SaslConfig) -> bool {
    let Some(key) = enforced_by(s, "sasl") else { return false };
    if !sasl.in_acls {
        let provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
        s.conflict(key, format!("it needs the scheme sasl; add {provider}"));
    } else if sasl.clients.is_none() {
        let why = "no client can authenticate with SASL, which sessionRequireClientSASLAuth or enforce.auth.schemes \
                   requires; set java.security.auth.login.config to a JAAS file with a Server section";
        warn_of_unusable_provider(s, key, "SASLAuthenticationProvider", why);
    }
    true
}

fn enforce_x509(s: &mut Settings, accepts_tls: bool) -> bool {
    let Some(key) = enforced_by(s, "x509") else { return false };
    if !accepts_tls && has_provider(s, "X509") {
        let why =
            "no client can authenticate with x509, which enforce.auth.schemes requires; set secureClientPort";
        warn_of_unusable_provider(s, key, "X509AuthenticationProvider", why);
    } else if !accepts_tls {
        s.conflict(key, "x509 needs a TLS port; set secureClientPort");
    }
    true
}

/// As in Apache, the server starts, and disconnects the clients that have no other required scheme.
fn warn_of_unusable_provider(s: &mut Settings, enforcing_key: &str, provider: &str, why: &'static str) {
    if let Some(at) = s.get(enforcing_key).map(|setting| setting.at.clone()) {
        s.warnings.push(Warning::NoEffect { at, key: SanitizedText::new(provider), why });
    }
}

/// Reports the settings that are lost when only the core [`Config`] is kept. Losing a security setting is an error.
pub(super) fn restrict_to_core(config: &ServerConfig, s: &mut Settings) {
    const WHY: &str = "`Config` cannot hold this setting; load the file with `ServerConfig`";
    for (key, enabled) in [
        ("secureClientPort", config.secure_client_port.is_some()),
        ("client.portUnification", config.client_port_unification),
        ("sslQuorum", config.ssl_quorum),
        ("portUnification", config.port_unification),
        ("quorum.auth.enableSasl", config.sasl.quorum.is_some()),
        ("authProvider.*", config.sasl.in_acls || has_provider(s, "X509")),
    ] {
        if enabled {
            let setting = s.with_prefix(key.trim_end_matches('*')).next();
            let at = setting.map_or(Origin::BuiltIn, |(_, setting)| setting.at.clone());
            s.problems.push(Problem::NotSupported {
                at,
                key: SanitizedText::new(key),
                feature: SanitizedText::new(WHY),
            });
        }
    }
    for key in [
        "ioThreads",
        "flushDelay",
        "maxBatchSize",
        "activity.enabled",
        "activity.slowRequestMs",
        "activity.largeRequestBytes",
        "holdConnections",
        "leaderTimeout",
        "safeBootstrap",
        "maxTreeBytes",
        "maxWatchBytes",
        "maxWatchBytesPerSession",
        "refuseWithQuotaExceeded",
        "diskMarginBytes",
        "admin.rateLimiterIntervalInMS",
        "admin.snapshot.enabled",
        "admin.restore.enabled",
        "admin.legacyRootAcl",
        "java.security.auth.login.config",
    ] {
        if let Some(at) = s.get(key).map(|setting| setting.at.clone()) {
            s.warnings.push(Warning::NoEffect { at, key: SanitizedText::new(key), why: WHY });
        }
    }
}
