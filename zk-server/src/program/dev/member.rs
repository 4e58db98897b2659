//! One member process of a development ensemble.

use std::io;
use std::sync::mpsc::RecvTimeoutError;

use super::{LOOPBACK, POLL};
use crate::config::{ConfigError, ServerConfig, ServerId, Warning};
use crate::program::assignment::Assignment;
use crate::program::cli::{Dev, DevStorage, ExitCode};
use crate::program::{Stop, StopEvents, finish, print_line};
use crate::{PeerState, Server, Serving, StartError, exec_with_kerberos_environment};

/// Omits the warnings that every start and every killed member cause, which would bury the printed roles.
pub(in crate::program) const LOG_FILTER: &str = "warn,zk_server::autopurge=error,zk_server::engine::member=error,\
     zk_server::disk::worker=error,zk_server::runtime::snapshots=error";

/// Settings that `-D` options can override. Sessions last up to 20 ticks, long enough to step through a client.
const DEFAULTS: [(&str, &str); 6] = [
    ("tickTime", "2000"),
    ("initLimit", "20"),
    ("syncLimit", "5"),
    ("leaderTimeout", "2500"),
    ("maxClientCnxns", "0"),
    ("ioThreads", "1"),
];

impl Assignment {
    pub(super) fn config(&self, dev: &Dev) -> Result<(ServerConfig, Vec<Warning>), ConfigError> {
        let servers = self.ports.iter().zip(1..).map(|(ports, id): (_, usize)| {
            // With the client address, a tool that knows one member finds the others.
            let (client, quorum, election) = (ports.client, ports.quorum, ports.election);
            (format!("server.{id}"), format!("{LOOPBACK}:{quorum}:{election};{LOOPBACK}:{client}"))
        });
        let defaults = DEFAULTS.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        ServerConfig::dev_member(
            &dev.data_dir().join(self.id.to_string()),
            self.ports[self.id - 1].client,
            ServerId(self.id as i64),
            defaults.chain(servers),
            &dev.overrides,
            dev.strict,
        )
    }
}

/// What a member is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Starting,
    /// Looking for a leader, or synchronizing with it.
    Electing,
    Follower,
    Leader,
}

impl Role {
    fn of(server: &Server) -> Role {
        match server.member_status() {
            Some(status) if status.leading.as_ref().is_some_and(|leading| leading.active) => Role::Leader,
            Some(status) if status.state == PeerState::Following && status.serving == Serving::Yes => {
                Role::Follower
            }
            _ => Role::Electing,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Role::Starting => "starting",
            Role::Electing => "electing",
            Role::Follower => "follower",
            Role::Leader => "leader",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Role> {
        [Role::Electing, Role::Follower, Role::Leader].into_iter().find(|role| role.name() == name)
    }
}

/// Runs the member until its standard input closes or a signal arrives, and prints each change of its role.
pub(in crate::program) fn run(
    dev: &Dev,
    assignment: &Assignment,
    stop: &StopEvents,
) -> Result<ExitCode, StartError> {
    let (config, _) = assignment.config(dev)?;
    exec_with_kerberos_environment(&config)?;
    let sender = stop.sender.clone();
    std::thread::Builder::new().name("zk-parent".into()).spawn(move || {
        // A read error also means that the parent is gone.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = sender.send(Stop::ParentGone);
    })?;
    let builder = Server::builder().server_config(config);
    let server = if dev.storage == DevStorage::Memory { builder.memory() } else { builder }.start()?;
    stop.watch(&server);
    let mut printed = Role::Starting;
    let code = loop {
        let role = Role::of(&server);
        if std::mem::replace(&mut printed, role) != role {
            print_line(role.name());
        }
        match stop.receiver.recv_timeout(POLL) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(Stop::Signal(_) | Stop::ParentGone) => break ExitCode::Finished,
            Ok(Stop::Failed) | Err(RecvTimeoutError::Disconnected) => break ExitCode::Unexpected,
        }
    };
    finish(server, code);
    Ok(code)
}
