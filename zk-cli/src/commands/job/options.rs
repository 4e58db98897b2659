//! The flags that set a job's options, and the input of payloads.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use zk_recipes::jobs::{JobOptions, MAX_DATA_BYTES, MAX_SHARDS};

use super::{Queue, job_error};
use crate::connect::{parse_nonzero_timeout, parse_timeout};
use crate::error::{Exit, Result};

const MAX_BACKOFF: Duration = Duration::from_mins(15);

#[derive(Args)]
pub struct OptionArgs {
    /// The kind of job. Only a worker for that kind gets it.
    #[arg(long)]
    kind: Option<String>,
    /// Jobs with a higher priority are assigned first.
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    pub priority: i32,
    /// Fail the job after this many failed attempts.
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: u32,
    /// Fail the job after this many attempts have lost their worker.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    max_interruptions: u32,
    /// Time limit of each attempt.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_nonzero_timeout)]
    attempt_timeout: Duration,
    /// Fail the job unless it starts within this time of being due.
    #[arg(long, value_name = "TIME", value_parser = parse_nonzero_timeout)]
    pub start_within: Option<Duration>,
    /// Delay before the second attempt. It doubles with each failure, up to 15 minutes.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_timeout)]
    backoff: Duration,
    /// How long to retain the job after it succeeds or is cancelled.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_timeout)]
    retention: Duration,
    /// How long to retain the job after it fails.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_timeout)]
    failed_retention: Duration,
    /// Pass a value to the job's handler or command, such as traceparent=00-…. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    context: Vec<(String, String)>,
}

#[derive(Args)]
pub struct ShardArgs {
    /// Fan out into the N jobs ID.0, ID.1 and so on. Each gets the payload, its index and the count.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_SHARDS as i64))]
    pub shards: Option<u32>,
    /// Add the job ID with this payload. It runs once all shards have succeeded, and gets their results.
    #[arg(long = "final", value_name = "PAYLOAD", requires = "shards", allow_negative_numbers = true, value_parser = parse_final)]
    final_payload: Option<String>,
    /// Run the final job once all shards have finished, even if some have not succeeded.
    #[arg(long, requires = "final_payload")]
    pub tolerate_failed_shards: bool,
}

impl ShardArgs {
    pub fn final_payload(&self) -> Option<Bytes> {
        self.final_payload.clone().map(Bytes::from)
    }
}

fn parse_final(text: &str) -> Result<String, String> {
    if text == "-" {
        Err("the final job's payload cannot be read from stdin".into())
    } else {
        Ok(text.to_owned())
    }
}

fn parse_entry(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl OptionArgs {
    /// A handle with the kind and the context.
    pub fn apply_to(&self, queue: &Queue) -> Result<Queue> {
        let queue = queue.clone().kind(self.kind.as_deref().unwrap_or_default());
        queue.with_context(self.context.clone()).map_err(|error| job_error(error).with_exit(Exit::Usage))
    }

    pub fn options(&self) -> JobOptions {
        JobOptions::default()
            .priority(self.priority)
            .max_attempts(self.max_attempts)
            .max_interruptions(self.max_interruptions)
            .timeout(self.attempt_timeout)
            .backoff(self.backoff, MAX_BACKOFF)
            .retention(self.retention)
            .failed_retention(self.failed_retention)
    }
}

/// The payload that an argument gives: its text, or stdin for `-`.
pub fn read_payload(argument: &str) -> Result<Bytes> {
    if argument == "-" { read_stdin(MAX_DATA_BYTES) } else { Ok(argument.to_owned().into()) }
}

pub fn read_stdin(limit: usize) -> Result<Bytes> {
    let input = crate::input::read_stdin(limit)?;
    Ok(input.ok_or_else(|| format!("standard input exceeds the limit of {limit} bytes"))?.into())
}
