//! The client API for a queue's settings.

use std::time::Duration;

use serde::de::DeserializeOwned;
use zk_client::Mode;

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, bad_data};
use crate::jobs::format::json::{from_json, is_default, to_json};
use crate::jobs::format::rules::validate_label;
use crate::jobs::format::version;
use crate::jobs::format::worker::AHEAD_WAIT;
use crate::jobs::store::{INBOX, Node, RETENTION, SETTINGS, SETTINGS_EXT, TASKS, TENANTS, retrying};
use crate::jobs::{
    JobError, JobQueue, QueueSettings, RateLimit, RetentionLimit, TenantLimits, TenantSettings,
};

const MAX_TENANTS_BYTES: usize = 900_000;
/// The nodes that hold the later settings.
const CHILDREN: [&str; 2] = [RETENTION, SETTINGS_EXT];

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

    /// Limits the finished jobs that the queue retains, in place of the [default bound](RetentionLimit).
    ///
    /// A job can be deleted a second after it has finished, so leave room for the results that nobody has read yet.
    pub async fn limit_retention(&self, limit: RetentionLimit) -> Result<()> {
        self.update_settings(|settings| settings.retention = limit).await
    }

    /// Limits the pending and running jobs, or removes the limit. Beyond it, submissions fail with
    /// [`JobError::QueueFull`](crate::jobs::JobError::QueueFull). Handles that submit at the same moment can each exceed it by one transaction.
    /// It applies within a second, and not to schedules or retries.
    pub async fn limit_unfinished(&self, jobs: Option<u64>) -> Result<()> {
        self.update_settings(|settings| settings.max_unfinished = jobs).await
    }

    /// Whether a job that has lost two workers gets a whole one, because it may be what crashes them. Default `true`.
    pub async fn set_isolation(&self, is_enabled: bool) -> Result<()> {
        self.update_settings(|settings| settings.isolation_disabled = !is_enabled).await
    }

    /// Whether the [keys](crate::jobs::NewJob::key) take turns, so that the backlog of one does not delay the others. Default `false`.
    ///
    /// Priorities come first, and the jobs without a key share one turn. [Tenants](crate::jobs::NewJob::tenant) always take turns.
    pub async fn set_fairness(&self, is_fair: bool) -> Result<()> {
        self.update_settings(|settings| settings.fair = is_fair).await
    }

    async fn read_settings(&self) -> Result<Stored> {
        let (store, path) = (self.store.synced(), self.store.path(&[SETTINGS]));
        let paths = CHILDREN.map(|child| store.path(&[SETTINGS, child]));
        let (node, retention, ext) =
            tokio::try_join!(store.get(&path), store.get(&paths[0]), store.get(&paths[1]))?;
        let version_of = |node: &Option<Node>| node.as_ref().map(|(_, stat)| stat.version);
        let (version, child_versions) = (version_of(&node), [&retention, &ext].map(version_of));
        let settings = decode::<QueueSettings>(&path, node)?
            .joined(decode(&paths[0], retention)?, decode(&paths[1], ext)?);
        Ok(Stored { settings, version, child_versions })
    }

    async fn update_settings(&self, update: impl Fn(&mut QueueSettings)) -> Result<()> {
        let (store, path) = (&self.store, self.store.path(&[SETTINGS]));
        loop {
            let Stored { settings: old, version, child_versions } = self.read_settings().await?;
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
            let [(_, old_children), (base, children)] = [old, settings]
                .map(QueueSettings::split)
                .map(|(base, retention, ext)| (base, [to_json(&retention), to_json(&ext)]));
            let write = || {
                let multi = store.client.multi().set(&path, to_json(&base), Some(version));
                (0..CHILDREN.len()).filter(|index| children[*index] != old_children[*index]).fold(
                    multi,
                    |multi, index| {
                        let (child, data) =
                            (store.path(&[SETTINGS, CHILDREN[index]]), children[index].clone());
                        match child_versions[index] {
                            None => multi.create(&child, data, Mode::Persistent),
                            version => multi.set(&child, data, version),
                        }
                    },
                )
            };
            match retrying!(store, write().commit()) {
                Err(error) if is_conflict(&error) => {}
                result => break result.map(|_| store.forget_intake())?,
            }
        }
        self.await_prefetched_jobs().await;
        Ok(())
    }

    /// Jobs that were granted ahead under the old settings start or are given back within this time.
    async fn await_prefetched_jobs(&self) {
        if self
            .workers()
            .await
            .is_ok_and(|workers| workers.iter().any(|worker| worker.running > worker.concurrency))
        {
            tokio::time::sleep(AHEAD_WAIT).await;
        }
    }
}

