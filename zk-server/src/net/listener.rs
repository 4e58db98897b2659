//! Listening sockets for clients, peers and HTTP. Every wildcard listener is dual-stack, as in Java.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use socket2::{Domain, Protocol, Socket, Type};

use super::Resolver;

/// Pause after `accept` fails, typically because the process has run out of file descriptors.
pub(super) const ACCEPT_BACKOFF_MS: u64 = 100;

/// A listening port could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}")]
pub struct ListenError {
    address: String,
    source: io::Error,
}

impl ListenError {
    /// Whether the host name did not resolve.
    pub(crate) fn is_unresolved(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// Resolves `host` and listens on it, or on all interfaces if there is none. Port 0 selects a free port.
pub(crate) fn bind(host: Option<&str>, port: u16, backlog: u32) -> Result<TcpListener, ListenError> {
    let addresses = Resolver::default().resolve(host.unwrap_or("0.0.0.0"), port);
    addresses
        .and_then(|addresses| listen_on_first(&addresses, backlog))
        .map_err(|source| ListenError { address: format!("{}:{port}", host.unwrap_or("*")), source })
}

/// Listens on the first of `addresses` that belongs to this machine.
pub fn listen_on_first(addresses: &[SocketAddr], backlog: u32) -> io::Result<TcpListener> {
    let mut first_error = None;
    for address in addresses {
        let candidates: &[SocketAddr] = if address.ip().is_unspecified() {
            &[(Ipv6Addr::UNSPECIFIED, address.port()).into(), (Ipv4Addr::UNSPECIFIED, address.port()).into()]
        } else {
            &[*address]
        };
        let mut error = None;
        for candidate in candidates {
            match listen(*candidate, backlog) {
                Err(other) if other.kind() != io::ErrorKind::AddrInUse => error = Some(other),
                // If the port is in use, falling back to another address would only hide the conflict.
                result => return result,
            }
        }
        first_error = first_error.or(error);
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}

fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    crate::platform::allow_rebind(&socket)?;
    // Accepted connections inherit this.
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

/// Whether a connection from `ip` was opened on this machine, as far as its address shows.
pub(crate) fn is_local_peer(ip: IpAddr) -> bool {
    /// Istio's sidecar relays connections from other hosts with this source address.
    const SIDECAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);
    let ip = ip.to_canonical();
    ip.is_loopback() && ip != SIDECAR
}

/// Whether an `accept` error affects only one connection, so that the next call may succeed.
pub(super) fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted, PermissionDenied};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted | PermissionDenied)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn every_spelling_of_the_wildcard_is_dual_stack() {
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        for host in [None, Some("0.0.0.0"), Some("::"), Some("0:0:0:0:0:0:0:0")] {
            let listener = bind(host, 0, 8).unwrap();
            let port = listener.local_addr().unwrap().port();
            assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok(), "{host:?}");
            assert_eq!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).is_ok(), has_ipv6, "{host:?}");
        }
    }
}
