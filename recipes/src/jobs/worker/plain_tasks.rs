//! Turns nodes that other programs create in `tasks` into jobs. Their records go into `plain-tasks`, so the task node
//! keeps its data and gains only a `status` child.

use std::collections::BTreeSet;

use futures::FutureExt;
use futures::future::try_join_all;
use zk_client::{Error, EventKind, Mode, Result};

use crate::internal::retry::is_conflict;
use crate::jobs::JobOptions;
use crate::jobs::format::catalog::LISTING_MAX;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::{
    BATCH, Backoff, INBOX, PLAIN_TASKS, Store, TASKS, is_node_error, is_out_of_space, retrying,
};

/// Adopts new tasks as they appear. Several workers may do so at once. Returns only on a permanent error.
pub(crate) async fn adopt(store: &Store, options: JobOptions) -> Result<()> {
    let mut backoff = Backoff::default();
    loop {
        match follow_tasks(store, options).await {
            Err(error) if is_out_of_space(&error) => tracing::warn!(%error, "failed to adopt plain tasks"),
            result => return result,
        }
        backoff.wait().await;
    }
}

async fn follow_tasks(store: &Store, options: JobOptions) -> Result<()> {
    let (dir, prefix) = (store.path(&[TASKS]), store.task(""));
    let mut watch = retrying!(store, store.client.watch(&dir).recursive())?;
    let (mut changed, mut missed_events) = (BTreeSet::new(), true);
    loop {
        if !changed.is_empty() || missed_events {
            store.refresh_acl(ACL_MAX_AGE).await?;
            store.ensure(&[TASKS, INBOX, PLAIN_TASKS]).await?;
        }
        if std::mem::take(&mut missed_events) {
            // Only a listing shows a task at once. A queue that is too large for one has it in its catalog.
            let directory = store.directory_above(LISTING_MAX, false).await?;
            if directory.pages.is_empty() {
                changed.extend(store.list(&[PLAIN_TASKS]).await?);
            }
            changed.extend(directory.unfinished.into_keys());
        }
        let ids: Vec<String> = std::mem::take(&mut changed).into_iter().collect();
        let mut tasks: Vec<_> = store.jobs(&ids).await?.into_iter().zip(ids).collect();
        tasks.retain(|(job, _)| job.as_ref().is_none_or(Job::is_adoptable));
        tasks.sort_by_key(|(job, _)| job.as_ref().map(|job| job.stat.czxid));
        for batch in tasks.chunks(BATCH) {
            try_join_all(batch.iter().map(|(task, id)| replace_record(store, id, task.as_ref(), options)))
                .await?;
        }

        let mut next = Some(watch.next().await);
        while let Some(event) = next {
            let event = event.ok_or(Error::Closed)?;
            match (event.kind, event.path.strip_prefix(&prefix)) {
                (EventKind::Created | EventKind::Deleted, Some(id)) if !id.contains('/') => {
                    changed.insert(id.to_owned());
                }
                (EventKind::Resync, _) => missed_events = true,
                _ => {}
            }
            next = watch.next().now_or_never();
        }
    }
}

/// Deletes the record of an earlier task with this ID, and creates one for `task` if there is one.
async fn replace_record(store: &Store, id: &str, task: Option<&Job>, options: JobOptions) -> Result<()> {
    let (path, task_zxid) = (store.path(&[PLAIN_TASKS, id]), task.map(|task| task.stat.czxid));
    let replace = async {
        let old = store.get(&path).await?;
        // Another worker may have adopted the task since it was read.
        let current_zxid = store.stat(&store.task(id)).await?.map(|stat| stat.czxid);
        let adopted = old.as_ref().and_then(|(data, stat)| {
            Some(Job::new(id.to_owned(), Record::decode(data).ok()?, *stat, JobKind::Plain))
        });
        let adopted_zxid = adopted.as_ref().and_then(|job| job.record.task_zxid);
        if current_zxid != task_zxid || adopted_zxid == task_zxid {
            return Ok(());
        }
        let mut record = Record::new(options);
        record.task_zxid = task_zxid;
        let write = || {
            let mut notice = Notice::of_jobs([id.to_owned()]);
            adopted.iter().for_each(|job| notice.add(job, None));
            let multi = store.notify(store.client.multi(), notice);
            let multi = old.iter().fold(multi, |multi, (_, stat)| multi.delete(&path, Some(stat.version)));
            if task.is_some() { multi.create(&path, record.encode(), Mode::Persistent) } else { multi }
        };
        retrying!(store, write().commit()).map(drop)
    };
    match replace.await {
        Err(error) if is_conflict(&error) || store.is_transient(&error) => Ok(()),
        Err(error) if is_node_error(&error) && !is_out_of_space(&error) => {
            tracing::warn!(task = id, %error, "skipping a plain task");
            Ok(())
        }
        result => result,
    }
}
