//! Recurring jobs: cron schedules, and which of their occurrences is due.

mod days;
mod fields;

use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};

use crate::jobs::format::json::is_default;
use crate::jobs::format::names::Name;
use crate::jobs::format::options::to_unclamped_millis;
use crate::jobs::{Condition, JobError, JobOptions};

/// Leaves room for the timestamp in the IDs of a schedule's jobs.
pub(crate) const MAX_SCHEDULE_NAME_BYTES: usize = 180;
/// The record holds this payload, and is rewritten for each occurrence.
pub(crate) const MAX_FINAL_PAYLOAD_BYTES: usize = 1024;
const MAX_CRON_BYTES: usize = 1000;
/// [`MissedPolicy::All`] submits at most this many of the most recent occurrences.
const MAX_CATCH_UP: usize = 1000;
/// [`MissedPolicy::Skip`] still submits an occurrence that is this late.
const MAX_LATENESS_MS: i64 = 60_000;
/// Length of [`ScheduleStatus::upcoming_ms`].
const UPCOMING: usize = 5;

/// What happens to occurrences that could not be submitted on time: there was no master, the queue was paused, the
/// schedule was suspended, or [`OverlapPolicy::Wait`] held them back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MissedPolicy {
    /// Submit only the most recent one.
    #[default]
    Latest,
    /// Submit each, oldest first, up to the 1,000 most recent.
    All,
    /// Submit the most recent one if it is at most a minute late, and otherwise none.
    Skip,
}

/// What happens to an occurrence while an earlier job of the schedule is pending or running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OverlapPolicy {
    /// Submit it anyway.
    #[default]
    Allow,
    /// Drop it.
    Skip,
    /// Hold it until that job has finished. The [`MissedPolicy`] then applies.
    Wait,
}

/// When a recurring job runs. Register it with [`JobQueue::schedule`](crate::jobs::JobQueue::schedule).
///
/// ```
/// use zk_recipes::jobs::{OverlapPolicy, Schedule};
///
/// let nightly = Schedule::cron("30 2 * * MON-FRI")?.time_zone("Europe/Berlin")?.overlap(OverlapPolicy::Skip);
/// # Ok::<(), zk_recipes::jobs::JobError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Schedule {
    /// Releases up to 0.1.4 have also stored it under these names.
    #[serde(alias = "expression", alias = "timetable")]
    cron: String,
    #[serde(default = "utc")]
    time_zone: String,
    #[serde(default)]
    missed: MissedPolicy,
    #[serde(default)]
    pub(crate) overlap: OverlapPolicy,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) shards: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) final_payload: Option<InlinePayload>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) shard_condition: Condition,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) start_within_ms: Option<u64>,
}

/// An encoded payload within a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum InlinePayload {
    Text(String),
    Binary(Vec<u8>),
}

fn utc() -> String {
    "UTC".to_owned()
}

impl Schedule {
    /// Parses a cron expression: five fields, six with leading seconds, seven with a trailing year, or a name such as
    /// `@daily`. Sunday is 0 or 7. The time zone is UTC unless changed.
    ///
    /// As in cron, a day must match one of the two day fields, or both if either starts with `*`. A `+` before the day of
    /// the week also requires both. Registering an expression that version 0.1.1 has stored keeps its
    /// [days](ScheduleStatus::notes).
    ///
    /// It refuses weekday numbers in Quartz's syntax, where Sunday is 1, and a step that exceeds its field.
    pub fn cron(expression: &str) -> Result<Self, JobError> {
        let (missed, overlap, shards, final_payload, shard_condition, start_within_ms) = Default::default();
        Schedule {
            cron: expression.trim().to_owned(),
            time_zone: utc(),
            missed,
            overlap,
            shards,
            final_payload,
            shard_condition,
            start_within_ms,
        }
        .validated()
    }

