//! Submits the occurrences of recurring jobs. One transaction creates the jobs and advances their schedule, so no
//! failover repeats or loses an occurrence.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use jiff::Timestamp;
use tokio::time::Instant;
use zk_client::{MultiResult, Stat};

use super::{Term, Write};
use crate::Result;
use crate::jobs::format::json::to_json;
use crate::jobs::format::schedule::{Occurrence, ScheduleRecord, Timetable, schedule_of};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::schedules::{read_input, read_schedule};
use crate::jobs::store::{BATCH, SCHEDULES, failed_operation, is_node_error, retrying};
use crate::jobs::{MissedPolicy, OverlapPolicy};

/// Delay before a schedule is tried again after the server refused its job.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A schedule waits for a clock that was set back by less than this, and starts over from the present otherwise.
const MAX_SETBACK_MS: i64 = 60_000;
/// Maximum number of missed occurrences per transaction, and the size up to which they share one.
const CATCH_UP_JOBS: usize = BATCH / 4;
const CATCH_UP_BYTES: usize = 256 << 10;

pub(super) struct ActiveSchedule {
    name: String,
    record: ScheduleRecord,
    stat: Stat,
    timetable: Timetable,
    /// The first occurrence that has not been handled.
    next_ms: Option<i64>,
    postponed_until: Option<Instant>,
    /// One of its jobs that was unfinished when an occurrence was last due.
    blocker: Option<String>,
}

impl ActiveSchedule {
    fn handled_ms(&self) -> i64 {
        self.record.handled_ms.unwrap_or(self.stat.mtime)
    }

    /// Whether it has handled occurrences that are now well in the future.
    fn is_ahead_of(&self, now_ms: i64) -> bool {
        self.handled_ms().saturating_sub(now_ms) > MAX_SETBACK_MS
    }

    /// Skips the occurrences that were handled before the clock was set back, once it has passed them again.
    fn undo_rewind(&mut self, now_ms: i64) {
        if let Some(from_ms) = self.record.rewound_from_ms.take_if(|from_ms| *from_ms <= now_ms) {
            self.record.handled_ms = Some(from_ms.max(self.handled_ms()));
            self.next_ms = self.timetable.next_after(self.handled_ms());
        }
    }

    fn update(&mut self, record: ScheduleRecord, stat: Stat) {
        (self.record, self.stat) = (record, stat);
        self.next_ms = self.timetable.next_after(self.handled_ms());
    }
}

enum Handled {
    Advanced(Box<ScheduleRecord>, Stat),
    Failed(Write),
}

impl Term {
    pub(super) async fn read_schedules(&mut self) -> Result<()> {
        let (store, dir) = (&self.store, self.store.path(&[SCHEDULES]));
        let list = async {
            let (_, changed) = retrying!(store, store.client.exists(&dir).watched())?;
            Ok((store.list(&[SCHEDULES]).await?, changed))
        };
        let names = match list.await {
            Ok((names, changed)) => {
                (self.watches.schedules, self.next_schedules_read) = (Some(changed), None);
                names
            }
            Err(error) if is_node_error(&error) => {
                tracing::warn!(node = dir, %error, "failed to list the schedules");
                self.next_schedules_read = Some(Instant::now() + RETRY_DELAY);
                Vec::new()
            }
            Err(error) => return Err(error.into()),
        };
        let reads = try_join_all(names.iter().map(|name| read_schedule(store, name))).await?;
        let mut schedules = BTreeMap::new();
        for (name, read) in names.into_iter().zip(reads) {
            let parsed = read.map(|read| read.and_then(|read| Ok((read.0.schedule.timetable()?, read))));
            match parsed {
                None => {}
                Some(Err(error)) => tracing::warn!(schedule = name, error, "skipping an unusable schedule"),
                Some(Ok((timetable, (record, stat)))) => {
                    if let Some(note) = record.cron_note().filter(|_| {
                        self.schedules.get(&name).is_none_or(|known| known.record.schedule != record.schedule)
                    }) {
                        tracing::warn!(schedule = name, "{note}");
                    }
                    let next_ms = timetable.next_after(record.handled_ms.unwrap_or(stat.mtime));
                    schedules.insert(
                        name.clone(),
                        ActiveSchedule {
                            name,
                            record,
                            stat,
                            timetable,
                            next_ms,
                            postponed_until: None,
                            blocker: None,
                        },
                    );
                }
            }
        }
        // A client may have run a schedule, and the inbox has not been read since.
        let last_jobs =
            schedules.values().filter(|schedule| schedule.record.policies().1 != OverlapPolicy::Allow);
        let last_jobs = last_jobs.filter_map(|schedule| schedule.record.last_job.clone());
        let unknown: Vec<_> = last_jobs.filter(|id| self.index.get(id).is_none()).collect();
        self.schedules = schedules;
        self.load(&unknown).await
    }

