//! The cost of a hold on a server that confirms sessions.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::net::TcpStream;
use tokio::time::Instant;
use zk_client::{Client, Connector, Host, LeaseHold, Mode, Transport};
use zk_proto::{RequestHeader, confirmation};
use zk_server::Server;
use zk_test_support::eventually;

use crate::support::skip;

/// So long that only [`skip`] makes a renewal due.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// A server without other clients, whose transactions can therefore be counted.
fn server() -> Server {
    Server::builder().memory().client_port(0).session_timeouts(TIMEOUT, TIMEOUT).start().unwrap()
}

async fn hold(zk: &Client) -> LeaseHold {
    zk.hold_lease(&zk.create("/held-", "").mode(Mode::Ephemeral).sequential().await.unwrap().path)
}

/// The number of transactions since the root was last set.
async fn transactions(zk: &Client) -> i64 {
    let before = zk.get("/").await.unwrap().1.mzxid;
    zk.set("/", "").await.unwrap().mzxid - before - 1
}

/// Lets one interval between renewals pass, and waits for their confirmation.
async fn await_confirmation(clients: &[Client]) {
    skip(TIMEOUT / 8).await;
    let is_confirmed = |zk: &Client| zk.lease_deadline() > Instant::now() + TIMEOUT * 4 / 5;
    eventually(async || clients.iter().all(is_confirmed)).await;
}

#[tokio::test]
async fn idle_holders_cause_no_transaction() {
    let server = server();
    let connect = async |_| Client::connect(&server.connect_string()).session_timeout(TIMEOUT).await.unwrap();
    let clients = join_all((0..20).map(connect)).await;
    let _holds = join_all(clients.iter().map(hold)).await;
    transactions(&clients[0]).await;
    for _ in 0..24 {
        await_confirmation(&clients).await;
    }
    assert_eq!(transactions(&clients[0]).await, 0);
}

/// Removes the body of pings while set, so that the server treats them as Apache's does.
#[derive(Clone, Default)]
struct PlainPings(Arc<AtomicBool>);

#[async_trait]
impl Connector for PlainPings {
    async fn connect(&self, host: &Host, _: Duration) -> io::Result<Box<dyn Transport>> {
        let stream = TcpStream::connect(host.to_string()).await?;
        stream.set_nodelay(true)?;
        let (mut from_server, mut to_server) = stream.into_split();
        let (transport, proxy) = duplex(1 << 16);
        let (mut from_client, mut to_client) = split(proxy);
        tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });
        let is_set = self.0.clone();
        tokio::spawn(async move {
            while let Ok(length) = from_client.read_u32().await {
                let mut frame = vec![0; length as usize];
                from_client.read_exact(&mut frame).await?;
                let is_request = confirmation::decode_request(&frame[RequestHeader::WIRE_LEN..]).is_some();
                if is_request && is_set.load(Ordering::Relaxed) {
                    frame.truncate(RequestHeader::WIRE_LEN);
                }
                to_server.write_all(&[&(frame.len() as u32).to_be_bytes(), &frame[..]].concat()).await?;
            }
            io::Result::Ok(())
        });
        Ok(Box::new(transport))
    }
}

#[tokio::test]
async fn a_holder_writes_only_while_the_server_does_not_confirm() {
    let (server, plain) = (server(), PlainPings::default());
    let builder = Client::connect(&server.connect_string()).session_timeout(TIMEOUT).connector(plain.clone());
    let clients = [builder.await.unwrap()];
    let zk = &clients[0];
    let _hold = hold(zk).await;
    await_confirmation(&clients).await;

    plain.0.store(true, Ordering::Relaxed);
    transactions(zk).await;
    for _ in 0..64 {
        skip(TIMEOUT / 32).await;
        assert!(zk.lease_deadline() > Instant::now() + TIMEOUT / 5);
        // The second reply follows those of the renewal.
        for _ in 0..2 {
            zk.exists("/").await.unwrap();
        }
    }
    let writes = transactions(zk).await;
    assert!((10..=24).contains(&writes), "{writes} writes in two timeouts");

    plain.0.store(false, Ordering::Relaxed);
    await_confirmation(&clients).await;
    transactions(zk).await;
    for _ in 0..16 {
        await_confirmation(&clients).await;
    }
    assert_eq!(transactions(zk).await, 0);
}

#[test]
fn a_client_reconnects_and_renews_while_its_runtime_and_blocking_pool_are_stuck() {
    let timeout = Duration::from_secs(30);
    let server =
        Server::builder().memory().client_port(0).session_timeouts(timeout, timeout).start().unwrap();
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    let name = format!("localhost:{}", server.local_addr().port());
    let zk = runtime.block_on(async { Client::connect(&name).await.unwrap() });
    let _hold = runtime.block_on(hold(&zk));
    let (_release, stuck) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || stuck.recv());
    // Nothing runs the runtime from here on.
    let session = zk.session_id();
    for _ in 0..2 {
        let deadline = zk.lease_deadline();
        zk_test_support::wait_until("the lease is renewed", || zk.lease_deadline() > deadline);
        zk.testing().kill_connection();
    }
    assert_eq!(zk.session_id(), session);
}

#[test]
fn a_runtime_that_hangs_loses_its_session() {
    let server = Server::builder()
        .memory()
        .client_port(0)
        .session_timeouts(Duration::from_secs(2), Duration::from_secs(30))
        .start()
        .unwrap();
    let [(hung, holder), (running, observer)] = [2, 30].map(|seconds| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let builder =
            Client::connect(&server.local_addr().to_string()).session_timeout(Duration::from_secs(seconds));
        let zk = runtime.block_on(async { builder.await.unwrap() });
        (runtime, zk)
    });
    hung.block_on(async { holder.create("/held", "").ephemeral().await.unwrap() });
    zk_test_support::wait_until("the session expires", || {
        running.block_on(async { observer.exists("/held").await.unwrap().is_none() })
    });
}