    /// Sets the IANA time zone, such as `Asia/Shanghai`.
    ///
    /// When the clocks change, a job at a fixed time runs once: at the end of a skipped hour, or in the first pass of
    /// a repeated one. A job with a wildcard or step in its time of day follows the wall clock.
    pub fn time_zone(self, name: &str) -> Result<Self, JobError> {
        Schedule { time_zone: name.to_owned(), ..self }.validated()
    }

    /// Sets the policy for missed occurrences. Default: [`MissedPolicy::Latest`].
    pub fn missed(self, missed: MissedPolicy) -> Self {
        Schedule { missed, ..self }
    }

    /// Sets the policy for overlapping occurrences. Default: [`OverlapPolicy::Allow`].
    pub fn overlap(self, overlap: OverlapPolicy) -> Self {
        Schedule { overlap, ..self }
    }

    /// Makes each occurrence a [fan-out](crate::jobs::NewJob::shards) of `count` jobs. For a job that runs after them, register
    /// it with [`JobQueue::schedule_with_final_job`](crate::jobs::JobQueue::schedule_with_final_job).
    pub fn shards(self, count: u32) -> Self {
        Schedule { shards: Some(count), ..self }
    }

    /// Lets the final job of each occurrence [run although shards have failed](crate::jobs::NewJob::tolerate_failed_shards).
    pub fn tolerate_failed_shards(self) -> Self {
        Schedule { shard_condition: Condition::Finished, ..self }
    }

    /// Gives the jobs of each occurrence a [start deadline](crate::jobs::NewJob::start_within).
    pub fn start_within(self, time: Duration) -> Self {
        Schedule { start_within_ms: Some(to_unclamped_millis(time)), ..self }
    }

    fn as_in_cron(&self) -> Self {
        Schedule { cron: days::as_in_cron(&self.cron).unwrap_or_else(|| self.cron.clone()), ..self.clone() }
    }

    fn validated(self) -> Result<Self, JobError> {
        let timetable = self
            .timetable_of(&self.cron)
            .and_then(|_| self.as_in_cron().timetable())
            .map_err(JobError::InvalidSchedule)?;
        if let Some(reason) = days::quartz_note(&self.cron).or_else(|| fields::step_note(&self.cron)) {
            return Err(JobError::InvalidSchedule(format!("cron expression {:?}: {reason}", self.cron)));
        }
        if timetable.next_after(0).is_none() {
            return Err(JobError::InvalidSchedule(format!(
                "cron expression {:?} matches no date",
                self.cron
            )));
        }
        Ok(self)
    }

    pub(crate) fn timetable(&self) -> Result<Timetable, String> {
        self.timetable_of(&days::with_explicit_weekdays(&self.cron))
    }

    /// Parses `cron`, which is this schedule's expression or an equivalent one.
    fn timetable_of(&self, cron: &str) -> Result<Timetable, String> {
        if self.cron.len() > MAX_CRON_BYTES {
            return Err(format!("cron expression exceeds the limit of {MAX_CRON_BYTES} bytes"));
        }
        let parser = CronParser::builder().sloppy_ranges(true).fixed_time_rule(FixedTimeRule::NoWildcard);
        let parser = parser.build();
        let cron = parser.parse(cron).map_err(|error| {
            let field = fields::first_invalid(&self.cron, |cron| parser.parse(cron).is_ok());
            let field = field.map(|name| format!("invalid {name} field: ")).unwrap_or_default();
            format!("cron expression {:?}: {field}{error}", self.cron)
        })?;
        let name = &self.time_zone;
        let zone = jiff::tz::db().get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
        let zone =
            zone.map_err(|_| format!("unknown time zone {name:?}; expected a name such as Europe/Berlin"))?;
        Ok(Timetable { cron, zone })
    }
}

