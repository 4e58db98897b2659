//! The client API for a queue's settings.

use std::time::Duration;

use serde::de::DeserializeOwned;
use zk_client::Mode;

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, bad_data};
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::version;
use crate::jobs::store::{INBOX, Node, RETENTION, SETTINGS, TASKS, retrying};
use crate::jobs::{JobQueue, QueueSettings, RateLimit, RetentionLimit};

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Returns the queue's pause flag and limits.
    pub async fn settings(&self) -> Result<QueueSettings> {
        Ok(self.read_settings().await?.settings)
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

    /// Limits the finished jobs that the queue retains. The default value removes the limit. Masters before 0.1.3 ignore it.
    ///
    /// A job can be deleted a second after it has finished, so leave room for the results that nobody has read yet.
    pub async fn limit_retention(&self, limit: RetentionLimit) -> Result<()> {
        self.update_settings(|settings| settings.retention = limit).await
    }

    async fn read_settings(&self) -> Result<Stored> {
        let (store, paths) =
            (self.store.synced(), [self.store.path(&[SETTINGS]), self.store.path(&[SETTINGS, RETENTION])]);
        let (node, retention) = tokio::try_join!(store.get(&paths[0]), store.get(&paths[1]))?;
        let [version, retention_version] =
            [&node, &retention].map(|node| node.as_ref().map(|(_, stat)| stat.version));
        let settings = QueueSettings { retention: decode(&paths[1], retention)?, ..decode(&paths[0], node)? };
        Ok(Stored { settings, version, retention_version })
    }

    async fn update_settings(&self, update: impl Fn(&mut QueueSettings)) -> Result<()> {
        let (store, path) = (&self.store, self.store.path(&[SETTINGS]));
        loop {
            let Stored { settings: old, version, retention_version } = self.read_settings().await?;
            let Some(version) = version else {
                store.ensure(&[TASKS, INBOX, SETTINGS]).await?;
                continue;
            };
            let mut settings = old;
            update(&mut settings);
            if settings == old {
                return Ok(());
            }
            store.refresh_acl(Duration::ZERO).await?;
            let (child, retention) = (store.path(&[SETTINGS, RETENTION]), to_json(&settings.retention));
            let write = || {
                let others = QueueSettings { retention: RetentionLimit::default(), ..settings };
                let multi = store.client.multi().set(&path, to_json(&others), Some(version));
                match retention_version {
                    _ if settings.retention == old.retention => multi,
                    Some(_) => multi.set(&child, retention.clone(), retention_version),
                    None => multi.create(&child, retention.clone(), Mode::Persistent),
                }
            };
            match retrying!(store, write().commit()) {
                Err(error) if is_conflict(&error) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}

/// The settings, and the versions of their nodes if those exist.
struct Stored {
    settings: QueueSettings,
    version: Option<i32>,
    retention_version: Option<i32>,
}

fn decode<T: DeserializeOwned>(path: &str, node: Option<Node>) -> Result<T> {
    let data = node.map(|(data, _)| data).unwrap_or_default();
    version::require_readable(&data).map_err(|error| bad_data(format!("cannot use {path}: {error}")))?;
    from_json(&data).map_err(|error| {
        bad_data(format!("{path} holds invalid queue settings; correct or delete it: {error}"))
    })
}
