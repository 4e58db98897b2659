//! `zk job schedule`: recurring jobs.

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::json;
use zk_recipes::jobs::{MissedPolicy, OverlapPolicy, Schedule, ScheduleStatus};

use super::options::{OptionArgs, read_payload};
use super::report::format_time;
use super::{QueueArgs, job_error, warn_of_outdated_workers};
use crate::error::{Exit, Result};
use crate::output::{note, print_json, print_line, table};

#[derive(Subcommand)]
pub enum ScheduleCommand {
    /// Create or replace a recurring job. Repeating the command has no effect.
    Add(Box<AddArgs>),
    /// List the recurring jobs with their next occurrence.
    List(QueueArgs),
    /// Remove a recurring job. Jobs that it has submitted are not affected.
    Remove {
        /// The schedule's name.
        name: String,
        #[command(flatten)]
        queue: QueueArgs,
    },
}

#[derive(Args)]
pub struct AddArgs {
    /// The schedule's name. Its jobs have IDs such as NAME-20270131T090000Z.
    name: String,
    /// The payload of each job, or `-` to read it from stdin.
    #[arg(allow_negative_numbers = true)]
    payload: String,
    /// A cron expression in quotes: five fields, six with leading seconds, or a name such as `@daily`.
    #[arg(long, value_name = "EXPRESSION")]
    cron: String,
    /// The IANA time zone of the expression, such as Europe/Berlin.
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    time_zone: String,
    /// What to do with occurrences that could not be submitted on time.
    #[arg(long, value_name = "POLICY", default_value = "latest")]
    missed: Missed,
    /// What to do with an occurrence while the previous job has not finished.
    #[arg(long, value_name = "POLICY", default_value = "allow")]
    overlap: Overlap,
    #[command(flatten)]
    options: OptionArgs,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Missed {
    /// Submit only the most recent one.
    Latest,
    /// Submit each, up to the 1,000 most recent.
    All,
    /// Submit none that is more than a minute late.
    Skip,
}

#[derive(Clone, Copy, ValueEnum)]
enum Overlap {
    /// Submit it anyway.
    Allow,
    /// Drop it.
    Skip,
    /// Hold it until that job has finished.
    Wait,
}

pub fn run(command: &ScheduleCommand) -> Result<()> {
    match command {
        ScheduleCommand::Add(args) => add(args),
        ScheduleCommand::List(args) => args.run_noting_missing(async |queue| {
            let schedules = queue.schedules().await.map_err(job_error)?;
            Ok(if args.common.json {
                print_json(&json!(schedules))
            } else {
                print_line(&schedule_table(schedules))
            }?)
        }),
        ScheduleCommand::Remove { name, queue: args } => args.run(async |_, queue| {
            if !queue.unschedule(name).await.map_err(job_error)? {
                return Err(format!("schedule {name:?} not found").into());
            }
            args.print_id(name)
        }),
    }
}

fn add(args: &AddArgs) -> Result<()> {
    let schedule = Schedule::cron(&args.cron).and_then(|schedule| schedule.time_zone(&args.time_zone));
    let schedule = (schedule.map_err(|error| job_error(error).with_exit(Exit::Usage))?)
        .missed(match args.missed {
            Missed::Latest => MissedPolicy::Latest,
            Missed::All => MissedPolicy::All,
            Missed::Skip => MissedPolicy::Skip,
        })
        .overlap(match args.overlap {
            Overlap::Allow => OverlapPolicy::Allow,
            Overlap::Skip => OverlapPolicy::Skip,
            Overlap::Wait => OverlapPolicy::Wait,
        });
    let payload = read_payload(&args.payload)?;
    args.queue.run(async |_, queue| {
        let queue = args.options.with_context(&queue)?.options(args.options.options());
        queue.schedule(&args.name, &schedule, &payload).await.map_err(job_error)?;
        warn_of_outdated_workers(&queue, "schedules").await;
        let mut added = queue.schedules().await.map_err(job_error)?;
        added.retain(|schedule| schedule.name == args.name);
        if added.iter().any(|schedule| schedule.next_ms.is_none()) {
            note("zk: the cron expression matches no time in the future, so the schedule never runs");
        }
        Ok(if args.queue.common.json {
            print_json(&json!(added.first()))
        } else {
            print_line(&schedule_table(added))
        }?)
    })
}

fn schedule_table(schedules: Vec<ScheduleStatus>) -> String {
    fn name(policy: impl Serialize) -> String {
        json!(policy).as_str().unwrap_or_default().to_owned()
    }
    let rows = schedules.into_iter().map(|s| {
        let next = s.error.or(s.next_ms.map(format_time)).unwrap_or_else(|| "never".to_owned());
        [s.name, s.cron, s.time_zone, name(s.missed), name(s.overlap), next, s.last_job.unwrap_or_default()]
    });
    table(["NAME", "CRON", "TIME ZONE", "MISSED", "OVERLAP", "NEXT", "LAST JOB"], rows)
}
