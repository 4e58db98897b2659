//! Outgoing peer connections. Resolving and connecting can block and cannot be interrupted, so they run on short-lived
//! threads.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::net::TcpStream;

use super::PeerEvent;
use super::shared::{Command, Connected, Dial, Shared};

/// Maximum number of concurrent dials.
const DIALS_MAX: usize = 32;

/// Maximum number of queued dials.
const WAITING_MAX: usize = 256;

/// Maximum number of addresses tried per host name.
const ADDRESSES_PER_NAME: usize = 8;

/// Starts a dial, or queues it if all threads are busy.
pub(super) fn dial(shared: &Arc<Shared>, dial: Dial) {
    let mut dialer = shared.dialer.lock();
    if dialer.threads >= DIALS_MAX {
        if dialer.waiting.len() < WAITING_MAX {
            dialer.waiting.push_back(dial);
        } else {
            failed(shared, dial.token, "too many dials at once".into());
        }
        return;
    }
    let token = dial.token;
    let its_shared = shared.clone();
    match std::thread::Builder::new().name("zk-peer-dial".into()).spawn(move || run(&its_shared, dial)) {
        Ok(_) => dialer.threads += 1,
        Err(error) => failed(shared, token, format!("cannot start a thread: {error}")),
    }
}

/// Dials until the queue is empty.
fn run(shared: &Arc<Shared>, first: Dial) {
    let mut next = Some(first);
    while let Some(dial) = next.take() {
        match establish(shared, &dial) {
            Ok(connected) => shared.command(Command::Adopt(connected)),
            Err(reason) => failed(shared, dial.token, reason),
        }
        let mut dialer = shared.dialer.lock();
        if shared.stopped.load(Ordering::SeqCst) {
            dialer.waiting.clear();
        }
        next = dialer.waiting.pop_front();
        if next.is_none() {
            dialer.threads -= 1;
        }
    }
}

/// Connects and starts SASL, which may block on the KDC.
fn establish(shared: &Shared, dial: &Dial) -> Result<Connected, String> {
    let (stream, host, remote) = connect(dial, shared)?;
    let host = dial.name.clone().unwrap_or(host);
    let login = shared.options.sasl.as_ref().map_or(Ok(None), |sasl| sasl.initiate(&host));
    let login = login.map_err(|error| format!("{remote}: {error}"))?;
    Ok(Connected { token: dial.token, port: dial.port, stream, host, remote, login })
}

fn failed(shared: &Shared, token: u64, reason: String) {
    shared.command(Command::Event(PeerEvent::Dialed { token, result: Err(reason) }));
}

/// Returns the first successful connection with its host name and address, or the error of each address.
fn connect(dial: &Dial, shared: &Shared) -> Result<(TcpStream, String, SocketAddr), String> {
    let (options, mut failures) = (&shared.options, Vec::new());
    for host in &dial.addresses {
        let addresses = match shared.addresses.resolve(&options.resolver, &host.host, host.port) {
            Ok(addresses) => addresses,
            Err(error) => {
                failures.push(error.to_string());
                continue;
            }
        };
        for address in addresses.into_iter().take(ADDRESSES_PER_NAME) {
            match connect_to(address, dial.timeout, options.retry_after) {
                Ok(stream) => return Ok((stream, host.host.clone(), address)),
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }
    }
    if failures.is_empty() {
        failures.push("no address is known".into());
    }
    Err(failures.join("; "))
}

fn connect_to(
    address: SocketAddr,
    timeout: Duration,
    retry_after: Option<Duration>,
) -> io::Result<TcpStream> {
    let stream = first_connection(address, timeout, retry_after)?;
    if stream.local_addr()? == address {
        // A TCP self-connection, which means that nothing listens on this port.
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

/// Connects within `timeout`, and starts over after each `retry_after`. One attempt stays open meanwhile, in case the round
/// trip is longer than that.
fn first_connection(
    address: SocketAddr,
    mut timeout: Duration,
    retry_after: Option<Duration>,
) -> io::Result<TcpStream> {
    let mut patient: Option<TcpStream> = None;
    loop {
        let attempt = timeout.min(retry_after.unwrap_or(timeout));
        timeout -= attempt;
        let error = match std::net::TcpStream::connect_timeout(&address, attempt) {
            Ok(stream) => return stream.set_nonblocking(true).map(|()| TcpStream::from_std(stream)),
            Err(error) => error,
        };
        if let Some(stream) = patient.take_if(|stream| stream.peer_addr().is_ok()) {
            return Ok(stream);
        }
        if error.kind() != io::ErrorKind::TimedOut || timeout.is_zero() {
            return Err(error);
        }
        patient = patient.or_else(|| TcpStream::connect(address).ok());
    }
}
