//! The client API for schedules.

use std::time::Duration;

use zk_client::{Multi, Stat};

use super::definition::{Declaration, remove};
use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::json::to_json;
use crate::jobs::format::names::without_nonce;
use crate::jobs::format::record::Job;
use crate::jobs::format::schedule::{
    InlinePayload, MAX_FINAL_PAYLOAD_BYTES, OverlapPolicy, Schedule, ScheduleRecord, ScheduleStatus,
    occurrence_of, schedule_of,
};
use crate::jobs::store::schedules::{
    ScheduleRead, read_input, read_schedule, read_schedules, validate_schedule_name,
};
use crate::jobs::store::{INBOX, SCHEDULES, Store, TASKS, retrying};
use crate::jobs::{JobError, JobQueue};

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Creates or replaces a recurring job. For each occurrence, the master submits `payload` with this handle's
    /// [kind](JobQueue::kind), [options](JobQueue::options) and [context](JobQueue::with_context) under the ID `<name>-<UTC time>`, such as
    /// `report-20270101T023000Z`.
    ///
    /// Every instance of an application may call this at startup: repeating it neither duplicates nor loses an
    /// occurrence. If the expression or time zone changes, the new timetable starts now.
    pub async fn schedule(&self, name: &str, schedule: &Schedule, payload: &P) -> Result<()> {
        self.declaration(name, schedule, payload)?.write(&self.store, None).await
    }

    pub(crate) fn declaration(&self, name: &str, schedule: &Schedule, payload: &P) -> Result<Declaration> {
        validate_schedule_name(name)?;
        let (name, input) = (name.to_owned(), self.encode(name, payload)?);
        let record =
            ScheduleRecord { kind: self.kind.clone(), ..ScheduleRecord::new(schedule, self.options, None) };
        record.check_fan_out(&self.store, &name, &input)?;
        Ok(Declaration { name, schedule: schedule.clone(), record, input })
    }

    /// Removes a recurring job, and returns whether it existed. Jobs that it has submitted are not affected.
    pub async fn unschedule(&self, name: &str) -> Result<bool> {
        validate_schedule_name(name)?;
        remove(&self.store, name, None).await
    }

    /// Lists the recurring jobs by name.
    pub async fn schedules(&self) -> Result<Vec<ScheduleStatus>> {
        let mut names = self.store.synced().list(&[SCHEDULES]).await?;
        names.sort_unstable();
        let reads = read_schedules(&self.store, &names).await?;
        let found = names.iter().zip(reads).filter_map(|(name, read)| Some((name, read?)));
        let status = |(name, read): (&String, ScheduleRead)| {
            ScheduleRecord::status(name, read.map(|(record, stat)| (record, stat.mtime)))
        };
        Ok(found.map(status).collect())
    }

    /// Like [`schedule`](Self::schedule), for a schedule with [shards](Schedule::shards). Each occurrence also has a
    /// [final job](crate::jobs::NewJob::final_job), whose encoded payload is limited to 1,024 bytes.
    pub async fn schedule_with_final_job(
        &self,
        name: &str,
        schedule: &Schedule,
        payload: &P,
        final_payload: &P,
    ) -> Result<()> {
        let data = Vec::from(self.encode(name, final_payload)?.payload);
        if data.len() > MAX_FINAL_PAYLOAD_BYTES {
            let reason =
                format!("the final job's payload exceeds the limit of {MAX_FINAL_PAYLOAD_BYTES} bytes");
            return Err(JobError::InvalidRules(reason));
        }
        let inline = String::from_utf8(data)
            .map_or_else(|error| InlinePayload::Binary(error.into_bytes()), InlinePayload::Text);
        let mut schedule = schedule.clone();
        schedule.final_payload = Some(inline);
        self.schedule(name, &schedule, payload).await
    }

    /// Submits a schedule's job now, as `<name>-now-<nonce>`, even if the schedule is suspended. Its timetable does not
    /// change. Returns the IDs to wait for: the job, the final job, or else the shards.
    ///
    /// Unless the schedule allows overlap, this fails with [`JobError::ScheduleBusy`] while one of its jobs is unfinished
    /// or still stopping, and later occurrences treat this job like any other of the schedule.
    pub async fn run_schedule_now(&self, name: &str) -> Result<Vec<String>> {
        let store = &self.store;
        let id = store
            .with_nonce(name)
            .rsplit_once('@')
            .map(|(_, nonce)| format!("{name}-now-{nonce}"))
            .unwrap_or_default();
        loop {
            let read = read_record(store, name).await?;
            let (mut record, stat) = read.ok_or_else(|| JobError::ScheduleNotFound(name.to_owned()))?;
            if record.schedule.overlap != OverlapPolicy::Allow {
                require_idle(store, name, &id).await?;
            }
            let input = read_input(store, name).await?;
            let input =
                input.ok_or_else(|| JobError::InvalidSchedule(format!("{name:?} has no payload node")))?;
            record.check_fan_out(store, name, &input)?;
            let final_input = record.schedule.final_input(&input);
            let plan = record.plan(name, &input, final_input.as_ref());
            let ids = if final_input.is_some() { vec![id.clone()] } else { plan.ids(&id) };
            record.last_job = ids.last().cloned();
            store.refresh_acl(Duration::ZERO).await?;
            store.ensure(&[TASKS, INBOX]).await?;
            store.client.gate("jobs: run schedule").await;
            match retrying!(
                store,
                plan.creating(store, updating(store, store.client.multi(), name, &record, stat), &id, false)
            ) {
                Err(error) if is_conflict(&error) => {}
                result => return Ok(result.map(|_| ids)?),
            }
            // The conflict may be with this transaction itself, if its reply was lost.
            let is_last =
                read_record(store, name).await?.is_some_and(|(now, _)| now.last_job == record.last_job);
            if is_last || store.stat(&store.task(&ids[0])).await?.is_some() {
                return Ok(ids);
            }
        }
    }

    /// Suspends a schedule: once this returns, it submits nothing until [`resume_schedule`](Self::resume_schedule), even
    /// if it is registered again. Jobs that it has submitted are not affected. Returns whether it exists.
    pub async fn suspend_schedule(&self, name: &str) -> Result<bool> {
        self.set_suspended(name, true).await
    }

    /// Resumes a suspended schedule. Its [`MissedPolicy`](crate::jobs::MissedPolicy) applies to the occurrences in between.
    /// Returns whether it exists.
    pub async fn resume_schedule(&self, name: &str) -> Result<bool> {
        self.set_suspended(name, false).await
    }

    async fn set_suspended(&self, name: &str, suspended: bool) -> Result<bool> {
        let store = &self.store;
        while let Some((record, stat)) = read_record(store, name).await? {
            if record.suspended == suspended {
                return Ok(true);
            }
            let record = ScheduleRecord { suspended, ..record };
            match retrying!(store, updating(store, store.client.multi(), name, &record, stat)) {
                Err(error) if is_conflict(&error) => {}
                result => return Ok(result.map(|_| true)?),
            }
        }
        Ok(false)
    }
}

