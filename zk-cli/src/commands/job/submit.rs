//! `zk job submit` and `zk job wait`: reads payloads, submits them and prints IDs or results.

use std::io::{self, IsTerminal, Write};
use std::num::NonZeroUsize;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use zk_client::Client;
use zk_recipes::jobs::{
    JobError, JobOptions, JobState, MAX_DATA_BYTES, MAX_KEY_CONCURRENCY, NewJob, RateLimit, Submission,
    shard_id,
};

use super::fan_out::{self, FanOutArgs};
use super::options::{OptionArgs, ShardArgs, read_payload, read_stdin};
use super::settings::parse_rate;
use super::{Queue, QueueArgs, job_error, set_data};
use crate::connect::parse_timeout;
use crate::error::{Context, Error, Exit, Result};
use crate::input::Lines;
use crate::output::{escape_multiline, note, print_json, write_stdout};

const MAX_INPUT_BYTES: usize = 64 << 20;
const MAX_LINES: usize = 100_000;
/// The lines of one transaction.
const BATCH_LINES: usize = 250;
const BATCH_BYTES: usize = 256 << 10;
/// The default of `--debounce-max`, in quiet periods.
const DEBOUNCE_PERIODS: u32 = 10;

#[derive(Args)]
pub struct SubmitArgs {
    /// The payload, or `-` to read it from stdin.
    #[arg(required_unless_present = "lines", allow_negative_numbers = true)]
    payload: Option<String>,
    /// Submit one job per non-empty line of stdin. Their IDs end in `-<line number>`.
    #[arg(long, conflicts_with_all = ["payload", "shards"])]
    lines: bool,
    /// Skip the lines before this one, to continue a submission that failed. The others keep their IDs.
    #[arg(long, value_name = "N", requires_all = ["lines", "id"], conflicts_with = "payload")]
    from_line: Option<NonZeroUsize>,
    /// The job's ID [default: random]. Submitting the same ID and payload again has no effect.
    #[arg(long)]
    id: Option<String>,
    /// Wait for the result and print it. Exits with 1 if a job fails or is cancelled.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, and exit with 75. The job is not cancelled.
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Start the job no earlier than this long from now.
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    delay: Option<Duration>,
    /// Start the job no earlier than this time, such as 2027-01-31T09:00:00+01:00.
    #[arg(long, value_name = "DATE_TIME", conflicts_with = "delay", value_parser = parse_time)]
    at: Option<SystemTime>,
    /// The customer or team that the job runs for. Tenants take turns, and have the limits of `zk job tenant`.
    #[arg(long, conflicts_with = "key_rate")]
    tenant: Option<String>,
    /// Jobs with the same key run one at a time, in submission order.
    #[arg(long)]
    key: Option<String>,
    /// Let this many jobs of the key run at once.
    #[arg(long, value_name = "N", requires = "key", value_parser = clap::value_parser!(u32).range(1..=MAX_KEY_CONCURRENCY as i64))]
    key_concurrency: Option<u32>,
    /// Start at most this many attempts of the key in any period, such as `100/1m`.
    #[arg(long, value_name = "N/TIME", requires = "key", value_parser = parse_rate)]
    key_rate: Option<RateLimit>,
    /// Run after this job has succeeded, and get its result. May be repeated.
    #[arg(long, value_name = "ID")]
    after: Vec<String>,
    /// Run after this job has finished in any way, and get its outcome. May be repeated.
    #[arg(long, value_name = "ID")]
    after_finished: Vec<String>,
    /// Run after this job has failed or was cancelled. If it succeeds, the new job is skipped. May be repeated.
    #[arg(long, value_name = "ID")]
    after_failed: Vec<String>,
    /// Treat --id as a name. If its job has not started, replace the payload and wait until no submission has come for this time.
    #[arg(long, value_name = "TIME", requires = "id", value_parser = parse_timeout,
        conflicts_with_all = ["lines", "shards", "delay", "at", "key_concurrency", "after", "after_finished", "after_failed"])]
    debounce: Option<Duration>,
    /// Postpone a debounced job by at most this time in all [default: ten times --debounce].
    #[arg(long, value_name = "TIME", requires = "debounce", value_parser = parse_timeout)]
    debounce_max: Option<Duration>,
    #[command(flatten)]
    fan_out: ShardArgs,
    #[command(flatten)]
    options: OptionArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