    pub(super) fn next_occurrence(&self) -> Option<Instant> {
        self.schedules.values().filter_map(|schedule| self.wake_time(schedule)).min()
    }

    /// When a schedule needs attention, unless it waits for something other than time.
    fn wake_time(&self, schedule: &ActiveSchedule) -> Option<Instant> {
        if schedule.is_ahead_of(self.clock.now_ms()) {
            return Some(self.started).max(schedule.postponed_until);
        }
        let is_held = schedule.record.policies().1 == OverlapPolicy::Wait && self.overlaps(schedule);
        let next_ms =
            schedule.next_ms.filter(|_| !self.settings.paused && !schedule.record.suspended && !is_held)?;
        Some(self.clock.instant(next_ms)).max(schedule.postponed_until)
    }

    fn overlaps(&self, schedule: &ActiveSchedule) -> bool {
        let ids = schedule.record.last_job.iter().chain(&schedule.blocker);
        ids.filter_map(|id| self.index.get(id)).any(|job| !job.record.state.is_finished())
            || self
                .index
                .order
                .stopping_jobs(&schedule.name)
                .any(|id| schedule_of(id) == Some(&schedule.name))
    }

    /// Looks for unfinished jobs other than the last: shards, and jobs that an operator has retried.
    fn find_blockers(&mut self, now: Instant) {
        let may_overlap = |schedule: &ActiveSchedule| {
            schedule.record.policies().1 != OverlapPolicy::Allow
                && self.wake_time(schedule).is_some_and(|wake| wake <= now)
                && !self.overlaps(schedule)
        };
        if !self.schedules.values().any(may_overlap) {
            return;
        }
        self.schedules.values_mut().for_each(|schedule| schedule.blocker = None);
        for job in self.index.jobs().filter(|job| !job.record.state.is_finished()) {
            if let Some(schedule) = schedule_of(&job.id).and_then(|name| self.schedules.get_mut(name))
                && schedule.blocker.as_ref() < Some(&job.id)
            {
                schedule.blocker = Some(job.id.clone());
            }
        }
    }

    /// Handles the next due occurrences of each schedule.
    pub(super) async fn submit_occurrences(&mut self) -> Result<()> {
        let now = Instant::now();
        let now_ms = self.clock.now_ms();
        self.schedules.values_mut().for_each(|schedule| schedule.undo_rewind(now_ms));
        self.find_blockers(now);
        let is_due = |schedule| self.wake_time(schedule).is_some_and(|wake| wake <= now);
        let due: Vec<_> = self.schedules.iter().filter(|(_, schedule)| is_due(schedule)).collect();
        if due.is_empty() {
            return Ok(());
        }
        self.store.refresh_acl(ACL_MAX_AGE).await?;
        let writes = due.into_iter().map(async |(name, schedule)| {
            let handled =
                match schedule.timetable.due(schedule.record.policies().0, schedule.handled_ms(), now_ms) {
                    _ if schedule.is_ahead_of(now_ms) => self.rewind(name, schedule, now_ms).await?,
                    Some(occurrence) => self.handle_occurrence(name, schedule, occurrence).await?,
                    None => Handled::Failed(Write::Refused),
                };
            Ok::<_, crate::RecipeError>((name.clone(), handled))
        });
        let mut jobs = Vec::new();
        for (name, handled) in try_join_all(writes).await? {
            let Some(schedule) = self.schedules.get_mut(&name) else { continue };
            match handled {
                Handled::Advanced(record, stat) => {
                    jobs.extend(record.last_job.clone());
                    schedule.update(*record, stat);
                    // The servers' clock has been set back since the master last read it.
                    if now_ms.saturating_sub(stat.mtime) > MAX_SETBACK_MS {
                        self.observe_clock(stat.mtime);
                    }
                }
                Handled::Failed(Write::Refused) => schedule.postponed_until = Some(now + RETRY_DELAY),
                // The inbox announces the job, if the write was applied and only its reply was lost.
                Handled::Failed(_) => self.watches.reset(),
            }
        }
        self.load(&jobs).await
    }

