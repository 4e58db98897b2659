//! Host name resolution. A lookup can block for seconds, so event loops use [`Resolver::resolve_in_background`].

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};

type LookupFn = dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves host names without caching. The default uses the system resolver.
#[derive(Clone)]
pub(crate) struct Resolver(Arc<LookupFn>);

impl Resolver {
    pub(crate) fn new(
        lookup: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Resolver(Arc::new(lookup))
    }

    /// Returns at least one address, IPv4 before IPv6 as in Java. Blocks unless `host` is an IP address.
    ///
    /// # Errors
    /// `NotFound`, with a message that names the host and the cause.
    pub(crate) fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.look_up(host, port).map_err(|error| io::Error::new(io::ErrorKind::NotFound, error.to_string()))
    }

    /// Like [`Resolver::resolve`], but the error is `NotFound` only if the name is known to have no address.
    pub(super) fn look_up(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let failed = |kind, cause: String| io::Error::new(kind, format!("cannot resolve {host}: {cause}"));
        let mut addresses = (self.0)(host, port).map_err(|error| failed(error.kind(), error.to_string()))?;
        addresses.sort_by_key(SocketAddr::is_ipv6);
        if addresses.is_empty() {
            Err(failed(io::ErrorKind::NotFound, "the name has no address".into()))
        } else {
            Ok(addresses)
        }
    }

    /// Runs [`Resolver::resolve`] without blocking. The channel disconnects if no thread can be started.
    pub(super) fn resolve_in_background(
        &self,
        host: &str,
        port: u16,
    ) -> Receiver<io::Result<Vec<SocketAddr>>> {
        let (sender, receiver) = channel();
        let (resolver, name) = (self.clone(), host.to_owned());
        // The caller may no longer need the result.
        let lookup = move || drop(sender.send(resolver.resolve(&name, port)));
        if host.parse::<IpAddr>().is_ok() {
            lookup();
        } else {
            let _ = std::thread::Builder::new().name("zk-resolve".into()).spawn(lookup);
        }
        receiver
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Resolver::new(|host, port| {
            let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
            match dns_lookup::getaddrinfo(Some(host), Some(&port.to_string()), Some(hints)) {
                Ok(found) => found.map(|info| Ok(info?.sockaddr)).collect(),
                Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
                    Err(io::Error::new(io::ErrorKind::NotFound, io::Error::from(error)))
                }
                Err(error) => Err(error.into()),
            }
        })
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resolver")
    }
}