/// A job's ID and payload.
type Line = (String, Bytes);

impl SubmitArgs {
    fn job<'a>(
        &self,
        queue: &'a Queue,
        id: &str,
        payload: &Bytes,
        options: JobOptions,
    ) -> NewJob<'a, Bytes, Bytes> {
        let final_payload = self.fan_out.final_payload();
        let mut job = queue.job(id, payload).options(options).after(&self.after);
        job = job.after_finished(&self.after_finished).after_failed(&self.after_failed);
        job = self.tenant.iter().fold(job, NewJob::tenant);
        job = self.key_rate.into_iter().fold(job, NewJob::key_rate);
        job = self.options.start_within.into_iter().fold(job, NewJob::start_within);
        if self.fan_out.tolerate_failed_shards {
            job = job.tolerate_failed_shards();
        }
        if let Some(key) = &self.key {
            job = job.key(key);
        }
        if let Some(jobs) = self.key_concurrency {
            job = job.key_concurrency(jobs);
        }
        if let Some(count) = self.fan_out.shards {
            job = job.shards(count);
        }
        if let Some(payload) = &final_payload {
            job = job.final_job(payload);
        }
        job
    }

    /// Divides jobs into transactions. Those of a key get IDs in ascending order, which needs no later format of their workers.
    fn batches(&self, jobs: impl Iterator<Item = Line>) -> Vec<Vec<Line>> {
        let (mut batches, mut bytes) = (Vec::<Vec<Line>>::new(), 0);
        for job in jobs {
            let has_room = |batch: &&mut Vec<Line>| {
                let is_ascending = self.key.is_none() || batch.last().is_some_and(|(last, _)| *last < job.0);
                batch.len() < BATCH_LINES && bytes + job.1.len() <= BATCH_BYTES && is_ascending
            };
            match batches.last_mut().filter(has_room) {
                Some(batch) => {
                    bytes += job.1.len();
                    batch.push(job);
                }
                None => {
                    bytes = job.1.len();
                    batches.push(vec![job]);
                }
            }
        }
        batches
    }

    /// The jobs that hold the outcome of the submission `id`.
    fn outputs(&self, id: String) -> Vec<String> {
        match self.fan_out.shards.filter(|_| self.fan_out.final_payload().is_none()) {
            Some(count) => (0..count).map(|index| shard_id(&id, index)).collect(),
            None => vec![id],
        }
    }
}

#[derive(Args)]
pub struct WaitArgs {
    /// The job's ID.
    id: String,
    /// Stop waiting after this time, and exit with 75. The job is not cancelled.
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    fan_out: FanOutArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

fn parse_time(text: &str) -> Result<SystemTime, String> {
    let since_epoch = |time: Timestamp| Duration::from_millis(time.as_millisecond().max(0) as u64);
    text.parse().map(|time| SystemTime::UNIX_EPOCH + since_epoch(time)).map_err(|_| {
        "expected a date and time with Z or a UTC offset, such as 2027-01-31T09:00:00+01:00".to_owned()
    })
}

/// The end of `--timeout`.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    /// The time allowed for a request that must be made even after the deadline.
    request_timeout: Duration,
}

impl Deadline {
    fn for_request(self) -> Instant {
        self.at.max(Instant::now() + self.request_timeout)
    }

    fn after(timeout: Option<Duration>, args: &QueueArgs) -> Option<Self> {
        timeout
            .map(|time| Deadline { at: Instant::now() + time, request_timeout: args.common.connect_timeout })
    }
}

pub fn wait(args: &WaitArgs) -> Result<()> {
    args.queue.run(async |_, queue| {
        let (deadline, id) = (Deadline::after(args.timeout, &args.queue), &args.id);
        let mut ids = vec![id.clone()];
        if args.fan_out.shards {
            let jobs = fan_out::jobs(&queue, id);
            let jobs = match deadline {
                Some(deadline) => {
                    timeout_at(deadline.for_request(), jobs).await.map_err(|_| unknown_state(id))?
                }
                None => jobs.await,
            };
            // A final job stands for its shards, as in `submit --wait`.
            if let Some(shard) = jobs?.last().and_then(|job| job.shard) {
                ids = (0..shard.count).map(|index| shard_id(id, index)).collect();
            }
        }
        let waits = ids.into_iter().map(|id| collect_result(&queue, id, deadline)).collect();
        print_results(waits, Vec::new(), false, args.queue.common.json).await
    })
}

