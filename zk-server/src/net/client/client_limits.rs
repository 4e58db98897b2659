//! Enforces the per-address and total limits on client connections.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::fault::Fault;
use crate::engine::auth::ConnAuth;

/// State shared by the connections from one IP address.
#[derive(Debug)]
pub(crate) struct ClientHost {
    pub(super) ip: IpAddr,
    /// Identities of a connection that has not authenticated.
    pub(super) auth: Arc<ConnAuth>,
    /// The memory that its connections are charged for.
    pub(super) charged: AtomicU64,
    connections: AtomicU32,
}

impl ClientHost {
    pub(super) fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }
}

/// Connection counts by IP address.
#[derive(Debug, Default)]
pub(crate) struct ClientLimits {
    by_ip: Mutex<HashMap<IpAddr, Arc<ClientHost>>>,
    connections: AtomicU32,
}

impl ClientLimits {
    /// Counts a new connection if both limits allow it.
    pub(super) fn acquire(
        &self,
        address: SocketAddr,
        max_per_address: Option<u32>,
        max_total: Option<u32>,
    ) -> Result<Arc<ClientHost>, Fault> {
        let reached =
            |count: &AtomicU32, max: Option<u32>| max.filter(|&max| count.load(Ordering::Relaxed) >= max);
        // The lock makes the check and the increment atomic.
        let mut by_ip = self.by_ip.lock();
        if let Some(max) = reached(&self.connections, max_total) {
            return Err(Fault::TooManyConnections { max });
        }
        let ip = address.ip().to_canonical();
        let host = by_ip.entry(ip).or_insert_with(|| {
            let auth = Arc::new(ConnAuth::new(address));
            Arc::new(ClientHost { ip, auth, charged: AtomicU64::new(0), connections: AtomicU32::new(0) })
        });
        if let Some(max) = reached(&host.connections, max_per_address) {
            return Err(Fault::TooManyFromAddress { max });
        }
        host.connections.fetch_add(1, Ordering::Relaxed);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Ok(host.clone())
    }

    /// Stops counting a closed connection.
    pub(super) fn release(&self, host: &ClientHost) {
        let mut by_ip = self.by_ip.lock();
        self.connections.fetch_sub(1, Ordering::Relaxed);
        if host.connections.fetch_sub(1, Ordering::Relaxed) == 1 {
            by_ip.remove(&host.ip);
        }
    }

    /// Connections in total.
    pub(crate) fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn per_address_and_total_limits_are_enforced_and_released() {
        let clients = ClientLimits::default();
        let acquire = |text| clients.acquire(address(text), Some(2), Some(3));
        let first = acquire("10.0.0.1:1").unwrap();
        acquire("[::ffff:10.0.0.1]:2").unwrap();
        assert_eq!(acquire("10.0.0.1:3").unwrap_err(), Fault::TooManyFromAddress { max: 2 });
        acquire("10.0.0.2:1").unwrap();
        assert_eq!(acquire("10.0.0.3:1").unwrap_err(), Fault::TooManyConnections { max: 3 });
        clients.release(&first);
        acquire("10.0.0.1:3").unwrap();
        assert_eq!(clients.connections(), 3);
    }

    #[test]
    fn an_address_without_connections_is_removed() {
        let clients = ClientLimits::default();
        let host = clients.acquire(address("10.0.0.1:1"), None, None).unwrap();
        clients.release(&host);
        assert!(clients.by_ip.lock().is_empty());
        assert_eq!(clients.connections(), 0);
    }
}
