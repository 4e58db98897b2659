//! `zk job`: submit, run and manage the jobs of a `zk_recipes::jobs` queue.

mod fan_out;
mod log;
mod manage;
mod master;
mod options;
pub mod report;
mod schedule;
mod settings;
mod status;
mod steps;
mod submit;
mod work;
mod workflows;

use std::process::ExitCode;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use zk_client::Client;
use zk_recipes::jobs::{JobError, JobQueue, Waiting};

use crate::connect::Common;
use crate::error::{Error, Exit, Result};
use crate::nodes::acl::{AclList, parse_list};
use crate::output::{escape, note, print_json, print_line};
use crate::platform::host_name;

type Queue = JobQueue<Bytes, Bytes>;

#[derive(Subcommand)]
pub enum JobCommand {
    /// Submit a job and print its ID, or with --wait its result.
    Submit(Box<submit::SubmitArgs>),
    /// Run a command for each job, with the payload on stdin and the result on stdout.
    ///
    /// The command also gets ZK_JOB_ID, ZK_JOB_ATTEMPT, ZK_FENCING_TOKEN, ZK_FENCING_TOKEN_HEX, and the job's context
    /// as ZK_JOB_CONTEXT_*, TRACEPARENT, TRACESTATE and BAGGAGE. Where they apply, it gets ZK_JOB_KEY,
    /// ZK_JOB_SHARD_INDEX, ZK_JOB_SHARD_COUNT, and ZK_JOB_RESULTS: a directory with the results of the job's dependencies
    /// or shards, in the files 000, 001 and so on. The file ZK_JOB_OUTCOMES has the state, ID and error of each.
    /// ZK_JOB_SNOOZES counts the job's snoozes. ZK_JOB_KIND is its kind, and ZK_JOB_TENANT its tenant. The command can call `zk job step`, `checkpoint`,
    /// `sleep`, `snooze`, `await`, `child` and `join`. Its stderr is the job's log.
    ///
    /// A non-zero exit fails the attempt, and exit code 65 fails the job without further attempts. On stderr, a line
    /// `progress: TEXT` publishes progress, and `retry-after: TIME` sets the delay before the next attempt.
    ///
    /// The first SIGINT or SIGTERM drains the worker; the second stops its commands, and the third kills them.
    Work(work::WorkArgs),
    /// Run a master without a worker, for example for workers in other languages. Several stand by for each other.
    Master(master::MasterArgs),
    /// Wait for a job and print its result.
    Wait(submit::WaitArgs),
    /// List jobs in submission order.
    List(report::ListArgs),
    /// Send a job an event, which it can wait for now or later. Sending it again has no effect.
    Send(workflows::SendArgs),
    /// Print a job's log.
    Logs(workflows::LogsArgs),
    /// Show a job's state, payload, timeline and context, and why it waits.
    Status {
        /// The job's ID.
        id: String,
        #[command(flatten)]
        fan_out: fan_out::FanOutArgs,
        #[command(flatten)]
        queue: QueueArgs,
    },
    /// Show the queue's settings, depth, age, durations and outcomes.
    Stats(report::StatsArgs),
    /// Cancel jobs and stop their commands.
    Cancel(manage::CancelArgs),
    /// Requeue a failed or cancelled job, with the failed jobs that it depends on.
    Retry(manage::RetryArgs),
    /// Start delayed jobs now, or end their snooze or their wait for a retry. Keys, dependencies and limits still apply.
    Start(manage::StartArgs),
    /// Delete pending or finished jobs with their results, which frees their IDs.
    Delete(manage::DeleteArgs),
    /// Stop assigning jobs. Running jobs continue, and submissions are still accepted.
    Pause(QueueArgs),
    /// Resume a paused queue.
    Resume(QueueArgs),
    /// Set or show the limits that apply across all workers.
    Limit(settings::LimitArgs),
    /// Set or show the limits of tenants. For one tenant, `none` restores the default.
    Tenant(workflows::TenantArgs),
    /// Manage recurring jobs.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    #[command(flatten)]
    InJob(steps::StepCommand),
}

#[derive(Args)]
pub struct QueueArgs {
    /// Root node of the job queue.
    #[arg(long = "queue", value_name = "PATH", default_value = "/jobs")]
    root: String,
    /// ACL of the nodes that are created, such as `auth::cdrwa` [default: the queue's ACL].
    #[arg(long, value_parser = parse_list)]
    acl: Option<AclList>,
    #[command(flatten)]
    common: Common,
}

impl QueueArgs {
    fn run<T>(&self, command: impl AsyncFnOnce(&Client, Queue) -> Result<T>) -> Result<T> {
        self.common.run(async |zk| command(zk, self.queue(zk)).await)
    }

