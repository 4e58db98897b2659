//! The `zk job` commands that read a whole queue: `list` and `stats`.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use zk_recipes::jobs::{
    JobState, JobStatus, KindStats, OutcomeCounts, QueueSettings, QueueStats, RateLimit, RetentionLimit,
    Waiting, WorkerInfo,
};

use super::{QueueArgs, job_error, warn_of_waiting_results};
use crate::commands::inspect::job_text;
use crate::commands::inspect::view::Filter;
use crate::error::Result;
use crate::output::{escape, note, print_json, print_line, table, table_without_empty};

/// The states of `stats`, which counts delayed jobs apart from the other pending ones.
const STATES: [&str; 6] = ["delayed", "pending", "running", "succeeded", "failed", "cancelled"];

#[derive(Args)]
pub struct ListArgs {
    /// List only jobs in this state. `pending` includes `delayed`.
    #[arg(long, value_parser = parse_state(&STATES))]
    state: Option<StateFilter>,
    /// List only the jobs of this kind.
    #[arg(long)]
    kind: Option<String>,
    /// List only the jobs of this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// List only jobs whose ID, kind, key, tenant, worker or error contains this text, in any case.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// List only the N most recently submitted of the matching jobs.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    queue: QueueArgs,
}

#[derive(Args)]
pub struct StatsArgs {
    /// Print Prometheus text, for example for the node exporter's textfile collector.
    #[arg(long, conflicts_with = "json")]
    prometheus: bool,
    #[command(flatten)]
    queue: QueueArgs,
}

/// The value of `--state`.
#[derive(Clone, Copy)]
pub enum StateFilter {
    /// Pending, and not due yet.
    Delayed,
    Stored(JobState),
}

impl StateFilter {
    /// The state that the matching jobs are stored with.
    pub fn stored(self) -> JobState {
        match self {
            StateFilter::Delayed => JobState::Pending,
            StateFilter::Stored(state) => state,
        }
    }

    pub fn matches(self, job: &JobStatus) -> bool {
        match self {
            StateFilter::Delayed => delayed_until(job, Timestamp::now().as_millisecond()).is_some(),
            StateFilter::Stored(state) => job.state == state,
        }
    }
}

impl fmt::Display for StateFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StateFilter::Delayed => f.write_str("delayed"),
            StateFilter::Stored(state) => write!(f, "{state}"),
        }
    }
}

pub fn parse_state(names: &'static [&'static str]) -> impl TypedValueParser<Value = StateFilter> {
    PossibleValuesParser::new(names).try_map(|name| match name.as_str() {
        "delayed" => Ok(StateFilter::Delayed),
        _ => serde_json::from_value(name.into()).map(StateFilter::Stored),
    })
}

pub fn list(args: &ListArgs) -> Result<()> {
    args.queue.run_noting_missing(async |queue| {
        let filter = Filter::new(None, args.search.as_deref().unwrap_or_default(), false);
        let matches = |job: &JobStatus| {
            args.state.is_none_or(|state| state.matches(job))
                && args.kind.as_ref().is_none_or(|kind| *kind == job.kind)
                && (args.tenant.is_none() || args.tenant == job.tenant)
                && job_text::matches(&filter, job)
        };
        let limit = args.limit.map_or(usize::MAX, |limit| limit as usize);
        let jobs = queue.list_newest(limit.saturating_add(1), args.state.map(StateFilter::stored), matches);
        let mut jobs = jobs.await.map_err(job_error)?;
        if jobs.len() > limit {
            jobs.remove(0);
            note(&match (args.state, args.search.as_ref().or(args.tenant.as_ref()).or(args.kind.as_ref())) {
                (None, None) => format!(
                    "zk: showing the last {limit} of {} jobs",
                    queue.count().await.map_err(job_error)?
                ),
                _ => format!("zk: showing the last {limit} of the matching jobs"),
            });
        }
        if jobs.iter().any(|job| job.state == JobState::Running) {
            warn_of_waiting_results(&queue).await;
        }
        Ok(if args.queue.common.json { print_json(&json!(jobs)) } else { print_line(&job_table(jobs)) }?)
    })
}

pub fn job_table(jobs: Vec<JobStatus>) -> String {
    let now_ms = Timestamp::now().as_millisecond();
    let rows = jobs.into_iter().map(|job| {
        let verb = match (job.awaited_events.is_empty(), job.is_snoozed) {
            (false, _) => "at most",
            (true, true) => "snoozes",
            (true, false) => "delayed",
        };
        let delay = delayed_until(&job, now_ms)
            .filter(|_| job.awaited_jobs.is_empty())
            .map(|time_ms| format!("{verb} until {}", format_time(time_ms)));
        let detail = job_text::detail(&job).into_iter().chain(delay).collect::<Vec<_>>().join("; ");
        [
            job.id,
            job.kind,
            job.state.to_string(),
            job.attempts.to_string(),
            job.worker.unwrap_or_default(),
            detail,
        ]
    });
    table_without_empty(["ID", "KIND", "STATE", "ATTEMPTS", "WORKER", "DETAIL"], rows, &["KIND"])
}

