//! Replaces the `http_ports` module in builds without the `http` feature.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::config::ServerConfig;
use crate::platform::supervisor::Supervisor;
use crate::runtime::state::State;

#[derive(Debug, Default)]
pub(crate) struct HttpPorts {
    pub(crate) admin_addr: Option<SocketAddr>,
    pub(crate) metrics_addr: Option<SocketAddr>,
}

impl HttpPorts {
    pub(crate) fn open(config: &ServerConfig, _: &Supervisor) -> io::Result<Self> {
        if config.admin.enabled || config.metrics.prometheus {
            tracing::warn!("ignoring admin.* and metricsProvider.*: built without the `http` feature");
        }
        Ok(HttpPorts::default())
    }

    pub(crate) fn attach(&self, _: &Arc<State>) {}

    pub(crate) fn request_stop(&self) {}
}
