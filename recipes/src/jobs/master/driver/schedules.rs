//! Submits the occurrences of recurring jobs. One transaction creates the jobs and advances their schedule, so no
//! failover repeats or loses an occurrence.

use zk_client::{MultiResult, Stat};

use super::Driver;
use crate::Result;
use crate::jobs::format::json::to_json;
use crate::jobs::format::schedule::{Occurrence, ScheduleRecord};
use crate::jobs::master::engine::messages::{DueSchedule, Outcome, ScheduleAction};
use crate::jobs::store::identity::Identity;
use crate::jobs::store::schedules::read_input;
use crate::jobs::store::submission::Plan;
use crate::jobs::store::{JobInput, SCHEDULES, failed_operation, is_node_error, retrying};

/// The size up to which missed occurrences share a transaction.
const CATCH_UP_BYTES: usize = 256 << 10;

/// The schedule's new record, or why it has not advanced.
type Advanced = std::result::Result<(Box<ScheduleRecord>, Stat), Outcome>;

impl Driver<'_> {
    pub(super) async fn advance(&self, due: &DueSchedule, settings: Option<i32>) -> Result<Advanced> {
        let (store, name) = (self.store, &due.name);
        let handled =
            |last: &Occurrence| ScheduleRecord { handled_ms: Some(last.time_ms), ..due.record.clone() };
        let write = async |record: ScheduleRecord, jobs: Option<(&Plan<'_>, &[Occurrence])>| {
            let multi = || {
                let multi = self.under(&Identity::default(), settings).set(
                    &store.path(&[SCHEDULES, name]),
                    to_json(&record),
                    Some(due.version),
                );
                let Some((plan, occurrences)) = jobs else { return multi };
                occurrences.iter().fold(multi, |multi, occurrence| {
                    plan.creating(store, multi, &occurrence.job_id(name), false)
                })
            };
            (retrying!(store, multi()), record)
        };
        let (result, record) = match &due.action {
            ScheduleAction::Rewind => write(due.record.clone(), None).await,
            ScheduleAction::Skip(occurrence) => write(handled(occurrence), None).await,
            ScheduleAction::Submit { occurrences } => {
                let Some(input) = self.read_schedule_input(due).await? else {
                    return Ok(Err(Outcome::Refused));
                };
                let final_input = due.record.schedule.final_input(&input);
                let plan = due.record.plan(name, &input, final_input.as_ref());
                let submitted = |last: &Occurrence| ScheduleRecord {
                    last_job: plan.ids(&last.job_id(name)).pop(),
                    ..handled(last)
                };
                let fitting = CATCH_UP_BYTES / plan.size(store, &occurrences[0].job_id(name)).max(1);
                let (first, count) = (&occurrences[0], fitting.clamp(1, occurrences.len()));
                store.client.gate("jobs: schedule").await;
                let mut written =
                    write(submitted(&occurrences[count - 1]), Some((&plan, &occurrences[..count]))).await;
                if written.0.is_err() && count > 1 {
                    written = write(submitted(first), Some((&plan, &occurrences[..1]))).await;
                }
                // A client has submitted this occurrence's ID itself.
                if written.0.as_ref().is_err_and(|error| error.is_node_exists()) {
                    written = write(submitted(first), None).await;
                }
                written
            }
        };
        let own_operation = self.under(&Identity::default(), settings).len();
        if let Some(MultiResult::Set { stat }) =
            result.as_ref().ok().and_then(|results| results.get(own_operation))
        {
            return Ok(Ok((Box::new(record), *stat)));
        }
        let is_stale =
            result.as_ref().err().and_then(failed_operation).is_some_and(|index| index <= own_operation);
        Ok(Err(match self.outcome(&store.path(&[SCHEDULES, name]), result)? {
            Outcome::Conflict if is_stale => Outcome::Conflict,
            _ => Outcome::Refused,
        }))
    }

    async fn read_schedule_input(
        &self,
        DueSchedule { name, record, .. }: &DueSchedule,
    ) -> Result<Option<JobInput>> {
        let input = match read_input(self.store, name).await {
            Ok(Some(input)) => record
                .check_fan_out(self.store, name, &input)
                .map(|()| input)
                .map_err(|error| error.to_string()),
            Ok(None) => Err("it has no payload node".to_owned()),
            Err(error) if is_node_error(&error) => Err(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        Ok(input
            .inspect_err(|error| {
                tracing::warn!(schedule = name, error, "failed to prepare the jobs of a schedule")
            })
            .ok())
    }
}
