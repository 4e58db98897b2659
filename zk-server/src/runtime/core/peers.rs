//! Connects an ensemble member to the peer network and to its storage.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use super::Core;
use crate::config::{HostPort, QuorumConfig, ServerSpec};
use crate::disk::storage::{IoError, TxnLog};
use crate::disk::worker::{DiskError, StorageWorker};
use crate::engine::member::{self, Dial, DiskDone, DiskOp, PeerPort, Serving};
use crate::engine::replica::Shared;
use crate::engine::tree::SnapshotPin;
use crate::engine::zab::PeerConn;
use crate::net::peer::{
    LearnerPort, PeerEvent, PeerHandle, PeerNet, PeerOptions, PeerPorts, PortOptions, tree_source,
};
use crate::net::tls::Credentials;
use crate::net::{ClientPort, Command, Net, Serving as ClientServing};
use crate::runtime::snapshots::SnapshotGate;
use crate::runtime::space::SpaceMonitor;

const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The network and disk of an ensemble member.
pub(crate) struct Peers {
    handle: PeerHandle,
    /// Weak, because the core owns this struct.
    core: Weak<Core>,
    net: Weak<Net>,
    shared: Arc<Shared>,
    disk: Arc<Mutex<StorageWorker>>,
    gate: Arc<SnapshotGate>,
    ports: PeerPorts,
    /// Present if this server connects with TLS.
    credentials: Option<Arc<Credentials>>,
    /// `observerMasterPort`.
    observer_master: Option<u16>,
    client_backlog: u32,
    /// The dials in progress, by token.
    dials: Dials,
    next_dial: u64,
    connect_timeout_ms: u64,
}

type Dials = Arc<Mutex<BTreeMap<u64, Dial>>>;

/// The arguments of [`start`].
pub(crate) struct PeerParts<'a> {
    pub config: &'a QuorumConfig,
    pub this: &'a ServerSpec,
    pub options: PeerOptions,
    /// The listen backlog of the client port.
    pub client_backlog: u32,
    pub core: Weak<Core>,
    pub net: Weak<Net>,
    pub shared: Arc<Shared>,
    pub disk: Arc<Mutex<StorageWorker>>,
    pub gate: Arc<SnapshotGate>,
}

/// Starts the peer thread and opens the election port.
///
/// # Errors
/// The port cannot be bound, or the thread cannot be started.
pub(crate) fn start(parts: PeerParts<'_>) -> io::Result<(PeerNet, Peers)> {
    let PeerParts { config, this, options, client_backlog, core, net, shared, disk, gate } = parts;
    let dials = Dials::default();
    let events = {
        let (core, dials) = (core.clone(), dials.clone());
        move |events: Vec<PeerEvent>| {
            if let Some(core) = core.upgrade() {
                core.submit_member(events.into_iter().filter_map(|event| input(event, &dials)));
                core.await_room_for_packets();
            }
        }
    };
    let credentials = options.tls.as_ref().filter(|tls| tls.dial).map(|tls| tls.credentials.clone());
    let peer_net = PeerNet::start(options, events)?;
    let handle = peer_net.handle();
    handle.set_own_addresses(&this.addresses);
    let port_options = PortOptions {
        all_ips: config.listen_on_all_ips,
        bind_retries: config.election_port_bind_retries,
        retry_interval: BIND_RETRY_INTERVAL,
    };
    let ports = PeerPorts::open(handle.clone(), &this.addresses, port_options)?;
    let peers = Peers {
        handle,
        core,
        net,
        shared,
        disk,
        gate,
        ports,
        credentials,
        observer_master: config.observer_master_port,
        client_backlog,
        dials,
        next_dial: 0,
        connect_timeout_ms: u64::from(config.election_connect_timeout_ms),
    };
    Ok((peer_net, peers))
}

fn input(event: PeerEvent, dials: &Dials) -> Option<member::Input> {
    Some(match event {
        PeerEvent::Accepted { conn, port, remote } => member::Input::Accepted { conn, port, remote },
        PeerEvent::Dialed { token, result } => {
            member::Input::Dialed { dial: dials.lock().remove(&token)?, result }
        }
        PeerEvent::Received { conn, bytes } => member::Input::Received { conn, bytes },
        PeerEvent::Packets { conn, packets } => member::Input::Packets { conn, packets },
        PeerEvent::SnapshotReceived { conn, zxid, tree } => {
            tracing::info!(%zxid, nodes = tree.len(), "received a snapshot from the leader");
            member::Input::SnapshotReceived { conn, tree }
        }
        PeerEvent::Heard { conn } => member::Input::Heard { conn },
        PeerEvent::SnapshotSent { conn } => member::Input::SnapshotSent { conn },
        PeerEvent::Backlog { conn, bytes } => member::Input::Backlog { conn, bytes },
        PeerEvent::Closed { conn, reason } => {
            tracing::debug!(conn = conn.0, %reason, "peer connection closed");
            member::Input::Closed { conn }
        }
        // Election notifications are few and small, so they need no flow control.
        PeerEvent::Drained { .. } => return None,
    })
}

