//! `zk job status`: everything about one job.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use zk_recipes::jobs::{
    AttemptInfo, Checkpoint, Condition, JobDetails, JobError, JobState, Span, SpanKind, Waiting,
};

use super::report::{format_rate, format_time, job_table};
use super::{QueueArgs, fan_out, job_error, set_data, warn_of_waiting_results};
use crate::commands::inspect::view::count;
use crate::error::Result;
use crate::output::{escape, escape_multiline, note, print_json, print_line, table};

/// The text shows this much of a payload, a state or the result of a step. `--json` has all of it.
const PAYLOAD_BYTES: usize = 2048;

pub fn run(id: &str, args: &QueueArgs) -> Result<()> {
    args.run(async |_, queue| {
        let (job, context, waiting) = tokio::join!(queue.details(id), queue.context(id), queue.waiting(id));
        let mut job = match job {
            Ok(job) => job,
            Err(error) => return Err(fan_out::explain(&queue, id, error).await),
        };
        let context: BTreeMap<_, _> = match context {
            Err(error @ JobError::InvalidContext(_)) => {
                note(&format!("zk: {error}"));
                BTreeMap::new()
            }
            context => context.map_err(job_error)?.into_iter().collect(),
        };
        // This reads more of the queue than the job, and the rest is useful without it.
        let waiting =
            waiting.inspect_err(|error| note(&format!("zk: cannot tell why the job waits: {error}")));
        let waiting = waiting.unwrap_or_default();
        if job.status.runs_alone && queue.settings().await.is_ok_and(|settings| settings.isolation_disabled) {
            job.status.runs_alone = false;
        }
        if job.status.state == JobState::Running {
            warn_of_waiting_results(&queue).await;
        }
        if !args.common.json {
            return Ok(print_line(&text(&job, waiting, context))?);
        }
        let mut status = json!(job.status);
        (status["history"], status["waiting"]) = (json!(job.history), json!(waiting));
        job.payload.iter().for_each(|payload| set_data(&mut status, "payload", payload));
        if !job.timeline.is_empty() {
            status["timeline"] = json!(job.timeline);
        }
        job.key_concurrency.iter().for_each(|jobs| status["key_concurrency"] = json!(jobs));
        job.checkpoint.iter().for_each(|checkpoint| status["checkpoint"] = json!(checkpoint));
        if !context.is_empty() {
            status["context"] = json!(context);
        }
        Ok(print_json(&status)?)
    })
}

pub fn list_fan_out(id: &str, args: &QueueArgs) -> Result<()> {
    args.run(async |_, queue| {
        let jobs = fan_out::jobs(&queue, id).await?;
        Ok(if args.common.json { print_json(&json!(jobs)) } else { print_line(&job_table(jobs)) }?)
    })
}

