//! Queries the `dns` example over UDP and TCP. If `ZK_TEST_CONNECT` is set, names are stored on those servers.

mod wire;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};
use wire::{Data, Reply};
use zk_client::Client;
use zk_examples::dns::answer::{Answers, Via};
use zk_examples::dns::serve::serve;
use zk_recipes::naming::{Announcement, Endpoint, Resolver, Zone};

/// Limit for every wait, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const TTL: u32 = 7;

/// A ZooKeeper session and a base path that holds the names of one test.
struct Fixture {
    _embedded: Option<zk_server::Server>,
    servers: String,
    base: String,
    zk: Client,
}

impl Fixture {
    async fn new(name: &str) -> Fixture {
        let (embedded, servers) = match std::env::var("ZK_TEST_CONNECT") {
            Ok(servers) => (None, servers),
            Err(_) => {
                let tick = Duration::from_millis(100);
                let server = zk_server::Server::builder()
                    .memory()
                    .tick_time(tick)
                    .session_timeouts(tick, TIMEOUT)
                    .start()
                    .unwrap();
                let servers = server.connect_string();
                (Some(server), servers)
            }
        };
        let base = format!("/dns-{name}-{}", std::process::id());
        let zk = Client::connect(&servers).session_timeout(TIMEOUT).await.unwrap();
        Fixture { _embedded: embedded, servers, base, zk }
    }

    fn names(&self) -> Resolver {
        Resolver::new(&self.zk, &self.base)
    }

    async fn zone(&self) -> Zone {
        self.names().zone().await.unwrap()
    }

    /// Deletes the names, because an external server outlives the test.
    async fn clean_up(self) {
        self.zk.delete(&self.base).recursive().await.unwrap();
        self.zk.close().await.unwrap();
    }
}

/// A client that announces an endpoint and later crashes.
struct Announcer {
    servers: String,
    zk: Client,
    _announcement: Announcement,
}

impl Announcer {
    async fn start(fixture: &Fixture, name: &'static str, endpoint: Endpoint) -> Announcer {
        let zk = Client::connect(&fixture.servers).session_timeout(TIMEOUT).await.unwrap();
        let _announcement = Resolver::new(&zk, &fixture.base).announce(name, &endpoint).await.unwrap();
        Announcer { servers: fixture.servers.clone(), zk, _announcement }
    }

    async fn kill(self) {
        zk_examples::stage::abandon_session(&self.servers, self.zk).await.unwrap();
    }
}

/// The server under test.
struct Dns {
    udp: SocketAddr,
    tcp: SocketAddr,
    serving: tokio::task::JoinHandle<std::io::Result<()>>,
}

impl Dns {
    async fn start(zone: Zone) -> Dns {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (at_udp, at_tcp) = (udp.local_addr().unwrap(), tcp.local_addr().unwrap());
        let answers = Arc::new(Answers::new(zone, "zk.test.", TTL).unwrap());
        Dns { udp: at_udp, tcp: at_tcp, serving: tokio::spawn(serve(answers, udp, tcp)) }
    }

    /// Sends a query over UDP and returns the raw response.
    async fn send(&self, query: &[u8]) -> Vec<u8> {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(query, self.udp).await.unwrap();
        let mut answer = [0; 4096];
        let (len, from) = timeout(TIMEOUT, socket.recv_from(&mut answer)).await.expect("a response").unwrap();
        assert_eq!(from, self.udp);
        answer[..len].to_vec()
    }

    async fn query(&self, name: &str, kind: u16) -> Reply {
        checked(Reply::read(&self.send(&wire::query(0x1234, name, kind, None)).await), name, kind)
    }

    async fn query_over_tcp(&self, name: &str, kind: u16) -> Reply {
        let query = wire::query(0x1234, name, kind, None);
        let mut stream = TcpStream::connect(self.tcp).await.unwrap();
        // Write the length prefix separately, as a slow network may deliver it.
        stream.write_u16(query.len() as u16).await.unwrap();
        stream.write_all(&query).await.unwrap();
        let len = timeout(TIMEOUT, stream.read_u16()).await.expect("a response").unwrap();
        let mut answer = vec![0; len.into()];
        timeout(TIMEOUT, stream.read_exact(&mut answer)).await.expect("the complete response").unwrap();
        checked(Reply::read(&answer), name, kind)
    }