impl Peers {
    pub(crate) fn handle(&self) -> &PeerHandle {
        &self.handle
    }

    pub(crate) fn has_expired_certificate(&self) -> bool {
        let expiry = self.credentials.as_ref().and_then(|credentials| credentials.expiry());
        expiry
            .zip(SystemTime::now().duration_since(UNIX_EPOCH).ok())
            .is_some_and(|(expiry, now)| expiry.as_secs() < now.as_secs())
    }

    pub(crate) fn dial(&mut self, dial: Dial, addresses: Vec<HostPort>, name: Option<String>) {
        self.next_dial += 1;
        let port = match dial {
            Dial::Election(_) => PeerPort::Election,
            Dial::Leader(_) => PeerPort::Quorum,
        };
        self.dials.lock().insert(self.next_dial, dial);
        self.handle.dial(self.next_dial, port, addresses, name, self.connect_timeout_ms);
    }

    pub(crate) fn listen(&mut self, open: bool) {
        // If the port cannot be opened, no follower connects and the leader steps down after `initLimit`.
        self.ports.set_learner_port(open.then_some(LearnerPort::Quorum));
    }

    pub(crate) fn listen_to_observers(&mut self, open: bool) {
        let port = self.observer_master.filter(|_| open);
        if let Some(port) = port {
            tracing::info!(port, "serving observers");
        }
        self.ports.set_learner_port(port.map(LearnerPort::ObserverMaster));
    }

    /// Moves this server's ports to the addresses of a new configuration.
    pub(crate) fn moved(&mut self, from: Option<&ServerSpec>, to: &ServerSpec) {
        self.ports.move_to(&to.addresses);
        self.handle.set_own_addresses(&to.addresses);
        let Some(net) = self.net.upgrade() else { return };
        // A line without client addresses leaves the ports as they are.
        if to.client.is_none() && to.secure_client.is_none() {
            return;
        }
        let mut changes = Vec::new();
        for (port, from, to) in [
            (ClientPort::Plain, from.and_then(|spec| spec.client.as_ref()), &to.client),
            (ClientPort::Secure, from.and_then(|spec| spec.secure_client.as_ref()), &to.secure_client),
        ] {
            if let (ClientPort::Secure, Some(address), None) = (port, to, &net.tls) {
                tracing::error!(
                    %address,
                    "cannot open the new secureClientPort, because this server started without TLS for clients; \
                     set ssl.keyStore.location and ssl.trustStore.location, and restart it"
                );
            } else if from != to.as_ref() {
                changes.push((port, to.clone()));
            }
        }
        if let Some(acceptor) = net.inboxes.first() {
            acceptor.command(Command::Listen { changes, backlog: self.client_backlog });
        }
    }

    pub(crate) fn serve(&self, serving: Serving) {
        if let Some(net) = self.net.upgrade() {
            net.serve(match serving {
                Serving::No => ClientServing::Closed,
                Serving::ReadOnly => ClientServing::ReadOnly,
                Serving::Yes => ClientServing::All,
            });
        }
    }

    pub(crate) fn hold_clients(&self) {
        if let Some(net) = self.net.upgrade() {
            net.serve(ClientServing::Holding);
        }
    }

    pub(crate) fn stream_snapshot(&self, conn: PeerConn, pin: Arc<SnapshotPin>) {
        self.handle.stream_snapshot(conn, tree_source(self.shared.clone(), pin));
    }

    /// Wraps a disk operation for the log thread. Its result is submitted to the member.
    pub(crate) fn disk_operation(
        &self,
        op: DiskOp,
        space: Option<Arc<SpaceMonitor>>,
    ) -> impl FnOnce(TxnLog) -> Result<TxnLog, IoError> + Send + use<> {
        let (disk, core, gate) = (self.disk.clone(), self.core.clone(), self.gate.clone());
        move |log| {
            let dir = log.dir().to_owned();
            let done = match op {
                DiskOp::Truncate(_) | DiskOp::Install { .. } | DiskOp::Rebuild(_) => {
                    gate.exclusive(|| disk.lock().run(op, log))
                }
                op => disk.lock().run(op, log),
            };
            let (log, done) = done.map_err(|error| match error {
                DiskError::Io(error) => error,
                other => IoError { action: "update", path: dir, source: io::Error::other(other) },
            })?;
            if let (Some(DiskDone::Synced { .. }), Some(space)) = (&done, space) {
                // The leader's next transactions must meet the space that the synchronization has left.
                space.list_files();
                space.measure();
            }
            if let (Some(done), Some(core)) = (done, core.upgrade()) {
                core.submit_member([member::Input::Disk(done)]);
            }
            Ok(log)
        }
    }
}