fn text(job: &JobDetails, waiting: Option<Waiting>, context: BTreeMap<String, String>) -> String {
    let status = &job.status;
    let limit = job.key_concurrency.filter(|jobs| *jobs > 1).map(|jobs| format!(", {jobs} at a time"));
    let condition = |condition| match condition {
        Condition::Finished => " (once finished)",
        Condition::Failed => " (once failed)",
        _ => "",
    };
    let after = status
        .after
        .iter()
        .map(|id| format!("{id}{}", status.conditions.get(id).copied().map_or("", condition)));
    let after: Vec<_> = after.collect();
    let facts = [
        waiting.map(|waiting| format!("waiting: {waiting}")),
        status.runs_alone.then(|| {
            format!(
                "isolated: it has lost {} workers, so it gets a whole one; see `zk job limit --isolation`",
                job.interruptions
            )
        }),
        status.parent.as_ref().map(|parent| format!("parent: {parent}")),
        status.tenant.as_ref().map(|tenant| format!("tenant: {tenant}")),
        status.key.as_ref().map(|key| format!("key: {key}{}", limit.unwrap_or_default())),
        status.shard.map(|shard| format!("shard: {} of {}", shard.index, shard.count)),
        status.key_rate.map(|rate| format!("rate of its key: {}", format_rate(rate))),
        status
            .after_shards
            .map(|count| format!("after: its {count} shards{}", condition(status.shard_condition))),
        (!after.is_empty()).then(|| format!("after: {}", after.join(", "))),
        status.start_by_ms.map(|time_ms| format!("start deadline: {}", format_time(time_ms))),
        (status.snoozes > 0).then(|| format!("snoozes: {}", status.snoozes)),
        (!job.log.is_empty()).then(|| format!("log: {}; see `zk job logs`", count(job.log.len(), "line"))),
    ];
    let facts: Vec<_> = facts.into_iter().flatten().map(escape).collect();
    let payload =
        job.payload.as_ref().filter(|payload| !payload.is_empty()).map(|payload| excerpt("PAYLOAD", payload));
    let sections = [
        Some(job_table(vec![status.clone()])),
        (!facts.is_empty()).then(|| facts.join("\n")),
        payload,
        job.checkpoint.as_ref().map(checkpoint).filter(|text| !text.is_empty()),
        (!job.timeline.is_empty()).then(|| timeline(&job.timeline)),
        (!job.history.is_empty()).then(|| history(&job.history)),
        (!context.is_empty()).then(|| table(["CONTEXT", "VALUE"], context.into_iter().map(<[_; 2]>::from))),
    ];
    sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

fn excerpt(heading: &str, data: &[u8]) -> String {
    let (shown, rest) = data.split_at(data.len().min(PAYLOAD_BYTES));
    let omitted = (!rest.is_empty()).then(|| format!("… {} more bytes; see --json", rest.len()));
    let lines = [escape(heading), indent(shown)].into_iter().chain(omitted);
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

fn checkpoint(checkpoint: &Checkpoint) -> String {
    let state = checkpoint.state.iter().map(|state| excerpt("CHECKPOINT", state.as_bytes()));
    let steps = checkpoint.steps.iter().filter(|step| step.kind != SpanKind::Sleep).map(|step| {
        excerpt(&format!("{} {}", step.kind.to_string().to_uppercase(), step.name), step.result.as_bytes())
    });
    state.chain(steps).collect::<Vec<_>>().join("\n")
}

fn timeline(spans: &[Span]) -> String {
    let rows = spans.iter().map(|span| {
        let took = span
            .ended_ms
            .map(|ended_ms| Duration::from_millis(ended_ms.saturating_sub(span.started_ms).max(0) as u64));
        [
            format!("{:.3}", Timestamp::from_millisecond(span.started_ms).unwrap_or(Timestamp::MAX)),
            took.map_or("…".to_owned(), |took| humantime::format_duration(took).to_string()),
            format!("{} {}{}", span.kind, if span.kind == SpanKind::Attempt { "on " } else { "" }, span.name),
            span.outcome.clone().unwrap_or_default(),
        ]
    });
    table(["STARTED", "TOOK", "TIMELINE", "OUTCOME"], rows)
}

/// A table of attempts, with each error below its row.
fn history(attempts: &[AttemptInfo]) -> String {
    let rows = attempts.iter().map(|attempt| {
        let (started, ended) = (format_time(attempt.started_ms), attempt.ended_ms.map(format_time));
        [
            attempt.number.to_string(),
            attempt.outcome.to_string(),
            attempt.worker.clone(),
            started,
            ended.unwrap_or_default(),
        ]
    });
    let table = table(["ATTEMPT", "OUTCOME", "WORKER", "STARTED", "ENDED"], rows);
    let errors = [None].into_iter().chain(attempts.iter().map(|attempt| attempt.error.as_ref().map(indent)));
    let lines = table.lines().zip(errors).flat_map(|(row, error)| [row.to_owned()].into_iter().chain(error));
    lines.collect::<Vec<_>>().join("\n")
}

/// Indented, a user's text cannot pass for a line of `zk`.
fn indent(text: impl AsRef<[u8]>) -> String {
    escape_multiline(text).lines().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}
