//! Runs the TLS handshake on the connections of another connector.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use zk_security::tls::ClientCredentials;

use super::Tls;
use super::explain::explain_handshake;
use super::stream::Stream;
use crate::error::{Result, TlsError};
use crate::hosts::Host;
use crate::transport::{Connector, Transport};

/// Where the configuration comes from.
#[derive(Clone)]
pub(crate) enum Source {
    /// From files.
    Files(Tls),
    /// From the application.
    Given(Arc<ClientConfig>),
}

/// Wraps every connection of `inner` in TLS.
pub(crate) struct TlsConnector {
    inner: Arc<dyn Connector>,
    config: Loaded,
}

enum Loaded {
    Files(Arc<ClientCredentials>),
    Given(Arc<ClientConfig>),
}

impl TlsConnector {
    /// Fails if a file is unusable.
    pub(crate) fn new(inner: Arc<dyn Connector>, source: Source) -> Result<Self> {
        let config = match source {
            Source::Files(tls) => Loaded::Files(Arc::new(tls.load()?)),
            Source::Given(config) => Loaded::Given(config),
        };
        Ok(TlsConnector { inner, config })
    }

    /// Returns the configuration for the next connection. If changed files are unusable, for example while they are being
    /// replaced, the previous configuration stays in effect.
    async fn config(&self) -> io::Result<Arc<ClientConfig>> {
        match &self.config {
            Loaded::Given(config) => Ok(config.clone()),
            Loaded::Files(credentials) => {
                let shared = credentials.clone();
                crate::blocking::run(move || shared.reload_if_changed()).await?;
                Ok(credentials.current())
            }
        }
    }
}

#[async_trait]
impl Connector for TlsConnector {
    async fn connect(&self, host: &Host, timeout: Duration) -> io::Result<Box<dyn Transport>> {
        let name = ServerName::try_from(host.name.clone()).map_err(|_| {
            let why = format!("{:?} is not a valid DNS name or IP address", host.name);
            io::Error::new(io::ErrorKind::InvalidInput, TlsError::HostName(why))
        })?;
        let config = self.config().await?;
        let stream = self.inner.connect(&Host { tls: false, ..host.clone() }, timeout).await?;
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await;
        Ok(Box::new(Stream::new(stream.map_err(explain_handshake)?)))
    }
}
