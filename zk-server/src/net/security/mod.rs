//! Loads a server's TLS and SASL credentials at startup, and turns authenticated names into identities.

mod authenticator;
#[cfg(feature = "tls")]
pub mod diagnostics;
mod kerberos;

use std::sync::Arc;

pub(crate) use authenticator::{Authenticator, SaslOutcome};
#[cfg(feature = "tls")]
pub(crate) use diagnostics::probe_member;
pub use kerberos::exec_with_kerberos_environment;
use zk_security::tls_config::TlsConfig;

use crate::config::ServerConfig;
use crate::net::tls::Credentials;

/// Without TLS, there are no credentials.
#[cfg(not(feature = "tls"))]
pub(crate) fn probe_member(
    _: &Credentials,
    _: &crate::config::HostPort,
    _: std::time::Duration,
) -> Result<(), String> {
    Ok(())
}

/// A key store, trust store or keytab is unusable. The message names the file and the key, and contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SecurityError {
    message: String,
    prevents_start: bool,
}

impl SecurityError {
    fn new(message: String) -> Self {
        SecurityError { message, prevents_start: true }
    }

    /// `false` if the server starts anyway and logs the error: peers with its settings would reject its certificate.
    pub(crate) fn prevents_start(&self) -> bool {
        self.prevents_start
    }
}

/// The loaded credentials of a server.
pub(crate) struct Security {
    pub client_tls: Option<Arc<Credentials>>,
    pub peer_tls: Option<Arc<Credentials>>,
    pub authenticator: Authenticator,
}

impl Security {
    pub fn load(config: &ServerConfig) -> Result<Self, SecurityError> {
        let load = |tls: &TlsConfig| {
            Credentials::load(tls).map(Arc::new).map_err(|error| SecurityError::new(error.to_string()))
        };
        Ok(Security {
            client_tls: config.client_tls.as_ref().map(load).transpose()?,
            peer_tls: config.quorum_tls.as_ref().map(load).transpose()?,
            authenticator: Authenticator::new(config, kerberos::check(&config.sasl)?),
        })
    }

    /// Verifies this server's certificates as its peers and clients will. May block on DNS lookups.
    ///
    /// A failure does not prevent a start, because the peers' settings and trust stores may differ from this server's.
    pub fn verify_own_certificates(&self, config: &ServerConfig) -> Result<(), SecurityError> {
        let peer_tls = self.peer_tls.as_ref().filter(|_| config.is_distributed());
        if let Some((tls, quorum)) = peer_tls.zip(config.quorum.as_ref())
            && let Some(this) = quorum.my_id.and_then(|me| quorum.membership.servers.get(&me))
        {
            tls.set_hosts(this.addresses.iter().map(|address| address.host.clone()).collect());
        }
        let errors =
            peer_tls.into_iter().chain(&self.client_tls).filter_map(|tls| tls.verify_own_certificate().err());
        let errors: Vec<_> = errors.map(|error| error.to_string()).collect();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(SecurityError { message: errors.join("\n"), prevents_start: false })
        }
    }
}
