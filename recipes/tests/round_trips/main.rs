//! Sequential round trips of operations on many nodes, which must not grow with their number. Time is virtual.

mod cache_file;
mod client;
mod dubbo;
mod recipes;

use std::io;
use std::time::Duration;

use futures::future::try_join_all;
use zk_client::{Client, Connector, Host, Transport};
use zk_server::Server;
use zk_test_support::RoundTrips;

/// Long enough that no lease is renewed during a test.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3600);

struct Relay(RoundTrips);

#[zk_recipes::async_trait]
impl Connector for Relay {
    async fn connect(&self, _: &Host, _: Duration) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(self.0.open()))
    }
}

fn server() -> Server {
    Server::builder().memory().session_timeouts(SESSION_TIMEOUT, SESSION_TIMEOUT).start().unwrap()
}

async fn connect(server: &Server) -> (Client, RoundTrips) {
    let trips = RoundTrips::new(server.local_addr());
    let client = Client::connect(&server.connect_string()).session_timeout(SESSION_TIMEOUT);
    (client.connector(Relay(trips.clone())).await.unwrap(), trips)
}

/// Creates nodes in this order.
async fn create_all(zk: &Client, paths: &[String]) {
    try_join_all(paths.iter().map(|path| zk.create(path, "").send())).await.unwrap();
}

/// `prefix` with each number below `count`.
fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number:04}")).collect()
}
