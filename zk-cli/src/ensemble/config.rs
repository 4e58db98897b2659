//! Reads the membership in `/zookeeper/config`, and the hosts of a connect string.

use std::net::IpAddr;

use serde::Serialize;
use zk_client::{Client, ConnectString, Host};
use zk_proto::member::{MemberSpec, split_line};

/// The current membership.
pub async fn read(zk: &Client) -> zk_client::Result<Membership> {
    zk.sync("/").await?;
    Ok(Membership::parse(&zk.config().await?.0))
}

#[derive(Clone, Default, Serialize)]
pub struct Membership {
    /// Configuration version, in hexadecimal.
    pub version: String,
    pub members: Vec<Member>,
}

#[derive(Clone, Serialize)]
pub struct Member {
    pub id: u64,
    pub voter: bool,
    /// `host:quorumPort:electionPort[:role][;[clientHost:]clientPort[;[clientHost:]tlsPort]]`
    pub spec: String,
}

impl Membership {
    pub fn parse(data: &[u8]) -> Self {
        let mut config = Membership::default();
        for line in String::from_utf8_lossy(data).lines() {
            if let Some((Ok(id), spec)) = split_line(line).map(|(id, spec)| (id.parse(), spec)) {
                let voter = !MemberSpec::parse(spec).is_ok_and(|spec| spec.observer);
                config.members.push(Member { id, voter, spec: spec.to_owned() });
            } else if let Some(version) = line.trim().strip_prefix("version=") {
                config.version = version.to_owned();
            }
        }
        config.members.sort_by_key(|member| member.id);
        config
    }
}

impl Member {
    /// The host of the first quorum address; `None` if the line is invalid.
    pub fn host(&self) -> Option<&str> {
        Some(MemberSpec::parse(&self.spec).ok()?.addresses.first()?.host)
    }

    /// The TLS or plaintext client address, if the configuration has one. A wildcard stands for the member's host,
    /// and remains if that is a wildcard too.
    pub fn client_address(&self, tls: bool) -> Option<Host> {
        let spec = MemberSpec::parse(&self.spec).ok()?;
        let listener = if tls { spec.secure_client } else { spec.client };
        let address = spec.client_addresses(tls).first().copied().or(listener)?;
        Some(Host::new(address.host, address.port))
    }
}

pub fn is_wildcard(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// The distinct hosts, without their schemes, of a connect string that the client has already accepted.
pub fn hosts(connect: &str) -> Vec<Host> {
    let given = connect.parse().into_iter().flat_map(|connect: ConnectString| connect.hosts);
    let mut hosts = Vec::new();
    for host in given.map(|host| Host::new(host.name, host.port)) {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}
