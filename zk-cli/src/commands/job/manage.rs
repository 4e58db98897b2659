//! The `zk job` commands that change existing jobs.

use std::collections::BTreeSet;

use clap::Args;
use zk_recipes::jobs::{JobError, JobState, JobStatus};

use super::fan_out::{self, FanOutArgs};
use super::report::{StateFilter, parse_state};
use super::{Queue, QueueArgs, job_error};
use crate::error::{Context, Error, Result};
use crate::output::note;

#[derive(Args)]
#[command(group = clap::ArgGroup::new("jobs").required(true).args(["ids", "all", "all_pending"]))]
pub struct CancelArgs {
    /// The jobs' IDs.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Cancel every pending and running job.
    #[arg(long, conflicts_with = "shards")]
    all: bool,
    /// Cancel every pending job, including delayed ones, but no workflow that is under way.
    #[arg(long, conflicts_with = "shards")]
    all_pending: bool,
    /// Limit --all or --all-pending to the jobs of this tenant.
    #[arg(long, conflicts_with = "ids")]
    tenant: Option<String>,
    #[command(flatten)]
    fan_out: FanOutArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct RetryArgs {
    /// The jobs' IDs.
    #[arg(value_name = "ID", required_unless_present = "all_failed")]
    ids: Vec<String>,
    /// Requeue every failed job.
    #[arg(long, conflicts_with_all = ["ids", "shards"])]
    all_failed: bool,
    #[command(flatten)]
    fan_out: FanOutArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct StartArgs {
    /// The jobs' IDs.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    fan_out: FanOutArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct DeleteArgs {
    /// The jobs' IDs.
    #[arg(value_name = "ID", required_unless_present = "state")]
    ids: Vec<String>,
    /// Delete every job in this state. `pending` includes `delayed`, which here omits jobs that wait for a retry.
    #[arg(long, conflicts_with_all = ["ids", "shards"], value_parser = parse_state(&["delayed", "pending", "succeeded", "failed", "cancelled"]))]
    state: Option<StateFilter>,
    #[command(flatten)]
    fan_out: FanOutArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

pub fn cancel(args: &CancelArgs) -> Result<()> {
    if args.ids.is_empty() {
        return args.queue.run_on_existing(async |queue| {
            let cancelled = match &args.tenant {
                Some(tenant) => queue.cancel_tenant(tenant, args.all).await,
                None => queue.cancel_all(args.all).await,
            };
            let cancelled = cancelled.map_err(job_error).context("not every job was cancelled")?;
            if cancelled.is_empty() {
                note(&format!("zk: no job was cancelled in {}", args.queue.root));
            }
            cancelled.iter().try_for_each(|id| args.queue.print_id(id))
        });
    }
    args.queue.run_on_existing(async |queue| {
        let mut ids =
            select(&queue, &args.ids, &args.fan_out, "unfinished", |state| !state.is_finished()).await?;
        if args.fan_out.shards {
            // They are printed in the order of their cancellation.
            ids.reverse();
        }
        report(&args.queue, &ids, queue.cancel_many(&ids).await, async |id, result| match result {
            Ok(false) if !args.fan_out.shards => {
                Err(format!("job {id:?} has already finished or failed").into())
            }
            result => explained(&queue, id, result).await,
        })
        .await
    })
}

pub fn retry(args: &RetryArgs) -> Result<()> {
    args.queue.run_on_existing(async |queue| {
        let (ids, results) = if args.all_failed {
            let (ids, results): (Vec<_>, _) =
                queue.retry_failed().await.map_err(job_error)?.into_iter().unzip();
            if ids.is_empty() {
                note(&format!("zk: there is no failed job in {}", args.queue.root));
            }
            (ids, Ok(results))
        } else {
            let is_wanted = |state| matches!(state, JobState::Failed | JobState::Cancelled);
            let ids = select(&queue, &args.ids, &args.fan_out, "failed or cancelled", is_wanted).await?;
            let results = queue.retry_many(&ids).await;
            (ids, results)
        };
        report(&args.queue, &ids, results, async |id, result| match result {
            Ok(false) | Err(JobError::NotFound(_)) if args.all_failed => Ok(false),
            Err(error @ JobError::Undone { .. }) if args.all_failed => {
                note(&format!("zk: {error}"));
                Ok(false)
            }
            Ok(false) => Err(format!("job {id:?} is neither failed nor cancelled").into()),
            Err(error @ (JobError::Dependency { .. } | JobError::ScheduleBusy { .. })) => {
                Err(fan_out::explain(&queue, id, error).await).context(format!("cannot retry job {id:?}"))
            }
            result => explained(&queue, id, result).await,
        })
        .await
    })
}

pub fn start(args: &StartArgs) -> Result<()> {
    args.queue.run_on_existing(async |queue| {
        let ids =
            select(&queue, &args.ids, &args.fan_out, "pending", |state| state == JobState::Pending).await?;
        report(&args.queue, &ids, queue.start_many(&ids).await, async |id, result| match result {
            Ok(false) if !args.fan_out.shards => Err(format!("job {id:?} is not pending").into()),
            result => explained(&queue, id, result).await,
        })
        .await
    })
}

pub fn delete(args: &DeleteArgs) -> Result<()> {
    args.queue.run_on_existing(async |queue| {
        let ids = match args.state {
            // Some of the running ones may only wait for a slot.
            Some(state @ StateFilter::Stored(JobState::Pending)) => {
                let pending = ids_in(&args.queue, &queue, state).await?;
                let running = queue
                    .list_newest(usize::MAX, Some(JobState::Running), |_| true)
                    .await
                    .map_err(job_error)?;
                let ids = pending.into_iter().chain(running.into_iter().map(|job| job.id));
                ids.collect::<BTreeSet<_>>().into_iter().collect()
            }
            Some(state) => ids_in(&args.queue, &queue, state).await?,
            None if args.fan_out.shards => deletable(&queue, &args.ids).await?,
            None => args.ids.clone(),
        };
        let results = queue.delete_many(&ids, args.state.map(StateFilter::stored)).await;
        report(&args.queue, &ids, results, async |id, result| match result {
            Err(JobError::NotFound(_)) if args.state.is_some() => Ok(false),
            result => explained(&queue, id, result).await,
        })
        .await
    })
}

async fn explained(queue: &Queue, id: &str, result: Result<bool, JobError>) -> Result<bool> {
    match result {
        Ok(is_changed) => Ok(is_changed),
        Err(error) => Err(fan_out::explain(queue, id, error).await),
    }
}

/// The given IDs, or with `--shards` the jobs of those fan-outs that are `wanted`. Each must have one.
async fn select(
    queue: &Queue,
    ids: &[String],
    args: &FanOutArgs,
    wanted: &str,
    is_wanted: impl Fn(JobState) -> bool,
) -> Result<Vec<String>> {
    if !args.shards {
        return Ok(ids.to_vec());
    }
    let mut selected = Vec::new();
    for id in ids {
        let mut jobs = fan_out::jobs(queue, id).await?;
        jobs.retain(|job| is_wanted(job.state));
        if jobs.is_empty() {
            return Err(format!("fan-out {id:?} has no {wanted} job").into());
        }
        selected.extend(jobs.into_iter().map(|job| job.id));
    }
    Ok(selected)
}

/// The jobs of these fan-outs, newest first. Fails if one is running, so that no fan-out is deleted in part.
async fn deletable(queue: &Queue, ids: &[String]) -> Result<Vec<String>> {
    let mut deletable = Vec::new();
    for id in ids {
        for job in fan_out::jobs(queue, id).await?.into_iter().rev() {
            if job.state == JobState::Running {
                return Err(job_error(JobError::Running(job.id)).with_note("see `zk job cancel --shards`"));
            }
            deletable.push(job.id);
        }
    }
    Ok(deletable)
}

/// The IDs of the jobs in a state, for a bulk change. Prints a note if there are none.
async fn ids_in(args: &QueueArgs, queue: &Queue, state: StateFilter) -> Result<Vec<String>> {
    let is_spared = |job: &JobStatus| matches!(state, StateFilter::Delayed) && job.error.is_some();
    let jobs =
        queue.list_newest(usize::MAX, Some(state.stored()), |job| state.matches(job) && !is_spared(job));
    let ids: Vec<_> = jobs.await.map_err(job_error)?.into_iter().map(|job| job.id).collect();
    if ids.is_empty() {
        note(&format!("zk: there is no {state} job in {}", args.root));
    }
    Ok(ids)
}

/// Prints the IDs of the jobs that were changed, and the errors of the others. `judge` interprets each result.
async fn report(
    args: &QueueArgs,
    ids: &[String],
    results: Result<Vec<Result<bool, JobError>>, JobError>,
    judge: impl AsyncFn(&str, Result<bool, JobError>) -> Result<bool>,
) -> Result<()> {
    let mut errors = Vec::new();
    for (id, result) in ids.iter().zip(results.map_err(job_error)?) {
        match judge(id, result).await {
            Ok(true) => args.print_id(id)?,
            Ok(false) => {}
            Err(error) if ids.len() == 1 => return Err(error),
            Err(error) => {
                note(&format!("zk: {error}"));
                errors.push(error.exit);
            }
        }
    }
    match errors.first() {
        None => Ok(()),
        Some(exit) => {
            Err(Error::new(*exit, format!("{} of {} jobs were not changed", errors.len(), ids.len())))
        }
    }
}