type PendingResult = JoinHandle<Result<(String, Bytes)>>;

/// Collects a result at once: its retention may expire while an earlier job still runs.
fn collect_result(queue: &Queue, id: String, deadline: Option<Deadline>) -> PendingResult {
    let queue = queue.clone();
    tokio::spawn(async move { result_of(&queue, &id, deadline).await.map(|result| (id, result)) })
}

/// Prints results in order. `errors` belong to jobs that were not submitted. Unless the jobs are `lines`, a single job's
/// error is returned as it is.
async fn print_results(
    waits: Vec<PendingResult>,
    mut errors: Vec<Exit>,
    lines: bool,
    json: bool,
) -> Result<()> {
    let total = waits.len() + errors.len();
    for wait in waits {
        match wait.await? {
            Ok((id, result)) => print_result(&id, &result, json)?,
            Err(error) if !lines && total == 1 => return Err(error),
            Err(error) => {
                note(&format!("zk: {error}"));
                errors.push(error.exit);
            }
        }
    }
    let exit = if errors.iter().all(|exit| *exit == Exit::Timeout) { Exit::Timeout } else { Exit::Failure };
    match errors.len() {
        0 => Ok(()),
        failed => Err(Error::new(exit, format!("{failed} of {total} jobs did not succeed"))),
    }
}

fn unknown_state(id: &str) -> Error {
    Error::new(Exit::Timeout, format!("timed out: no server reports the state of job {id:?}"))
}

async fn result_of(queue: &Queue, id: &str, deadline: Option<Deadline>) -> Result<Bytes> {
    let wait = async {
        match queue.wait(id).await {
            Ok(result) => Ok(result),
            Err(error) => Err(fan_out::explain(queue, id, error).await),
        }
    };
    let Some(deadline) = deadline else { return wait.await };
    if let Ok(result) = timeout_at(deadline.at, wait).await {
        return result;
    }
    // Even with a timeout of zero, a finished job has a result.
    let last_check = async {
        match queue.status(id).await.map_err(job_error)?.state {
            state if state.is_finished() => queue.wait(id).await.map_err(job_error),
            state => Err(Error::new(Exit::Timeout, format!("timed out: job {id:?} is still {state}"))),
        }
    };
    timeout(deadline.request_timeout, last_check).await.unwrap_or_else(|_| Err(unknown_state(id)))
}

pub fn run(args: &SubmitArgs) -> Result<()> {
    // Pairs of ID suffix and payload. All input is validated before anything is submitted.
    let jobs = match args.payload.as_deref() {
        None => split_lines(&read_stdin(MAX_INPUT_BYTES)?, args.from_line)?,
        Some(argument) => vec![(String::new(), read_payload(argument)?)],
    };
    let options = args.options.options().delay(args.delay.unwrap_or_default());
    let options = args.at.map_or(options, |time| options.run_at(time));
    if args.at.is_some_and(|time| time < SystemTime::now()) {
        note("zk: --at is in the past, so the job is not delayed");
    }
    args.queue.run(async |zk, queue| {
        let queue = args.options.apply_to(&queue)?;
        let prefix = args.id.clone().unwrap_or_else(|| zk.guid());
        if let Some(quiet) = args.debounce {
            return debounce(args, zk, &queue, args.job(&queue, &prefix, &jobs[0].1, options), quiet).await;
        }
        let jobs = jobs.into_iter().map(|(suffix, payload)| (format!("{prefix}{suffix}"), payload));
        submit_all(args, zk, &queue, options, jobs).await
    })
}

