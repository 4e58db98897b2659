//! The master's reads.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use zk_client::{Error, Stat};

use super::Driver;
use crate::jobs::QueueSettings;
use crate::jobs::format::catalog::EntryKey;
use crate::jobs::format::json::from_json;
use crate::jobs::format::names::{Name, without_nonce};
use crate::jobs::format::record::Job;
use crate::jobs::format::version;
use crate::jobs::master::engine::messages::{
    Census, Expiring, Input, Read, ScheduleRead, SettingsRead, Source, WorkersRead,
};
use crate::jobs::store::conversion;
use crate::jobs::store::reserve::PIECES;
use crate::jobs::store::schedules::read_schedules;
use crate::jobs::store::{
    ASSIGN, DELETIONS, FINISHED, HINTS, HOLD, INBOX, NEEDED, PLAIN_TASKS, RETENTION, SCHEDULES, SETTINGS,
    SETTINGS_EXT, TASKS, TENANTS, UNFINISHED, Unreadable, WORKERS, is_node_error, is_out_of_space,
    or_default, retrying,
};
use crate::{RecipeError, Result};

impl Driver<'_> {
    pub(super) async fn read(&self, read: Read) -> Result<Input> {
        let store = self.store;
        Ok(match read {
            Read::Catalog => Box::pin(self.read_catalog()).await?,
            Read::Unfinished(numbers) => Input::Unfinished(store.stored_pages(&numbers).await?),
            Read::Settings => Input::Settings(Box::pin(self.read_settings()).await?),
            Read::Schedules => Input::Schedules(Box::pin(self.read_schedules()).await?),
            Read::Workers => Input::Workers(Box::pin(self.read_workers()).await?),
            Read::Inbox { with_census: false } => {
                let (entries, stat) = self.list_inbox().await?;
                Input::Inbox { entries, stat, census: None }
            }
            Read::Inbox { with_census: true } => Box::pin(self.take_census()).await?,
            Read::Jobs(ids) => Box::pin(self.read_jobs(ids)).await?,
            Read::Notices(names) => {
                let notices = store.read_notices(&names).await?;
                Input::Notices(names.into_iter().zip(notices).collect())
            }
            Read::Dependencies(ids) => {
                let mut jobs = store.jobs(&ids).await?;
                let unmeasured = jobs.iter_mut().flatten().filter(|job| job.lacks_size());
                try_join_all(unmeasured.map(|job| store.measure(job)).collect::<Vec<_>>()).await?;
                Input::Dependencies(ids.into_iter().zip(jobs).collect())
            }
            Read::Pages(pages) => {
                let entries = store.entries(&pages, Unreadable::IsMissing).await?;
                Input::Pages(pages.into_iter().zip(entries).collect())
            }
            Read::Expiring(keys) => Box::pin(self.read_expiring(keys)).await?,
            Read::KeyWindows(digests) => Box::pin(self.read_key_windows(digests)).await?,
            Read::Tasks => Input::Tasks(match store.list(&[TASKS]).await {
                Err(Error::ReplyTooLarge { .. }) => None,
                listed => Some(listed?),
            }),
        })
    }

    async fn count_children(&self, dir: &str) -> Result<Option<usize>> {
        Ok(self
            .store
            .stat(&self.store.path(&[dir]))
            .await?
            .map(|stat| stat.num_children.unsigned_abs() as usize))
    }

    async fn count_catalog_nodes(&self) -> Result<usize> {
        let counts = tokio::try_join!(self.count_children(UNFINISHED), self.count_children(FINISHED))?;
        Ok(counts.0.unwrap_or(0) + counts.1.unwrap_or(0))
    }

    async fn read_catalog(&self) -> Result<Input> {
        let store = self.store;
        let finished = async {
            let pages = store.finished_pages().await?;
            let summaries = store.summaries(&pages, Unreadable::IsMissing).await?;
            Ok(pages.into_iter().zip(summaries).collect())
        };
        let unfinished = async { Ok(store.page_numbers(UNFINISHED).await?) };
        let hints = async { Ok(or_default(store.page_numbers(HINTS).await)?) };
        let (unfinished, hints, finished, nodes) =
            tokio::try_join!(unfinished, hints, finished, self.count_catalog_nodes())?;
        Ok(Input::Catalog { unfinished, hints, finished, nodes })
    }

    async fn read_settings(&self) -> Result<SettingsRead> {
        let (store, path) = (self.store, self.store.path(&[SETTINGS]));
        let warn = |error: &dyn std::fmt::Display| tracing::warn!(node = path, %error, "ignoring unusable queue settings");
        // The version comes first. Whoever changes the children later changes it too, which fails the next assignment.
        let read = async {
            store.ensure(&[SETTINGS]).await?;
            let node = retrying!(store, store.client.get(&path).watched())?;
            let [retention, ext, tenants] =
                [RETENTION, SETTINGS_EXT, TENANTS].map(|child| store.path(&[SETTINGS, child]));
            tokio::try_join!(
                store.watch_children(&[SETTINGS]),
                store.json(&retention),
                store.json(&ext),
                store.get(&tenants)
            )
            .map(|children| (node, children))
        };
        let ((data, stat, changed), ((children, _, children_changed), retention, ext, tenants)) =
            match read.await {
                // A refused watch ends the term instead, because the settings that it hides may pause the queue.
                Err(error) if is_node_error(&error) && !is_out_of_space(&error) => {
                    warn(&error);
                    return Ok(SettingsRead {
                        settings: None,
                        tenants: None,
                        version: None,
                        is_held: false,
                        is_too_new: false,
                    });
                }
                read => read?,
            };
        self.watch(Source::Settings, [changed, children_changed]);
        let is_too_new = version::require_readable(&data)
            .inspect_err(|error| tracing::error!(node = path, error, "this master cannot run the queue"))
            .is_err();
        let settings = from_json(&data).inspect_err(|error| warn(error)).ok();
        Ok(SettingsRead {
            settings: settings.map(|settings: QueueSettings| settings.joined(retention, ext)),
            tenants: from_json(&tenants.unwrap_or_default().0).inspect_err(|error| warn(error)).ok(),
            version: Some(stat.version),
            is_held: children.iter().any(|child| without_nonce(child) == HOLD),
            is_too_new,
        })
    }

    async fn read_schedules(&self) -> Result<Option<Vec<ScheduleRead>>> {
        let (store, dir) = (self.store, self.store.path(&[SCHEDULES]));
        let list = async {
            let (_, changed) = retrying!(store, store.client.exists(&dir).watched())?;
            Ok((store.list(&[SCHEDULES]).await?, changed))
        };
        let (names, changed) = match list.await {
            Err(error) if is_node_error(&error) => {
                tracing::warn!(node = dir, %error, "failed to list the schedules");
                return Ok(None);
            }
            listed => listed?,
        };
        self.watch(Source::Schedules, [changed]);
        let reads = read_schedules(store, &names).await?;
        let schedules = names.into_iter().zip(reads).filter_map(|(name, read)| {
            let parsed = read?.and_then(|(record, stat)| Ok((record.schedule.timetable()?, record, stat)));
            let (timetable, record, stat) = parsed
                .inspect_err(|error| tracing::warn!(schedule = name, error, "skipping an unusable schedule"))
                .ok()?;
            Some(ScheduleRead { name, record, stat, timetable })
        });
        Ok(Some(schedules.collect()))
    }

    async fn read_workers(&self) -> Result<WorkersRead> {
        let store = self.store;
        // A worker creates its directory and its registration atomically. A directory that is listed first and has no
        // registration afterwards therefore belongs to a dead worker.
        let (dead, reserve, ()) =
            tokio::join!(store.list(&[ASSIGN]), store.watch_reserve(), store.prefetch_acl());
        let (reserve, refused) = reserve?;
        let (mut dead, (names, _, changed)) = (dead?, store.watch_children(&[WORKERS]).await?);
        self.watch(Source::Workers, refused.into_iter().chain([changed]));
        let reads =
            names.iter().map(async |name| tokio::try_join!(store.worker(name), store.worker_directory(name)));
        let reads = try_join_all(reads.collect::<Vec<_>>()).await?;
        let registered =
            names.into_iter().zip(reads).filter_map(|(name, (record, dir))| Some((name, (record?, dir))));
        let registered: BTreeMap<_, _> = registered.collect();
        dead.retain(|dir| dir.contains('@') && !registered.contains_key(dir));
        let directories = try_join_all(dead.iter().map(|name| store.worker_directory(name))).await?;
        Ok(WorkersRead {
            registered,
            dead: dead.into_iter().zip(directories).collect(),
            is_reserve_released: reserve.is_some_and(|stat| stat.num_children < PIECES as i32),
            refused_submissions: reserve.map_or(0, |stat| stat.version),
        })
    }

    async fn list_inbox(&self) -> Result<(Vec<String>, Stat)> {
        let (store, [fence, inbox]) = (self.store, [DELETIONS, INBOX].map(|node| self.store.path(&[node])));
        // They are repeated together, which keeps their order.
        let (deletions, (entries, stat, changed)) = retrying!(store, async {
            let deletions = async { or_default(store.client.exists(&fence).await) };
            tokio::try_join!(biased; deletions, async { store.client.children(&inbox).watched().await })
        })?;
        *self.deletions.lock() = deletions.map(|stat| stat.version);
        self.watch(Source::Inbox, [changed]);
        self.arrivals.lock().listed(&entries);
        Ok((entries, stat))
    }

    /// The server answers these reads in order. The first count must precede the listing, so it is never repeated alone. Otherwise
    /// the worst outcome of a reconnect is a needless scan.
    async fn take_census(&self) -> Result<Input> {
        let (store, path) = (self.store, self.store.path(&[TASKS]));
        let (before, inbox, after, catalog_nodes, cancellations) = retrying!(store, async {
            let (before, inbox, after, nodes, cancellations) = tokio::join!(
                biased;
                async { store.client.exists(&path).await },
                self.list_inbox(),
                store.stat(&path),
                self.count_catalog_nodes(),
                store.cancellations()
            );
            before.map(|before| (before, inbox, after, nodes, cancellations))
        })?;
        let (before, after) = before.zip(after?).ok_or(RecipeError::NodeDeleted)?;
        let ((entries, stat), catalog_nodes) = (inbox?, catalog_nodes?);
        let [tasks_before, tasks_after] =
            [before, after].map(|stat| stat.num_children.unsigned_abs() as usize);
        let census = Census {
            tasks_before,
            tasks_after,
            tasks_zxid: after.pzxid,
            catalog_nodes,
            cancellations: cancellations?,
        };
        Ok(Input::Inbox { entries, stat, census: Some(census) })
    }

    async fn read_jobs(&self, ids: Vec<Name>) -> Result<Input> {
        let store = self.store;
        let (jobs, ()) = tokio::join!(store.jobs(&ids), store.prefetch_acl());
        let mut jobs = jobs?;
        // They come from an import, or from a client that the conversion could not keep out.
        let outdated: Vec<_> =
            jobs.iter().flatten().filter(|job| job.record.is_outdated()).cloned().collect();
        if !outdated.is_empty() {
            Box::pin(conversion::convert_jobs(store, || self.fenced(), outdated, i64::MAX, false)).await?;
            jobs = store.jobs(&ids).await?;
        }
        if jobs.iter().flatten().any(|job| job.record.awaits.is_some()) {
            Box::pin(store.note_wakeups(&mut jobs)).await?;
        }
        let has_plain_tasks = jobs.iter().flatten().any(Job::is_adoptable)
            && or_default(store.stat(&store.path(&[PLAIN_TASKS])).await)?.is_some();
        let unmeasured = jobs.iter_mut().flatten().filter(|job| job.lacks_size());
        try_join_all(unmeasured.map(|job| store.measure(job)).collect::<Vec<_>>()).await?;
        Ok(Input::Jobs { jobs: ids.into_iter().zip(jobs).collect(), has_plain_tasks })
    }

    async fn read_expiring(&self, keys: Vec<EntryKey>) -> Result<Input> {
        let store = self.store;
        let ids: Vec<_> = keys.iter().map(|key| key.id.clone()).collect();
        let marks: Vec<_> = ids.iter().map(|id| store.path(&[TASKS, id, NEEDED])).collect();
        let (jobs, marks) =
            tokio::try_join!(store.jobs(&ids), store.get_many(&marks, Unreadable::IsMissing))?;
        let jobs = jobs
            .into_iter()
            .zip(marks)
            .map(|(job, mark)| Some(Expiring { job: job?, needed: mark.map(|(_, stat)| stat.version) }));
        Ok(Input::Expiring(keys.into_iter().zip(jobs).collect()))
    }
}
