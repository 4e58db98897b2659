//! Ensembles that the benchmark starts itself: members on loopback ports, each from a definition of its own.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use super::endpoint::Endpoint;
use super::error::{Context, Error, Result};
use super::server::{Definition, MemberSettings, Server, free_port};
use super::target::Target;

/// How long a four-letter word may take.
const SRVR_TIMEOUT: Duration = Duration::from_secs(5);

const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// An ensemble, or a standalone server if there is only one member.
pub struct Ensemble {
    members: Vec<Server>,
}

impl Ensemble {
    /// Creates the directories and configurations. Server IDs count from 1.
    pub fn new(definitions: &[&Definition], base: Option<&Path>) -> Result<Self> {
        if let [standalone] = definitions {
            return Ok(Ensemble { members: vec![Server::new(standalone, base)?] });
        }
        let mut settings = "\ninitLimit=10\nsyncLimit=5\n".to_owned();
        let mut ports = Vec::new();
        for id in 1..=definitions.len() {
            ports.push(free_port()?);
            let (quorum, election) = (free_port()?, free_port()?);
            settings.push_str(&format!("server.{id}=127.0.0.1:{quorum}:{election}\n"));
        }
        let member = |(index, definition): (usize, &&Definition)| {
            let place = MemberSettings { id: index + 1, settings: &settings };
            Server::on_port(definition, base, ports[index], Some(&place))
        };
        Ok(Ensemble { members: definitions.iter().enumerate().map(member).collect::<Result<_>>()? })
    }

    /// Starts all members and waits until they serve. The last one leads, having the highest ID in the first quorum.
    pub fn start(&mut self) -> Result<()> {
        let minority = self.members.len().saturating_sub(1) / 2;
        let (rest, first) = self.members.split_at_mut(minority);
        for members in [first, rest] {
            let begun: Vec<Instant> = members.iter_mut().map(Server::spawn).collect::<Result<_>>()?;
            for (member, begun) in members.iter_mut().zip(begun) {
                member.await_serving(begun)?;
            }
        }
        let leader = if self.members.len() == 1 { 0 } else { self.leader()? };
        if leader + 1 != self.members.len() {
            return Err(Error::Usage(format!(
                "member {} was elected instead of the last member",
                leader + 1
            )));
        }
        Ok(())
    }

    pub fn delete_old_files(&self) {
        self.members.iter().for_each(Server::delete_old_files);
    }

    /// The member at this index, from 0.
    pub fn member(&mut self, index: usize) -> &mut Server {
        &mut self.members[index]
    }

    /// Where the members listen for clients.
    pub fn addresses(&self) -> Vec<Endpoint> {
        self.members.iter().map(Server::address).collect()
    }

    /// A target that spreads connections over all members and sums their resource use.
    pub fn target(&self) -> Target {
        let mut addresses = self.addresses();
        Target {
            address: addresses.remove(0),
            others: addresses,
            pids: self.members.iter().filter_map(Server::pid).collect(),
        }
    }

    /// Index of the leader, from 0. Waits for one.
    pub fn leader(&self) -> Result<usize> {
        let begun = Instant::now();
        while begun.elapsed() < LEADER_TIMEOUT {
            // A member without a leader may not reply.
            let leads = |member: &Server| matches!(mode(member.address()), Ok(mode) if mode == "leader");
            if let Some(leader) = self.members.iter().position(leads) {
                return Ok(leader);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Err(Error::Timeout { what: "electing a leader", seconds: LEADER_TIMEOUT.as_secs() })
    }
}

/// The server's role according to `srvr`.
fn mode(server: Endpoint) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&server.address, SRVR_TIMEOUT).context("connect")?;
    stream.set_read_timeout(Some(SRVR_TIMEOUT)).context("socket option")?;
    stream.write_all(b"srvr").context("write to the server")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).context("read from the server")?;
    let mode = text.lines().find_map(|line| line.strip_prefix("Mode: "));
    mode.map(str::to_owned).ok_or_else(|| Error::Wrong("no Mode line in the srvr reply".into()))
}