    async fn rewind(&self, name: &str, schedule: &ActiveSchedule, now_ms: i64) -> Result<Handled> {
        let (store, from_ms) = (&self.store, schedule.handled_ms());
        let record = ScheduleRecord {
            handled_ms: Some(now_ms),
            rewound_from_ms: Some(from_ms),
            ..schedule.record.clone()
        };
        let path = store.path(&[SCHEDULES, name]);
        let result =
            retrying!(store, self.fenced().set(&path, to_json(&record), Some(schedule.stat.version)));
        let Ok([.., MultiResult::Set { stat }]) = result.as_deref() else {
            return Ok(Handled::Failed(self.outcome(&path, result)?));
        };
        tracing::warn!(
            schedule = name,
            from = %Timestamp::from_millisecond(from_ms).unwrap_or(Timestamp::MAX),
            "the servers' clock was set back; resuming the schedule from the present"
        );
        Ok(Handled::Advanced(Box::new(record), *stat))
    }

    async fn handle_occurrence(
        &self,
        name: &str,
        schedule: &ActiveSchedule,
        occurrence: Occurrence,
    ) -> Result<Handled> {
        let (store, id) = (&self.store, occurrence.job_id(name));
        let overlaps = schedule.record.policies().1 == OverlapPolicy::Skip && self.overlaps(schedule);
        if schedule.next_ms.is_some_and(|next_ms| next_ms < occurrence.time_ms) || occurrence.too_late {
            tracing::warn!(schedule = name, up_to = id, "skipping missed occurrences");
        }
        let mut input = None;
        if overlaps {
            tracing::info!(job = id, "skipping an occurrence because the previous one has not finished");
        } else if !occurrence.too_late {
            let read = match read_input(store, name).await {
                Ok(Some(read)) => schedule
                    .record
                    .check_fan_out(store, name, &read)
                    .map(|()| read)
                    .map_err(|error| error.to_string()),
                Ok(None) => Err("it has no payload node".to_owned()),
                Err(error) if is_node_error(&error) => Err(error.to_string()),
                Err(error) => return Err(error.into()),
            };
            match read {
                Ok(read) => input = Some(read),
                Err(error) => {
                    tracing::warn!(schedule = name, error, "failed to prepare the jobs of a schedule");
                    return Ok(Handled::Failed(Write::Refused));
                }
            }
        }
        let final_input = input.as_ref().and_then(|input| schedule.record.schedule.final_input(input));
        let workers = self.workers.candidates();
        let supports_keys = !workers.is_empty() && workers.iter().all(|worker| worker.supports_rules);
        let plan = input
            .as_ref()
            .map(|input| schedule.record.plan(name, input, final_input.as_ref(), supports_keys));
        let (path, own_operation) = (store.path(&[SCHEDULES, name]), self.under_settings().len());
        let write = async |occurrences: &[Occurrence], creates: bool| {
            let mut record = schedule.record.clone();
            let last = occurrences.last().unwrap_or(&occurrence);
            record.handled_ms = Some(last.time_ms);
            if let Some(plan) = &plan {
                record.last_job = plan.ids(&last.job_id(name)).pop();
            }
            let multi = || {
                let multi = self.under_settings().set(&path, to_json(&record), Some(schedule.stat.version));
                let Some(plan) = plan.as_ref().filter(|_| creates) else { return multi };
                occurrences
                    .iter()
                    .fold(multi, |multi, occurrence| plan.creating(store, multi, &occurrence.job_id(name)))
            };
            (retrying!(store, multi()), record)
        };
        let mut due = vec![occurrence];
        if let (Some(plan), (MissedPolicy::All, OverlapPolicy::Allow)) = (&plan, schedule.record.policies()) {
            let limit = (CATCH_UP_BYTES / plan.size(store, &id).max(1)).clamp(1, CATCH_UP_JOBS);
            let later = schedule.timetable.after(occurrence.time_ms).take(limit - 1);
            let missed = later.take_while(|time_ms| *time_ms <= self.clock.now_ms());
            due.extend(missed.map(|time_ms| Occurrence { time_ms, too_late: false }));
        }
        store.client.gate("jobs: schedule").await;
        let (mut result, mut record) = write(&due, true).await;
        if result.is_err() && due.len() > 1 {
            (result, record) = write(&due[..1], true).await;
        }
        // A client has submitted this occurrence's ID itself.
        if result.as_ref().is_err_and(|error| error.is_node_exists()) {
            (result, record) = write(&due[..1], false).await;
        }
        if let Some(MultiResult::Set { stat }) =
            result.as_ref().ok().and_then(|results| results.get(own_operation))
        {
            return Ok(Handled::Advanced(Box::new(record), *stat));
        }
        let is_stale =
            result.as_ref().err().and_then(failed_operation).is_some_and(|index| index <= own_operation);
        Ok(Handled::Failed(match self.outcome(&path, result)? {
            Write::Conflict if is_stale => Write::Conflict,
            _ => Write::Refused,
        }))
    }
}
