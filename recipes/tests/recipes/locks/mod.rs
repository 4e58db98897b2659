//! Locks, tested against an embedded server or the one in `ZK_TEST_CONNECT`.

use zk_client::Client;
use zk_test_support::{TIMEOUT, eventually};

use crate::fixtures::children;

mod exclusive;
mod faults;
mod layouts;
mod options;
mod read_write;
mod single_node;

/// Polls until `path` has `count` children, because dropped guards delete their nodes in the background.
async fn until_children(zk: &Client, path: &str, count: usize) {
    eventually(async || children(zk, path).await.len() == count).await;
}

async fn until_empty(zk: &Client, path: &str) {
    until_children(zk, path, 0).await;
}

/// Runs `future` in a separate task, which is cancelled when the test ends.
fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> tokio::task::JoinHandle<T> {
    tokio::spawn(future)
}
