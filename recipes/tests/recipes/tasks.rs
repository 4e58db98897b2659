//! `Singleton` and `Shards`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use zk_client::Client;
use zk_recipes::{
    FencingToken, Held, LeaderElection, OnSuspend, Partitioner, RecipeError, Shards, Singleton, TaskCtx,
    TestTask,
};
use zk_server::config::ServerConfig;
use zk_test_support::{eventually, soon};

use crate::fixtures::{
    assert_invalid_argument, capture_log, children, connect, connect_to, end_session, expire, fresh_path,
    make_read_only, server_builder,
};

const NEVER: Duration = Duration::from_secs(3600);
/// Long enough for something that must not happen to happen.
const MOMENT: Duration = Duration::from_millis(300);

/// Every start of a task, and who runs each now. Two runs of one task at a time are recorded too.
#[derive(Clone, Default)]
pub struct Board(Arc<Mutex<Runs>>);

#[derive(Default)]
struct Runs {
    starts: Vec<String>,
    running: BTreeMap<String, String>,
    overlaps: usize,
}

struct Run(Board, String);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.0.lock().running.remove(&self.1);
    }
}

impl Board {
    fn enter(&self, task: &str, replica: &str) -> Run {
        let mut runs = self.0.lock();
        runs.starts.push(replica.to_owned());
        runs.overlaps += usize::from(runs.running.insert(task.to_owned(), replica.to_owned()).is_some());
        Run(self.clone(), task.to_owned())
    }

    /// The replica that runs each task.
    pub fn running(&self) -> BTreeMap<String, String> {
        self.0.lock().running.clone()
    }

    pub fn starts(&self) -> Vec<String> {
        self.0.lock().starts.clone()
    }

    /// Waits until the replicas run these numbers of tasks.
    pub async fn until(&self, expected: &[(&str, usize)]) {
        eventually(async || {
            let runs = self.0.lock();
            assert_eq!(runs.overlaps, 0);
            let share = |replica| runs.running.values().filter(|owner| *owner == replica).count();
            expected.iter().all(|(replica, count)| share(replica) == *count)
        })
        .await;
    }

    fn singleton(&self, singleton: Singleton, id: &'static str) -> Replica {
        let board = self.clone();
        Replica::spawn(|shutdown| {
            singleton.run_until(shutdown, async move |ctx| -> anyhow::Result<()> {
                let _run = board.enter("", id);
                ctx.stop_requested().await;
                Ok(())
            })
        })
    }

    /// Its tasks fail if `fails` is set. That of the shard `bad` always does.
    pub fn shards(&self, shards: Shards, id: &str, fails: bool) -> Replica {
        let (board, id) = (self.clone(), id.to_owned());
        Replica::spawn(|shutdown| {
            shards.run_until(shutdown, async move |shard: String, ctx: TaskCtx| {
                anyhow::ensure!(shard != "bad", "no schema");
                let _run = board.enter(&shard, &id);
                anyhow::ensure!(!fails, "no disk");
                ctx.stop_requested().await;
                Ok(())
            })
        })
    }
}

pub struct Replica(oneshot::Sender<()>, JoinHandle<zk_recipes::Result<()>>);

