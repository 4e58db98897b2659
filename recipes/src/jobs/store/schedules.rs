//! Reads a schedule's nodes and plans its jobs, for clients and for the master.

use futures::future::join_all;
use zk_client::Stat;

use super::submission::{MAX_PLAN_BYTES, Plan};
use crate::jobs::error::{JobError, Result, validate_name};
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::rules::Rules;
use crate::jobs::format::schedule::{
    InlinePayload, MAX_SCHEDULE_NAME_BYTES, Occurrence, OverlapPolicy, Schedule, ScheduleRecord,
};
use crate::jobs::format::version;
use crate::jobs::store::{
    CONTEXT, JobInput, Node, PAYLOAD, READS_PER_REQUEST, SCHEDULES, Store, is_node_error,
};

/// A schedule's record, or why it cannot be used.
pub type ScheduleRead = Result<(ScheduleRecord, Stat), String>;

pub async fn read_schedule(store: &Store, name: &str) -> zk_client::Result<Option<ScheduleRead>> {
    Ok(read_schedules(store, &[name.to_owned()]).await?.pop().flatten())
}

pub async fn read_schedules(store: &Store, names: &[String]) -> zk_client::Result<Vec<Option<ScheduleRead>>> {
    let paths: Vec<_> = names.iter().map(|name| store.path(&[SCHEDULES, name])).collect();
    let reads = join_all(paths.chunks(READS_PER_REQUEST).map(|paths| store.get_all(paths))).await;
    let decode = |(read, name): (zk_client::Result<Option<Node>>, &String)| match read {
        Ok(node) => Ok(node.map(|(data, stat)| {
            validate_schedule_name(name).map_err(|error| error.to_string())?;
            version::require_readable(&data)?;
            Ok((from_json(&data).map_err(|error| format!("invalid schedule record: {error}"))?, stat))
        })),
        Err(error) if is_node_error(&error) => Ok(Some(Err(error.to_string()))),
        Err(error) => Err(error),
    };
    reads.into_iter().flatten().zip(names).map(decode).collect()
}

/// Reads the payload and context of a schedule's jobs.
pub async fn read_input(store: &Store, name: &str) -> zk_client::Result<Option<JobInput>> {
    let [payload, context] = [PAYLOAD, CONTEXT].map(|child| store.path(&[SCHEDULES, name, child]));
    let (payload, context) = tokio::try_join!(store.get(&payload), store.get(&context))?;
    Ok(payload.map(|(payload, _)| JobInput { payload, context: context.map(|(data, _)| data) }))
}

pub fn validate_schedule_name(name: &str) -> Result<()> {
    validate_name(name)?;
    if name.len() > MAX_SCHEDULE_NAME_BYTES {
        return Err(JobError::InvalidSchedule(format!("its name exceeds {MAX_SCHEDULE_NAME_BYTES} bytes")));
    }
    Ok(())
}

impl Schedule {
    /// The input of the final job, given that of the shards.
    pub(crate) fn final_input(&self, input: &JobInput) -> Option<JobInput> {
        let payload = match self.final_payload.clone()? {
            InlinePayload::Text(text) => text.into(),
            InlinePayload::Binary(bytes) => bytes.into(),
        };
        Some(JobInput { payload, context: input.context.clone() })
    }
}

impl ScheduleRecord {
    /// The jobs of one occurrence. Where overlap is forbidden, they share a key, so that a job
    /// that an operator retries does not overlap either. A key would make shards run one by one.
    pub fn plan<'a>(&self, name: &str, input: &'a JobInput, final_input: Option<&'a JobInput>) -> Plan<'a> {
        let (shards, overlap) = (self.schedule.shards, self.schedule.overlap);
        let key = (shards.is_none() && overlap != OverlapPolicy::Allow).then(|| format!("schedule/{name}"));
        let Schedule { shard_condition, start_within_ms, .. } = self.schedule;
        let rules = Rules { key, shard_condition, start_within_ms, ..Rules::of_kind(&self.kind) };
        Plan { options: self.options, rules, input, shards, final_input }
    }

    /// Fails if the fan-out of an occurrence cannot be submitted.
    pub fn check_fan_out(&self, store: &Store, name: &str, input: &JobInput) -> Result<(), JobError> {
        let final_input = self.schedule.final_input(input);
        let plan = self.plan(name, input, final_input.as_ref());
        let id = Occurrence { time_ms: 0, too_late: false }.job_id(name);
        plan.validate(&id)?;
        let Some(count) = plan.shards else { return Ok(()) };
        match plan.size(store, &id) + to_json(self).len() {
            size @ MAX_PLAN_BYTES.. => Err(JobError::InvalidRules(format!(
                "{count} shards take at least {size} bytes, but a fan-out is limited to {MAX_PLAN_BYTES}; use fewer shards or a smaller payload"
            ))),
            _ => Ok(()),
        }
    }
}
