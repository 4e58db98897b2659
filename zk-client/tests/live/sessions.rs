//! Sessions: reconnects, expiry, handover, background deletes and protected creates.

use std::time::Duration;

use zk_client::{
    Auth, Cleanup, Client, Error, EventKind, LeaseProof, Mode, OnExpired, Outcome, Parents, SessionState,
};
use zk_server::ReservedPort;
use zk_test_support::soon;

use crate::support::{fixture, skip};

#[tokio::test]
async fn a_reconnect_keeps_session_watches_and_auth() {
    let fixture = fixture("reconnect").await;
    let zk = fixture.builder().auth(Auth::digest("bob", "pw")).await.unwrap();
    let session = zk.session_id();
    zk.create("/e", "").ephemeral().await.unwrap();
    zk.create("/mine", "").acl(vec![zk_client::Acl::creator_all()]).await.unwrap();
    let (_, _, changed) = zk.get("/e").watched().await.unwrap();
    let (_, created) = zk.exists("/new").watched().await.unwrap();
    let (_, _, children) = zk.children("/").watched().await.unwrap();
    let mut states = zk.states();
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    assert!(matches!(soon(states.changed()).await, Some(SessionState::Suspended { .. })));
    let other = fixture.client().await;
    other.set("/e", "changed").await.unwrap();
    other.create("/new", "").await.unwrap();
    // Enqueued while suspended: waits for the connection.
    let queued = zk.get("/e").send();
    zk.testing().pause_dialing(false);
    assert_eq!(&soon(queued).await.unwrap().0[..], b"changed");
    assert_eq!(zk.session_id(), session);
    assert_eq!(soon(changed).await.kind, EventKind::DataChanged);
    assert_eq!(soon(created).await.kind, EventKind::Created);
    assert_eq!(soon(children).await.kind, EventKind::ChildrenChanged);
    zk.set("/mine", "still mine").await.unwrap();
    zk.close().await.unwrap();
    other.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn expiry_starts_a_new_session_or_fails_as_configured() {
    let fixture = fixture("expiry").await;
    let zk = fixture.client().await;
    let old = zk.session_id();
    let pinned = zk.pinned();
    zk.create("/e", "").ephemeral().await.unwrap();
    let (_, _, watch) = zk.get("/e").watched().await.unwrap();
    let mut stream = zk.watch("/e").await.unwrap();
    soon(zk.testing().expire_session()).await.unwrap();
    assert_eq!(soon(watch).await.kind, EventKind::SessionLost);
    assert_eq!(soon(stream.next()).await.unwrap().kind, EventKind::SessionLost);
    let new = soon(zk.connected()).await.unwrap();
    assert_ne!(new, old);
    assert_eq!(soon(stream.next()).await.unwrap().kind, EventKind::Resync);
    assert!(matches!(pinned.exists("/e").await, Err(Error::SessionExpired(id)) if id == old));
    assert!(matches!(pinned.connected().await, Err(Error::SessionExpired(_))));
    assert_eq!(zk.exists("/e").await.unwrap(), None);
    zk.create("/e", "").ephemeral().await.unwrap();
    assert_eq!(soon(stream.next()).await.unwrap().kind, EventKind::Created);

    let fails = fixture.builder().on_expired(OnExpired::Fail).await.unwrap();
    let id = fails.session_id();
    soon(fails.testing().expire_session()).await.unwrap();
    assert!(matches!(fails.exists("/").await, Err(Error::SessionExpired(e)) if e == id));
    assert!(matches!(soon(fails.connected()).await, Err(Error::SessionExpired(e)) if e == id));
    zk.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn a_session_can_be_handed_over() {
    let fixture = fixture("handover").await;
    let zk = fixture.client().await;
    zk.create("/e", "").ephemeral().await.unwrap();
    let clone = zk.clone();
    let last = zk.set("/e", "bye").send();
    let ticket = zk.detach().await.unwrap();
    last.await.unwrap();
    assert!(matches!(clone.get("/e").await, Err(Error::Closed)));
    assert!(!format!("{ticket:?}").contains("password"));
    let json = serde_json::to_string(&ticket).unwrap();
    let zk = fixture.builder().resume(serde_json::from_str(&json).unwrap()).await.unwrap();
    assert_eq!(zk.session_id(), ticket.id());
    let (data, stat) = zk.get("/e").await.unwrap();
    assert_eq!((&data[..], stat.ephemeral_owner), (&b"bye"[..], ticket.id().0));
    zk.close().await.unwrap();
    // A closed session cannot be resumed, so the client starts a new one.
    let zk = fixture.builder().resume(ticket.clone()).await.unwrap();
    assert_ne!(zk.session_id(), ticket.id());
    zk.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_session() {
    let fixture = fixture("drop").await;
    let zk = fixture.client().await;
    zk.create("/e", "").ephemeral().await.unwrap();
    drop(zk);
    let path = format!("{}/e", fixture.root);
    soon(fixture.admin.exists(&path).until_deleted()).await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn the_cleanup_queue_deletes_only_its_own_nodes() {
    let fixture = fixture("cleanup").await;
    let (zk, other) = (fixture.client().await, fixture.client().await);
    let mine = zk.create("/master", "").ephemeral().await.unwrap();
    let name = |n: u32| format!("/_c_guid-{n}-");
    for n in 0..3 {
        zk.create(&name(n), "").ephemeral().sequential().await.unwrap();
    }
    other.create("/_c_guid-foreign", "").ephemeral().await.unwrap();
    zk.create("/simple", "").ephemeral().await.unwrap();
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    let simple = zk.delete("/simple").in_background();
    let by_guid = zk.clean_up(Cleanup::DeleteByGuid { dir: "/".to_owned(), prefix: "_c_guid-".to_owned() });
    let stale = zk.clean_up(Cleanup::Delete { path: "/master".to_owned(), czxid: Some(mine.stat.czxid - 1) });
    let missing = zk.delete("/missing").in_background();
    assert_eq!(zk.testing().cleanup_backlog(), 4);
    zk.testing().pause_dialing(false);
    for done in [simple, by_guid, stale, missing] {
        soon(done).await.unwrap();
    }
    let mut left = other.children("/").await.unwrap().0;
    left.sort();
    assert_eq!(left, ["_c_guid-foreign", "master"]);
    let ours = Cleanup::Delete { path: "/master".to_owned(), czxid: Some(mine.stat.czxid) };
    soon(zk.clean_up(ours)).await.unwrap();
    assert_eq!(other.exists("/master").await.unwrap(), None);
    zk.close().await.unwrap();
    other.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn protected_creates_survive_a_lost_connection() {
    let fixture = fixture("protected").await;
    let zk = fixture.client().await;
    let other = fixture.client().await;
    zk.create("/l/lock-", "").ephemeral().sequential().protected().parents(Parents::Container).await.unwrap();
    for round in 0..20 {
        let create = zk.create("/l/lock-", "").ephemeral().sequential().protected().send();
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }
        zk.testing().kill_connection();
        let created = soon(create).await.unwrap();
        assert_eq!(created.stat.ephemeral_owner, zk.session_id().0);
        assert_eq!(other.children("/l").await.unwrap().0.len(), round + 2, "one node per create");
    }
    // A create that is dropped at any stage leaves no node behind.
    for round in 0..20 {
        let create = zk.create("/l/lock-", "").ephemeral().sequential().protected().send();
        for _ in 0..round % 4 {
            tokio::task::yield_now().await;
        }
        if round % 3 == 0 {
            zk.testing().kill_connection();
        }
        drop(create);
    }
    soon(async {
        while zk.testing().cleanup_backlog() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    zk.connected().await.unwrap();
    assert_eq!(other.linearizable().children("/l").await.unwrap().0.len(), 21);
    zk.close().await.unwrap();
    other.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn idempotent_writes_are_retried_after_a_connection_loss() {
    let fixture = fixture("idempotent").await;
    let zk = fixture.client().await;
    for i in 0..20 {
        let path = format!("/n{i}");
        let create = zk.create(&path, "x").idempotent().send();
        tokio::task::yield_now().await;
        zk.testing().kill_connection();
        soon(create).await.unwrap();
        let set = zk.set(&path, "y").version(0).idempotent().send();
        tokio::task::yield_now().await;
        zk.testing().kill_connection();
        assert_eq!(soon(set).await.unwrap().version, 1);
        let delete = zk.delete(&path).idempotent().send();
        tokio::task::yield_now().await;
        zk.testing().kill_connection();
        soon(delete).await.unwrap();
    }
    zk.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn retry_repeats_only_retryable_errors() {
    let fixture = fixture("retry").await;
    let zk = fixture.client().await;
    let policy = zk_client::RetryPolicy::attempts(10);
    let mut attempts = 0;
    let read = zk.retry(&policy, |zk| {
        attempts += 1;
        let kill = attempts == 1;
        async move {
            let read = zk.get("/").send();
            if kill {
                zk.testing().kill_connection();
            }
            read.await
        }
    });
    soon(read).await.unwrap();
    assert_eq!(attempts, 2);
    let failed = zk.retry(&policy, |zk| async move { zk.get("/nope").await }).await;
    assert!(failed.unwrap_err().is_no_node());
    zk.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn the_lease_is_renewed_only_while_it_is_held() {
    let fixture = fixture("lease").await;
    let zk = fixture.builder().lease_proof(LeaseProof::Commit).await.unwrap();
    let timeout = zk.session().timeout();
    let held = zk.create("/held", "").mode(Mode::Ephemeral).await.unwrap();
    let hold = zk.pinned().hold_lease(&held.path);
    let step = async || {
        skip(timeout / 20).await;
        zk.exists("/").await.unwrap();
    };
    for _ in 0..40 {
        step().await;
        let left = zk.lease_deadline().saturating_duration_since(tokio::time::Instant::now());
        assert!(!left.is_zero(), "{left:?} of {timeout:?}");
    }
    drop(hold);
    for _ in 0..20 {
        step().await;
    }
    assert!(zk.lease_deadline() <= tokio::time::Instant::now());
    assert!(matches!(zk.state(), SessionState::Connected { .. }));
    zk.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn connecting_to_a_closed_port_reports_the_cause() {
    let closed_port = ReservedPort::new().unwrap();
    let connect = Client::connect(&format!("127.0.0.1:{}", closed_port.number()));
    let error = connect.reconnect(zk_client::RetryPolicy::attempts(1)).await.unwrap_err();
    let Error::Connect { last, .. } = &error else { panic!("{error:?}") };
    assert!(last.contains("refused"), "{last}");
    let lazy = Client::connect(&format!("127.0.0.1:{}", closed_port.number()))
        .session_timeout(Duration::from_millis(300));
    let lazy = lazy.lazy().unwrap();
    let unsent = soon(lazy.get("/").send()).await.unwrap_err();
    assert!(matches!(unsent, Error::ConnectionLoss { outcome: Outcome::NotSent, .. }), "{unsent:?}");
    assert!(!unsent.may_have_been_applied());
    soon(lazy.close()).await.unwrap();
}

#[tokio::test]
async fn until_created_continues_in_a_new_session() {
    let fixture = fixture("until-created").await;
    let zk = fixture.client().await;
    let (mut states, session) = (zk.states(), zk.session());
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    soon(states.wait_for(|state| matches!(state, SessionState::Suspended { .. }))).await;
    // The request waits for the next connection, whose handshake reports that the session has expired.
    let mut created = Box::pin(zk.exists("/later").until_created());
    assert!(futures::poll!(&mut created).is_pending());
    let resumed_client = Client::connect(&fixture.server).resume(session).await.unwrap();
    resumed_client.close().await.unwrap();
    zk.testing().pause_dialing(false);
    let other = fixture.client().await;
    let (found, create_result) = tokio::join!(soon(created), other.create("/later", ""));
    assert_eq!(found.unwrap().czxid, create_result.unwrap().stat.czxid);
    zk.close().await.unwrap();
    other.close().await.unwrap();
    fixture.clean_up().await;
}

#[tokio::test]
async fn every_timeout_accepts_the_largest_duration() {
    let (fixture, max) = (fixture("largest-durations").await, Duration::MAX);
    let builder = fixture.builder().session_timeout(max).connect_timeout(max).initial_connect_timeout(max);
    let zk = soon(builder.request_timeout(max).close_timeout(max).lease_margin(max)).await.unwrap();
    zk.testing().kill_connection();
    soon(zk.retry(&zk_client::RetryPolicy::default(), |zk| async move { zk.sync("/").await })).await.unwrap();
    soon(zk.close()).await.unwrap();
}
