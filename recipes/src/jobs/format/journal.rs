//! A job's log, and the part of its timeline that its checkpoint lacks.

use std::collections::VecDeque;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::json::is_default;
use crate::jobs::MAX_LOG_BYTES;

/// The attempts and failed steps that a timeline keeps, and its other entries once the job has succeeded.
const MAX_ATTEMPT_SPANS: usize = 100;
const MAX_STEP_SPANS: usize = 400;
/// What a line counts as, besides its text.
const LINE_BYTES: usize = 50;

/// An entry of a job's [timeline](crate::jobs::JobDetails::timeline). Times are milliseconds since the Unix epoch, by the server's
/// clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Span {
    /// What has taken this time.
    pub kind: SpanKind,
    /// The name of the step, or of the attempt's worker.
    pub name: String,
    /// When it began.
    pub started_ms: i64,
    /// When it ended, unless it is still going on or was cut off.
    pub ended_ms: Option<i64>,
    /// How an attempt has ended, or else `failed` or `cut off`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outcome: Option<String>,
}

/// What a [`Span`] stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SpanKind {
    /// One run of the handler or of the compensation.
    Attempt,
    /// A [step](crate::jobs::Attempt::step).
    #[default]
    Step,
    /// A [sleep](crate::jobs::Attempt::sleep).
    Sleep,
    /// A wait for an [event](crate::jobs::Attempt::event).
    Event,
    /// The time from the submission of [children](crate::jobs::Attempt::child) until the job has seen them finished.
    Children,
}

/// A line of a job's [log](crate::jobs::Attempt::log).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogLine {
    /// Counts the job's lines from 0, including those that were dropped to keep the log within its limit.
    pub number: u64,
    /// By the server's clock, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The text.
    pub text: String,
}

/// The data of `tasks/<id>/log`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Journal {
    pub lines: VecDeque<LogLine>,
    pub spans: Vec<Span>,
    /// The spans of the checkpoint, once the job has succeeded.
    pub steps: Vec<Span>,
}

impl Span {
    pub(crate) fn new(kind: SpanKind, name: &str, started_ms: i64) -> Self {
        Span { kind, name: name.to_owned(), started_ms, ended_ms: None, outcome: None }
    }
}

impl fmt::Display for SpanKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            SpanKind::Attempt => "attempt",
            SpanKind::Step => "step",
            SpanKind::Sleep => "sleep",
            SpanKind::Event => "event",
            SpanKind::Children => "children",
        })
    }
}

impl Journal {
    fn next_number(&self) -> u64 {
        self.lines.back().map_or(0, |line| line.number.saturating_add(1))
    }

    pub fn log(&mut self, time_ms: i64, text: String) {
        self.lines.push_back(LogLine { number: self.next_number(), time_ms, text });
        self.trim();
    }

    /// Adds what an attempt has noted, whose lines count from 0.
    pub fn followed_by(&self, later: &Journal) -> Journal {
        let (mut next, first) = (self.clone(), self.next_number());
        let renumber = |line: &LogLine| LogLine { number: first.saturating_add(line.number), ..line.clone() };
        next.lines.extend(later.lines.iter().map(renumber));
        next.spans.extend_from_slice(&later.spans);
        next.steps.clone_from(&later.steps);
        next.trim();
        next
    }

    /// Drops the oldest entries beyond the limits.
    pub fn trim(&mut self) {
        let mut bytes = 0;
        let kept = self.lines.iter().rev().take_while(|line| {
            bytes += LINE_BYTES + line.text.len();
            bytes <= MAX_LOG_BYTES
        });
        self.lines.drain(..self.lines.len() - kept.count());
        self.spans.drain(..self.spans.len().saturating_sub(MAX_ATTEMPT_SPANS));
        self.steps.drain(..self.steps.len().saturating_sub(MAX_STEP_SPANS));
    }

    /// All spans in the order of their starts. Of two versions of a span, that in the journal's `spans` is used only if it has ended.
    pub fn timeline(self, others: impl IntoIterator<Item = Span>) -> Vec<Span> {
        let (ended, open): (Vec<_>, Vec<_>) =
            self.spans.into_iter().partition(|span| span.ended_ms.is_some());
        let mut spans: Vec<Span> = ended;
        for span in self.steps.into_iter().chain(others).chain(open) {
            let is_same = |known: &Span| {
                (known.kind, known.started_ms, &known.name) == (span.kind, span.started_ms, &span.name)
            };
            if !spans.iter().any(is_same) {
                spans.push(span);
            }
        }
        spans.sort_by_key(|span| (span.started_ms, span.kind != SpanKind::Attempt));
        spans
    }
}
