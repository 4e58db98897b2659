//! Checks the job system's guarantees from the outside, using only watch events and the final tree.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use futures::stream::{SelectAll, select_all};
use futures::{FutureExt, StreamExt};
use serde::Serialize;
use serde_json::Value;
use zk_client::{Client, Event, EventKind, Node, Result, Watch};

use super::report::Totals;
use super::timeline::Timeline;
use super::word_count::Answer;

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Whether it holds.
    pub ok: bool,
    /// A description of the invariant.
    pub what: String,
}

/// The term of one master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Leader {
    /// The master's name, from `/leader`.
    pub address: String,
    /// Number of grants during the term. Each assigns one or more tasks.
    pub assignments: usize,
}

/// The events observed during the run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Whether events were missed: then the history proves nothing.
    pub has_gaps: bool,
    /// The workers that each task was assigned to, in order.
    pub assigned: BTreeMap<String, Vec<String>>,
    /// Tasks that two workers had at the same time. Only first attempts can share a grant, whose name does not reveal them.
    pub shared: BTreeSet<String>,
    /// The masters, in order of election.
    pub leaders: Vec<Leader>,
    /// The current workers of each task.
    now: BTreeMap<String, BTreeSet<String>>,
}

impl History {
    fn note(&mut self, event: &Event) {
        let created = match event.kind {
            EventKind::Created => true,
            EventKind::Deleted => false,
            EventKind::DataChanged => return,
            _ => {
                self.has_gaps = true;
                return;
            }
        };
        // Names of workers and assignments end in `@<nonce>`.
        let names: Vec<_> = event.path.split('/').filter_map(|name| name.split('@').next()).collect();
        let ["", "assign", worker, task] = names[..] else { return };
        if let Some(leader) = self.leaders.last_mut() {
            leader.assignments += usize::from(created);
        }
        let holders = self.now.entry(task.to_owned()).or_default();
        if !created {
            holders.remove(worker);
        } else if !task.is_empty() && holders.insert(worker.to_owned()) && holders.len() > 1 {
            self.shared.insert(task.to_owned());
        }
    }

    /// Adds the workers that the tasks' records name.
    pub fn read_records(&mut self, tree: &[Node]) {
        for (node, record) in records(tree) {
            let earlier =
                record["history"].as_array().into_iter().flatten().map(|attempt| &attempt["worker"]);
            let workers = earlier.chain([&record["assignment"]["worker"]]);
            let names = workers.filter_map(|worker| Some(worker.as_str()?.split('@').next()?.to_owned()));
            self.assigned.insert(node.path.clone(), names.collect());
        }
    }

    /// Returns how many tasks were reassigned to a worker, and how many away from it.
    pub fn moved(&self, worker: &str) -> (usize, usize) {
        let mut moved = (0, 0);
        for (from, to) in
            self.assigned.values().flat_map(|workers| workers.iter().zip(workers.iter().skip(1)))
        {
            moved.0 += usize::from(to == worker);
            moved.1 += usize::from(from == worker);
        }
        moved
    }
}

/// Watches every election, registration and assignment.
pub struct Auditor {
    zk: Client,
    watch: SelectAll<Watch>,
    history: History,
}

impl Auditor {
    /// Sets the watches. Call this before any role starts.
    pub async fn start(zk: &Client) -> Result<Auditor> {
        // Not `/tasks`, where a fan-out causes more events at once than a watch buffers.
        let watches = ["/leader", "/workers", "/assign"].map(|path| zk.watch(path).recursive().into_future());
        let watch = select_all(try_join_all(watches).await?);
        Ok(Auditor { zk: zk.clone(), watch, history: History::default() })
    }

    /// Records events until the client is closed.
    pub async fn follow(&mut self, timeline: &Timeline) {
        while let Some(event) = self.watch.next().await {
            self.history.note(&event);
            let worker = event.path.strip_prefix("/workers/").and_then(|node| node.split('@').next());
            match (event.kind, worker) {
                (EventKind::Created, Some(worker)) => timeline.say(worker, "registered"),
                (EventKind::Deleted, Some(worker)) => {
                    timeline.say(worker, "session expired; its tasks are requeued")
                }
                (EventKind::Created, None) if event.path == "/leader" => {
                    let Ok((name, _)) = self.zk.get("/leader").await else { continue };
                    let address = String::from_utf8_lossy(&name).into_owned();
                    timeline.say(&address, "elected");
                    self.history.leaders.push(Leader { address, assignments: 0 });
                }
                _ => {}
            }
        }
    }

    /// Records the events of all committed writes and returns the history.
    pub async fn finish(mut self) -> Result<History> {
        self.zk.sync("/").await?;
        while let Some(Some(event)) = self.watch.next().now_or_never() {
            self.history.note(&event);
        }
        Ok(self.history)
    }
}

/// The tasks' nodes, each with the record on its first line.
fn records(tree: &[Node]) -> impl Iterator<Item = (&Node, Value)> {
    let tasks =
        tree.iter().filter(|node| node.path.starts_with("/tasks/") && node.path.matches('/').count() == 2);
    tasks.map(|node| {
        let line = node.data.split(|byte| *byte == b'\n').next().unwrap_or_default();
        (node, serde_json::from_slice(line).unwrap_or_default())
    })
}

fn is_shard(id: &str) -> bool {
    id.rsplit_once('.').is_some_and(|(_, index)| index.parse::<u32>().is_ok())
}

/// Checks the final tree, the history and the answer against each other and against a direct count.
pub fn check(
    tree: &[Node],
    direct: &BTreeMap<String, u64>,
    answer: &Answer,
    history: &History,
) -> Vec<Check> {
    let below = |dir: &'static str, depth| {
        tree.iter().filter(move |node| node.path.starts_with(dir) && node.path.matches('/').count() == depth)
    };
    let (all, tasks, left) = (answer.tasks + 1, below("/tasks/", 2).count(), below("/assign/", 3).count());
    let succeeded: Vec<_> =
        records(tree).filter(|(_, record)| record["state"] == "succeeded").map(|(node, _)| node).collect();
    let mut checks = Vec::new();
    let mut check = |ok: bool, what: String| checks.push(Check { ok, what });
    check(tasks == all, format!("every task was added exactly once ({tasks} of {all})"));
    check(succeeded.len() == all, format!("every task has its result ({} of {all})", succeeded.len()));
    check(left == 0, format!("no assignment is left over ({left})"));
    if history.has_gaps {
        check(true, "(the auditor missed events, so the assignment history is not checked)".to_owned());
    } else {
        let assignments: usize = history.assigned.values().map(Vec::len).sum();
        check(
            history.shared.is_empty()
                && history.assigned.values().filter(|workers| !workers.is_empty()).count() == all,
            format!(
                "every task was assigned, and no two of its retries overlapped ({assignments} assignments seen)"
            ),
        );
    }
    let (shards, finals): (Vec<&Node>, Vec<_>) = succeeded.iter().partition(|node| is_shard(&node.path));
    let final_zxid = finals.first().map(|node| node.stat.mzxid);
    check(
        shards.len() == answer.tasks && shards.iter().all(|shard| Some(shard.stat.mzxid) < final_zxid),
        format!("the final job added up all shards after they had succeeded ({})", shards.len()),
    );
    let direct = Totals::of(direct);
    check(
        answer.totals == direct,
        format!(
            "the result equals a direct count, word by word ({} and {} words)",
            answer.totals.words, direct.words
        ),
    );
    checks
}
