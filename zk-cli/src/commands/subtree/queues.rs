//! Keeps the keys and dependencies of a job queue intact through an import. A queue orders its jobs by their creation, so an
//! imported job is newer than all that exist.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Seek};

use futures::TryStreamExt;
use serde::Deserialize;
use serde_json::Value;
use zk_client::{Client, ServerCode};
use zk_proto::path::{join, split};
use zk_recipes::jobs::{JobQueue, JobState, JobStatus, MAX_SHARDS, shard_id};

use super::archive::Reader;
use super::plan::{Entry, Plan};
use crate::error::{Context, Error, Result};
use crate::nodes::job_order::{NOTIFICATIONS, may_hold_jobs, record_of};
use crate::nodes::walk::is_present;
use crate::source::below_root;

const REMEDY: &str =
    "pass --force or, if the file has every job that you need, delete the queue and import it whole";

/// The persistent children of a queue's root.
const QUEUE_NODES: [&str; 8] =
    ["assign", "changes", "job-names", "job-schedules", "job-settings", "leader-ext", "plain-tasks", "tasks"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    format: Option<u32>,
    state: Option<String>,
    rules: Option<Rules>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rules {
    key: Option<String>,
    after: Vec<String>,
    after_shards: Option<u32>,
}

/// A queue that has jobs, and into which the import writes.
#[derive(Default)]
struct Queue {
    /// Its jobs that the file has not named yet.
    later_jobs: u32,
    /// The jobs that the import would create, or write over another job with the same ID.
    missing: HashSet<String>,
    /// The IDs of the file that name other jobs by now, and stay with those.
    reused: HashSet<String>,
    /// For each key, the last job so far that exists and may run, with its `czxid`.
    last_of_key: HashMap<String, (String, i64)>,
}

fn dependencies(id: &str, after: &[String], shards: Option<u32>) -> impl Iterator<Item = String> {
    let shards = (0..shards.unwrap_or(0).min(MAX_SHARDS)).map(|index| shard_id(id, index));
    after.iter().cloned().chain(shards)
}

fn newer_dependency(job: &str, dependency: &str) -> Error {
    format!("job {job} would not accept the imported {dependency:?} as its dependency; {REMEDY}").into()
}

/// Fails if a job that may still run would come after a later one of its key, or after a job that depends on it, or would depend on
/// another job than in the file.
pub async fn check_order(
    zk: &Client,
    root: &str,
    mut file: &File,
    plan: &Plan,
    overwrites: bool,
) -> Result<()> {
    let mut queues = written_queues(zk, root, plan, overwrites).await?;
    if queues.is_empty() {
        return Ok(());
    }
    file.rewind()?;
    let mut reader = Reader::new(BufReader::new(file))?;
    while let Some(record) = reader.next()? {
        let path = below_root(root, &record.path);
        let Some((queue, id)) = split(&path).and_then(|(dir, id)| Some((queues.get_mut(dir)?, id))) else {
            continue;
        };
        let job: Job = record_of(&record.data.unwrap_or_default());
        let is_job = job.format.is_some()
            || job.state.is_some()
            || plan.0.contains_key(&join(&record.path, "payload"));
        let rules =
            job.rules.filter(|_| is_job && job.state.as_deref() != Some("succeeded")).unwrap_or_default();
        let existing = |path: &str| plan.0.get(path).and_then(|entry| entry.existing);
        let mut dependencies = dependencies(id, &rules.after, rules.after_shards);
        let is_reused = plan.has_other_payload(&record.path);
        if let Some(node) = existing(&record.path) {
            queue.later_jobs = queue.later_jobs.saturating_sub(1);
            if !overwrites {
                queue.reused.extend(is_reused.then(|| id.to_owned()));
                continue;
            }
            // The job keeps its position, which is a new one if it was submitted again.
            let is_newer = |other: &String| {
                let other = split(&record.path).and_then(|(dir, _)| existing(&join(dir, other))?.czxid);
                other.zip(node.czxid).is_some_and(|(other, own)| other > own)
            };
            if let Some(newer) = dependencies.find(|other| queue.missing.contains(other) || is_newer(other)) {
                return Err(newer_dependency(&path, &newer));
            }
            if let Some((key, czxid)) = rules.key.clone().zip(node.czxid)
                && let Some((earlier, earlier_czxid)) = queue.last_of_key.insert(key, (id.to_owned(), czxid))
                && earlier_czxid > czxid
            {
                let problem =
                    format!("job {path} would run before {earlier:?}, which precedes it in the file");
                return Err(format!("{problem} and has the same key; {REMEDY}").into());
            }
            if !is_reused {
                continue;
            }
        }
        // The job is missing or has been replaced, so it may be behind jobs that the file does not have.
        if let Some(reused) = dependencies.find(|other| queue.reused.contains(other)) {
            return Err(format!(
                "job {path} depends on {reused:?}, which names another job by now; {REMEDY}"
            )
            .into());
        } else if let Some(key) = rules.key.filter(|_| queue.later_jobs > 0) {
            return Err(
                format!("job {path} would run after any later job of its key {key:?}; {REMEDY}").into()
            );
        } else if is_job {
            queue.missing.insert(id.to_owned());
        }
    }
    for (dir, Queue { missing, .. }) in queues.iter().filter(|(_, queue)| !queue.missing.is_empty()) {
        let queue = JobQueue::raw(zk, split(dir).map_or("/", |(root, _)| root));
        let lost = |job: &JobStatus| {
            dependencies(&job.id, &job.after, job.after_shards).find(|other| missing.contains(other))
        };
        for state in [JobState::Pending, JobState::Running, JobState::Failed, JobState::Cancelled] {
            let dependents = Box::pin(queue.list_newest(1, Some(state), |job| lost(job).is_some())).await?;
            if let Some((id, lost)) = dependents.first().and_then(|job| Some((&job.id, lost(job)?))) {
                return Err(newer_dependency(&join(dir, id), &lost));
            }
        }
    }
    Ok(())
}

/// Whether the children of this node of the file are a queue's notifications. Their nonces can look like sequence numbers.
pub fn holds_notifications(plan: &Plan, path: &str) -> bool {
    ancestors(path).any(|(root, name)| {
        (name == "assign" || NOTIFICATIONS.contains(&name)) && plan.0.contains_key(&join(root, "tasks"))
    })
}

/// Leaves an existing `inbox` as it is. It notified the masters of earlier releases, and a converted queue has closed it.
pub fn skip_old_inboxes(plan: &mut Plan) {
    let is_old_inbox = |(root, name): (&str, &str)| {
        name == "inbox"
            && plan.0.contains_key(&join(root, "tasks"))
            && plan.0.contains_key(&join(root, "master-ext/epoch"))
            && plan.0[&join(root, name)].existing.is_some()
    };
    let skipped: Vec<_> = plan.0.keys().filter(|path| ancestors(path).any(is_old_inbox)).cloned().collect();
    skipped.iter().for_each(|path| plan.skip(path));
}

/// The parent and the name of a node, and of each of its ancestors.
fn ancestors(path: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::successors(split(path), |(parent, _)| split(parent))
}

/// The paths of the nodes whose data the import would write.
fn written_paths(root: &str, plan: &Plan, overwrites: bool) -> impl Iterator<Item = String> {
    let written = plan.0.iter().filter(move |(_, entry)| entry.is_written(overwrites));
    written.map(|(path, _)| below_root(root, path))
}

/// Makes the imported records of plain tasks refer to the imported tasks. A record names its task by `czxid`, which an import changes.
pub async fn bind_plain_tasks(zk: &Client, root: &str, plan: &Plan, overwrites: bool) -> Result<()> {
    let is_as_in_file = |entry: &Entry| entry.existing.is_none_or(|node| overwrites || node.same_data);
    let pairs = plan.0.iter().filter(|(_, entry)| entry.is_written(overwrites)).filter_map(|(record, _)| {
        let (dir, id) = split(record)?;
        let (queue, _) = split(dir).filter(|(_, name)| *name == "plain-tasks")?;
        let task = join(&join(queue, "tasks"), id);
        is_as_in_file(plan.0.get(&task)?).then(|| (below_root(root, record), below_root(root, &task)))
    });
    let bind = async |(path, task): (String, String)| -> zk_client::Result<()> {
        let ((data, stat), (_, task)) = (zk.get(&path).await?, zk.get(&task).await?);
        let mut record: Value = record_of(&data);
        if let Some(zxid) = record.get_mut("task_zxid") {
            *zxid = task.czxid.into();
            zk.set(&path, record.to_string()).version(stat.version).await?;
        }
        Ok(())
    };
    Ok(zk.pipeline(pairs.map(bind)).try_collect().await?)
}

/// The queues that have jobs and in which a job or a payload would be written, by the paths of their `tasks` nodes.
async fn written_queues(
    zk: &Client,
    root: &str,
    plan: &Plan,
    overwrites: bool,
) -> Result<HashMap<String, Queue>> {
    let dirs = written_paths(root, plan, overwrites).filter_map(|path| {
        [Some(&*path), path.strip_suffix("/payload")].into_iter().find_map(|job| {
            let (dir, _) = split(job?)?;
            may_hold_jobs(dir).then(|| dir.to_owned())
        })
    });
    let mut queues = HashMap::new();
    for dir in dirs.collect::<HashSet<_>>() {
        if let Some(stat) =
            zk.exists(&dir).await.context("cannot check the order of the jobs (--force skips that)")?
            && stat.num_children > 0
        {
            queues.insert(dir, Queue { later_jobs: stat.num_children.unsigned_abs(), ..Queue::default() });
        }
    }
    Ok(queues)
}

/// Whether a master of an earlier release runs the queue. It would not learn of imported jobs.
async fn awaits_conversion(zk: &Client, queue: &str) -> Result<bool> {
    let master = zk.exists(&join(queue, "master")).await?;
    Ok(master.is_some_and(|stat| stat.ephemeral_owner != 0) && is_present(zk, &join(queue, "inbox")).await?)
}

/// The existing queues into which an import writes. Their masters keep the settings and a catalog of the jobs, and the import
/// bypasses the notifications that keep those up to date.
pub struct ChangedQueues {
    epochs: Vec<String>,
    /// The roots that were not those of a queue with an epoch before the import.
    others: Vec<String>,
}

impl ChangedQueues {
    pub async fn find(zk: &Client, root: &str, plan: &Plan, overwrites: bool) -> Result<Self> {
        // An election alone has an epoch too, but no `changes`.
        let mut gets_changes = HashMap::<String, bool>::new();
        for path in written_paths(root, plan, overwrites) {
            for (queue, name) in ancestors(&path).filter(|(_, name)| QUEUE_NODES.contains(name)) {
                *gets_changes.entry(queue.to_owned()).or_default() |= name == "changes";
            }
        }
        let (mut epochs, mut others) = (Vec::new(), Vec::new());
        for (queue, gets_changes) in gets_changes {
            let [changes, epoch] = ["changes", "leader-ext/epoch"].map(|node| join(&queue, node));
            if (gets_changes || is_present(zk, &changes).await?) && is_present(zk, &epoch).await? {
                epochs.push(epoch);
            } else if awaits_conversion(zk, &queue).await? {
                return Err(format!(
                    "{queue} has a job master of an earlier release; stop or upgrade its masters and workers first"
                )
                .into());
            } else {
                others.push(queue);
            }
        }
        Ok(ChangedQueues { epochs, others })
    }

    /// Adds the queues that have got a master during the import.
    pub async fn add_started(&mut self, zk: &Client) -> Result<()> {
        for queue in &self.others {
            let [master, changes, epoch] =
                ["leader", "changes", "leader-ext/epoch"].map(|node| join(queue, node));
            if is_present(zk, &master).await?
                && is_present(zk, &changes).await?
                && is_present(zk, &epoch).await?
            {
                self.epochs.push(epoch);
            }
        }
        Ok(())
    }

    /// Ends the term of each queue's master, and invalidates its catalog. The next master reads all jobs again.
    /// With `force`, the refusals by an ACL are returned instead of failing the call.
    pub async fn invalidate_catalogs(&self, zk: &Client, force: bool) -> Result<Vec<Error>> {
        let mut errors = Vec::new();
        for epoch in &self.epochs {
            errors.extend(zk.set(epoch, "").await.context("cannot notify the queue's master").err());
        }
        match errors.iter().find(|error| !force || error.code != Some(ServerCode::NO_AUTH)) {
            Some(error) => Err(error.clone()),
            None => Ok(errors),
        }
    }
}
