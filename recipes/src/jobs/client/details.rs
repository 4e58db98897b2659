//! Reads everything that is stored about one job, for tools that display it.

use bytes::Bytes;
use futures::future::OptionFuture;

use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::journal::Journal;
use crate::jobs::format::json::from_json;
use crate::jobs::store::or_default;
use crate::jobs::{
    AttemptInfo, AttemptOutcome, Checkpoint, JobError, JobOptions, JobQueue, JobState, JobStatus, LogLine,
    Span, SpanKind,
};

/// A job with its data, from [`JobQueue::details`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobDetails {
    /// Its state and its current or last attempt.
    pub status: JobStatus,
    /// The options that it was submitted with.
    pub options: JobOptions,
    /// Attempts that have failed or timed out since it was submitted or last retried.
    pub failures: u32,
    /// Attempts that have lost their worker in that time.
    pub interruptions: u32,
    /// The most recent workers on which an attempt did not succeed, oldest first.
    pub unsuccessful_workers: Vec<String>,
    /// How many jobs of its key may run at once, if it has a key.
    pub key_concurrency: Option<u32>,
    /// Its last [`MAX_HISTORY`](crate::jobs::MAX_HISTORY) unsuccessful attempts, or fewer if they exceed 16 KiB, and then the
    /// running or successful one.
    pub history: Vec<AttemptInfo>,
    /// The encoded payload, unless it is missing or unreadable.
    pub payload: Option<Bytes>,
    /// The encoded result of a finished job, unless it is missing or unreadable.
    pub result: Option<Bytes>,
    /// Its state and steps, unless it has none, has succeeded, or they are unreadable.
    pub checkpoint: Option<Checkpoint>,
    /// When its attempts, steps, sleeps and waits began and ended, in the order of their starts. It has the last 100 attempts and failed
    /// steps, and after a success the last 400 other entries. It is empty unless the job has had a checkpoint or a log.
    pub timeline: Vec<Span>,
    /// The retained lines of its [log](crate::jobs::Attempt::log), oldest first.
    pub log: Vec<LogLine>,
}

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Returns a job with its options, payload and result, or [`JobError::NotFound`]. Not an atomic snapshot.
    pub async fn details(&self, id: &str) -> Result<JobDetails> {
        validate_name(id)?;
        let store = &self.store;
        let job = store.synced().job(id).await?.ok_or_else(|| JobError::NotFound(id.to_owned()))?;
        let (path, has_succeeded) = (store.checkpoint_path(id), job.record.state == JobState::Succeeded);
        let log = store.log_path(id);
        let (payload, result, checkpoint, journal) = tokio::join!(
            store.payload_of(&job),
            OptionFuture::from(has_succeeded.then(|| store.result_of(&job))),
            store.get(&path),
            store.json::<Journal>(&log)
        );
        let (payload, result) = (or_default(payload)?, or_default(result.unwrap_or(Ok(None)))?);
        let checkpoint: Option<Checkpoint> =
            or_default(checkpoint)?.and_then(|(data, _)| from_json(&data).ok());
        let (mut journal, history) = (journal?, job.record.attempt_history());
        let log = Vec::from(std::mem::take(&mut journal.lines));
        // The record has the attempts that could not write their own ends.
        let is_unwritten = |attempt: &&AttemptInfo| attempt.outcome != AttemptOutcome::Succeeded;
        let attempts = history.iter().filter(is_unwritten).map(|attempt| Span {
            ended_ms: attempt.ended_ms,
            outcome: Some(attempt.outcome.to_string()),
            ..Span::new(SpanKind::Attempt, &attempt.worker, attempt.started_ms)
        });
        let mut timeline = match checkpoint.is_some() || !log.is_empty() || !journal.spans.is_empty() {
            true => journal.timeline(attempts.chain(checkpoint.iter().flat_map(Checkpoint::spans))),
            false => Vec::new(),
        };
        let is_over = |span: &Span| match span.kind {
            SpanKind::Step => job.record.running().is_none() || span.started_ms < job.stat.mtime,
            SpanKind::Sleep | SpanKind::Event => job.record.state.is_finished(),
            _ => false,
        };
        for span in timeline.iter_mut().filter(|span| span.ended_ms.is_none() && is_over(span)) {
            span.outcome = Some("cut off".to_owned());
        }
        Ok(JobDetails {
            options: job.record.options,
            failures: job.record.failures,
            interruptions: job.record.interruptions,
            unsuccessful_workers: job.record.avoid.clone(),
            key_concurrency: job.record.rules().key.as_ref().map(|_| job.record.rules().key_limit()),
            history,
            payload,
            result,
            checkpoint,
            timeline,
            log,
            status: self.describe(job).await?,
        })
    }
}