async fn debounce(
    args: &SubmitArgs,
    zk: &Client,
    queue: &Queue,
    job: NewJob<'_, Bytes, Bytes>,
    quiet: Duration,
) -> Result<()> {
    let (deadline, json) = (Deadline::after(args.timeout, &args.queue), args.queue.common.json);
    let submitted =
        within(deadline, job.submit_debounced(quiet, args.debounce_max.unwrap_or(DEBOUNCE_PERIODS * quiet)))
            .await;
    let job = submitted
        .ok_or_else(|| Error::new(Exit::Timeout, "timed out: the job may not have been submitted"))?
        .map_err(job_error)?;
    match (args.wait, json) {
        (true, _) => tokio::select! {
            biased;
            result = print_results(vec![collect_result(queue, job.id, deadline)], Vec::new(), false, json) => result,
            result = explain_wait(zk, &args.queue.root, queue) => result,
        },
        (false, true) => Ok(print_json(&json!({ "id": job.id, "replaced": job.replaced }))?),
        (false, false) => args.queue.print_id(&job.id),
    }
}

/// Runs a request, or returns `None` once the deadline allows no more time.
async fn within<T>(deadline: Option<Deadline>, request: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline.for_request(), request).await.ok(),
        None => Some(request.await),
    }
}

async fn submit_all(
    args: &SubmitArgs,
    zk: &Client,
    queue: &Queue,
    options: JobOptions,
    jobs: impl Iterator<Item = Line>,
) -> Result<()> {
    let deadline = Deadline::after(args.timeout, &args.queue);
    let unknown =
        |id: &str| Error::new(Exit::Timeout, format!("timed out: job {id:?} may not have been submitted"));
    let submit = async |batch: Vec<Line>| {
        let job = |(id, payload): &Line| args.job(queue, id, payload, options);
        if batch.len() > 1 {
            match within(deadline, queue.submit_many(batch.iter().map(job))).await {
                Some(Ok(submissions)) => {
                    return submissions
                        .into_iter()
                        .zip(batch)
                        .map(|(done, (id, _))| (Ok(Ok(done)), id))
                        .collect();
                }
                None => return vec![(Err(unknown(&batch[0].0)), batch[0].0.clone())],
                // One at a time, each line has its own outcome.
                Some(Err(_)) => {}
            }
        }
        let mut outcomes = Vec::new();
        for line in batch {
            let outcome = within(deadline, job(&line).submit()).await.ok_or_else(|| unknown(&line.0));
            let may_continue = matches!(outcome, Ok(Ok(_) | Err(JobError::Conflict(_))));
            outcomes.push((outcome, line.0));
            if !may_continue {
                break;
            }
        }
        outcomes
    };
    // After an error no submission starts, but the rest of its batch is reported.
    let failure = OnceLock::new();
    let batches = args.batches(jobs).into_iter().take_while(|_| failure.get().is_none());
    let mut submitted = Box::pin(stream::iter(batches).then(submit).flat_map(stream::iter));
    let (mut waits, mut conflicts, mut after_failure) = (Vec::new(), 0, Vec::new());
    while let Some((submission, id)) = submitted.next().await {
        if let Ok(Err(error @ JobError::Conflict(_))) = &submission
            && args.lines
        {
            note(&format!("zk: {error}"));
            conflicts += 1;
            continue;
        }
        let submission = match submission.and_then(|submission| submission.map_err(job_error)) {
            Ok(submission) => submission,
            Err(error) => {
                failure.get_or_init(|| (error, id));
                continue;
            }
        };
        let existing = if let Submission::Existing(state) = submission { Some(state) } else { None };
        if let Some(state) = existing.filter(|state| state.is_finished()) {
            let (verb, remedy) = match state {
                JobState::Succeeded => ("has already succeeded", "delete"),
                JobState::Failed => ("has already failed", "retry"),
                _ => ("was already cancelled", "retry"),
            };
            let option = if args.fan_out.shards.is_some() { " --shards" } else { "" };
            note(&format!("zk: job {id:?} {verb} and does not run again; see `zk job {remedy}{option}`"));
        } else if let Some(state) = existing {
            note(&format!("zk: job {id:?} is already {state}, and keeps its options"));
        }
        for output in args.outputs(id.clone()) {
            let printed = if args.wait {
                waits.push(collect_result(queue, output, deadline));
                Ok(())
            } else if let Some(state) = existing.filter(|_| args.queue.common.json) {
                print_json(&json!({ "id": output, "existing": state })).map_err(Error::from)
            } else {
                args.queue.print_id(&output)
            };
            if let Err(error) = printed {
                failure.get_or_init(|| (error, id.clone()));
            }
        }
        after_failure.extend(failure.get().map(|_| id));
    }
    if let Some((error, id)) = failure.get() {
        return Err(if args.lines { incomplete(args, error, id, &after_failure) } else { error.clone() });
    }
    if conflicts > 0 && !args.wait {
        return Err(format!("{conflicts} of the lines were not submitted; any others were").into());
    }
    let results = print_results(waits, vec![Exit::Failure; conflicts], args.lines, args.queue.common.json);
    tokio::select! {
        biased;
        result = results => result,
        result = explain_wait(zk, &args.queue.root, queue) => result,
    }
}