/// A registered schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The name that the schedule was registered with.
    pub name: String,
    /// The [kind](crate::jobs::Job::KIND) of its jobs, which is empty if they have none.
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    /// The [service](crate::ServiceBuilder::schedule) that declares it.
    #[serde(skip_serializing_if = "is_default")]
    pub service: Option<String>,
    /// The cron expression. It has a `+` before the day of the week if both day fields must match.
    pub cron: String,
    /// The time zone.
    pub time_zone: String,
    /// The policy for missed occurrences.
    pub missed: MissedPolicy,
    /// The policy for overlapping occurrences.
    pub overlap: OverlapPolicy,
    /// The number of [shards](Schedule::shards) of each occurrence.
    pub shards: Option<u32>,
    /// Whether a final job runs after the shards.
    pub has_final_job: bool,
    /// The ID of the last job that it submitted, or of a job of its fan-outs that was retried since.
    pub last_job: Option<String>,
    /// The first occurrence that the master has not handled, in milliseconds since the Unix epoch.
    pub next_ms: Option<i64>,
    /// That occurrence and up to four more.
    pub upcoming_ms: Vec<i64>,
    /// Whether it is [suspended](crate::jobs::JobQueue::suspend_schedule).
    pub suspended: bool,
    /// Reasons why the times of a schedule that an earlier release has stored may not be the intended ones: a step exceeds its field, Quartz numbers weekdays differently,
    /// and for a step such as `*/2` in a day field, version 0.1.1 combined the day fields differently than cron.
    pub notes: Vec<String>,
    /// Why the schedule cannot run, if its node is unreadable or was edited by hand.
    pub error: Option<String>,
}

/// The data of `job-schedules/<name>`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScheduleRecord {
    #[serde(flatten)]
    pub schedule: Schedule,
    #[serde(default)]
    pub options: JobOptions,
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: Name,
    /// The service that removes it once none of its versions declares it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service: Option<String>,
    /// Occurrences up to this time have been handled. If absent, it is the node's `mtime`.
    pub handled_ms: Option<i64>,
    pub last_job: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended: bool,
    /// What `handled_ms` was when the clock was set back. It applies again once the clock has reached it, so that a
    /// clock that was behind for a while repeats nothing.
    #[serde(skip_serializing_if = "is_default")]
    pub rewound_from_ms: Option<i64>,
}

impl ScheduleRecord {
    /// The record that replaces `old`. Missed occurrences stay due only if the timetable is the same.
    pub fn new(schedule: &Schedule, options: JobOptions, old: Option<(&ScheduleRecord, i64)>) -> Self {
        // Registering a stored expression again must not change its days.
        let is_stored = old.is_some_and(|(old, _)| {
            old.schedule.cron.split_whitespace().eq(schedule.cron.split_whitespace())
        });
        let schedule = if is_stored { schedule.clone() } else { schedule.as_in_cron() };
        let same_times =
            |old: &Schedule| (&old.cron, &old.time_zone) == (&schedule.cron, &schedule.time_zone);
        let kept = old.filter(|(old, _)| same_times(&old.schedule));
        ScheduleRecord {
            schedule,
            options,
            kind: Name::default(),
            service: None,
            handled_ms: kept.map(|(old, mtime)| old.handled_ms.unwrap_or(mtime)),
            last_job: old.and_then(|(old, _)| old.last_job.clone()),
            suspended: old.is_some_and(|(old, _)| old.suspended),
            rewound_from_ms: kept.and_then(|(old, _)| old.rewound_from_ms),
        }
    }

    /// States the time that the node's `mtime` implies, so that the record can be written again.
    pub fn handled_by(self, mtime: i64) -> Self {
        ScheduleRecord { handled_ms: self.handled_ms.or(Some(mtime)), ..self }
    }

    pub fn policies(&self) -> (MissedPolicy, OverlapPolicy) {
        (self.schedule.missed, self.schedule.overlap)
    }

    /// Says so if the schedule has other days than cron would give it.
    pub fn cron_note(&self) -> Option<String> {
        days::cron_note(&self.schedule.cron)
    }

