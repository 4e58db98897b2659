//! The `zk job` commands that change the queue's settings.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::json;
use zk_recipes::jobs::{QueueSettings, RateLimit};

use super::report::describe_limits;
use super::{QueueArgs, job_error};
use crate::connect::{parse_bytes, parse_timeout};
use crate::error::{Exit, Result};
use crate::output::{note, print_json, print_line};

#[derive(Args)]
pub struct LimitArgs {
    /// Maximum number of jobs that run at once, or `none`.
    #[arg(long, value_name = "N", value_parser = parse_concurrency)]
    concurrency: Option<Limit<usize>>,
    /// Maximum number of attempts in any period, such as `100/1m`, or `none`.
    #[arg(long, value_name = "N/TIME", value_parser = parse_rate_limit)]
    rate: Option<Limit<RateLimit>>,
    /// Maximum number of finished jobs to retain, or `none`. Those closest to the end of their retention are deleted first.
    #[arg(long, value_name = "N", value_parser = parse_jobs)]
    retained_jobs: Option<Limit<u64>>,
    /// Maximum memory that finished jobs take on a server, such as `64MiB` and at least `1MiB`, or `none`. Without either limit,
    /// succeeded and cancelled jobs may take 64 MiB, or more within their first minute.
    #[arg(long, value_name = "SIZE", value_parser = parse_retained_bytes)]
    retained_bytes: Option<Limit<u64>>,
    /// Maximum number of pending and running jobs, or `none`. Beyond it, submissions fail.
    #[arg(long, value_name = "N", value_parser = parse_jobs)]
    unfinished_jobs: Option<Limit<u64>>,
    /// Whether a job that has lost two workers gets a whole one, because it may be what crashes them.
    #[arg(long, value_parser = PossibleValuesParser::new(["on", "off"]).map(|value| value == "on"), value_name = "on|off")]
    isolation: Option<bool>,
    /// Whether the keys take turns, so that the backlog of one does not delay the others. Priorities come first.
    #[arg(long, value_parser = PossibleValuesParser::new(["on", "off"]).map(|value| value == "on"), value_name = "on|off")]
    fair: Option<bool>,
    #[command(flatten)]
    queue: QueueArgs,
}

/// A limit, or its removal.
#[derive(Clone, Copy)]
pub struct Limit<T>(pub Option<T>);

impl<T> Limit<T> {
    pub fn parse(text: &str, value: fn(&str) -> Result<T, String>) -> Result<Self, String> {
        (text != "none").then(|| value(text)).transpose().map(Limit)
    }

    fn restricts(self) -> bool {
        self.0.is_some()
    }
}

pub fn parse_count(text: &str) -> Result<u32, String> {
    let count = text.trim().parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| "expected a number from 1".into())
}

fn with_remedy(error: String) -> String {
    error + "; use `none` for no limit, and `zk job pause` to run nothing"
}

fn parse_concurrency(text: &str) -> Result<Limit<usize>, String> {
    Limit::parse(text, |text| Ok(parse_count(text)? as usize)).map_err(with_remedy)
}

fn parse_rate_limit(text: &str) -> Result<Limit<RateLimit>, String> {
    Limit::parse(text, parse_rate).map_err(with_remedy)
}

pub fn parse_rate(text: &str) -> Result<RateLimit, String> {
    let (jobs, period) = text.split_once('/').ok_or("expected a number and a period, such as 100/1m")?;
    let period =
        parse_timeout(period).or_else(|error| parse_timeout(&format!("1{period}")).or(Err(error)))?;
    if period.as_millis() == 0 {
        return Err("the period must be at least 1ms".into());
    }
    Ok(RateLimit::new(parse_count(jobs)?, period))
}

fn parse_jobs(text: &str) -> Result<Limit<u64>, &'static str> {
    let jobs = text.trim().parse().ok().filter(|jobs| *jobs > 0);
    if text == "none" || jobs.is_some() {
        Ok(Limit(jobs))
    } else {
        Err("expected a number from 1, or `none`")
    }
}

fn parse_retained_bytes(text: &str) -> Result<Limit<u64>, &'static str> {
    let bytes = parse_bytes(text).filter(|bytes| *bytes >= 1 << 20);
    if text == "none" || bytes.is_some() {
        Ok(Limit(bytes))
    } else {
        Err("expected at least 1MiB, in bytes, KiB, MiB or GiB, or `none`")
    }
}

pub fn set_paused(args: &QueueArgs, paused: bool) -> Result<()> {
    args.run_on_existing(async |queue| {
        if paused { queue.pause().await } else { queue.resume().await }.map_err(job_error)?;
        print_settings(args, queue.settings().await.map_err(job_error)?)
    })
}

pub fn limit(args: &LimitArgs) -> Result<()> {
    let sets_limit = args.concurrency.is_some_and(Limit::restricts)
        || args.rate.is_some_and(Limit::restricts)
        || args.isolation == Some(false)
        || args.fair == Some(true)
        || [args.retained_jobs, args.retained_bytes, args.unfinished_jobs]
            .into_iter()
            .flatten()
            .any(Limit::restricts);
    args.queue.run(async |zk, queue| {
        match args.queue.require_queue(zk).await {
            // Setting a limit creates the queue, so that the limit can apply from the first job.
            Err(error) if error.exit == Exit::Failure && sets_limit => {
                note(&format!("zk: creating the job queue {}", args.queue.root))
            }
            Err(error) if error.exit == Exit::Failure => note(&format!("zk: {error}")),
            _ => {}
        }
        if let Some(Limit(jobs)) = args.concurrency {
            queue.limit_concurrency(jobs).await.map_err(job_error)?;
        }
        if let Some(Limit(rate)) = args.rate {
            queue.limit_rate(rate).await.map_err(job_error)?;
        }
        if let Some(Limit(jobs)) = args.unfinished_jobs {
            queue.limit_unfinished(jobs).await.map_err(job_error)?;
        }
        if let Some(is_enabled) = args.isolation {
            queue.set_isolation(is_enabled).await.map_err(job_error)?;
        }
        if let Some(is_fair) = args.fair {
            queue.set_fairness(is_fair).await.map_err(job_error)?;
        }
        if args.retained_jobs.is_some() || args.retained_bytes.is_some() {
            let mut limit = queue.settings().await.map_err(job_error)?.retention;
            limit.jobs = args.retained_jobs.map_or(limit.jobs, |Limit(jobs)| jobs);
            limit.bytes = args.retained_bytes.map_or(limit.bytes, |Limit(bytes)| bytes);
            queue.limit_retention(limit).await.map_err(job_error)?;
        }
        print_settings(&args.queue, queue.settings().await.map_err(job_error)?)
    })
}

fn print_settings(args: &QueueArgs, settings: QueueSettings) -> Result<()> {
    let text = format!("{}: {}", crate::output::escape(&args.root), describe_limits(settings));
    Ok(if args.common.json { print_json(&json!(settings)) } else { print_line(&text) }?)
}
