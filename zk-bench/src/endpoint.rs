//! A server's address and TLS settings.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use zk_client::rustls::pki_types::ServerName;
use zk_client::rustls::{ClientConfig, ClientConnection, StreamOwned};
use zk_client::{ConnectString, Tls};

use super::error::{Context, Error, Result};

/// A server's port.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint {
    /// Where it listens.
    pub address: SocketAddr,
    /// Leaked once per server, which keeps the endpoint `Copy`.
    tls: Option<&'static TlsParameters>,
}

#[derive(Debug)]
struct TlsParameters {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Endpoint { address, tls: None }
    }
}

impl Endpoint {
    /// The first address of a connect string that names one server and no chroot.
    pub fn resolve(server: &str, tls: Option<Tls>) -> Result<Self> {
        let connect = server.parse::<ConnectString>().map_err(|e| Error::Usage(e.to_string()))?;
        let ([host], "") = (&connect.hosts[..], connect.chroot.as_str()) else {
            return Err(Error::Usage(format!("{server}: expected one server and no chroot")));
        };
        if host.tls && tls.is_none() {
            return Err(Error::Usage(format!("{server}: tcp+tls requires the TLS options")));
        }
        let address = (host.name.as_str(), host.port).to_socket_addrs().context(server)?.next();
        let address = address.ok_or_else(|| Error::Usage(format!("{server}: no address")))?;
        let Some(tls) = tls else { return Ok(address.into()) };
        let name =
            ServerName::try_from(host.name.clone()).map_err(|e| Error::Usage(format!("{server}: {e}")))?;
        let config = tls.to_rustls().map_err(|e| Error::Usage(e.to_string()))?;
        Ok(Endpoint { address, tls: Some(Box::leak(Box::new(TlsParameters { config, name }))) })
    }

    /// The TLS state for a new connection, or `None` for plaintext.
    pub fn tls(&self) -> io::Result<Option<ClientConnection>> {
        let Some(TlsParameters { config, name }) = self.tls else { return Ok(None) };
        ClientConnection::new(config.clone(), name.clone()).map(Some).map_err(io::Error::other)
    }

    /// Opens a blocking connection with a connect and read timeout.
    pub fn connect(&self, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect_timeout(&self.address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(match self.tls()? {
            Some(tls) => Box::new(StreamOwned::new(tls, stream)),
            None => Box::new(stream),
        })
    }
}

/// A blocking plaintext or TLS stream.
pub trait Stream: io::Read + io::Write + Send {
    fn socket(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for StreamOwned<ClientConnection, TcpStream> {
    fn socket(&self) -> &TcpStream {
        &self.sock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_a_connect_string_with_one_server() {
        let resolve = |server| Endpoint::resolve(server, None).map(|endpoint| endpoint.address.to_string());
        assert_eq!(resolve("zk://127.0.0.1").unwrap(), "127.0.0.1:2181");
        assert_eq!(resolve("[::1]:7").unwrap(), "[::1]:7");
        for server in ["127.0.0.1:1,127.0.0.1:2", "127.0.0.1:1/app", "tcp+tls://127.0.0.1:1", "127.0.0.1:x"] {
            assert!(matches!(resolve(server), Err(Error::Usage(_))), "{server}");
        }
    }
}