/// Fails if a job of the schedule outside `occurrence` is unfinished, or was cancelled and is still stopping.
async fn require_idle(store: &Store, name: &str, occurrence: &str) -> Result<()> {
    let is_other = |id: &str| schedule_of(id) == Some(name) && occurrence_of(id) != occurrence;
    let unfinished = store.unfinished_jobs(is_other).await?.into_iter().min_by_key(Job::sequence);
    let stopping = store.cancelled_attempts().await?;
    let stopping = stopping.iter().map(|(node, _)| without_nonce(node)).find(|id| is_other(id));
    match unfinished.map(|job| job.id.into()).or(stopping.map(str::to_owned)) {
        Some(job) => Err(JobError::ScheduleBusy { name: name.to_owned(), job }),
        None => Ok(()),
    }
}

/// The occurrence of a job that belongs to a schedule's fan-out. One [turn](schedule_turn) serves all its jobs.
pub(super) fn turn_group(job: &Job) -> Option<&str> {
    let rules = job.record.rules();
    let is_fan_out = rules.shard.is_some() || rules.after_shards.is_some();
    (is_fan_out && schedule_of(&job.id).is_some()).then(|| occurrence_of(&job.id))
}

/// What a retry of `job` must commit, if it belongs to a fan-out of a schedule that forbids overlap. Such jobs have
/// no key to keep them apart. Instead, only the occurrence of the schedule's last job may be unfinished.
pub(super) async fn schedule_turn(store: &Store, job: &Job) -> Result<Option<Turn>> {
    let Some((name, occurrence)) = schedule_of(&job.id).zip(turn_group(job)) else { return Ok(None) };
    let (mut record, read) = match read_record(store, name).await {
        Ok(Some(read)) if read.0.schedule.overlap != OverlapPolicy::Allow => read,
        Err(error @ JobError::Recipe(_)) => return Err(error),
        _ => return Ok(None),
    };
    let last = record.last_job.replace(job.id.to_string()).unwrap_or_default();
    let is_active =
        !last.is_empty() && store.job(&last).await?.is_some_and(|last| !last.record.state.is_finished());
    match (occurrence_of(&last) == occurrence, is_active) {
        (true, _) => {}
        (false, true) => return Err(JobError::ScheduleBusy { name: name.to_owned(), job: last }),
        (false, false) => require_idle(store, name, occurrence).await?,
    }
    Ok(Some(Turn { name: name.to_owned(), read, record: (!is_active).then_some(record) }))
}

/// Permission to requeue a job of a schedule, until its record changes.
pub(crate) struct Turn {
    name: String,
    read: Stat,
    /// `None` if the job's occurrence is active already. Otherwise this write stops any other from starting meanwhile.
    record: Option<ScheduleRecord>,
}

impl Turn {
    pub fn taking<'a>(&self, store: &Store, multi: Multi<'a>) -> Multi<'a> {
        match &self.record {
            Some(record) => updating(store, multi, &self.name, record, self.read),
            None => multi.check(&store.path(&[SCHEDULES, &self.name]), Some(self.read.version)),
        }
    }
}

/// Reads a record so that writing it back loses no occurrence.
async fn read_record(store: &Store, name: &str) -> Result<Option<(ScheduleRecord, Stat)>> {
    validate_name(name)?;
    let read = read_schedule(&store.synced(), name).await?.transpose().map_err(JobError::InvalidSchedule)?;
    Ok(read.map(|(record, stat)| (record.handled_by(stat.mtime), stat)))
}

/// Adds the replacement of the record that was read, and notifies the master.
fn updating<'a>(
    store: &Store,
    multi: Multi<'a>,
    name: &str,
    record: &ScheduleRecord,
    read: Stat,
) -> Multi<'a> {
    let multi = multi.set(&store.path(&[SCHEDULES]), "", None);
    multi.set(&store.path(&[SCHEDULES, name]), to_json(record), Some(read.version))
}
