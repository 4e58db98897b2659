//! `zk job schedule`: recurring jobs.

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::Serialize;
use serde_json::json;
use zk_recipes::jobs::{JobError, MissedPolicy, OverlapPolicy, Schedule, ScheduleStatus};

use super::options::{OptionArgs, ShardArgs, read_payload};
use super::report::format_time;
use super::{Queue, QueueArgs, job_error};
use crate::error::{Exit, Result};
use crate::output::{note, print_json, print_line, table_without_empty};

#[derive(Subcommand)]
pub enum ScheduleCommand {
    /// Create or replace a recurring job, and print its next times. Repeating the command has no effect.
    Add(Box<AddArgs>),
    /// List the recurring jobs with their next occurrence.
    List(QueueArgs),
    /// Submit a recurring job now, even if it is suspended, and print the job's ID. Its timetable does not change.
    Run(NameArgs),
    /// Stop submitting a recurring job until it is resumed. Jobs that it has submitted are not affected.
    Suspend(NameArgs),
    /// Resume a suspended job. Its --missed policy applies to the occurrences in between.
    Resume(NameArgs),
    /// Remove a recurring job. Jobs that it has submitted are not affected.
    Remove(NameArgs),
}

#[derive(Args)]
pub struct NameArgs {
    /// The schedule's name.
    name: String,
    #[command(flatten)]
    queue: QueueArgs,
}

impl NameArgs {
    /// Applies a change that returns whether the schedule exists.
    fn change(&self, change: impl AsyncFnOnce(&Queue, &str) -> Result<bool, JobError>) -> Result<()> {
        self.queue.run(async |_, queue| {
            if !change(&queue, &self.name).await.map_err(job_error)? {
                return Err(job_error(JobError::ScheduleNotFound(self.name.clone())));
            }
            self.queue.print_id(&self.name)
        })
    }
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
    fan_out: ShardArgs,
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
            schedules.iter().for_each(print_notes);
            Ok(if args.common.json {
                print_json(&json!(schedules))
            } else {
                print_line(&schedule_table(schedules))
            }?)
        }),
        ScheduleCommand::Run(NameArgs { name, queue: args }) => args.run(async |_, queue| {
            let ids = queue.run_schedule_now(name).await.map_err(job_error)?;
            ids.iter().try_for_each(|id| args.print_id(id))
        }),
        ScheduleCommand::Suspend(args) => args.change(async |queue, name| queue.suspend_schedule(name).await),
        ScheduleCommand::Resume(args) => args.change(async |queue, name| queue.resume_schedule(name).await),
        ScheduleCommand::Remove(args) => args.change(async |queue, name| {
            note_service(queue, name).await?;
            queue.unschedule(name).await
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
    let schedule = args.fan_out.shards.into_iter().fold(schedule, Schedule::shards);
    let schedule = args.options.start_within.into_iter().fold(schedule, Schedule::start_within);
    let schedule =
        if args.fan_out.tolerate_failed_shards { schedule.tolerate_failed_shards() } else { schedule };
    let payload = read_payload(&args.payload)?;
    args.queue.run(async |_, queue| {
        let queue = args.options.apply_to(&queue)?.options(args.options.options());
        note_service(&queue, &args.name).await.map_err(job_error)?;
        match args.fan_out.final_payload() {
            Some(last) => queue.schedule_with_final_job(&args.name, &schedule, &payload, &last).await,
            None => queue.schedule(&args.name, &schedule, &payload).await,
        }
        .map_err(job_error)?;
        let mut added = queue.schedules().await.map_err(job_error)?;
        added.retain(|schedule| schedule.name == args.name);
        added.iter().for_each(print_notes);
        if added.iter().any(|schedule| schedule.suspended) {
            note("zk: the schedule remains suspended; see `zk job schedule resume`");
        }
        if added.iter().any(|schedule| schedule.next_ms.is_none()) {
            note("zk: the cron expression matches no time in the future, so the schedule never runs");
        }
        Ok(if args.queue.common.json {
            print_json(&json!(added.first()))
        } else {
            let times: String = added.iter().map(next_times).collect();
            print_line(&(schedule_table(added) + &times))
        }?)
    })
}

async fn note_service(queue: &Queue, name: &str) -> Result<(), JobError> {
    if let Some(service) = queue
        .schedules()
        .await?
        .into_iter()
        .find(|schedule| schedule.name == name)
        .and_then(|schedule| schedule.service)
    {
        note(&format!(
            "zk: the service {service:?} has declared this schedule, and restores it when a replica starts unless its code has changed; \
             `zk job schedule suspend` lasts"
        ));
    }
    Ok(())
}

fn print_notes(schedule: &ScheduleStatus) {
    schedule.notes.iter().for_each(|text| note(&format!("zk: schedule {:?}: {text}", schedule.name)));
}

/// The upcoming occurrences with their weekdays, in the schedule's time zone.
fn next_times(schedule: &ScheduleStatus) -> String {
    let name = &schedule.time_zone;
    let zone =
        jiff::tz::db().get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).unwrap_or(TimeZone::UTC);
    let times = schedule.upcoming_ms.iter().filter_map(|time_ms| Timestamp::from_millisecond(*time_ms).ok());
    let lines: String = times
        .map(|time| time.to_zoned_datetime(zone.clone()).strftime("\n%a %F %T %:z").to_string())
        .collect();
    if lines.is_empty() { lines } else { format!("\n\nNEXT TIMES{lines}") }
}

fn schedule_table(schedules: Vec<ScheduleStatus>) -> String {
    fn name(policy: impl Serialize) -> String {
        json!(policy).as_str().unwrap_or_default().to_owned()
    }
    let rows = schedules.into_iter().map(|s| {
        let suspended = s.suspended.then(|| "suspended".to_owned());
        let next = s.error.or(suspended).or(s.next_ms.map(format_time)).unwrap_or_else(|| "never".to_owned());
        let shards =
            s.shards.map(|count| format!("{count}{}", if s.has_final_job { " + final" } else { "" }));
        let last_job = s.last_job.unwrap_or_default();
        [
            s.name,
            s.cron,
            s.time_zone,
            name(s.missed),
            name(s.overlap),
            next,
            last_job,
            shards.unwrap_or_default(),
            s.kind,
            s.service.unwrap_or_default(),
        ]
    });
    let header =
        ["NAME", "CRON", "TIME ZONE", "MISSED", "OVERLAP", "NEXT", "LAST JOB", "SHARDS", "KIND", "SERVICE"];
    table_without_empty(header, rows, &["KIND", "SERVICE"])
}
