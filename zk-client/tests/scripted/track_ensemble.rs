//! The servers that a client with `track_ensemble` dials after it has read `/zookeeper/config`.

use std::time::Duration;

use zk_client::{Client, ConnectBuilder, ConnectString, Host, OpCode, RetryPolicy, Stat};
use zk_proto::Response;

use crate::peer::{Listener, SESSION, SESSION_TIMEOUT, script_of};

/// Connects, publishes `membership` and drops the connection.
async fn publish(
    (builder, mut listener): (ConnectBuilder, Listener),
    membership: &str,
) -> (Client, Listener) {
    let zk = builder.track_ensemble(true).lazy().unwrap();
    let mut peer = listener.accept().await;
    peer.accept_new_session(SESSION).await;
    let request = peer.expect(OpCode::GetData, "/zookeeper/config").await;
    peer.reply(&request, &Response::Data { data: Some(membership.as_bytes()), stat: Stat::default() }).await;
    // Replies are processed in order, so this one proves that the client has read the membership.
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap();
    (zk, listener)
}

/// Asserts that one pass, in which every server is down, dials `first` in any order and then `fallback`.
async fn assert_dials(connect: &str, membership: &str, first: &str, fallback: Option<&str>) {
    let hosts = |list: &str| list.parse::<ConnectString>().unwrap().hosts;
    let (builder, listener) = script_of(connect, 1 << 20);
    let (_zk, mut listener) =
        publish((builder.reconnect(RetryPolicy::attempts(1)), listener), membership).await;
    let mut dialed = Vec::new();
    while let Ok((host, _)) = tokio::time::timeout(Duration::from_secs(60), listener.accept_from()).await {
        dialed.push(host);
    }
    let mut expected = hosts(first);
    let unordered = expected.len().min(dialed.len());
    dialed[..unordered].sort_by_key(Host::to_string);
    expected.sort_by_key(Host::to_string);
    expected.extend(fallback.into_iter().flat_map(hosts));
    assert_eq!(dialed, expected, "{membership}");
}

#[tokio::test(start_paused = true)]
async fn a_plaintext_client_follows_the_plaintext_ports() {
    for (spec, servers) in [
        ("zk1:2888:3888:participant;0.0.0.0:2181;0.0.0.0:2281", "zk1:2181"),
        ("zk1:2888:3888:observer;10.0.0.2:2182", "10.0.0.2:2182"),
        ("zk1:2888:3888;2183;2283", "zk1:2183"),
        ("[fd00::4]:2888:3888:participant;[::]:2184;[::]:2284", "[fd00::4]:2184"),
        ("[fd00::4]:2888:3888;[0:0:0:0:0:0:0:0]:2184", "[fd00::4]:2184"),
        ("zk1:2888:3888;[fd00::5]:2185", "[fd00::5]:2185"),
        ("a:2888:3888|[fd00::6]:2888:3888:participant;2186", "a:2186,[fd00::6]:2186"),
        ("0.0.0.0:2888:3888|b:2889:3889;2187", "b:2187"),
    ] {
        assert_dials("seed:1", &format!("server.1={spec}\nversion=100000000"), servers, Some("seed:1")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_tls_scheme_follows_the_tls_ports() {
    let membership = "server.1=a:2888:3888;0.0.0.0:2181;0.0.0.0:2281\nserver.2=[::2]:2888:3888;;[::]:2282";
    let seed = "tcp+tls://seed:1";
    assert_dials(seed, membership, "tcp+tls://a:2281,tcp+tls://[::2]:2282", Some(seed)).await;
}

#[tokio::test(start_paused = true)]
async fn an_unusable_configuration_leaves_the_server_list_unchanged() {
    for membership in [
        "",
        "version=0",
        "server.1=x;junk",
        "server.1=zk1:2888:3888",
        "server.1=zk1:2888:3888;;2281",
        "server.1=zk1:2888:3888;0",
        "server.1=0.0.0.0:2888:3888;2181",
    ] {
        assert_dials("a:1,b:2", membership, "a:1,b:2", None).await;
    }
    assert_dials("tcp+tls://a:1", "server.1=zk1:2888:3888;2181", "tcp+tls://a:1", None).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_without_a_usable_address_keeps_the_connect_string_in_use() {
    for other in ["b:2888:3888", "b:2888:3888;;2281", "0.0.0.0:2888:3888;2181", "junk"] {
        let membership = format!("server.1=a:2888:3888;2181\nserver.2={other}");
        assert_dials("a:2181,b:2181", &membership, "a:2181,b:2181", None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_session_survives_unreachable_published_addresses() {
    let (zk, mut listener) = publish(script_of("public:1", 1 << 20), "server.1=private:2888:3888;2181").await;
    let disconnected = tokio::time::Instant::now();
    let (host, _unresponsive) = listener.accept_from().await;
    assert_eq!(host.name, "private");
    let (host, mut peer) = listener.accept_from().await;
    assert!(disconnected.elapsed() < SESSION_TIMEOUT, "the fallback must come before the session expires");
    assert_eq!((host.name.as_str(), peer.connect_request().await.session_id), ("public", SESSION));
    peer.reply_connect(SESSION, SESSION_TIMEOUT).await;
    assert_eq!(zk.connected().await.unwrap(), SESSION);
}
