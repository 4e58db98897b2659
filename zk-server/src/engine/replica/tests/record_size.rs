//! No transaction exceeds the record size that other servers accept, however small its request is.

use super::*;
use crate::engine::auth::Identity;

/// A connection with many long identities. Every `auth` ACL entry expands to all of them.
fn many_identities() -> ConnAuth {
    let mut auth = test_auth();
    for user in 0..100 {
        auth.add(Identity::new("digest", format!("{user}{}:hash", "x".repeat(500)))).unwrap();
    }
    auth
}

/// Distinct ACL entries with the `auth` scheme.
fn auth_entries(count: i32) -> Vec<Acl<'static>> {
    (1..=count).map(|perms| Acl::new(zk_proto::Perms(perms), "auth", "")).collect()
}

fn send(fixture: &mut Fixture, session: SessionId, xid: i32, request: &Request<'_>) {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    send_encoded(fixture, session, xid, request.op(), bytes);
}

fn send_encoded(fixture: &mut Fixture, session: SessionId, xid: i32, op: zk_proto::OpCode, bytes: Vec<u8>) {
    let (body, auth) = (0..bytes.len() as u32, Arc::new(many_identities()));
    let kind = ItemKind::Write { session, xid, op, body, auth };
    fixture.step(Input::Submit(Submission { bytes, items: vec![Item { conn: conn_id(0, 1), kind }] }));
    fixture.flush();
}

#[test]
fn acl_expansion_cannot_make_a_multi_exceed_the_record_limit() {
    let mut fixture = Fixture::new();
    let session = fixture.open(1);
    let paths: Vec<String> = (0..200).map(|i| format!("/{i}")).collect();
    let with_acl = |path, entries| CreateRequest { acl: Some(auth_entries(entries)), ..create(path, 0) };
    // Each entry expands to 50 KB, so a request under 100 KB would produce 200 MB.
    let ops = paths.iter().map(|path| MultiOp::Create(with_acl(path, 20))).collect();
    send(&mut fixture, session, 1, &Request::Multi(ops));
    assert!(
        fixture.shell.log.iter().all(|record| record.len() < 1 << 21),
        "a record exceeds the size that other servers accept"
    );
    assert!(fixture.shared.tree.read().find("/0").is_none(), "no operation of the multi is applied");
    // Requests within the limit still succeed.
    let ops = paths[..2].iter().map(|path| MultiOp::Create(with_acl(path, 10))).collect();
    send(&mut fixture, session, 2, &Request::Multi(ops));
    send(&mut fixture, session, 3, &Request::Create(with_acl("/alone", 20)));
    let tree = fixture.shared.tree.read();
    assert!(["/0", "/1", "/alone"].iter().all(|path| tree.find(path).is_some()));
}

#[test]
fn an_acl_id_counts_as_any_member_logs_it() {
    let (plain, surrogate_pair) = ("\u{1f600}".as_bytes(), b"\xed\xa0\xbd\xed\xb8\x80");
    for (text, logged) in [(&b"x"[..], 1), (b"\xff", 3), (plain, 6), (surrogate_pair, 6)] {
        for (count, fits) in [(99_000 / logged, true), (101_000 / logged, false)] {
            // A request beyond the record limit is stopped by the smaller frame limit.
            if !fits && text.len() == logged {
                continue;
            }
            let placeholder = "?".repeat(count * text.len());
            let acl = Some(vec![Acl::new(zk_proto::Perms::ALL, "digest", format!("{placeholder}:hash"))]);
            let requests = [
                Request::Create(CreateRequest { acl: acl.clone(), ..create("/a", 0) }),
                Request::Multi(vec![MultiOp::Create(CreateRequest { acl: acl.clone(), ..create("/a", 0) })]),
                Request::SetAcl { path: "/".into(), acl, version: -1 },
            ];
            for request in requests {
                let mut fixture =
                    Fixture::with_options(Tree::new(1), |options| options.prepare.record_bytes_max = 100_000);
                let (session, mut bytes) = (fixture.open(1), Vec::new());
                request.encode(&mut bytes);
                let at = bytes.windows(8).position(|window| window == b"????????").unwrap();
                bytes[at..at + placeholder.len()].copy_from_slice(&text.repeat(count));
                send_encoded(&mut fixture, session, 1, request.op(), bytes);
                let is_logged = fixture.shell.log.iter().any(|record| record.len() > count);
                assert_eq!(is_logged, fits, "{:?} with {count} times {text:x?}", request.op());
            }
        }
    }
}

#[test]
fn the_configured_record_limit_applies() {
    for (max, fits) in [(4000, false), (1 << 20, true)] {
        let mut fixture =
            Fixture::with_options(Tree::new(1), |options| options.prepare.record_bytes_max = max);
        let session = fixture.open(1);
        let data = vec![7; 4000];
        let node = CreateRequest { data: Some(&data), ..create("/big", 0) };
        send(&mut fixture, session, 1, &Request::Multi(vec![MultiOp::Create(node)]));
        assert_eq!(fixture.shared.tree.read().find("/big").is_some(), fits, "{max}");
    }
}

#[test]
fn ephemeral_paths_of_a_session_fit_in_its_close_session_record() {
    const MAX: usize = 10_000;
    let limited = |tree| Fixture::with_options(tree, |options| options.prepare.record_bytes_max = MAX);
    let paths: Vec<String> = (0..200).map(|i| format!("/{i:0>100}")).collect();
    let mut fixture = limited(Tree::new(1));
    let session = fixture.open(1);
    for (xid, paths) in paths.chunks(60).take(2).enumerate() {
        let ops = paths.iter().map(|path| MultiOp::Create(create(path, 1))).collect();
        fixture.send(1, session, xid as i32, &Request::Multi(ops));
    }
    fixture.flush();
    assert_eq!(fixture.shared.tree.read().ephemerals_count(), 60, "pending creates count towards the limit");

    // A session that another server allowed to own more ephemerals.
    let mut loader = TreeLoader::new(1);
    loader.begin(0);
    loader.node("", None, -1, &NodeStat::default()).unwrap();
    let owned = NodeStat { ephemeral_owner: 77, ..NodeStat::default() };
    paths.iter().for_each(|path| loader.node(path, None, -1, &owned).unwrap());
    loader.snapshot_loaded(Zxid(9), None);
    let mut fixture = limited(loader.finish());
    for ms in [0, 1000, 2000] {
        fixture.now.mono_ms = ms;
        fixture.step(Input::Touch { thread: 0, until_ms: ms, sessions: vec![] });
        fixture.step(Input::Tick);
    }
    fixture.flush();
    assert_eq!(fixture.shared.tree.read().ephemerals_count(), 0);
    assert!(fixture.shell.log.iter().all(|record| record.len() <= MAX));
}

#[test]
fn ephemerals_are_unlimited_if_close_session_does_not_list_them() {
    let mut fixture = Fixture::with_options(Tree::new(1), |options| {
        options.prepare.record_bytes_max = 1000;
        options.prepare.close_session_paths = false;
    });
    let session = fixture.open(1);
    for xid in 1..=50 {
        send(&mut fixture, session, xid, &Request::Create(create(&format!("/{xid:0>100}"), 1)));
    }
    assert_eq!(fixture.shared.tree.read().ephemerals_count(), 50);
    send(&mut fixture, session, 51, &Request::CloseSession);
    assert_eq!(fixture.shared.tree.read().ephemerals_count(), 0);
}