/// Says what `--lines` leaves behind after an error at job `id`. `later` are the jobs submitted from there on.
fn incomplete(args: &SubmitArgs, error: &Error, id: &str, later: &[String]) -> Error {
    let known = if later.is_empty() { "none are".into() } else { format!("only {later:?} are") };
    let rest = format!("of the lines from job {id:?} on, {known} known to be submitted");
    let (prefix, line) = later.last().map_or(id, String::as_str).rsplit_once('-').expect("a line's ID");
    let line = line.parse::<usize>().expect("a line's number") + usize::from(!later.is_empty());
    let random_id = if args.id.is_none() { format!("--id {prefix} ") } else { String::new() };
    let instead = if args.from_line.is_some() { " instead" } else { "" };
    let remedy =
        format!("to submit the rest, repeat the command with {random_id}--from-line {line}{instead}");
    let results = match args.wait {
        true => format!(
            "no result was printed; get those of the earlier lines with `zk job wait {prefix}-LINE`\n"
        ),
        false => String::new(),
    };
    Error::new(error.exit, format!("{error}\n{rest}\n{results}{remedy}"))
}

/// Says why no job will start, if so. Never returns.
async fn explain_wait(zk: &Client, root: &str, queue: &Queue) -> Result<()> {
    let workers = zk.exists(&format!("{}/workers", root.trim_end_matches('/'))).await;
    if workers.is_ok_and(|stat| stat.is_none_or(|stat| stat.num_children == 0)) {
        note("zk: waiting for a worker; start one with `zk job work -- COMMAND`");
    } else if queue.settings().await.is_ok_and(|settings| settings.paused) {
        note("zk: waiting for `zk job resume`; the queue is paused");
    }
    std::future::pending().await
}

/// Prints a result byte for byte, except on a terminal, where control characters are escaped.
fn print_result(id: &str, result: &[u8], json: bool) -> Result<()> {
    if json {
        let mut object = json!({ "id": id });
        set_data(&mut object, "result", result);
        print_json(&object)?;
    } else if io::stdout().is_terminal() {
        write_stdout(|out| writeln!(out, "{}", escape_multiline(result).trim_end_matches('\n')))?;
    } else {
        write_stdout(|out| out.write_all(result))?;
    }
    Ok(())
}

/// Each payload ends with one `\n`, so that line-oriented commands can read it.
fn split_lines(input: &[u8], first: Option<NonZeroUsize>) -> Result<Vec<(String, Bytes)>> {
    let mut jobs = Vec::new();
    for (line, number) in
        Lines::new(input, usize::MAX).zip(1..).skip(first.map_or(0, |first| first.get() - 1))
    {
        let line = line.context(format!("line {number}"))?;
        if line.trim().is_empty() {
            continue;
        }
        if line.len() >= MAX_DATA_BYTES {
            return Err(format!("line {number} exceeds the payload limit of {MAX_DATA_BYTES} bytes").into());
        }
        if jobs.len() == MAX_LINES {
            return Err(format!("more than {MAX_LINES} lines; split the input").into());
        }
        jobs.push((format!("-{number}"), format!("{line}\n").into()));
    }
    match first {
        Some(first) if jobs.is_empty() => Err(format!("the input has no job from line {first} on").into()),
        _ => Ok(jobs),
    }
}
