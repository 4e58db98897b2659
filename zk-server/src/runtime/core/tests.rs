use super::super::options;
use super::*;
use crate::engine::replica::Shared;
use crate::engine::replica::messages::{Item, ItemKind, Submission, conn_id};
use crate::engine::tree::Tree;
use crate::model::metrics::Metrics;

/// A standalone core with the inboxes of two I/O threads that do not run.
fn standalone() -> Core {
    let config = crate::Server::builder().memory().start().unwrap().server_config().clone();
    let options = options::replica(&config, &options::providers(&config), 2, 1, 1);
    let replica = Replica::new(Arc::new(Shared::new(Tree::new(1))), options, Now::default());
    Core::new(
        Node::Standalone(Box::new(replica)),
        Arc::default(),
        (0..2).map(|_| crate::net::poller().unwrap().1).collect(),
        SnapshotQueue::none(),
        Instant::now(),
        Supervisor::default(),
        Metrics::default().recorder(),
    )
}

/// Submits one transaction from I/O thread 1.
fn create_session(core: &Core, slot: u32) {
    let item = Item { conn: conn_id(1, slot), kind: ItemKind::CreateSession { timeout_ms: 10_000 } };
    core.submit(Input::Submit(Submission { bytes: Vec::new(), items: vec![item] }));
}

/// A core with two transactions that wait for their syncs.
fn awaiting_syncs() -> Core {
    let core = standalone();
    core.set_log(Log::Closed);
    core.begin();
    (0..2).for_each(|slot| create_session(&core, slot));
    core
}

/// Unlike [`Core::with`], this does not drain the queue.
fn applied(core: &Core) -> Zxid {
    core.running.lock().node.replica().last_zxid()
}

#[test]
fn inputs_that_arrive_during_startup_wait_for_begin() {
    let core = standalone();
    create_session(&core, 0);
    assert_eq!(applied(&core), Zxid(0));
    core.begin();
    assert_eq!(applied(&core), Zxid(1));
}

#[test]
fn a_log_with_a_backlog_leaves_applying_to_the_submitting_thread() {
    let core = awaiting_syncs();
    core.report_durable(Zxid(1), true);
    assert_eq!(applied(&core), Zxid(0));
    assert!(core.inboxes[0].park() && !core.inboxes[1].park());
    assert!(core.inboxes[1].take_replica_run());
    core.work();
    assert_eq!(applied(&core), Zxid(1));
    core.report_durable(Zxid(2), false);
    assert_eq!(applied(&core), Zxid(2));
}

#[test]
fn a_stalled_io_thread_delays_applying_by_at_most_one_sync() {
    let core = awaiting_syncs();
    core.report_durable(Zxid(1), true);
    core.report_durable(Zxid(2), true);
    assert_eq!(applied(&core), Zxid(2));
}

#[test]
fn inputs_that_do_not_fit_into_a_turn_stay_queued_in_order() {
    let core = awaiting_syncs();
    core.queue.lock().extend([1, 2].map(|zxid| Event::Replica(Input::Durable(Zxid(zxid)))));
    for zxid in [1, 2] {
        core.running.lock().work(&core, Instant::now());
        assert_eq!(applied(&core), Zxid(zxid));
    }
}

#[test]
fn the_limits_follow_a_change_of_the_memory() {
    let (core, config) = (
        standalone(),
        crate::config::ServerConfig::builder().data_dir("unused").client_port(0).build().unwrap(),
    );
    for (memory_mib, expected_mib) in [(512, [224, 48]), (1024, [583, 125]), (512, [224, 48])] {
        core.set_memory(MemoryLimits::new(&config, Some(memory_mib << 20)), 0);
        let limits = core
            .with(|replica| [replica.tree_limit(), replica.shared().watches.lock().usage().limits.server]);
        assert_eq!(limits.map(|bytes| bytes.unwrap().div_ceil(1 << 20)), expected_mib);
    }
}
