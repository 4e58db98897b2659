//! The client API for a queue's settings.

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, bad_data};
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::store::{INBOX, SETTINGS, TASKS, retrying};
use crate::jobs::{JobQueue, QueueSettings, RateLimit};

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Returns the queue's pause flag and limits.
    pub async fn settings(&self) -> Result<QueueSettings> {
        Ok(self.read_settings().await?.0)
    }

    /// Pauses the queue: once this returns, no job is assigned until [`resume`](JobQueue::resume). Jobs that are
    /// already assigned run to their end, and submissions are still accepted. Schedules miss their occurrences.
    pub async fn pause(&self) -> Result<()> {
        self.update_settings(|settings| settings.paused = true).await
    }

    /// Resumes a paused queue.
    pub async fn resume(&self) -> Result<()> {
        self.update_settings(|settings| settings.paused = false).await
    }

    /// Limits the number of jobs that are assigned at once across all workers, or removes the limit.
    pub async fn limit_concurrency(&self, jobs: Option<usize>) -> Result<()> {
        self.update_settings(|settings| settings.concurrency = jobs).await
    }

    /// Limits the rate at which attempts are assigned across all workers, or removes the limit. Retries count too.
    /// The limit holds across master failovers.
    pub async fn limit_rate(&self, rate: Option<RateLimit>) -> Result<()> {
        self.update_settings(|settings| settings.rate = rate).await
    }

    async fn read_settings(&self) -> Result<(QueueSettings, Option<i32>)> {
        let path = self.store.path(&[SETTINGS]);
        let Some((data, stat)) = self.store.synced().get(&path).await? else { return Ok(Default::default()) };
        let settings = from_json(&data).map_err(|error| {
            bad_data(format!("{path} holds invalid queue settings; correct or delete it: {error}"))
        })?;
        Ok((settings, Some(stat.version)))
    }

    async fn update_settings(&self, update: impl Fn(&mut QueueSettings)) -> Result<()> {
        let (store, path) = (&self.store, self.store.path(&[SETTINGS]));
        loop {
            let (old, version) = self.read_settings().await?;
            let Some(version) = version else {
                store.ensure(&[TASKS, INBOX, SETTINGS]).await?;
                continue;
            };
            let mut settings = old;
            update(&mut settings);
            if settings == old {
                return Ok(());
            }
            match retrying!(store, store.client.set(&path, to_json(&settings)).version(version)) {
                Err(error) if is_conflict(&error) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}