    pub fn status(name: &str, read: Result<(ScheduleRecord, i64), String>) -> ScheduleStatus {
        let upcoming = read.as_ref().map_err(String::clone).and_then(|(record, mtime)| {
            Ok(record
                .schedule
                .timetable()?
                .after(record.handled_ms.unwrap_or(*mtime))
                .take(UPCOMING)
                .collect())
        });
        let upcoming_ms: Vec<_> = upcoming.clone().unwrap_or_default();
        let record = read.ok().map(|(record, _)| record);
        let schedule = record.as_ref().map(|record| record.schedule.clone());
        let (cron, time_zone, missed, overlap) =
            schedule.map(|s| (s.cron, s.time_zone, s.missed, s.overlap)).unwrap_or_default();
        ScheduleStatus {
            name: name.to_owned(),
            kind: record.as_ref().map(|record| record.kind.to_string()).unwrap_or_default(),
            service: record.as_ref().and_then(|record| record.service.clone()),
            notes: days::cron_note(&cron)
                .into_iter()
                .chain(days::quartz_note(&cron))
                .chain(fields::step_note(&cron))
                .collect(),
            cron,
            time_zone,
            missed,
            overlap,
            shards: record.as_ref().and_then(|record| record.schedule.shards),
            has_final_job: record.as_ref().is_some_and(|record| record.schedule.final_payload.is_some()),
            suspended: record.as_ref().is_some_and(|record| record.suspended),
            last_job: record.and_then(|record| record.last_job),
            next_ms: upcoming_ms.first().copied(),
            upcoming_ms,
            error: upcoming.err(),
        }
    }
}

/// An occurrence that the master must handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Occurrence {
    pub time_ms: i64,
    /// Whether the policy forbids submitting it.
    pub too_late: bool,
}

impl Occurrence {
    pub fn job_id(&self, schedule: &str) -> String {
        let time = Timestamp::from_millisecond(self.time_ms).unwrap_or_default();
        format!("{schedule}-{}", time.strftime("%Y%m%dT%H%M%SZ"))
    }
}

/// A job's ID without the index of a shard.
pub(crate) fn occurrence_of(id: &str) -> &str {
    let shard = id.rsplit_once('.').filter(|(_, index)| index.bytes().all(|byte| byte.is_ascii_digit()));
    shard.map_or(id, |(id, _)| id)
}

/// The name of the schedule that would submit a job with this ID: `<name>-<time>` or `<name>-now-<nonce>`, or a shard of one.
pub(crate) fn schedule_of(id: &str) -> Option<&str> {
    let id = occurrence_of(id);
    let (name, suffix) = id.split_at_checked(id.len().checked_sub("-20270101T000000Z".len())?)?;
    let is_occurrence = || jiff::civil::DateTime::strptime("-%Y%m%dT%H%M%SZ", suffix).is_ok();
    let is_nonce = |nonce: &str| nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    (suffix.strip_prefix("-now-").is_some_and(is_nonce) || is_occurrence()).then_some(name)
}

/// A parsed schedule. Times are milliseconds since the Unix epoch.
pub(crate) struct Timetable {
    cron: Cron,
    zone: TimeZone,
}

impl Timetable {
    pub fn next_after(&self, time_ms: i64) -> Option<i64> {
        self.after(time_ms).next()
    }

    /// The next occurrence to handle among those after `handled_ms` and up to `now_ms`.
    pub fn due(&self, missed: MissedPolicy, handled_ms: i64, now_ms: i64) -> Option<Occurrence> {
        let limit = if missed == MissedPolicy::All { MAX_CATCH_UP } else { 1 };
        // The backward search only bounds the work after a long outage. The forward search defines the occurrences.
        let recent = self.cron.iter_before(self.zoned(now_ms)?).map(|time| time.timestamp().as_millisecond());
        let start_ms =
            recent.take_while(|time_ms| *time_ms > handled_ms).nth(limit + 1).unwrap_or(handled_ms);
        let due: Vec<_> = self.after(start_ms).take_while(|time_ms| *time_ms <= now_ms).collect();
        let time_ms = *due.get(due.len().saturating_sub(limit))?;
        Some(Occurrence {
            time_ms,
            too_late: missed == MissedPolicy::Skip && now_ms - time_ms > MAX_LATENESS_MS,
        })
    }

