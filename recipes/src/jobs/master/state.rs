//! What one master leaves for the next, and the master's reading of the server's clock.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use zk_client::MultiResult;

use super::Term;
use super::clock::ServerClock;
use crate::Result;
use crate::jobs::JobState;
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::rate::RateLog;
use crate::jobs::format::record::{FORMAT, Job};
use crate::jobs::store::{MASTER_STATE, retrying};

/// Interval at which the master reads the server's clock, and tries the jobs that it has skipped again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at the start of a term, and while the clock is in doubt.
pub(super) const SHORT_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The data of `master-ext/state`. A master of an earlier release writes only the rate log.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::jobs) struct SavedState {
    #[serde(flatten)]
    pub rate_log: RateLog,
    pub format: u32,
    time_ms: Option<i64>,
    jumped_ms: Option<i64>,
}

impl Term {
    pub(super) async fn read_state(&mut self) {
        let Ok(Some((data, stat))) = self.store.get(&self.store.path(&[MASTER_STATE])).await else { return };
        let saved: SavedState = from_json(&data).unwrap_or_default();
        let previous_ms = saved.time_ms.unwrap_or(stat.mtime);
        let host_ms = || Timestamp::now().as_millisecond();
        self.clock = ServerClock::elected(self.elected_ms, previous_ms, saved.jumped_ms, host_ms);
        if self.clock.is_inherited {
            self.warn_of_jump(self.elected_ms);
            self.elected_ms = previous_ms;
        }
        self.rate_log = saved.rate_log;
        self.rate_log.shift(self.elected_ms.saturating_sub(previous_ms).min(0));
        self.rate_log.settle(self.elected_ms);
    }

    /// Saves the state, and sets the clock from the write's timestamp.
    pub(super) async fn write_state(&mut self) -> Result<()> {
        let (store, path) = (&self.store, self.store.path(&[MASTER_STATE]));
        let (time_ms, jumped_ms) = (Some(self.clock.now_ms()), self.clock.jumped_ms);
        let data =
            to_json(&SavedState { rate_log: self.rate_log.clone(), format: FORMAT, time_ms, jumped_ms });
        let write = async || retrying!(store, self.fenced().set(&path, data.clone(), None));
        let result = match write().await {
            Err(error) if error.is_no_node() && !self.is_fenced_off(&error) => {
                match store.ensure(&[MASTER_STATE]).await {
                    Ok(()) => write().await,
                    Err(error) => Err(error),
                }
            }
            result => result,
        };
        if let Ok([.., MultiResult::Set { stat }]) = result.as_deref() {
            self.observe_clock(stat.mtime);
        }
        self.outcome(&path, result).map(drop)
    }

    pub(super) fn observe_clock(&mut self, time_ms: i64) {
        let before = self.clock;
        let step_ms = self.clock.observe(time_ms);
        if self.clock.jumped_ms.is_some() && before.jumped_ms.is_none() {
            self.warn_of_jump(time_ms);
        }
        if step_ms != 0 {
            tracing::warn!(queue = self.store.name(), step_ms, "following a step of the server's clock");
            self.elected_ms = self.elected_ms.saturating_add(step_ms);
            // An inherited estimate catches up with time that has really passed.
            if !before.is_inherited {
                self.rate_log.shift(step_ms);
            }
            self.must_reset_timers = true;
        }
        if step_ms != 0 || self.clock.jumped_ms.is_some() {
            self.next_refresh = self.next_refresh.min(Instant::now() + SHORT_REFRESH_INTERVAL);
        }
    }

    fn warn_of_jump(&self, time_ms: i64) {
        tracing::warn!(
            queue = self.store.name(),
            step_ms = time_ms.saturating_sub(self.clock.now_ms()),
            "the server's clock has jumped ahead; delays, schedules and retention ignore that until it has lasted a minute"
        );
    }

    /// Follows the server's clock, and rereads what may have been repaired by hand.
    pub(super) async fn refresh(&mut self) -> Result<()> {
        self.next_refresh =
            Instant::now() + self.started.elapsed().clamp(SHORT_REFRESH_INTERVAL, REFRESH_INTERVAL);
        self.write_state().await?;
        self.reset_timers(|job| job.record.state == JobState::Pending && job.start_ms().is_some());
        self.load(&self.skipped.iter().cloned().collect::<Vec<_>>()).await?;
        self.watches.schedules = None;
        Ok(())
    }

    pub(super) fn reset_timers(&mut self, is_affected: impl Fn(&Job) -> bool) {
        let jobs = self.index.jobs().filter(|job| is_affected(job));
        for (id, due) in jobs.map(|job| (job.id.clone(), self.due(job))).collect::<Vec<_>>() {
            self.index.set_due(&id, due);
        }
    }
}