/// # Tenants
impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Returns the limits of the queue's [tenants](crate::jobs::NewJob::tenant).
    pub async fn tenants(&self) -> Result<TenantSettings> {
        let path = self.store.path(&[SETTINGS, TENANTS]);
        decode(&path, self.store.synced().get(&path).await?)
    }

    /// Changes the limits that each tenant has by default. They hold across all workers and failovers. Once this returns, no job is
    /// assigned under the old ones.
    ///
    /// ```no_run
    /// # async fn example(queue: zk_recipes::jobs::JobQueue<u32, u32>) -> Result<(), zk_recipes::jobs::JobError> {
    /// queue.limit_tenants(|limits| limits.concurrency = Some(5)).await?;
    /// queue.limit_tenant("acme", |limits| limits.weight = Some(3)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn limit_tenants(&self, change: impl Fn(&mut TenantLimits)) -> Result<()> {
        self.update_tenants(None, change).await
    }

    /// Like [`limit_tenants`](JobQueue::limit_tenants), for the exception of one tenant. Setting a limit to `None` restores the
    /// default. All exceptions together may take 900,000 bytes, which is enough for about 10,000.
    pub async fn limit_tenant(&self, tenant: &str, change: impl Fn(&mut TenantLimits)) -> Result<()> {
        validate_label("tenant", tenant).map_err(JobError::InvalidLimits)?;
        self.update_tenants(Some(tenant), change).await
    }

    async fn update_tenants(&self, tenant: Option<&str>, change: impl Fn(&mut TenantLimits)) -> Result<()> {
        let (store, [dir, path]) =
            (&self.store, [&[SETTINGS][..], &[SETTINGS, TENANTS]].map(|node| self.store.path(node)));
        loop {
            let Some((base, stat)) = store.synced().get(&dir).await? else {
                store.ensure(&[TASKS, INBOX, SETTINGS]).await?;
                continue;
            };
            let node = store.get(&path).await?;
            let (exists, old) = (node.is_some(), decode::<TenantSettings>(&path, node)?);
            let mut settings = old.clone();
            let limits = match tenant {
                Some(tenant) => settings.exceptions.entry(tenant.to_owned()).or_default(),
                None => &mut settings.default,
            };
            change(limits);
            limits.validate().map_err(JobError::InvalidLimits)?;
            settings.exceptions.retain(|_, limits| !is_default(limits));
            let data = to_json(&settings);
            if settings == old {
                return Ok(());
            } else if data.len() > MAX_TENANTS_BYTES {
                let reason = format!("the exceptions would exceed the limit of {MAX_TENANTS_BYTES} bytes");
                return Err(JobError::InvalidLimits(reason));
            }
            store.refresh_acl(Duration::ZERO).await?;
            let write = || match store.client.multi().set(&dir, base.clone(), Some(stat.version)) {
                multi if exists => multi.set(&path, data.clone(), None),
                multi => multi.create(&path, data.clone(), Mode::Persistent),
            };
            match retrying!(store, write()) {
                Err(error) if is_conflict(&error) => {}
                result => break result.map(drop)?,
            }
        }
        self.await_prefetched_jobs().await;
        Ok(())
    }
}

/// The settings, and the versions of their nodes if those exist.
struct Stored {
    settings: QueueSettings,
    version: Option<i32>,
    /// Of the [`CHILDREN`].
    child_versions: [Option<i32>; 2],
}

fn decode<T: DeserializeOwned>(path: &str, node: Option<Node>) -> Result<T> {
    let data = node.map(|(data, _)| data).unwrap_or_default();
    version::require_readable(&data).map_err(|error| bad_data(format!("cannot use {path}: {error}")))?;
    from_json(&data).map_err(|error| {
        bad_data(format!("{path} holds invalid queue settings; correct or delete it: {error}"))
    })
}