    /// The occurrences after a time.
    pub fn after(&self, time_ms: i64) -> impl Iterator<Item = i64> {
        let times = self.zoned(time_ms).into_iter().flat_map(|start| self.cron.iter_after(start));
        times.map(|time| time.timestamp().as_millisecond())
    }

    fn zoned(&self, time_ms: i64) -> Option<ZonedDateTime> {
        Some(Timestamp::from_second(time_ms.div_euclid(1000)).ok()?.to_zoned_datetime(self.zone.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(time: &str) -> i64 {
        time.parse::<Timestamp>().unwrap().as_millisecond()
    }

    /// The job IDs that a master submits if it starts at `now` and finds everything up to `handled` done.
    fn submitted(schedule: &Schedule, missed: MissedPolicy, handled: &str, now: &str) -> Vec<String> {
        let (timetable, now_ms) = (schedule.timetable().unwrap(), ms(now));
        let first = timetable.due(missed, ms(handled), now_ms);
        let due = std::iter::successors(first, |last| timetable.due(missed, last.time_ms, now_ms));
        due.filter(|occurrence| !occurrence.too_late).map(|occurrence| occurrence.job_id("s")).collect()
    }

    #[test]
    fn missed_occurrences_follow_the_policy() {
        let hourly = Schedule::cron("@hourly").unwrap();
        let run = |missed, now| submitted(&hourly, missed, "2027-01-01T00:00:00.5Z", now);
        let all = ["s-20270101T010000Z", "s-20270101T020000Z", "s-20270101T030000Z"];
        assert_eq!(run(MissedPolicy::All, "2027-01-01T03:00:00Z"), all);
        assert_eq!(run(MissedPolicy::All, "2027-01-01T02:59:59.999Z"), all[..2]);
        assert_eq!(run(MissedPolicy::Latest, "2027-01-01T03:30:00Z"), all[2..]);
        assert_eq!(run(MissedPolicy::Skip, "2027-01-01T03:01:00Z"), all[2..]);
        assert!(run(MissedPolicy::Skip, "2027-01-01T03:01:01Z").is_empty());
        assert!(run(MissedPolicy::All, "2026-12-31T00:00:00Z").is_empty());
    }

    #[test]
    fn catching_up_is_limited_to_the_most_recent_occurrences() {
        let timetable = Schedule::cron("* * * * * *").unwrap().timetable().unwrap();
        let now_ms = ms("2037-01-01T00:00:00Z");
        assert_eq!(timetable.due(MissedPolicy::All, 0, now_ms).unwrap().time_ms, now_ms - 999_000);
    }

    #[test]
    fn a_fixed_time_runs_once_when_the_clocks_change() {
        let schedule = Schedule::cron("30 2 * * *").unwrap().time_zone("Europe/Berlin").unwrap();
        let run = |from, to| submitted(&schedule, MissedPolicy::All, from, to);
        let spring = run("2027-03-27T12:00:00Z", "2027-03-29T12:00:00Z");
        assert_eq!(spring, ["s-20270328T010000Z", "s-20270329T003000Z"]);
        let autumn = run("2027-10-30T12:00:00Z", "2027-11-01T12:00:00Z");
        assert_eq!(autumn, ["s-20271031T003000Z", "s-20271101T013000Z"]);
    }

    /// The number of occurrences in February 2027.
    fn days_in_february(record: &ScheduleRecord) -> usize {
        submitted(&record.schedule, MissedPolicy::All, "2027-01-31T23:59:59Z", "2027-02-28T23:59:59Z").len()
    }

    #[test]
    fn text_before_a_final_l_is_ignored_in_stored_schedules_and_refused_in_new_ones() {
        for (cron, days) in [("0 0 22-28 * +5#2L", 1), ("0 0 * * 5LL,mon#1l,TUE#2", 3)] {
            let stored: ScheduleRecord = serde_json::from_value(serde_json::json!({ "cron": cron })).unwrap();
            assert_eq!(days_in_february(&stored), days, "{cron}");
            assert!(Schedule::cron(cron).unwrap_err().to_string().contains("day-of-week"), "{cron}");
        }
    }

    #[test]
    fn new_schedules_have_the_days_of_cron_and_stored_ones_keep_theirs() {
        let cases = [
            ("0 9 */1 * 1-5", 20, 28),
            ("0 0 1-7 * */7", 1, 10),
            ("0 0 0 */2 * SAT-SUN 2027", 4, 18),
            ("0 0 */2,4 * */2", 9, 22),
            ("0 0 1-7 * SUN", 10, 10),
            ("0 0 1-7 * +SUN", 1, 1),
            ("0 0 */2 * *", 14, 14),
            ("0 0 0 ? * */2", 16, 16),
            ("0 0 * * 1/2", 16, 16),
            ("0 0 0 * * TUE,FRI/2 2027", 12, 12),
            ("0 0 * * SUN/3", 12, 12),
            ("0 0 * * 5/2#L", 2, 2),
            ("0 0 1-7 * +4/1", 4, 4),
            ("0 0 * * 1-5/2", 12, 12),
        ];
        for (cron, in_cron, as_stored) in cases {
            let register =
                |old| ScheduleRecord::new(&Schedule::cron(cron).unwrap(), JobOptions::default(), old);
            let new = register(None);
            assert_eq!((days_in_february(&new), new.cron_note()), (in_cron, None), "{cron}");
            assert_eq!(register(Some((&new, 7))), ScheduleRecord { handled_ms: Some(7), ..new.clone() });

            let stored: ScheduleRecord = serde_json::from_value(serde_json::json!({ "cron": cron })).unwrap();
            for record in [&stored, &register(Some((&stored, 0)))] {
                assert_eq!(days_in_february(record), as_stored, "{cron}");
                assert_eq!(record.cron_note().is_some(), in_cron != as_stored, "{cron}");
            }
        }
    }

    #[test]
    fn a_job_id_names_its_schedule() {
        for id in [
            "a.1-20270101T000000Z",
            "a.1-20270101T000000Z.999",
            "a.1-now-0123456789ab",
            "a.1-now-0123456789ab.0",
        ] {
            assert_eq!(schedule_of(id), Some("a.1"), "{id}");
        }
        for id in ["a", "a.1", "a-20270101T000000Z.x", "a-now-or-never-now", "éééééééééééé"] {
            assert_eq!(schedule_of(id), None, "{id}");
        }
    }

    #[test]
    fn invalid_schedules_are_rejected_with_their_cause() {
        for (cron, cause) in [
            ("* * *", "* * *"),
            ("61 * * * *", "\"61 * * * *\": invalid minute field"),
            ("0 0 24 * * ?", "invalid hour field"),
            ("0 0 * * FRY", "invalid day-of-week field"),
            ("0 0 30 2 *", "matches no date"),
            ("0 0 9 ? * 2-6", r#""0 0 9 ? * MON-FRI" for Quartz's days, or "0 0 9 ? * TUE-SAT""#),
            ("0 15 10 ? * 6L,1#3,2/2 2030", r#""0 15 10 ? * FRI#L,SUN#3,MON-SAT/2 2030""#),
            ("*/90 * * * *", "the step 90 exceeds the 60 values of the minute field"),
        ] {
            let error = Schedule::cron(cron).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        let error = Schedule::cron("0 0/5 * * * ?").unwrap().time_zone("Mars/Olympus").unwrap_err();
        assert!(error.to_string().contains("unknown time zone \"Mars/Olympus\""));
    }
}
