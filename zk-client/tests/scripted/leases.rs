//! Lease renewal: confirmations, the fallback to writes, failover, and the stalls that docs/reference/recipes.md promises
//! a holder to survive.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use zk_client::{Client, ConnectBuilder, Error, LeaseHold, LeaseProof, OpCode};
use zk_proto::{ErrorCode, MultiResult, Reader, RequestHeader, Response, confirmation, xid};

use crate::peer::{Peer, SESSION, SESSION_TIMEOUT as T, connected, script, script_of};

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The current behaviour of all members.
#[derive(Debug, Clone, Copy, Default)]
struct Conditions {
    confirms: bool,
    /// Writes wait, and so do the replies after them.
    disks_stalled: bool,
    all_paused: bool,
    /// The member with this port answers nothing.
    paused: Option<u16>,
    handshake_delay: Duration,
}

/// What the members have received.
#[derive(Debug, Clone, Default)]
struct Log {
    ports: Vec<u16>,
    requests: usize,
    writes: usize,
}

/// Three members that serve one session.
#[derive(Clone)]
struct Ensemble {
    conditions: watch::Sender<Conditions>,
    log: Arc<Mutex<Log>>,
}

impl Ensemble {
    async fn start(confirms: bool, configure: fn(ConnectBuilder) -> ConnectBuilder) -> (Ensemble, Client) {
        let (builder, mut listener) = script_of("a:1,b:2,c:3", 1 << 20);
        let conditions = watch::Sender::new(Conditions { confirms, ..Conditions::default() });
        let ensemble = Ensemble { conditions, log: Arc::default() };
        let members = ensemble.clone();
        tokio::spawn(async move {
            loop {
                let (host, peer) = listener.accept_from().await;
                members.log.lock().ports.push(host.port);
                tokio::spawn(members.clone().serve(host.port, peer));
            }
        });
        (ensemble, configure(builder).await.unwrap())
    }

    /// A holder whose renewals have settled, `phase` twelfths of their interval later.
    async fn with_holder(confirms: bool, phase: u32) -> (Ensemble, Client, LeaseHold) {
        let (ensemble, zk) = Ensemble::start(confirms, |builder| builder).await;
        let hold = zk.hold_lease("/held");
        sleep(2 * T + T / 96 * phase).await;
        (ensemble, zk, hold)
    }

    fn set(&self, change: impl FnOnce(&mut Conditions)) {
        self.conditions.send_modify(change);
    }

    fn log(&self) -> Log {
        self.log.lock().clone()
    }

    async fn serve(self, port: u16, mut peer: Peer) -> std::io::Result<()> {
        let mut conditions = self.conditions.subscribe();
        let is_running = |now: &Conditions| !now.all_paused && now.paused != Some(port);
        peer.connect_request().await;
        let delay = conditions.wait_for(is_running).await.unwrap().handshake_delay;
        sleep(delay).await;
        // The client may have given up by now.
        peer.stream.write_all(&Peer::connect_bytes(SESSION, T, false)).await?;
        let (mut input, mut output) = split(peer.stream);
        let (sender, mut frames) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(length) = input.read_u32().await {
                let mut frame = vec![0; length as usize];
                input.read_exact(&mut frame).await.unwrap();
                let _ = sender.send((Instant::now() + ROUND_TRIP, frame));
            }
        });
        let mut waiting = Vec::new();
        loop {
            let frame = tokio::select! {
                frame = frames.recv() => Some(frame.ok_or(std::io::ErrorKind::UnexpectedEof)?),
                _ = conditions.changed() => None,
            };
            if let Some((arrival, _)) = frame {
                sleep_until(arrival).await;
            }
            let now = *conditions.wait_for(is_running).await.unwrap();
            let mut out = Vec::new();
            if let Some((_, frame)) = frame {
                let mut reader = Reader::new(&frame);
                let header = RequestHeader::decode(&mut reader).unwrap();
                let is_write = header.op == OpCode::Multi as i32;
                let token = confirmation::decode_request(reader.rest());
                let mut log = self.log.lock();
                log.writes += usize::from(is_write);
                log.requests += usize::from(token.is_some());
                if let Some(token) = token.filter(|_| now.confirms) {
                    confirmation::encode_frame(token, &mut out);
                }
                waiting.push((header.xid, is_write));
            }
            let ready = waiting.iter().take_while(|(_, is_write)| !(*is_write && now.disks_stalled)).count();
            for (xid, is_write) in waiting.drain(..ready) {
                let body = if is_write { Response::Multi(vec![MultiResult::Check]) } else { Response::Empty };
                out.extend(Peer::reply_bytes(xid, 1, ErrorCode::OK, |w| body.encode(w)));
            }
            output.write_all(&out).await?;
        }
    }
}

