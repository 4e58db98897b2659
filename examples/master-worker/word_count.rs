//! The application: one fan-out, whose shards count words and whose final job adds up their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zk_client::Client;
use zk_recipes::jobs::{Attempt, Failure, JobOptions, JobQueue, MAX_SHARDS};

use super::corpus::{Corpus, Selection, count};
use super::report::Totals;
use super::timeline::Timeline;
use crate::stage::Result;

/// The queue of the word count.
pub type Queue = JobQueue<Task, Output>;

/// Opens the queue at the root of the client's chroot.
pub fn queue(zk: &Client) -> Queue {
    let backoff = Duration::from_millis(100);
    Queue::new(zk, "/")
        .options(JobOptions::default().backoff(backoff, 10 * backoff).retention(Duration::from_secs(900)))
}

/// The payload of a job.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Task {
    /// A shard: count the words in its share of these pieces.
    Count(Selection),
    /// The final job: add up the results of the shards.
    Sum,
}

/// The result of a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Output {
    /// Of a shard.
    Counted(Counted),
    /// Of the final job.
    Answer(Answer),
}

/// The words of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct Counted {
    worker: String,
    counts: BTreeMap<String, u64>,
}

/// The sum of all shards.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// Number of shards.
    pub tasks: usize,
    /// The words of all shards.
    pub totals: Totals,
    /// Shards completed and words counted, by worker.
    pub workers: BTreeMap<String, (u64, u64)>,
}

/// Submits the fan-out, and waits for its final job. The ID derives from `name` and the text, so a restarted client
/// resumes its jobs instead of duplicating them.
pub async fn run_client(
    queue: &Queue,
    name: &str,
    selection: Selection,
    timeline: &Timeline,
) -> Result<Answer> {
    let id = format!("{name}-{:016x}", selection.digest);
    let shards = selection.pieces.min(MAX_SHARDS as usize) as u32;
    queue.job(&id, &Task::Count(selection)).shards(shards).final_job(&Task::Sum).submit().await?;
    timeline.say(name, format!("submitted {shards} shards and a final job, in one transaction"));
    let Output::Answer(answer) = queue.wait(&id).await? else {
        return Err("the final job has no sum".into());
    };
    timeline.say(name, "received the sum");
    Ok(answer)
}

/// The state of a worker's handler.
#[derive(Debug, Clone)]
pub struct Counter {
    /// The worker's name.
    pub name: String,
    /// The files to read from.
    pub corpus: Arc<Corpus>,
    /// Minimum duration of a shard.
    pub pace: Duration,
    /// Receives a line per job.
    pub timeline: Timeline,
}

impl Counter {
    /// The job handler.
    pub async fn handle(self, task: Task, attempt: Attempt) -> Result<Output, Failure> {
        match task {
            Task::Count(selection) => self.count(selection, attempt).await.map(Output::Counted),
            Task::Sum => self.sum(attempt).await.map(Output::Answer),
        }
    }

    async fn count(self, selection: Selection, attempt: Attempt) -> Result<Counted, Failure> {
        let shard = attempt.shard().ok_or_else(|| Failure::permanent("the job is not a shard"))?;
        match attempt.number() {
            1 => self.timeline.detail(&self.name, format!("counting shard {}", shard.index)),
            n => self.timeline.say(&self.name, format!("taking over shard {} (attempt {n})", shard.index)),
        }
        let counts = tokio::task::spawn_blocking(move || {
            let pieces = self.corpus.selected(selection)?;
            let own = pieces.iter().skip(shard.index as usize).step_by(shard.count as usize);
            let texts: std::io::Result<Vec<_>> = own.map(|piece| self.corpus.read(piece)).collect();
            texts.map(|texts| count(&texts.join(&b' ')))
        });
        tokio::time::sleep(self.pace).await;
        Ok(Counted { worker: self.name, counts: counts.await?? })
    }

    async fn sum(self, attempt: Attempt) -> Result<Answer, Failure> {
        let shards: Vec<Counted> = attempt.results().await?;
        self.timeline.say(&self.name, format!("adding up {} shards", shards.len()));
        let (tasks, mut sum, mut workers) = (shards.len(), BTreeMap::new(), BTreeMap::<_, (u64, u64)>::new());
        for Counted { worker, counts } in shards {
            let (done, words) = workers.entry(worker).or_default();
            *done += 1;
            for (word, n) in counts {
                *words += n;
                *sum.entry(word).or_default() += n;
            }
        }
        Ok(Answer { tasks, totals: Totals::of(&sum), workers })
    }
}
