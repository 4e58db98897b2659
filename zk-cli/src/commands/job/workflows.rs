//! The `zk job` commands that send a job an event, print its log, and set the limits of tenants.

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use serde_json::json;
use zk_recipes::jobs::{MAX_EVENT_BYTES, RateLimit, TenantLimits};

use super::options::read_stdin;
use super::report::format_rate;
use super::settings::{Limit, parse_count, parse_rate};
use super::{QueueArgs, job_error};
use crate::error::Result;
use crate::output::{escape, note, print_json, print_line, table, to_json};

#[derive(Args)]
pub struct SendArgs {
    /// The job's ID.
    id: String,
    /// The event's name.
    event: String,
    /// Its value, or `-` to read it from stdin. A handler in Rust expects JSON.
    #[arg(default_value = "null", allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct LogsArgs {
    /// The job's ID.
    id: String,
    /// Go on printing new lines until the job has finished.
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct TenantArgs {
    /// The tenant that gets an exception. Without it, the default of all tenants changes.
    name: Option<String>,
    /// The attempts that a tenant starts in each round of turns, or `none`.
    #[arg(long, value_name = "N", value_parser = |text: &str| Limit::parse(text, parse_count))]
    weight: Option<Limit<u32>>,
    /// Maximum number of a tenant's running attempts, or `none`.
    #[arg(long, value_name = "N", value_parser = |text: &str| Limit::parse(text, parse_count))]
    concurrency: Option<Limit<u32>>,
    /// Maximum number of a tenant's attempts in any period, such as `100/1m`, or `none`.
    #[arg(long, value_name = "N/TIME", value_parser = |text: &str| Limit::parse(text, parse_rate))]
    rate: Option<Limit<RateLimit>>,
    /// Stop assigning the tenant's jobs.
    #[arg(long)]
    pause: bool,
    /// Assign them again.
    #[arg(long, conflicts_with = "pause")]
    resume: bool,
    #[command(flatten)]
    queue: QueueArgs,
}

pub fn send(args: &SendArgs) -> Result<()> {
    let value = match args.value.as_str() {
        "-" => String::from_utf8(read_stdin(MAX_EVENT_BYTES)?.into())
            .map_err(|_| "the value is not UTF-8 text")?,
        value => value.to_owned(),
    };
    args.queue.run_on_existing(async |queue| {
        let is_new = queue.send_raw_event(&args.id, &args.event, &value).await.map_err(job_error)?;
        if args.queue.common.json {
            print_json(&json!({ "id": args.id, "event": args.event, "new": is_new }))?;
        } else if !is_new {
            note(&format!(
                "zk: job {:?} already has the event {:?}, whose first value stays",
                args.id, args.event
            ));
        }
        Ok(())
    })
}

pub fn logs(args: &LogsArgs) -> Result<()> {
    args.queue.run_on_existing(async |queue| {
        let mut lines = match args.follow {
            true => queue.follow_log(&args.id).left_stream(),
            false => stream::iter(queue.log(&args.id).await.map_err(job_error)?).map(Ok).right_stream(),
        };
        let mut next = 0;
        while let Some(line) = lines.try_next().await.map_err(job_error)? {
            if line.number > next {
                note(&format!("zk: {} lines are no longer retained", line.number - next));
            }
            next = line.number.saturating_add(1);
            let time = Timestamp::from_millisecond(line.time_ms).unwrap_or(Timestamp::MAX);
            print_line(&if args.queue.common.json {
                to_json(&json!(line))
            } else {
                format!("{time:.3} {}", escape(&line.text))
            })?;
        }
        Ok(())
    })
}

pub fn tenant(args: &TenantArgs) -> Result<()> {
    let change = |limits: &mut TenantLimits| {
        limits.weight = args.weight.map_or(limits.weight, |Limit(weight)| weight);
        limits.concurrency = args.concurrency.map_or(limits.concurrency, |Limit(jobs)| jobs);
        limits.rate = args.rate.map_or(limits.rate, |Limit(rate)| rate);
        limits.paused = (limits.paused || args.pause) && !args.resume;
    };
    let sets_limit = args.weight.is_some() || args.concurrency.is_some() || args.rate.is_some();
    args.queue.run(async |zk, queue| {
        match args.queue.require_queue(zk).await {
            // Setting a limit creates the queue, so that the limit can apply from the first job.
            Err(_) if sets_limit => note(&format!("zk: creating the job queue {}", args.queue.root)),
            exists => exists?,
        }
        match &args.name {
            _ if !(sets_limit || args.pause || args.resume) => Ok(()),
            Some(name) => queue.limit_tenant(name, change).await,
            None => queue.limit_tenants(change).await,
        }
        .map_err(job_error)?;
        let settings = queue.tenants().await.map_err(job_error)?;
        if args.queue.common.json {
            return Ok(print_json(
                &args.name.as_ref().map_or(json!(settings), |name| json!(settings.of(name))),
            )?);
        }
        let names = args.name.iter().chain(settings.exceptions.keys().filter(|_| args.name.is_none()));
        let default = args.name.is_none().then(|| ("(default)".to_owned(), settings.default));
        let rows = default.into_iter().chain(names.map(|name| (name.clone(), settings.of(name)))).map(
            |(name, limits)| {
                [
                    name,
                    if limits.paused { "paused" } else { "active" }.to_owned(),
                    limits.weight.unwrap_or(1).to_string(),
                    limits.concurrency.map_or("none".to_owned(), |jobs| jobs.to_string()),
                    limits.rate.map_or("none".to_owned(), format_rate),
                ]
            },
        );
        Ok(print_line(&table(["TENANT", "STATE", "WEIGHT", "CONCURRENCY", "RATE"], rows))?)
    })
}