    fn queue(&self, zk: &Client) -> Queue {
        let zk = self.acl.clone().map_or_else(|| zk.clone(), |acl| zk.with_default_acl(acl));
        JobQueue::raw(&zk, &self.root)
    }

    /// Like [`run`](Self::run), for commands that would report success on a mistyped path.
    fn run_on_existing<T>(&self, command: impl AsyncFnOnce(Queue) -> Result<T>) -> Result<T> {
        self.run(async |zk, queue| {
            self.require_queue(zk).await?;
            command(queue).await
        })
    }

    /// Like [`run`](Self::run), for commands to which a queue that has not been used yet is an empty one.
    fn run_noting_missing<T>(&self, command: impl AsyncFnOnce(Queue) -> Result<T>) -> Result<T> {
        self.run(async |zk, queue| {
            if let Err(error) = self.require_queue(zk).await
                && error.exit == Exit::Failure
            {
                note(&format!("zk: {error}"));
            }
            command(queue).await
        })
    }

    async fn require_queue(&self, zk: &Client) -> Result<()> {
        let tasks = zk.linearizable().exists(&format!("{}/tasks", self.root.trim_end_matches('/'))).await?;
        tasks.map(drop).ok_or_else(|| format!("there is no job queue at {}; check --queue", self.root).into())
    }

    /// Prints the ID of a job that the command created or changed.
    fn print_id(&self, id: &str) -> Result<()> {
        Ok(if self.common.json { print_json(&json!({ "id": id })) } else { print_line(&escape(id)) }?)
    }
}

/// Shows the failed attempts of the jobs that a command waits for.
fn with_log(command: impl FnOnce() -> Result<()>) -> Result<()> {
    let log = log::Log::install_for("zk_recipes::jobs::client")?;
    let result = command();
    log.flush();
    result
}

pub fn run(command: JobCommand) -> Result<ExitCode> {
    match command {
        JobCommand::Work(args) => return work::run(&args),
        JobCommand::InJob(command) => return steps::run(command),
        JobCommand::Master(args) => master::run(&args),
        JobCommand::Submit(args) => with_log(|| submit::run(&args)),
        JobCommand::Wait(args) => with_log(|| submit::wait(&args)),
        JobCommand::List(args) => report::list(&args),
        JobCommand::Status { id, fan_out, queue } if fan_out.shards => status::list_fan_out(&id, &queue),
        JobCommand::Status { id, queue, .. } => status::run(&id, &queue),
        JobCommand::Stats(args) => report::stats(&args),
        JobCommand::Send(args) => workflows::send(&args),
        JobCommand::Logs(args) => workflows::logs(&args),
        JobCommand::Tenant(args) => workflows::tenant(&args),
        JobCommand::Cancel(args) => with_log(|| manage::cancel(&args)),
        JobCommand::Retry(args) => manage::retry(&args),
        JobCommand::Start(args) => manage::start(&args),
        JobCommand::Delete(args) => manage::delete(&args),
        JobCommand::Pause(args) => settings::set_paused(&args, true),
        JobCommand::Resume(args) => settings::set_paused(&args, false),
        JobCommand::Limit(args) => settings::limit(&args),
        JobCommand::Schedule(command) => schedule::run(&command),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Explains why jobs that have finished may still be listed as running.
async fn warn_of_waiting_results(queue: &Queue) {
    for worker in queue.workers().await.unwrap_or_default().iter().filter(|worker| worker.out_of_space) {
        note(&format!(
            "zk: worker {} has finished jobs that are shown as running: {}",
            worker.name,
            Waiting::OutOfSpace
        ));
    }
}

/// The default name of a worker or master.
fn process_name() -> String {
    format!("{}:{}", host_name(), std::process::id())
}

/// Sets `field` to the data if that is UTF-8, and otherwise `<field>_base64`.
fn set_data(object: &mut Value, field: &str, data: &[u8]) {
    match std::str::from_utf8(data) {
        Ok(text) => object[field] = text.into(),
        Err(_) => object[format!("{field}_base64")] = BASE64_STANDARD.encode(data).into(),
    }
}

/// Unwraps ZooKeeper errors so that they get their usual exit codes.
fn job_error(error: JobError) -> Error {
    match error {
        JobError::Recipe(error) => error.into(),
        error @ (JobError::InvalidRules(_) | JobError::InvalidLimits(_)) => {
            Error::from(error).with_exit(Exit::Usage)
        }
        error @ JobError::IncompleteFanOut { .. } => {
            Error::from(error).with_note("see `zk job delete --shards`")
        }
        error => error.into(),
    }
}