    /// Waits until a name has exactly these addresses. Watch notifications arrive asynchronously.
    async fn wait_for_addresses(&self, name: &str, kind: u16, addresses: &[&str]) {
        let expected: Vec<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        let reached = async {
            while self.query(name, kind).await.addresses() != expected {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, reached)
            .await
            .unwrap_or_else(|_| panic!("{name} does not resolve to {addresses:?}"));
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// Asserts the invariants of every response to a well-formed query.
fn checked(reply: Reply, name: &str, kind: u16) -> Reply {
    assert!(reply.id == 0x1234 && reply.opcode == 0 && reply.recursion_desired, "{reply:?}");
    assert_eq!(reply.questions, [(name.to_lowercase(), kind, 1)]);
    for record in reply.answers.iter().chain(&reply.authorities).chain(&reply.additionals) {
        assert!(record.class == 1 && record.ttl == TTL, "{record:?}");
    }
    for record in &reply.answers {
        assert_eq!(record.name, name.to_lowercase());
        assert!(record.kind == kind || kind == wire::ANY, "{record:?}");
    }
    if reply.code == wire::NO_ERROR || reply.code == wire::NAME_ERROR {
        assert!(reply.authoritative);
        let has_soa = reply.authorities.iter().any(|record| record.data == Data::Soa { minimum: TTL });
        assert_eq!(has_soa, reply.answers.is_empty() && !reply.truncated, "{reply:?}");
    }
    reply
}

#[tokio::test]
async fn a_name_resolves_to_its_live_endpoints() {
    let fixture = Fixture::new("alive").await;
    let dns = Dns::start(fixture.zone().await).await;
    assert_eq!(dns.query("orders.shop.zk.test", wire::A).await.code, wire::NAME_ERROR);

    let names = fixture.names();
    let one = names.announce("orders.shop", &Endpoint::new("10.0.0.1", 80)).await.unwrap();
    let two = Announcer::start(&fixture, "orders.shop", Endpoint::new("10.0.0.2", 81).weight(9)).await;
    dns.wait_for_addresses("Orders.SHOP.zk.test", wire::A, &["10.0.0.1", "10.0.0.2"]).await;
    for name in ["_orders._tcp.shop.zk.test", "orders.shop.zk.test"] {
        let reply = dns.query(name, wire::SRV).await;
        let services: Vec<_> = reply.answers.iter().map(|record| record.data.clone()).collect();
        let service =
            |weight, port, target: &str| Data::Srv { priority: 0, weight, port, target: target.into() };
        let expected = [service(100, 80, "10-0-0-1.addr.zk.test"), service(9, 81, "10-0-0-2.addr.zk.test")];
        assert_eq!(services, expected);
        let known: Vec<_> =
            reply.additionals.iter().map(|record| (&record.name[..], record.address())).collect();
        let expected = ["10.0.0.1", "10.0.0.2"].map(|address| address.parse().ok());
        assert_eq!(known, [("10-0-0-1.addr.zk.test", expected[0]), ("10-0-0-2.addr.zk.test", expected[1])]);
        assert_eq!(dns.query_over_tcp(name, wire::SRV).await, reply);
    }
    dns.wait_for_addresses("10-0-0-2.addr.zk.test", wire::A, &["10.0.0.2"]).await;

    // The order rotates, so clients that use the first address are spread across the servers.
    let mut first = Vec::new();
    for id in 0..2 {
        let query = wire::query(id, "orders.shop.zk.test", wire::A, None);
        first.extend(Reply::read(&dns.send(&query).await).answers[0].address());
    }
    assert_ne!(first[0], first[1]);

    two.kill().await;
    dns.wait_for_addresses("orders.shop.zk.test", wire::A, &["10.0.0.1"]).await;
    assert_eq!(dns.query("_orders._tcp.shop.zk.test", wire::SRV).await.answers.len(), 1);
    drop(one);
    fixture.clean_up().await;
}

#[tokio::test]
async fn a_and_aaaa_records_list_only_endpoints_of_the_best_priority() {
    let fixture = Fixture::new("kinds").await;
    let dns = Dns::start(fixture.zone().await).await;
    let six = Endpoint::new("2001:db8::1", 443);
    let endpoints = [
        Endpoint::new("10.0.0.1", 80),
        Endpoint::new("10.0.0.1", 81),
        six.clone(),
        Endpoint::new("db.example", 5432),
    ];
    fixture.names().set_fixed("mixed", &endpoints).await.unwrap();
    let backup = Endpoint::new("10.0.0.9", 80).priority(1);
    let backup = fixture.names().announce("mixed", &backup).await.unwrap();
    dns.wait_for_addresses("mixed.zk.test", wire::AAAA, &["2001:db8::1"]).await;
    dns.wait_for_addresses("mixed.zk.test", wire::A, &["10.0.0.1"]).await;

    let reply = dns.query("mixed.zk.test", wire::SRV).await;
    let services: Vec<_> = reply
        .answers
        .iter()
        .map(|record| match &record.data {
            Data::Srv { priority, port, target, .. } => (*priority, *port, target.as_str()),
            other => panic!("{other:?}"),
        })
        .collect();
    let expected = [
        (0, 80, "10-0-0-1.addr.zk.test"),
        (0, 81, "10-0-0-1.addr.zk.test"),
        (0, 443, "20010db8000000000000000000000001.addr.zk.test"),
        (0, 5432, "db.example"),
        (1, 80, "10-0-0-9.addr.zk.test"),
    ];
    assert_eq!(services, expected);
    // Each address appears only once.
    assert_eq!(reply.additionals.len(), 3);
    dns.wait_for_addresses("20010db8000000000000000000000001.addr.zk.test", wire::AAAA, &["2001:db8::1"])
        .await;
    let any = dns.query("mixed.zk.test", wire::ANY).await;
    assert_eq!((any.addresses().len(), any.answers.len()), (2, 7));
    drop(backup);
    fixture.clean_up().await;
}

#[tokio::test]
async fn queries_without_records_return_nxdomain_nodata_or_refused() {
    let fixture = Fixture::new("nowhere").await;
    let dns = Dns::start(fixture.zone().await).await;
    fixture.names().set_fixed("orders.shop", &[Endpoint::new("10.0.0.1", 80)]).await.unwrap();
    dns.wait_for_addresses("orders.shop.zk.test", wire::A, &["10.0.0.1"]).await;
    let cases = [
        // NXDOMAIN: neither the name nor any name below it exists.
        (wire::NAME_ERROR, "unknown.zk.test", wire::A),
        (wire::NAME_ERROR, "unknown.zk.test", wire::SRV),
        (wire::NAME_ERROR, "a.orders.shop.zk.test", wire::A),
        (wire::NAME_ERROR, "hop.zk.test", wire::A),
        (wire::NAME_ERROR, "_other._tcp.shop.zk.test", wire::SRV),
        (wire::NAME_ERROR, "10-0-0-256.addr.zk.test", wire::A),
        (wire::NAME_ERROR, "a/b.zk.test", wire::A),
        // NODATA: the name exists, but has no record of this type.
        (wire::NO_ERROR, "orders.shop.zk.test", wire::AAAA),
        (wire::NO_ERROR, "orders.shop.zk.test", wire::TXT),
        (wire::NO_ERROR, "orders.shop.zk.test", wire::PRIVATE_USE),
        (wire::NO_ERROR, "_orders._tcp.shop.zk.test", wire::A),
        (wire::NO_ERROR, "10-0-0-1.addr.zk.test", wire::AAAA),
        (wire::NO_ERROR, "zk.test", wire::A),
        // Empty non-terminals: only names below these exist.
        (wire::NO_ERROR, "shop.zk.test", wire::A),
        (wire::NO_ERROR, "_tcp.shop.zk.test", wire::SRV),
        (wire::NO_ERROR, "_tcp.zk.test", wire::SRV),
        (wire::NO_ERROR, "addr.zk.test", wire::A),
        // Names outside the zone, and zone transfers.
        (wire::REFUSED, "zk.example", wire::A),
        (wire::REFUSED, "notzk.test", wire::A),
        (wire::REFUSED, "test", wire::A),
        (wire::REFUSED, "", wire::A),
        (wire::REFUSED, "zk.test", wire::AXFR),
    ];
    for (code, name, kind) in cases {
        let reply = dns.query(name, kind).await;
        assert_eq!((reply.code, reply.answers.len()), (code, 0), "{name} {kind}");
    }
    let soa = dns.query("ZK.test", wire::SOA).await;
    assert_eq!(soa.answers[0].data, Data::Soa { minimum: TTL });

    fixture.names().set_fixed("orders.shop", &[]).await.unwrap();
    dns.wait_for_addresses("orders.shop.zk.test", wire::A, &[]).await;
    assert_eq!(dns.query("orders.shop.zk.test", wire::A).await.code, wire::NO_ERROR);
    fixture.clean_up().await;
}

#[tokio::test]
async fn oversized_udp_responses_are_truncated_and_complete_over_tcp() {
    let fixture = Fixture::new("long").await;
    let dns = Dns::start(fixture.zone().await).await;
    let some =
        |count: u8| -> Vec<_> { (0..count).map(|i| Endpoint::new(format!("10.1.0.{i}"), 80)).collect() };
    // For `few`, the SRV records fit into 512 bytes, but not together with the address records.
    fixture.names().set_fixed("few", &some(8)).await.unwrap();
    fixture.names().set_fixed("some", &some(50)).await.unwrap();
    fixture.names().set_fixed("many", &some(150)).await.unwrap();
    let known = async { while dns.query_over_tcp("many.zk.test", wire::A).await.addresses().len() < 150 {} };
    timeout(TIMEOUT, known).await.expect("the zone has loaded the names");

    let few = dns.query("few.zk.test", wire::SRV).await;
    assert_eq!((few.truncated, few.answers.len(), few.additionals.len()), (false, 8, 0));
    assert_eq!(dns.query_over_tcp("few.zk.test", wire::SRV).await.additionals.len(), 8);

    // EDNS payload size, whether 50 addresses fit, whether 150 fit, and the maximum response size.
    let cases = [
        (None, false, false, 512),
        (Some(0), false, false, 512),
        (Some(1232), true, false, 1232),
        (Some(u16::MAX), true, false, 1232),
    ];
    for (payload, some, many, len_max) in cases {
        for (name, fits, count) in [("some.zk.test", some, 50), ("many.zk.test", many, 150)] {
            let bytes = dns.send(&wire::query(1, name, wire::A, payload)).await;
            assert!(bytes.len() <= len_max);
            let reply = Reply::read(&bytes);
            let expected = if fits { count } else { 0 };
            assert_eq!((reply.truncated, reply.answers.len()), (!fits, expected), "{name} {payload:?}");
            // The response has an OPT record only if the query has one.
            let sizes: Vec<_> = reply.additionals.iter().map(|record| (record.kind, record.class)).collect();
            assert_eq!(sizes, payload.map(|_| (wire::OPT, 1232)).into_iter().collect::<Vec<_>>());
        }
    }
    fixture.clean_up().await;
}

#[tokio::test]
async fn malformed_queries_do_not_stop_the_server() {
    let fixture = Fixture::new("nonsense").await;
    fixture.names().set_fixed("orders.shop", &[Endpoint::new("10.0.0.1", 80)]).await.unwrap();
    let dns = Dns::start(fixture.zone().await).await;

    // The invalid packets get no response, so the first one received is for the valid query after them.
    let query = wire::query(0x1234, "orders.shop.zk.test", wire::A, None);
    let response = [&query[..2], &[0x81], &query[3..]].concat();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for silent in [&b""[..], b"x", &[0; 11], &[0xff; 40], &response, &query] {
        socket.send_to(silent, dns.udp).await.unwrap();
    }
    let mut answer = [0; 4096];
    let len = timeout(TIMEOUT, socket.recv(&mut answer)).await.expect("a response").unwrap();
    let reply = checked(Reply::read(&answer[..len]), "orders.shop.zk.test", wire::A);
    assert_eq!(reply.answers.len(), 1);

    let with = |at: usize, bytes: &[u8]| -> Vec<u8> {
        let mut query = query.clone();
        query[at..at + bytes.len()].copy_from_slice(bytes);
        query
    };
    let kind = query.len() - 4;
    let edns = wire::query(0, "", wire::A, Some(512)).split_off(17);
    let cases: [(&str, Vec<u8>, u8); 11] = [
        ("wrong section counts", [&query[..4], &[0xff; 8]].concat(), wire::FORMAT_ERROR),
        ("no question", with(4, &[0, 0]), wire::FORMAT_ERROR),
        ("two questions", [with(4, &[0, 2]), query[12..].to_vec()].concat(), wire::FORMAT_ERROR),
        ("a missing answer record", with(6, &[0, 1]), wire::FORMAT_ERROR),
        ("a missing additional record", with(10, &[0, 1]), wire::FORMAT_ERROR),
        ("EDNS twice", [&with(10, &[0, 2])[..], &edns, &edns].concat(), wire::FORMAT_ERROR),
        ("a name that points to itself", with(12, &[0xc0, 12]), wire::FORMAT_ERROR),
        ("a label of 64 bytes", with(12, &[64]), wire::FORMAT_ERROR),
        ("a truncated question", query[..kind].to_vec(), wire::FORMAT_ERROR),
        ("an update", with(2, &[5 << 3]), wire::NOT_IMPLEMENTED),
        ("class CHAOS", with(kind + 2, &[0, 3]), wire::REFUSED),
    ];
    for (what, query, code) in cases {
        let reply = Reply::read(&dns.send(&query).await);
        assert_eq!((reply.id, reply.code, reply.answers.len()), (0x1234, code, 0), "{what}");
    }

    // A disconnect or an oversized length prefix closes only that client's connection.
    let mut stream = TcpStream::connect(dns.tcp).await.unwrap();
    stream.write_all(&[0xff, 0xff]).await.unwrap();
    assert!(timeout(TIMEOUT, stream.read_u8()).await.expect("the connection closes").is_err());
    drop(TcpStream::connect(dns.tcp).await.unwrap());
    assert_eq!(dns.query_over_tcp("orders.shop.zk.test", wire::A).await.addresses().len(), 1);
    fixture.clean_up().await;
}

/// Mutates, truncates and repeats query bytes. Every response must be well formed and have the query's ID.
#[tokio::test]
async fn fuzzed_queries_get_well_formed_responses() {
    let fixture = Fixture::new("fuzz").await;
    let ten: Vec<_> = (0..10).map(|i| Endpoint::new(format!("10.0.0.{i}"), 80)).collect();
    fixture.names().set_fixed("orders.shop", &ten).await.unwrap();
    let answers = Answers::new(fixture.zone().await, "zk.test", TTL).unwrap();
    let names = ["orders.shop.zk.test", "_orders._tcp.shop.zk.test", "10-0-0-1.addr.zk.test", "zk.test"];
    let mut random = fastrand::Rng::with_seed(1);
    let mut codes = [0; 16];
    for round in 0..20_000 {
        if round % 100 == 0 {
            // Yield, because the client sends its session heartbeats on this thread.
            tokio::task::yield_now().await;
        }
        let kind = *random.choice(&[wire::A, wire::SRV, wire::SOA, wire::ANY]).unwrap();
        let name = *random.choice(&names).unwrap();
        let mut query = wire::query(round, name, kind, random.bool().then_some(4096));
        for _ in 0..random.usize(..4) {
            let at = random.usize(2..query.len());
            match random.u8(..6) {
                0 => query.truncate(at),
                1 => query.extend_from_within(at..),
                2 => query[at] = *random.choice(&[0, 1, 0x3f, 0x40, 0xc0, 0xff]).unwrap(),
                3 => query[at] ^= 1 << random.u8(..8),
                // Change the number of additional records after the question.
                4 if query.len() > 11 => query[11] = random.u8(..3),
                _ => query[at] = random.u8(..),
            }
            if query.len() < 3 {
                break;
            }
        }
        let (via, len_max) = *random.choice(&[(Via::Udp, 1232), (Via::Tcp, u16::MAX)]).unwrap();
        if let Some(answer) = answers.answer(&query, via) {
            assert!(answer.len() <= usize::from(len_max));
            // Responses echo the queried name, and the test's parser panics on names that are not UTF-8.
            let header = &answer[..12];
            assert_eq!(header[..2], query[..2]);
            codes[usize::from(header[3] & 0xf)] += 1;
            if query.is_ascii() {
                Reply::read(&answer);
            }
        }
    }
    // Every response code was exercised.
    for code in [wire::NO_ERROR, wire::FORMAT_ERROR, wire::NAME_ERROR, wire::NOT_IMPLEMENTED, wire::REFUSED] {
        assert!(codes[usize::from(code)] > 100, "{codes:?}");
    }
    fixture.clean_up().await;
}

/// The domain must be valid, and short enough to allow names below it.
#[tokio::test]
async fn invalid_domains_are_rejected() {
    let fixture = Fixture::new("domains").await;
    fixture.names().set_fixed("a", &[]).await.unwrap();
    let long = ["a".repeat(60).as_str(); 4].join(".");
    for bad in [&long, "a\\", &"a".repeat(64)] {
        assert!(Answers::new(fixture.zone().await, bad, TTL).is_err(), "{bad}");
    }
    fixture.clean_up().await;
}
