//! Opening and closing connections.

use super::*;

#[test]
fn a_connection_without_a_first_packet_times_out() {
    let options = PeerOptions { first_packet_ms: 300, ..defaults() };
    let node = Node::new(options);
    for port in [PeerPort::Election, PeerPort::Quorum] {
        let address = node.listen(port);
        let connect = || TcpStream::connect((address.host.as_str(), address.port)).unwrap();
        let _silent = connect();
        let silent = node.accepted();
        assert_eq!(node.closed(silent), "timed out waiting for the first packet");

        // A stall can delay the first packet beyond the timeout; try again then.
        let attempt = |_| {
            let mut sender = connect();
            let _ = sender.write_all(&encoded(&QuorumPacket::bare(5, 1)));
            let conn = node.accepted();
            match (port, node.next()) {
                (PeerPort::Election, PeerEvent::Received { .. })
                | (PeerPort::Quorum, PeerEvent::Packets { .. }) => Some((sender, conn)),
                (_, PeerEvent::Closed { .. }) => None,
                other => panic!("{other:?}"),
            }
        };
        let (sender, conn) = (0..100).find_map(attempt).unwrap();
        node.assert_no_event_for(450);
        drop(sender);
        assert_eq!(node.closed(conn), "closed by the peer");
    }
    // A partial packet does not count as the first packet.
    let address = node.listen(PeerPort::Quorum);
    let mut half = TcpStream::connect((address.host.as_str(), address.port)).unwrap();
    let conn = node.accepted();
    half.write_all(&[0; 10]).unwrap();
    assert_eq!(node.closed(conn), "timed out waiting for the first packet");
}

#[test]
fn a_dial_uses_the_first_reachable_address_or_reports_every_failure() {
    let (a, b) = (Node::new(defaults()), Node::new(defaults()));
    let failed = |addresses: Vec<HostPort>| {
        a.handle.dial(1, PeerPort::Election, addresses, None, DIAL_MS);
        match a.next() {
            PeerEvent::Dialed { token: 1, result: Err(reason) } => reason,
            other => panic!("{other:?}"),
        }
    };
    let host = |host: &str, port| HostPort { host: host.into(), port };
    let unused = ReservedPort::new().unwrap();
    let free = unused.number();
    assert_eq!(failed(vec![]), "no address is known");
    assert!(failed(vec![host("127.0.0.1", free)]).contains(&format!("127.0.0.1:{free}")));
    let reason = failed(vec![host("typo.invalid", 1), host("127.0.0.1", free)]);
    assert!(reason.contains("cannot resolve typo.invalid") && reason.contains(&free.to_string()), "{reason}");

    let address = b.listen(PeerPort::Election);
    a.handle.dial(
        2,
        PeerPort::Election,
        vec![host("127.0.0.1", free), host("peer.invalid", address.port)],
        None,
        DIAL_MS,
    );
    let PeerEvent::Dialed { token: 2, result: Ok((conn, _)) } = a.next() else { panic!() };
    let accepted = b.accepted();
    a.send(conn, "here");
    assert_eq!(b.bytes(accepted, 4), b"here");
}

#[test]
fn dials_beyond_the_thread_limit_are_queued() {
    let (a, b) = (Node::new(defaults()), Node::new(defaults()));
    let address = b.listen(PeerPort::Election);
    (0..120).for_each(|token| a.handle.dial(token, PeerPort::Election, vec![address.clone()], None, DIAL_MS));
    let mut tokens = BTreeSet::new();
    for _ in 0..120 {
        let PeerEvent::Dialed { token, result: Ok(_) } = a.next() else { panic!() };
        tokens.insert(token);
    }
    assert_eq!(tokens.len(), 120);
}

#[test]
fn each_side_gets_exactly_one_closed_event() {
    let (a, to_b, b, to_a) = pair(PeerPort::Election, &defaults());
    a.handle.close(to_b, "first reason");
    a.handle.close(to_b, "again");
    assert_eq!(a.closed(to_b), "first reason");
    assert_eq!(b.closed(to_a), "closed by the peer");
    a.send(to_b, "sent after the close");
    a.handle.close(to_b, "once more");
    a.handle.close_after_flush(to_b);
    a.handle.stream_snapshot(to_b, |_| panic!("the snapshot source ran for a closed connection"));
    assert_eq!(a.handle.backlog(to_b), 0);
    a.assert_no_event_for(50);
    b.assert_no_event_for(1);
}

/// As in leader election: the server with the smaller id connects, identifies itself and closes.
#[test]
fn a_hello_is_delivered_despite_an_immediate_close() {
    for options in transport_modes() {
        let (a, to_b, b, to_a) = pair(PeerPort::Election, &options);
        a.handle.send(to_b, b"hello".to_vec());
        a.handle.close_after_flush(to_b);
        assert_eq!(b.bytes(to_a, 5), b"hello");
        assert_eq!(b.closed(to_a), "closed by the peer");
        a.closed(to_b);
    }
}

#[test]
fn a_closing_election_connection_has_as_much_time_as_a_handshake() {
    let (a, to_b, b, to_a) = pair(PeerPort::Election, &PeerOptions { finish_ms: 1, ..defaults() });
    b.handle.pause(to_a);
    a.handle.send(to_b, vec![9; 16 << 20]);
    a.handle.close_after_flush(to_b);
    a.assert_no_event_for(200);
}