fn delayed_until(job: &JobStatus, now_ms: i64) -> Option<i64> {
    job.run_at_ms.filter(|time_ms| job.state == JobState::Pending && *time_ms > now_ms)
}

pub fn format_time(time_ms: i64) -> String {
    format!("{:.0}", Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX))
}

pub fn format_rate(rate: RateLimit) -> String {
    format!("{}/{}", rate.jobs(), humantime::format_duration(rate.period()))
}

pub fn describe_limits(settings: QueueSettings) -> String {
    let concurrency = settings.concurrency.map_or("none".to_owned(), |jobs| jobs.to_string());
    let rate = settings.rate.map_or("none".to_owned(), format_rate);
    let state = if settings.paused { "paused" } else { "active" };
    let RetentionLimit { jobs, bytes, .. } = settings.retention;
    let limits = jobs
        .map(|jobs| format!("{jobs} jobs"))
        .into_iter()
        .chain(bytes.map(|bytes| HumanBytes(bytes).to_string()));
    let retention = limits
        .reduce(|jobs, bytes| format!("{jobs} and {bytes}"))
        .map(|limit| format!("; retains at most {limit}"));
    let unfinished = settings.max_unfinished.map(|jobs| format!("; accepts {jobs} unfinished jobs"));
    let isolation = settings.isolation_disabled.then(|| "; isolation off".to_owned());
    let fair = settings.fair.then(|| "; keys take turns".to_owned());
    let others: String = [retention, unfinished, isolation, fair].into_iter().flatten().collect();
    format!("{state}; concurrency limit {concurrency}; rate limit {rate}{others}")
}

/// The slots that stay unused, because their workers run isolated jobs.
pub fn isolated_slots(workers: &[WorkerInfo]) -> usize {
    workers.iter().filter(|worker| worker.isolated_job.is_some()).map(|worker| worker.concurrency - 1).sum()
}

#[derive(Serialize)]
struct Stats {
    settings: QueueSettings,
    master: Option<String>,
    workers: usize,
    slots: usize,
    /// The slots that stay unused, because their workers run isolated jobs.
    isolated_slots: usize,
    jobs: BTreeMap<&'static str, u64>,
    /// Including the jobs that were deleted since.
    totals: OutcomeCounts,
    retained_bytes: u64,
    out_of_space: bool,
    oldest_waiting_ms: u64,
    /// Of the recent jobs that succeeded, by percentile.
    duration_ms: BTreeMap<u8, u64>,
    /// Empty unless a job or a worker has a kind.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kinds: BTreeMap<String, KindRow>,
}

#[derive(Default, Serialize)]
struct KindRow {
    #[serde(flatten)]
    jobs: KindStats,
    /// Of the workers that accept jobs.
    slots: usize,
}

fn kind_rows(stats: &QueueStats, workers: &[WorkerInfo]) -> BTreeMap<String, KindRow> {
    let mut rows = BTreeMap::from_iter(
        stats.kinds.iter().map(|(kind, jobs)| (kind.clone(), KindRow { jobs: *jobs, slots: 0 })),
    );
    if rows.is_empty() && stats.delayed + stats.pending + stats.running > 0 {
        let jobs = &mut rows.entry(String::new()).or_default().jobs;
        (jobs.delayed, jobs.pending, jobs.running) = (stats.delayed, stats.pending, stats.running);
    }
    for worker in workers.iter().filter(|worker| !worker.draining) {
        rows.entry(worker.kind.clone()).or_default().slots += worker.concurrency;
    }
    if rows.keys().all(String::is_empty) { BTreeMap::new() } else { rows }
}

pub fn stats(args: &StatsArgs) -> Result<()> {
    let stats = args.queue.run_on_existing(async |queue| {
        let read = tokio::try_join!(
            queue.settings(),
            queue.master(),
            queue.workers(),
            queue.stats(),
            queue.activity()
        );
        let (settings, master, workers, stats, activity) = read.map_err(job_error)?;
        let counts =
            [stats.delayed, stats.pending, stats.running, stats.succeeded, stats.failed, stats.cancelled];
        let (kinds, durations) = (kind_rows(&stats, &workers), stats.durations_ms);
        let percentile = |percent: u8| {
            let rank = (durations.len() * usize::from(percent)).div_ceil(100);
            Some((percent, *durations.get(rank.checked_sub(1)?)?))
        };
        Ok(Stats {
            kinds,
            settings,
            master,
            workers: WorkerInfo::count(&workers),
            slots: workers.iter().map(|worker| worker.concurrency).sum(),
            isolated_slots: isolated_slots(&workers),
            jobs: STATES.into_iter().zip(counts).collect(),
            totals: activity.totals,
            retained_bytes: stats.retained_bytes,
            out_of_space: stats.out_of_space,
            oldest_waiting_ms: stats.longest_wait.as_millis() as u64,
            duration_ms: [50, 99, 100].into_iter().filter_map(percentile).collect(),
        })
    })?;
    Ok(match (args.queue.common.json, args.prometheus) {
        (true, _) => print_json(&json!(stats)),
        (_, true) => print_line(stats.prometheus(&args.queue.root).trim_end()),
        _ => print_line(&stats.text(&args.queue.root)),
    }?)
}