impl Replica {
    fn spawn<F>(run: impl FnOnce(futures::future::BoxFuture<'static, ()>) -> F) -> Self
    where
        F: Future<Output = zk_recipes::Result<()>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Replica(stop, tokio::spawn(run(Box::pin(async { drop(stopped.await) }))))
    }

    pub async fn shut_down(self) {
        drop(self.0);
        soon(self.1).await.unwrap().unwrap();
    }
}

async fn until_children(zk: &Client, path: &str, count: usize) {
    eventually(async || children(zk, path).await.len() == count).await;
}

#[tokio::test]
async fn a_singleton_moves_at_a_shutdown_and_after_an_expiry() {
    let (ann, ben, path, board) =
        (connect().await, connect().await, fresh_path("singleton"), Board::default());
    let first = board.singleton(Singleton::new(&ann, &path, "ann").grace(NEVER), "ann");
    board.until(&[("ann", 1)]).await;
    let second = board.singleton(Singleton::new(&ben, &path, "ben"), "ben");
    until_children(&ann, &path, 2).await;
    assert_eq!(LeaderElection::new(&ann, &path, "").participants().await.unwrap()[0].id, "ann");
    first.shut_down().await;
    board.until(&[("ben", 1)]).await;
    end_session(&ben).await;
    eventually(async || board.starts() == ["ann", "ben", "ben"]).await;
    second.shut_down().await;
    assert_eq!(children(&ann, &path).await, [""; 0]);
}

#[tokio::test]
async fn the_successor_waits_for_the_task_and_for_work_that_retains_its_node() {
    let (zk, path, board) = (connect().await, fresh_path("singleton-grace"), Board::default());
    let (steps, mut step) = mpsc::unbounded_channel();
    let singleton = Singleton::new(&zk, &path, "ann").grace(NEVER);
    let first = Replica::spawn(|shutdown| {
        singleton.run_until(shutdown, async move |ctx: TaskCtx| {
            let (finish, finished) = oneshot::channel::<()>();
            let stop = ctx.stop_requested();
            steps.send((ctx.clone(), ctx.retain_node(), finish)).unwrap();
            stop.await;
            finished.await
        })
    });
    let (ctx, node, finish) = soon(step.recv()).await.unwrap();
    let _second = board.singleton(Singleton::new(&connect().await, &path, "ben"), "ben");
    drop(first.0);
    soon(ctx.stop_requested()).await;
    sleep(MOMENT).await;
    assert!(ctx.is_held() && board.starts().is_empty());
    finish.send(()).unwrap();
    soon(ctx.lost()).await;
    sleep(MOMENT).await;
    assert!(!first.1.is_finished() && board.starts().is_empty());
    drop(node);
    board.until(&[("ben", 1)]).await;
}

#[tokio::test]
async fn a_task_that_outlasts_its_grace_is_dropped() {
    let (zk, path) = (connect().await, fresh_path("singleton-stubborn"));
    let started = tokio::sync::Notify::new();
    let stubborn = async |ctx: TaskCtx| -> anyhow::Result<()> {
        started.notify_one();
        ctx.stop_requested().await;
        pending().await
    };
    soon(Singleton::new(&zk, &path, "ann").grace(MOMENT).run_until(started.notified(), stubborn))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_task_that_ends_is_logged_and_restarted_with_backoff_and_the_standby_gets_its_turn() {
    let log = capture_log();
    let (zk, path, board) = (connect().await, fresh_path("singleton-failing"), Board::default());
    let (failing, runs) = (Singleton::new(&zk, &path, "ann"), std::cell::RefCell::new(Vec::new()));
    let failing = failing.run(async |_| {
        let _run = board.enter("", "ann");
        runs.borrow_mut().push(tokio::time::Instant::now());
        let count = runs.borrow().len();
        match count {
            1 => Err(anyhow::anyhow!("no disk").context("cannot open")),
            2 => panic!("a bug"),
            _ => Ok(()),
        }
    });
    let standby = async {
        eventually(async || board.starts().len() > 3).await;
        let _standby = board.singleton(Singleton::new(&zk, &path, "ben"), "ben");
        board.until(&[("ben", 1)]).await;
    };
    tokio::select! {
        result = failing => panic!("{result:?}"),
        () = standby => {}
    }
    let runs = runs.take();
    assert!(runs[3] - runs[0] >= Duration::from_millis(50 + 100 + 200));
    let log = log();
    for line in ["cannot open: no disk", "panicked: a bug", "returned without a request to stop"] {
        assert!(log.contains(line), "{log}");
    }
}

#[tokio::test]
async fn a_preferred_replica_takes_over_after_its_uptime_and_nobody_starts_in_between() {
    let (zk, path, board) = (connect().await, fresh_path("singleton-preferred"), Board::default());
    let mut replicas = Vec::new();
    for (id, priority, uptime) in
        [("ann", 1, MOMENT), ("equal", 1, Duration::ZERO), ("new", 9, NEVER), ("low", 0, MOMENT)]
    {
        replicas
            .push(board.singleton(Singleton::new(&zk, &path, id).priority(priority).min_uptime(uptime), id));
        until_children(&zk, &path, replicas.len()).await;
    }
    sleep(MOMENT).await;
    assert_eq!(board.starts(), ["ann"]);
    replicas.remove(2).shut_down().await;
    let _best = board.singleton(Singleton::new(&zk, &path, "best").priority(2).min_uptime(MOMENT), "best");
    board.until(&[("best", 1)]).await;
    sleep(2 * MOMENT).await;
    assert_eq!(board.starts(), ["ann", "best"]);
}

#[tokio::test]
async fn runners_return_the_errors_that_waiting_cannot_fix() {
    let (zk, path) = (connect().await, fresh_path("tasks-refused"));
    let idle = async |_| anyhow::Ok(());
    let idle_shard = async |_, _| anyhow::Ok(());
    assert_invalid_argument(soon(Singleton::new(&zk, "relative", "ann").run(idle)).await);
    assert_invalid_argument(soon(Shards::new(&zk, &path, ["a/b"], "ann").run(idle_shard)).await);
    zk.ensure_path(&path).await.unwrap();
    make_read_only(&zk, &path).await;
    let is_denied = |result| matches!(result, Err(RecipeError::Client(error)) if error.code() == Some(zk_client::ServerCode::NO_AUTH));
    assert!(is_denied(soon(Singleton::new(&zk, &path, "ann").run(idle)).await));
    assert!(is_denied(soon(Shards::new(&zk, &path, ["a"], "ann").run(idle_shard)).await));
}

pub fn numbered(count: usize) -> BTreeSet<String> {
    (0..count).map(|number| format!("shard-{number}")).collect()
}

#[tokio::test]
async fn a_rollout_moves_each_shard_once_and_a_crash_loop_moves_none() {
    let (zk, path, board) = (connect().await, fresh_path("shards"), Board::default());
    let start = async |id: &str, uptime| {
        let shards = Shards::new(&connect().await, &path, numbered(12), id).min_uptime(uptime);
        let replica = board.shards(shards, id, false);
        let alive = format!("{path}/plan/alive");
        let has_joined = async || {
            let names = children(&zk, &alive).await;
            let reads = names.iter().map(async |name| zk.get(&format!("{alive}/{name}")).await);
            futures::future::join_all(reads).await.into_iter().flatten().any(|(data, _)| data == id)
        };
        eventually(has_joined).await;
        replica
    };
    let old = [
        start("old0", Duration::ZERO).await,
        start("old1", Duration::ZERO).await,
        start("old2", Duration::ZERO).await,
    ];
    board.until(&[("old0", 4), ("old1", 4), ("old2", 4)]).await;
    let before = board.starts().len();
    for life in 0..3 {
        start(&format!("looping{life}"), NEVER).await.1.abort();
        until_children(&zk, &format!("{path}/plan/alive"), 3).await;
    }
    let mut new = Vec::new();
    for (number, old) in old.into_iter().enumerate() {
        new.push(start(&format!("new{number}"), NEVER).await);
        old.shut_down().await;
        board.until(&[(&format!("new{number}"), 4)]).await;
    }
    assert_eq!(board.starts().len() - before, 12);
}

#[tokio::test]
async fn shards_that_fail_twice_go_to_another_replica() {
    let (zk, path, board) = (connect().await, fresh_path("shards-failing"), Board::default());
    let shards = |id| Shards::new(&zk, &path, numbered(4), id).min_uptime(NEVER);
    let _broken = board.shards(shards("broken"), "broken", true);
    eventually(async || board.starts().len() > 8).await;
    let _sound = board.shards(shards("sound"), "sound", false);
    board.until(&[("sound", 4)]).await;
}

#[tokio::test]
async fn the_shards_are_those_of_the_newest_ready_replica_unless_a_set_is_stored() {
    let (old, new, path, board) =
        (connect().await, connect().await, fresh_path("shards-set"), Board::default());
    let _old = board.shards(
        Shards::new(&old, &path, numbered(2), "old").on_suspend(OnSuspend::Strict).min_uptime(Duration::ZERO),
        "old",
        false,
    );
    board.until(&[("old", 2)]).await;
    let newest =
        board.shards(Shards::new(&new, &path, numbered(6), "new").min_uptime(Duration::ZERO), "new", false);
    board.until(&[("old", 3), ("new", 3)]).await;
    let before = board.starts().len();
    let typo = board.shards(Shards::new(&new, &path, ["typo"], "typo").min_uptime(NEVER), "typo", false);
    until_children(&new, &format!("{path}/plan/alive"), 3).await;
    sleep(MOMENT).await;
    typo.shut_down().await;
    assert_eq!(board.starts().len(), before);
    old.testing().pause_dialing(true);
    old.testing().kill_connection();
    board.until(&[("old", 0)]).await;
    expire(&old).await;
    board.until(&[("new", 6)]).await;
    old.testing().pause_dialing(false);
    board.until(&[("old", 3), ("new", 3)]).await;
    newest.shut_down().await;
    board.until(&[("old", 2)]).await;
    Partitioner::set_items(&new, &path, numbered(3)).await.unwrap();
    board.until(&[("old", 3)]).await;
    new.set(&format!("{path}/items"), "not JSON").await.unwrap();
    let _next =
        board.shards(Shards::new(&new, &path, numbered(8), "next").min_uptime(Duration::ZERO), "next", false);
    eventually(async || board.starts().contains(&"next".to_owned())).await;
    assert!(board.0.lock().running.len() <= 3, "an invalid set changes no shards");
}

#[tokio::test]
async fn runners_stop_their_tasks_and_shut_down_without_a_server() {
    let (zk, path, board) = (connect().await, fresh_path("tasks-cut-off"), Board::default());
    let singleton =
        board.singleton(Singleton::new(&zk, &format!("{path}/one"), "a").on_suspend(OnSuspend::Never), "a");
    let shards = board.shards(Shards::new(&zk, &format!("{path}/many"), numbered(2), "a"), "a", false);
    board.until(&[("a", 3)]).await;
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    tokio::time::pause();
    let began = tokio::time::Instant::now();
    futures::join!(singleton.shut_down(), shards.shut_down());
    assert!(began.elapsed() < Duration::from_secs(3) && board.0.lock().running.is_empty());
}

#[tokio::test]
async fn shards_move_on_a_full_server() {
    let server = server_builder().server_config(
        ServerConfig::builder().data_dir("memory").client_port(0).set("enforceQuota", true).build().unwrap(),
    );
    let server = server.start().unwrap();
    let (zk, board) = (connect_to(&server.connect_string()).await, Board::default());
    let shards = |id| Shards::new(&zk, "/s", numbered(6), id).min_uptime(Duration::ZERO);
    let (ann, _ben) =
        (board.shards(shards("ann"), "ann", false), board.shards(shards("benjamin"), "benjamin", false));
    board.until(&[("ann", 3), ("benjamin", 3)]).await;
    let nodes = 1 + zk.count_descendants("/s").await.unwrap();
    let quota = "/zookeeper/quota/s";
    zk.ensure_path(quota).await.unwrap();
    zk.create(
        &format!("{quota}/zookeeper_limits"),
        format!("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit={nodes}"),
    )
    .await
    .unwrap();
    zk.create(&format!("{quota}/zookeeper_stats"), "count=0,bytes=0").await.unwrap();
    assert!(shards("ann").add("refused").await.is_err(), "the quota refuses growth");
    ann.shut_down().await;
    board.until(&[("benjamin", 6)]).await;
}

#[tokio::test]
async fn a_test_task_is_stopped_and_fenced_as_a_real_one() {
    let (zk, path) = (connect().await, fresh_path("test-task"));
    zk.ensure_path(&path).await.unwrap();
    let test = TestTask::new().client(&zk).token(FencingToken(7));
    let ctx = test.ctx();
    assert!(!ctx.is_stop_requested() && ctx.token() == FencingToken(7));
    test.request_stop();
    soon(ctx.stop_requested()).await;
    ctx.fenced().set(&path, "last step", None).await.unwrap();
    let work = tokio::spawn(ctx.while_held(pending::<()>()));
    test.lose();
    assert!(matches!(soon(work).await.unwrap(), Err(RecipeError::Lost(_))) && !ctx.is_held());
    assert!(ctx.fenced().set(&path, "too late", None).await.unwrap_err().is_lost());
}