#[test]
fn a_peer_that_is_far_behind_gets_little_time_to_read_the_rest() {
    let finish_ms = PeerOptions::default().finish_ms;
    assert!(finish_ms < 1000, "a dropped learner must notice that well within a session timeout");
    let (a, to_b, b, to_a) = pair(PeerPort::Quorum, &PeerOptions { finish_ms, ..defaults() });
    b.handle.pause(to_a);
    a.handle.send(to_b, vec![9; 16 << 20]);
    a.handle.close_after_flush(to_b);
    assert_eq!(a.closed(to_b), "timed out writing the remaining output");
}

#[test]
fn close_after_flush_delivers_all_queued_bytes() {
    const BYTES: usize = 16 << 20;
    let (a, to_b, b, to_a) = pair(PeerPort::Election, &defaults());
    b.handle.pause(to_a);
    b.send(to_a, "early");
    a.bytes(to_b, 5);
    a.handle.send(to_b, vec![9; BYTES]);
    a.handle.close_after_flush(to_b);
    a.send(to_b, "too late");
    // Commands run in order, so after this event the connection discards input.
    a.handle.dial(1, PeerPort::Election, vec![], None, 1);
    assert!(matches!(a.next(), PeerEvent::Dialed { .. }));
    b.send(to_a, "discarded");
    b.handle.resume(to_a);
    assert_eq!(b.bytes(to_a, BYTES).len(), BYTES);
    assert_eq!(b.closed(to_a), "closed by the peer");
    assert_eq!(a.closed(to_b), "closed by the peer");
    a.assert_no_event_for(20);

    // The wait for the peer to close its side is bounded.
    let node = Node::new(PeerOptions { linger_ms: 1, ..defaults() });
    let address = node.listen(PeerPort::Election);
    let mut peer = TcpStream::connect((address.host.as_str(), address.port)).unwrap();
    let conn = node.accepted();
    node.handle.send(conn, b"bye".to_vec());
    node.handle.close_after_flush(conn);
    let mut all = String::new();
    peer.read_to_string(&mut all).unwrap();
    assert_eq!(all, "bye");
    assert_eq!(node.closed(conn), "closed after the last byte");
}

#[test]
fn concurrent_connections_are_served_up_to_the_per_address_limit() {
    const COUNT: usize = 200;
    let options = PeerOptions { connections_per_address_max: COUNT, ..defaults() };
    let (a, b) = (Node::new(options.clone()), Node::new(options));
    let address = b.listen(PeerPort::Quorum);
    let mut dialed = Vec::new();
    let mut accepted = Vec::new();
    for _ in 0..COUNT {
        dialed.push(a.dial(PeerPort::Quorum, address.clone()));
        accepted.push(b.accepted());
    }
    for round in 0..10 {
        for conn in &dialed {
            (0..10).for_each(|i| a.handle.send(*conn, encoded(&packet(round * 10 + i, b"x"))));
        }
        a.handle.flush();
        let mut seen = 0;
        while seen < COUNT * 10 {
            let PeerEvent::Packets { conn, packets } = b.next() else { panic!() };
            seen += packets.len();
            for packet in packets {
                b.handle.send(conn, encoded(&packet));
            }
            b.handle.flush();
        }
        let mut back = 0;
        while back < COUNT * 10 {
            let PeerEvent::Packets { packets, .. } = a.next() else { panic!() };
            back += packets.len();
        }
    }
    // A further connection is refused until an existing one closes.
    let refused = TcpStream::connect((address.host.as_str(), address.port)).unwrap();
    assert_closed(&refused);
    b.assert_no_event_for(20);
    a.handle.close(dialed[0], "");
    b.closed(accepted[0]);
    a.closed(dialed[0]);
    a.dial(PeerPort::Quorum, address);
    b.accepted();
}

#[test]
fn unlisten_frees_the_address_and_leaves_connections_open() {
    let node = Node::new(defaults());
    let reserved = ReservedPort::new().unwrap();
    let address =
        node.handle.listen(PeerPort::Quorum, (Ipv4Addr::LOCALHOST, reserved.number()).into()).unwrap();
    assert!(node.handle.listen(PeerPort::Quorum, address).is_err(), "the address is in use");
    let election = node.listen(PeerPort::Election);
    let kept = TcpStream::connect(address).unwrap();
    let conn = node.accepted();
    node.handle.unlisten(PeerPort::Quorum);
    assert!(TcpStream::connect(address).is_err());
    (&kept).write_all(&encoded(&QuorumPacket::bare(5, 1))).unwrap();
    node.packets(conn, 1);
    assert_eq!(node.handle.listen(PeerPort::Quorum, address).unwrap(), address);
    TcpStream::connect((election.host.as_str(), election.port)).unwrap();
    node.accepted();
}

#[test]
fn shutdown_closes_all_sockets_and_stops_events() {
    let (to, events) = channel();
    let net = PeerNet::start(defaults(), move |batch| to.send(batch).unwrap_or_default()).unwrap();
    let handle = net.handle();
    let reserved = ReservedPort::new().unwrap();
    let address = handle.listen(PeerPort::Election, (Ipv4Addr::LOCALHOST, reserved.number()).into()).unwrap();
    let peer = TcpStream::connect(address).unwrap();
    let accepted = events.recv_timeout(TIMEOUT).unwrap();
    let [PeerEvent::Accepted { conn, .. }] = accepted[..] else { panic!() };
    net.shutdown();
    assert_closed(&peer);
    assert!(TcpStream::connect(address).is_err());
    assert!(handle.listen(PeerPort::Election, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).is_err());
    handle.send(conn, vec![1]);
    handle.flush();
    handle.dial(1, PeerPort::Election, vec![], None, 1);
    let next = events.recv_timeout(TIMEOUT);
    assert!(matches!(next, Err(RecvTimeoutError::Disconnected)), "the callback was not dropped: {next:?}");
}