/// Lets `time` pass, and returns the least that was left of the lease.
async fn least_lease(zk: &Client, time: Duration) -> Duration {
    let (end, mut least) = (Instant::now() + time, Duration::MAX);
    while Instant::now() < end {
        sleep_until(end.min(Instant::now() + T / 200)).await;
        least = least.min(zk.lease_deadline().saturating_duration_since(Instant::now()));
    }
    least
}

async fn assert_survives(zk: &Client, time: Duration) {
    assert!(!least_lease(zk, time).await.is_zero(), "the lease ran out");
}

/// A write of the application, such as the creation of a lock node.
async fn write(zk: &Client) -> Result<(), Error> {
    zk.multi().check("/held", None).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_hold_writes_nothing_however_long_the_session_was_idle() {
    for idle in 0..40 {
        let (ensemble, zk) = Ensemble::start(true, |builder| builder).await;
        sleep(T / 24 * idle).await;
        write(&zk).await.unwrap();
        assert!(zk.lease_is_renewable());
        let _hold = zk.hold_lease("/held");
        assert_survives(&zk, T / 8).await;
        assert!(least_lease(&zk, 3 * T).await > T * 3 / 4);
        let log = ensemble.log();
        assert_eq!((log.writes, log.ports.len()), (1, 1), "{idle}");
        assert!((24..=26).contains(&log.requests), "{log:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_hold_is_renewed_by_writes_however_long_the_session_was_idle() {
    for idle in 0..40 {
        let (ensemble, zk) = Ensemble::start(false, |builder| builder).await;
        sleep(T / 24 * idle).await;
        write(&zk).await.unwrap();
        let _hold = zk.hold_lease("/held");
        assert!(least_lease(&zk, T).await > T / 10, "{idle}");
        let before = ensemble.log().writes;
        assert!(least_lease(&zk, 3 * T).await > T * 3 / 10, "{idle}");
        let log = ensemble.log();
        assert!((24..=36).contains(&(log.writes - before)) && log.ports.len() == 1, "{log:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_holds_share_the_requests_of_one_long_hold() {
    let (ensemble, zk) = Ensemble::start(true, |builder| builder).await;
    let start = Instant::now();
    while start.elapsed() < T {
        let _hold = zk.hold_lease("/held");
        sleep(T / 1000).await;
    }
    let log = ensemble.log();
    assert!(log.requests <= 8 && log.writes == 0, "{log:?}");
    sleep(T / 100).await;
    let requests = ensemble.log().requests;
    sleep(2 * T).await;
    assert_eq!(ensemble.log().requests, requests, "nothing is held");
}

#[tokio::test(start_paused = true)]
async fn writes_start_when_confirmations_stop_and_stop_when_they_return() {
    for phase in 0..12 {
        let (ensemble, zk, _hold) = Ensemble::with_holder(true, phase).await;
        ensemble.set(|now| now.confirms = false);
        assert!(least_lease(&zk, 2 * T).await > T * 3 / 10);
        ensemble.set(|now| now.confirms = true);
        assert_survives(&zk, T / 4).await;
        let writes = ensemble.log().writes;
        assert!(least_lease(&zk, 2 * T).await > T * 3 / 4);
        let log = ensemble.log();
        assert!(writes > 8 && log.writes == writes && log.ports.len() == 1, "{writes}, {log:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_lost_confirmation_causes_no_write() {
    for phase in 0..12 {
        let (ensemble, zk, _hold) = Ensemble::with_holder(true, phase).await;
        ensemble.set(|now| now.confirms = false);
        sleep(T / 8).await;
        ensemble.set(|now| now.confirms = true);
        assert_survives(&zk, T).await;
        assert_eq!(ensemble.log().writes, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn confirmations_keep_the_lease_and_the_connection_while_writes_wait_for_the_disks() {
    let (ensemble, zk) = Ensemble::start(true, |builder| builder.request_timeout(T / 4)).await;
    let _hold = zk.hold_lease("/held");
    ensemble.set(|now| now.disks_stalled = true);
    assert!(matches!(write(&zk).await, Err(Error::Timeout { .. })));
    assert!(least_lease(&zk, 10 * T).await > T * 3 / 4);
    ensemble.set(|now| now.disks_stalled = false);
    write(&zk).await.unwrap();
    assert_survives(&zk, T).await;
    let log = ensemble.log();
    assert_eq!((log.writes, log.ports.len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_holder_leaves_a_stalled_member_in_time() {
    for (confirms, phase) in [true, false].into_iter().flat_map(|c| (0..12).map(move |phase| (c, phase))) {
        let (ensemble, zk, _hold) = Ensemble::with_holder(confirms, phase).await;
        let stalled = ensemble.log().ports[0];
        ensemble.set(|now| now.paused = Some(stalled));
        let least = least_lease(&zk, 3 * T).await;
        // With confirmations, there is even time to wait in vain for one more member.
        assert!(least > if confirms { T / 3 } else { T / 8 }, "{confirms}, {phase}: {least:?}");
        let ports = ensemble.log().ports;
        assert!(ports.len() == 2 && ports[1] != stalled, "{ports:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_has_to_move_waits_for_a_slow_handshake() {
    let (ensemble, zk, _hold) = Ensemble::with_holder(true, 0).await;
    let stalled = ensemble.log().ports[0];
    ensemble.set(|now| (now.paused, now.handshake_delay) = (Some(stalled), T / 7));
    assert_survives(&zk, 3 * T).await;
}

/// Pauses all members for `stall`, at every phase of the renewals. Returns the most reconnects.
async fn survive_a_stall(confirms: bool, stall: Duration) -> usize {
    let mut reconnects = 0;
    for phase in 0..48 {
        let (ensemble, zk, _hold) = Ensemble::with_holder(confirms, phase).await;
        ensemble.set(|now| now.all_paused = true);
        assert_survives(&zk, stall).await;
        ensemble.set(|now| now.all_paused = false);
        assert_survives(&zk, 2 * T).await;
        reconnects = reconnects.max(ensemble.log().ports.len() - 1);
    }
    reconnects
}

#[tokio::test(start_paused = true)]
async fn a_holder_stays_with_a_member_that_holds_its_connection_through_an_election() {
    assert_eq!(survive_a_stall(true, T * 3 / 10).await, 0);
    assert_eq!(survive_a_stall(false, T / 7).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_holder_survives_the_documented_stalls_of_all_members() {
    survive_a_stall(true, T * 3 / 4).await;
    for percent in [18, 24, 30] {
        survive_a_stall(false, T * percent / 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_survives_the_documented_stalls_of_its_own_process() {
    for (confirms, stall) in [(true, T * 3 / 4), (false, T * 3 / 10)] {
        for phase in 0..48 {
            let (_ensemble, zk, _hold) = Ensemble::with_holder(confirms, phase).await;
            tokio::time::advance(stall).await;
            assert_survives(&zk, 2 * T).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_confirmations_a_disk_stall_is_survived_as_documented() {
    for phase in 0..48 {
        let (ensemble, zk, _hold) = Ensemble::with_holder(false, phase).await;
        ensemble.set(|now| now.disks_stalled = true);
        assert_survives(&zk, T * 3 / 10).await;
        ensemble.set(|now| now.disks_stalled = false);
        assert_survives(&zk, 2 * T).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_cannot_renew_end_the_lease_and_cause_no_reconnect_storm() {
    // A confirmed lease lasts longer.
    for (confirms, failovers) in [(true, 3), (false, 2)] {
        let (ensemble, zk, _hold) = Ensemble::with_holder(confirms, 5).await;
        let start = Instant::now();
        ensemble.set(|now| (now.confirms, now.disks_stalled) = (false, true));
        sleep(T).await;
        assert_eq!(ensemble.log().ports.len(), 1 + failovers);
        sleep(4 * T).await;
        assert!(zk.lease_deadline() <= start + T * 9 / 10);
        assert!(ensemble.log().ports.len() <= 3 + 7, "only read timeouts since");
    }
}

#[tokio::test(start_paused = true)]
async fn the_ping_proof_needs_neither_confirmations_nor_disks() {
    let (ensemble, zk) = Ensemble::start(true, |builder| builder.lease_proof(LeaseProof::Ping)).await;
    let _hold = zk.hold_lease("/held");
    ensemble.set(|now| now.disks_stalled = true);
    assert!(least_lease(&zk, 2 * T).await > T / 2);
    let log = ensemble.log();
    assert_eq!((log.requests, log.writes), (0, 0));
}

/// Answers the next ping, and returns its token.
async fn next_token(peer: &mut Peer) -> i64 {
    let ping = peer.next_including_pings().await;
    peer.reply_raw(xid::PING, 0, ErrorCode::OK, |_| {}).await;
    confirmation::decode_request(ping.body()).expect("a request for a confirmation")
}

async fn confirm(peer: &mut Peer, token: i64) {
    let mut out = Vec::new();
    confirmation::encode_frame(token, &mut out);
    peer.write(&out).await;
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_confirmation_proves_only_the_time_of_its_request() {
    let (zk, mut peer, _listener) = connected().await;
    let _hold = zk.hold_lease("/held");
    let (token, sent) = (next_token(&mut peer).await, Instant::now());
    next_token(&mut peer).await;
    confirm(&mut peer, token).await;
    assert_eq!(zk.lease_deadline(), sent + T * 9 / 10);
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_that_this_connection_did_not_request_proves_nothing() {
    let (zk, mut peer, mut listener) = connected().await;
    let (_hold, deadline) = (zk.hold_lease("/held"), zk.lease_deadline());
    let earlier = next_token(&mut peer).await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    let token = next_token(&mut peer).await;
    confirm(&mut peer, earlier).await;
    confirm(&mut peer, token + 1).await;
    peer.reply_raw(confirmation::XID, -1, ErrorCode::UNIMPLEMENTED, |w| w.extend(token.to_be_bytes())).await;
    sleep(Duration::from_millis(1)).await;
    assert_eq!(zk.lease_deadline(), deadline);
    confirm(&mut peer, token).await;
    assert!(zk.lease_deadline() > deadline);
}

#[tokio::test(start_paused = true)]
async fn after_a_reconnect_a_renewal_precedes_the_requests_that_were_waiting() {
    let (zk, mut peer, mut listener) = connected().await;
    let _hold = zk.hold_lease("/held");
    next_token(&mut peer).await;
    drop(peer);
    zk.states().wait_for(|state| state.connected_session().is_none()).await;
    let _listing = zk.children("/").send();
    let mut peer = listener.accept_reconnect().await;
    assert!(confirmation::decode_request(peer.next_including_pings().await.body()).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_truncated_confirmation_closes_the_connection() {
    let (_zk, mut peer, _listener) = connected().await;
    peer.reply_raw(confirmation::XID, -1, ErrorCode::OK, |w| w.push(1)).await;
    peer.closed().await;
}

/// Less could end the session before its lease, and more would have to be committed before any confirmation.
#[tokio::test(start_paused = true)]
async fn a_reconnect_asks_for_the_timeout_that_was_granted() {
    for granted in [T / 2, 2 * T] {
        let (builder, mut listener) = script();
        let zk = builder.lazy().unwrap();
        let mut peer = listener.accept().await;
        assert_eq!(peer.connect_request().await.timeout, T);
        peer.reply_connect(SESSION, granted).await;
        zk.connected().await.unwrap();
        drop(peer);
        assert_eq!(listener.accept().await.connect_request().await.timeout, granted);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_of_a_resumed_session_rests_on_granted_timeouts_and_not_on_the_requested_one() {
    for (requested, granted, shortest) in [(T / 100, T / 2, T / 2), (2 * T, 2 * T, T)] {
        let (first, _peer, _listener) = connected().await;
        let (builder, mut listener) = script();
        let zk = builder.resume(first.detach().await.unwrap()).session_timeout(requested).lazy().unwrap();
        let mut peer = listener.accept().await;
        assert_eq!(peer.connect_request().await.timeout, requested);
        peer.reply_connect(SESSION, granted).await;
        zk.connected().await.unwrap();
        assert_eq!(zk.detach().await.unwrap().timeout(), shortest);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_handshake_does_not_cost_a_resumed_session_its_lease() {
    let (first, _peer, _listener) = connected().await;
    let (builder, mut listener) = script();
    let ticket = first.detach().await.unwrap();
    let zk = builder.resume(ticket).session_timeout(Duration::from_millis(100)).lazy().unwrap();
    listener.accept().await.connect_request().await;
    let _peer = listener.accept_reconnect().await;
    zk.connected().await.unwrap();
    assert_eq!(zk.detach().await.unwrap().timeout(), T);
}

/// A server stops reading a connection on which many reads wait, and would then miss the renewals.
#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_reads_back_while_a_write_is_stalled() {
    let (zk, mut peer, _listener) = connected().await;
    let _hold = zk.hold_lease("/held");
    let write = zk.delete("/stalled").send();
    let stalled = peer.expect(OpCode::Delete, "/stalled").await;
    sleep(T / 32).await;
    let reads: Vec<_> = (0..40).map(|_| zk.exists("/read").send()).collect();
    let mut received = Vec::new();
    while let Ok(read) = tokio::time::timeout(T / 100, peer.next()).await {
        received.push(read);
    }
    assert_eq!(received.len(), 3);
    peer.reply_ok(&stalled).await;
    write.await.unwrap();
    while received.len() < reads.len() {
        received.push(peer.expect(OpCode::Exists, "/read").await);
    }
    for (request, read) in received.iter().zip(reads) {
        peer.reply_error(request, ErrorCode::NO_NODE).await;
        assert!(read.await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_leaves_in_time_if_its_renewals_are_stuck_behind_slow_writes() {
    let (zk, mut peer, mut listener) = connected().await;
    let (_hold, deadline) = (zk.hold_lease("/held"), zk.lease_deadline());
    for zk in vec![zk.clone(); 64] {
        tokio::spawn(async move { zk.delete("/a").await });
    }
    let slow_server = async {
        loop {
            sleep(T / 30).await;
            peer.serve().await;
        }
    };
    tokio::select! {
        biased;
        _ = listener.accept() => {}
        () = sleep_until(deadline) => panic!("the lease has run out"),
        () = slow_server => {}
    }
}
