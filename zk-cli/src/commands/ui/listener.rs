//! The console's listening socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

const BACKLOG: u32 = 128;

/// `::` stands for all IPv4 and IPv6 addresses, whatever the system's default, and also on a host without IPv6.
pub(super) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        bind_all(TcpSocket::new_v6(), address.port()).await
    } else {
        TcpListener::bind(address).await
    }
}

async fn bind_all(ipv6: io::Result<TcpSocket>, port: u16) -> io::Result<TcpListener> {
    let dual_stack = ipv6.and_then(|socket| {
        SockRef::from(&socket).set_only_v6(false)?;
        // As in `TcpListener::bind`. On Windows, this option would take over a port that is in use.
        socket.set_reuseaddr(cfg!(unix))?;
        socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
        socket.listen(BACKLOG)
    });
    match dual_stack {
        // If the port is in use, falling back would hide the conflict.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ipv4_is_accepted_where_sockets_default_to_ipv6_only() {
        let socket = TcpSocket::new_v6().inspect(|socket| SockRef::from(socket).set_only_v6(true).unwrap());
        let listener = bind_all(socket, 0).await.unwrap();
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port())).unwrap();
    }

    #[tokio::test]
    async fn a_host_without_ipv6_falls_back_and_a_port_in_use_does_not() {
        let listener = bind_all(Err(io::ErrorKind::Unsupported.into()), 0).await.unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        assert!(bind_all(Err(io::ErrorKind::AddrInUse.into()), 0).await.is_err());
    }
}
