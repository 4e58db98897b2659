//! Progress reporting, tested against an embedded server or the one in `ZK_TEST_CONNECT`.

use std::time::Instant;

use zk_recipes::coordination::{Progress, ProgressMonitor, Report, WorkState};
use zk_test_support::{eventually, soon};

use crate::fixtures::{connect, expire, fresh_path};

/// The monitor receives reports, including the final one, and marks workers with expired sessions as dead.
#[tokio::test]
async fn monitor_aggregates_progress_and_marks_dead_workers() {
    let (a, root) = (connect().await, fresh_path("progress"));
    let b = connect().await;
    let mut monitor = soon(ProgressMonitor::start(&connect().await, &root, "import")).await.unwrap();
    let first = soon(Progress::start(&a, &root, "import", "a", 10)).await.unwrap();
    let second = soon(Progress::start(&b, &root, "import", "b", 5)).await.unwrap();
    for done in 1..=4 {
        first.report(done, "reading");
    }
    second.report(2, "");
    let mut until = async |wanted: (u64, u64, usize, usize)| loop {
        let all = soon(monitor.next()).await.expect("the client is still open");
        let now = (all.done(), all.total(), all.count(WorkState::Done), all.count(WorkState::Dead));
        if now == wanted {
            break all;
        }
        assert!(now.3 <= wanted.3, "{all:?}");
    };
    let all = until((6, 15, 0, 0)).await;
    assert_eq!(all.workers["a"].msg, "reading");
    soon(first.finish(WorkState::Done, "all read")).await.unwrap();
    let all = until((12, 15, 1, 0)).await;
    let (done, state, msg) = (10, WorkState::Done, "all read".to_owned());
    assert_eq!(all.workers["a"], Report { done, total: 10, state, msg });
    // The final report is persistent, so it outlives the session.
    let (data, stat) = a.get(&format!("{root}/progress/import/a")).await.unwrap();
    assert_eq!(&data[..], br#"{"done":10,"total":10,"state":"done","msg":"all read"}"#);
    assert_eq!(stat.ephemeral_owner, 0);
    // The worker crashes, and its session expires.
    b.testing().pause_dialing(true);
    expire(&b).await;
    let all = until((12, 15, 1, 1)).await;
    assert_eq!((all.workers["b"].state, all.workers["b"].done), (WorkState::Dead, 2));
}

/// Writes are throttled to one per second, plus the final report.
#[tokio::test]
async fn reports_are_written_once_per_second_at_most() {
    let (zk, root) = (connect().await, fresh_path("often"));
    let progress = soon(Progress::start(&zk, &root, "t", "w", 200)).await.unwrap();
    let (path, begun) = (format!("{root}/progress/t/w"), Instant::now());
    for done in 1..=200 {
        progress.report(done, "");
        // Give the background task time to write.
        zk.get(&path).await.unwrap();
    }
    eventually(async || zk.get(&path).await.unwrap().1.version > 0).await;
    let (_, stat) = zk.get(&path).await.unwrap();
    let seconds = begun.elapsed().as_secs() as i32;
    assert!((1..=seconds + 2).contains(&stat.version), "{} writes in {seconds} s", stat.version);
    soon(progress.finish(WorkState::Failed, "enough")).await.unwrap();
    let (data, _) = zk.get(&path).await.unwrap();
    assert_eq!(&data[..], br#"{"done":200,"total":200,"state":"failed","msg":"enough"}"#);
}

#[tokio::test]
async fn clearing_a_task_deletes_its_finished_reports() {
    let (zk, root) = (connect().await, fresh_path("cleared"));
    let dir = format!("{root}/progress/import");
    let start = async |worker| Progress::start(&zk, &root, "import", worker, 1).await.unwrap();
    let running = start("b").await;
    start("a").await.finish(WorkState::Done, "").await.unwrap();
    Progress::clear(&zk, &root, "import").await.unwrap();
    assert_eq!(zk.children(&dir).await.unwrap().0, ["b"]);
    running.finish(WorkState::Done, "").await.unwrap();
    for _ in 0..2 {
        Progress::clear(&zk, &root, "import").await.unwrap();
        assert_eq!(zk.exists(&dir).await.unwrap(), None);
    }
}
