//! Bulk traffic beside a recipe: large reads and writes on the same client, over a narrow link.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures::StreamExt;
use tokio::time::sleep;

use super::env::{Env, Process};

/// The node that is transferred. It exists from the start.
pub(super) const PATH: &str = "/bulk";
const NODE_BYTES: [usize; 4] = [100_000, 100_000, 20_000, 500_000];
/// Attempts after which a transfer must have succeeded if a quorum is reachable.
const ATTEMPTS_MAX: usize = 8;

/// Transfers in bursts for as long as faults are injected.
pub(super) async fn run(env: Rc<Env>, process: Rc<Process>, mut rng: Rng) {
    let node_bytes = NODE_BYTES[Rng::with_seed(env.plan.seed).usize(..NODE_BYTES.len())];
    let (client, data) = (&process.client, Bytes::from(vec![0; node_bytes]));
    let _ = client.set(PATH, data.clone()).await;
    loop {
        sleep(Duration::from_millis(rng.u64(0..20_000))).await;
        if env.now_us() >= env.plan.faulty_us {
            return;
        }
        process.is_transferring.set(true);
        let nodes = if rng.bool() { 40_000_000 } else { rng.usize(..40_000_000) } / node_bytes;
        if rng.u8(0..8) == 0 {
            client.pipeline((0..nodes / 4).map(|_| client.set(PATH, data.clone()))).count().await;
        } else {
            // Like a cache, this starts over after a failure.
            let read =
                || client.pipeline((0..nodes).map(|_| client.get(PATH))).all(async |read| read.is_ok());
            let mut attempts = 0;
            while !read().await && env.plan.circumstances.is_survivable {
                attempts += 1;
                if attempts == ATTEMPTS_MAX {
                    return env
                        .violation(format!("p{} keeps failing to read {nodes} large nodes", process.id));
                }
            }
        }
        process.is_transferring.set(false);
    }
}
