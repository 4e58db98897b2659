//! The server or the ensemble under load.

use super::endpoint::Endpoint;

#[derive(Debug, Clone)]
pub struct Target {
    /// The first server, which also receives the setup requests.
    pub address: Endpoint,
    /// Further members. Connections are assigned round-robin.
    pub others: Vec<Endpoint>,
    /// The processes, when their CPU time and memory can be read.
    pub pids: Vec<u32>,
}

impl Target {
    pub fn server(address: Endpoint, pid: Option<u32>) -> Self {
        Target { address, others: Vec::new(), pids: pid.into_iter().collect() }
    }

    /// Where the connection with this index goes.
    pub fn address_of(&self, index: usize) -> Endpoint {
        match index % (1 + self.others.len()) {
            0 => self.address,
            other => self.others[other - 1],
        }
    }
}