impl Stats {
    fn totals(&self) -> [(&'static str, u64); 3] {
        [
            ("succeeded", self.totals.succeeded),
            ("failed", self.totals.failed),
            ("cancelled", self.totals.cancelled),
        ]
    }

    fn text(&self, queue: &str) -> String {
        let time = |millis| humantime::format_duration(Duration::from_millis(millis));
        let master = self.master.as_deref().unwrap_or("none");
        let durations =
            self.duration_ms.iter().map(|(percent, millis)| format!("p{percent} {}", time(*millis)));
        let lines = [
            format!("{queue}: {}", describe_limits(self.settings)),
            match self.isolated_slots {
                0 => format!("workers: {}; slots: {}; master: {master}", self.workers, self.slots),
                unused => format!(
                    "workers: {}; slots: {}, of which isolated jobs block {unused}; master: {master}",
                    self.workers, self.slots
                ),
            },
            format!("jobs: {}", STATES.map(|state| format!("{} {state}", self.jobs[state])).join(", ")),
            format!("in total: {}", self.totals().map(|(state, jobs)| format!("{jobs} {state}")).join(", ")),
            format!("finished jobs take: {}", HumanBytes(self.retained_bytes)),
            format!("longest wait: {}", time(self.oldest_waiting_ms / 1000 * 1000)),
            format!(
                "durations: {}",
                durations.reduce(|all, next| all + ", " + &next).as_deref().unwrap_or("none")
            ),
        ];
        let stalled = self.out_of_space.then(|| format!("stalled: {}", Waiting::OutOfSpace));
        let kinds = self.kinds.iter().map(|(kind, KindRow { jobs, slots })| {
            let slots = if *slots == 0 { "no worker".to_owned() } else { slots.to_string() };
            let [delayed, pending, running] =
                [jobs.delayed, jobs.pending, jobs.running].map(|jobs| jobs.to_string());
            [job_text::kind_name(kind).to_owned(), delayed, pending, running, slots]
        });
        let kinds = (!self.kinds.is_empty())
            .then(|| format!("\n{}", table(["KIND", "DELAYED", "PENDING", "RUNNING", "SLOTS"], kinds)));
        lines.into_iter().chain(stalled).map(escape).chain(kinds).collect::<Vec<_>>().join("\n")
    }

    fn prometheus(&self, queue: &str) -> String {
        let label = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
        let queue = label(queue);
        let mut text = String::new();
        let mut gauge = |name: &str, samples: Vec<(String, f64)>| {
            let _ = writeln!(text, "# TYPE zk_job_{name} gauge");
            for (labels, value) in samples {
                let _ = writeln!(text, "zk_job_{name}{{queue=\"{queue}\"{labels}}} {value}");
            }
        };
        let single = |value: f64| vec![(String::new(), value)];
        gauge(
            "depth",
            self.jobs.iter().map(|(state, jobs)| (format!(",state=\"{state}\""), *jobs as f64)).collect(),
        );
        if !self.kinds.is_empty() {
            let kinds = || self.kinds.iter().map(|(kind, row)| (format!(",kind=\"{}\"", label(kind)), row));
            let depths = kinds().flat_map(|(kind, KindRow { jobs, .. })| {
                let states =
                    [("delayed", jobs.delayed), ("pending", jobs.pending), ("running", jobs.running)];
                states.map(|(state, jobs)| (format!("{kind},state=\"{state}\""), jobs as f64))
            });
            gauge("kind_depth", depths.collect());
            gauge("kind_slots", kinds().map(|(kind, row)| (kind, row.slots as f64)).collect());
        }
        gauge("oldest_waiting_seconds", single(self.oldest_waiting_ms as f64 / 1e3));
        let duration =
            |(percent, millis): (&u8, &u64)| (format!(",percentile=\"{percent}\""), *millis as f64 / 1e3);
        gauge("duration_seconds", self.duration_ms.iter().map(duration).collect());
        gauge("retained_bytes", single(self.retained_bytes as f64));
        gauge("out_of_space", single(u8::from(self.out_of_space).into()));
        gauge("master", single(u8::from(self.master.is_some()).into()));
        gauge("workers", single(self.workers as f64));
        gauge("paused", single(u8::from(self.settings.paused).into()));
        text += "# TYPE zk_job_outcomes_total counter\n";
        for (state, jobs) in self.totals() {
            let _ = writeln!(text, "zk_job_outcomes_total{{queue=\"{queue}\",state=\"{state}\"}} {jobs}");
        }
        text
    }
}
