//! The summary at the end.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde::{Deserialize, Serialize};

use super::audit::{Check, History, Leader};
use super::word_count::Answer;

/// How many of the most frequent words are shown.
const TOP_WORDS: usize = 8;
/// Shorter words say nothing about a text.
const TOP_WORD_LETTERS_MIN: usize = 5;

/// The figures of a word count. Unlike the counts themselves, they always fit into a job's result.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Words counted.
    pub words: u64,
    different_words: usize,
    top_words: Vec<(String, u64)>,
    /// A hash of every word and its count.
    digest: u64,
}

impl Totals {
    /// Summarizes the occurrences of each word.
    pub fn of(counts: &BTreeMap<String, u64>) -> Totals {
        let mut top: Vec<_> = counts.iter().map(|(word, n)| (word.clone(), *n)).collect();
        top.retain(|(word, _)| word.chars().count() >= TOP_WORD_LETTERS_MIN);
        top.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        top.truncate(TOP_WORDS);
        let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(counts);
        Totals { words: counts.values().sum(), different_words: counts.len(), top_words: top, digest }
    }
}

/// A role that was killed.
#[derive(Debug, Clone, Serialize)]
pub struct Death {
    /// Milliseconds since the start.
    pub at_ms: u64,
    /// The role.
    pub who: String,
    /// What it was doing.
    pub while_doing: String,
    /// Whether it was started again.
    pub restarted: bool,
}

/// The totals of one worker.
#[derive(Debug, Clone, Serialize)]
pub struct WorkerLine {
    /// Its name.
    pub name: String,
    /// Tasks whose status it has written.
    pub done: u64,
    /// Words that it has counted in them.
    pub words: u64,
    /// Tasks that it got from a dead worker.
    pub taken_over: usize,
    /// Tasks that went to others after its death.
    pub moved_away: usize,
}

/// The whole run.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// Time from start to the last result.
    pub seconds: f64,
    /// Shards.
    pub tasks: usize,
    /// Words counted.
    pub words: u64,
    /// Different words among them.
    pub different_words: usize,
    /// The most frequent ones of five letters or more.
    pub top_words: Vec<(String, u64)>,
    /// The workers' totals.
    pub workers: Vec<WorkerLine>,
    /// The masters, in order of election.
    pub leaders: Vec<Leader>,
    /// The roles that were killed.
    pub deaths: Vec<Death>,
    /// The outcomes of the checks.
    pub checks: Vec<Check>,
}

impl Summary {
    /// Combines the client's answer with the auditor's findings.
    pub fn new(
        seconds: f64,
        workers: Vec<String>,
        answer: &Answer,
        history: &History,
        deaths: Vec<Death>,
        checks: Vec<Check>,
    ) -> Summary {
        let line = |name: String| {
            let (done, words) = answer.workers.get(&name).copied().unwrap_or_default();
            let (taken_over, moved_away) = history.moved(&name);
            WorkerLine { name, done, words, taken_over, moved_away }
        };
        Summary {
            seconds,
            tasks: answer.tasks,
            words: answer.totals.words,
            different_words: answer.totals.different_words,
            top_words: answer.totals.top_words.clone(),
            workers: workers.into_iter().map(line).collect(),
            leaders: history.leaders.clone(),
            deaths,
            checks,
        }
    }

    /// Whether all checks passed.
    pub fn is_ok(&self) -> bool {
        self.checks.iter().all(|check| check.ok)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:12} {:>6} {:>10} {:>11} {:>11}", "", "tasks", "words", "taken over", "moved away")?;
        for WorkerLine { name, done, words, taken_over, moved_away } in &self.workers {
            writeln!(f, "{name:12} {done:6} {words:10} {taken_over:11} {moved_away:11}")?;
        }
        writeln!(f, "{:12} {:6} {:10}   in {:.1} s", "all", self.tasks, self.words, self.seconds)?;
        writeln!(f)?;
        for Leader { address, assignments } in &self.leaders {
            writeln!(f, "{address} made {assignments} grants")?;
        }
        for Death { at_ms, who, while_doing, restarted } in &self.deaths {
            let again = if *restarted { ", restarted" } else { "" };
            writeln!(f, "killed at {:.3} s: {who}, {while_doing}{again}", *at_ms as f64 / 1000.0)?;
        }
        let top: Vec<_> = self.top_words.iter().map(|(word, n)| format!("{word} {n}")).collect();
        writeln!(f, "{} different words; the most frequent long ones:", self.different_words)?;
        writeln!(f, "  {}", top.join(", "))?;
        writeln!(f)?;
        for Check { ok, what } in &self.checks {
            writeln!(f, "{:6} {what}", if *ok { "ok" } else { "FAILED" })?;
        }
        Ok(())
    }
}
