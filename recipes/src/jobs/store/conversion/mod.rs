//! Converts a queue of a release up to 0.1.4. Nothing outside this module knows that format.
//!
//! Those releases elect their master at `master`, and notify it in `inbox`. A conversion has these steps, each of which can be
//! repeated after a crash:
//!
//! 1. Once no old worker or master is left, a persistent `master` blocks the old election.
//! 2. `inbox` is closed, so that old clients fail.
//! 3. Each job is rewritten in place, which keeps its order and its start time. In a queue that is too large to list, an entry puts it into the new catalog.
//! 4. The master's own nodes move from `master-ext`, and `master` says that the queue is converted.
//!
//! A new queue takes the same steps, so that it keeps old processes out too.

pub(crate) mod beside;
mod record;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use percent_encoding::percent_decode_str;
use tokio::time::sleep;
use zk_client::{Acl, CreateOp, Error, Mode, Multi, Perms, Result, Stat};

#[cfg(feature = "fuzzing")]
pub(crate) use self::record::decode;
pub(crate) use self::record::read_job;
use crate::internal::retry::is_conflict;
use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::{LISTING_MAX, UnfinishedPage, decode_entries};
use crate::jobs::format::json::{from_json, object_without_nulls};
use crate::jobs::format::master_state::MasterState;
use crate::jobs::format::names::{name_of, without_nonce};
use crate::jobs::format::node::INLINE_BYTES_MAX;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{INLINE_BYTES, Job, JobKind, Record};
use crate::jobs::format::version::FORMAT;
use crate::jobs::store::grants::format_of_worker;
use crate::jobs::store::reserve::PIECES_FOR_JOBS;
use crate::jobs::store::{
    ACTIVITY, BATCH, Backoff, ENTRIES, KEY_WINDOWS, MASTER_STATE, Store, TASKS, Unreadable, WORKERS,
    is_node_error, is_out_of_space, or_default, retrying,
};
use crate::jobs::{Checkpoint, JobState};

const OLD_MASTER: &str = "master";
const OLD_EXT: &str = "master-ext";
const OLD_INBOX: &str = "inbox";

/// The data of `master`. The second is no longer than the first, so that it needs no room.
const CONVERTING: &str = "Keep this node: this queue is being converted, and 0.1.4 must not run it.";
const CONVERTED: &str = "Keep this node: this queue has job format 8, which 0.1.4 cannot run.";

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The tries to replace an `inbox` that keeps getting entries.
const REPLACEMENTS: usize = 100;
/// Jobs per transaction. Each can have a record of 32 KiB.
const JOBS_PER_WRITE: usize = 25;

/// Waits until no old worker or master runs, and then blocks their election.
pub(crate) async fn exclude_old_masters(store: &Store) -> Result<()> {
    let (path, mut reported) = (store.path(&[OLD_MASTER]), None);
    loop {
        let obstacle = match store.stat(&path).await? {
            Some(stat) if stat.ephemeral_owner == 0 => return Ok(()),
            master => old_worker(store).await?.or(master.map(|_| OLD_MASTER.to_owned())),
        };
        let Some(process) = obstacle else {
            match retrying!(store, store.client.create(&path, CONVERTING)) {
                Err(error) if !error.is_node_exists() => return Err(error),
                _ => continue,
            }
        };
        if reported.replace(process.clone()).as_ref() != Some(&process) {
            tracing::warn!(
                queue = store.name(),
                process,
                "waiting to convert the queue until the workers and masters of the earlier release have stopped; jobs that this \
                 release submits wait too"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn old_worker(store: &Store) -> Result<Option<String>> {
    let names = store.list(&[WORKERS]).await?;
    let paths: Vec<_> = names.iter().map(|name| store.path(&[WORKERS, name])).collect();
    let mut workers = store.get_many(&paths, Unreadable::IsMissing).await?.into_iter().zip(names);
    let is_old = |(data, stat): &(Bytes, Stat)| {
        stat.ephemeral_owner != 0 && format_of_worker(data).is_some_and(|format| format < FORMAT)
    };
    Ok(workers.find(|(node, _)| node.as_ref().is_some_and(is_old)).map(|(_, name)| name))
}

/// Converts the queue unless that has been done, and returns the stat of the last write that this took. `fenced` starts a transaction of
/// the elected master.
pub(crate) async fn convert_queue<'a>(store: &'a Store, fenced: impl Fn() -> Multi<'a>) -> Result<Stat> {
    let marker = store.path(&[OLD_MASTER]);
    let ((data, stat), inbox) =
        tokio::try_join!(async { retrying!(store, store.client.get(&marker)) }, close_inbox(store))?;
    if data == CONVERTED {
        return Ok(stat);
    }
    let tasks = store.stat(&store.path(&[TASKS])).await?.unwrap_or_default();
    let activity = store.get(&store.path(&[OLD_EXT, "activity"])).await?;
    let activity = activity
        .filter(|(data, _)| !data.is_empty())
        .and_then(|(data, _)| from_json::<StoredActivity>(&data).ok());
    // The outcomes in a copy were counted in the original.
    let counted_zxid = activity
        .as_ref()
        .map_or(0, |stored| if stored.queue == tasks.czxid { stored.zxid } else { i64::MAX });
    let mut converted = 0;
    // A submitter of an earlier release leaves an inbox. If that was deleted, the master converts the jobs as it finds them.
    let is_new = inbox == Inbox::New && store.stat(&store.path(&[OLD_EXT])).await?.is_none();
    let (ids, is_listed) = if is_new { (Vec::new(), true) } else { stored_ids(store, &tasks).await? };
    if is_listed {
        // That makes room on a full server. The new master lists the jobs too.
        delete_old_entries(store).await?;
        for dir in ["finished", "unfinished", "hints"].map(|dir| store.path(&[OLD_EXT, dir])) {
            or_default(retrying!(store, store.client.delete(&dir).recursive().if_exists()))?;
        }
    }
    let mut reactions = Vec::new();
    for ids in ids.chunks(5 * BATCH) {
        let mut jobs: Vec<_> = store.jobs(ids).await?.into_iter().flatten().collect();
        let has_reacted =
            |job: &&Job| job.record.has_started() && job.record.rules().reacts_to().next().is_some();
        reactions.extend(jobs.iter().filter(has_reacted).cloned());
        jobs.retain(|job| job.record.is_outdated());
        jobs.sort_by_key(|job| job.stat.mzxid);
        converted += jobs.len();
        convert_jobs(store, &fenced, jobs, counted_zxid, !is_listed).await?;
    }
    // Earlier releases have not barred the retry of a job whose failure another has acted on.
    for job in reactions {
        let mut failed: Vec<_> = store
            .jobs(&Vec::from_iter(job.record.rules().reacts_to()))
            .await?
            .into_iter()
            .flatten()
            .collect();
        failed.retain(|other| other.sequence() < job.sequence());
        or_default(store.note_handled(&fenced, &failed, &job.id).await)?;
    }
    let activity = activity.map(|stored| StoredActivity { queue: tasks.czxid, zxid: 0, ..stored });
    delete_old_entries(store).await?;
    if inbox == Inbox::Open {
        replace_inbox(store).await?;
    }
    move_master_nodes(store, activity).await?;
    store.client.gate("jobs: converted").await;
    retrying!(store, fenced().set(&marker, CONVERTED, None))?;
    if converted > 0 {
        tracing::info!(queue = store.name(), jobs = converted, "converted the queue to job format {FORMAT}");
    }
    let old_ext = store.path(&[OLD_EXT]);
    or_default(retrying!(store, store.client.delete(&old_ext).recursive().if_exists()))?;
    Ok(store.stat(&marker).await?.unwrap_or_default())
}

async fn closed_inbox(store: &Store) -> Result<(String, Vec<Acl>)> {
    let path = store.path(&[OLD_INBOX]);
    let mut acl = store.client.acl_of_new_node(&path).await?;
    acl.iter_mut().for_each(|entry| entry.perms.0 &= !Perms::CREATE.0);
    Ok((path, acl))
}

#[derive(Default, PartialEq, Eq)]
enum Inbox {
    /// The server refuses to close it.
    #[default]
    Open,
    Closed,
    /// It was missing, and is closed now.
    New,
}

/// Takes the permission to create from `inbox`, which keeps its entries.
async fn close_inbox(store: &Store) -> Result<Inbox> {
    let (path, acl) = closed_inbox(store).await?;
    let create = || store.client.multi().create_with(CreateOp::new(&path, "").acl(acl.clone()));
    or_default(match retrying!(store, store.client.acl(&path)) {
        Err(error) if error.is_no_node() => retrying!(store, create()).map(|_| Inbox::New),
        Ok((old, _)) if old.iter().all(|entry| entry.perms.0 & Perms::CREATE.0 == 0) => Ok(Inbox::Closed),
        _ => retrying!(store, store.client.set_acl(&path, &acl, None)).map(|_| Inbox::Closed),
    })
}

/// Closes an empty `inbox` without the permission to change its ACL.
async fn replace_inbox(store: &Store) -> Result<()> {
    let (path, acl) = closed_inbox(store).await?;
    let replace =
        || store.client.multi().delete(&path, None).create_with(CreateOp::new(&path, "").acl(acl.clone()));
    for _ in 0..REPLACEMENTS {
        match retrying!(store, replace()) {
            Ok(_) => return Ok(()),
            Err(error) if error.is_not_empty() => delete_old_entries(store).await?,
            Err(error) if is_node_error(&error) => break,
            Err(error) => return Err(error),
        }
    }
    // The jobs of such clients are converted when the master finds them.
    tracing::warn!(node = path, "cannot keep out the clients of earlier releases");
    Ok(())
}

async fn delete_old_entries(store: &Store) -> Result<()> {
    let delete = async |path: String| or_default(retrying!(store, store.client.delete(&path).if_exists()));
    for entries in store.list(&[OLD_INBOX]).await?.chunks(5 * BATCH) {
        try_join_all(entries.iter().map(|entry| delete(store.path(&[OLD_INBOX, entry]))).collect::<Vec<_>>())
            .await?;
    }
    Ok(())
}

/// The IDs of all jobs, and whether they come from a listing. Otherwise they are those of the old inbox and catalog.
async fn stored_ids(store: &Store, tasks: &Stat) -> Result<(Vec<String>, bool)> {
    let [unfinished, finished] = ["unfinished", "finished"].map(|dir| format!("{OLD_EXT}/{dir}"));
    let finished_pages = store.list(&[&finished]).await?;
    if tasks.num_children.unsigned_abs() as usize <= LISTING_MAX || finished_pages.is_empty() {
        match store.list(&[TASKS]).await {
            Err(Error::ReplyTooLarge { .. }) => {}
            listed => return Ok((listed?, true)),
        }
    }
    let mut ids = BTreeSet::new();
    for entry in store.list(&[OLD_INBOX]).await? {
        let further = entry.rsplit_once('@').into_iter().flat_map(|(_, nonce)| nonce.split(',').skip(1));
        ids.extend(further.map(|id| percent_decode_str(id).decode_utf8_lossy().into_owned()));
        ids.insert(without_nonce(&entry).to_owned());
    }
    for page in store.list(&[&unfinished]).await? {
        let data = store.get(&store.path(&[&unfinished, &page])).await?.unwrap_or_default().0;
        ids.extend(
            serde_json::from_slice::<UnfinishedPage>(&data)
                .unwrap_or_default()
                .into_iter()
                .map(|(id, _)| id.into()),
        );
    }
    for page in finished_pages {
        let data = store.get(&store.path(&[&finished, &page, ENTRIES])).await?.unwrap_or_default().0;
        ids.extend(decode_entries(&data).into_keys().map(|key| key.id.into()));
    }
    Ok((ids.into_iter().collect(), false))
}

/// A job in the current format, and the children that this makes needless, with their versions.
struct Rewrite {
    job: Job,
    next: Record,
    obsolete: Vec<(String, i32)>,
}

impl Rewrite {
    /// A payload of up to `inline_bytes` moves into the job's node.
    async fn prepare(store: &Store, job: Job, inline_bytes: usize) -> Result<Rewrite> {
        let mut next = match job.record.state {
            JobState::Running => job.record.released(),
            _ => (*job.record).clone(),
        }
        .in_current_format();
        if next.state == JobState::Pending && next.has_started() && job.kind == JobKind::Regular {
            next.steps = store.json::<Checkpoint>(&store.checkpoint_path(&job.id)).await?.progress();
        }
        next.since_ms = Some(job.stat.mtime);
        let read_if_small = async |path: String, limit: usize| match or_default(store.stat(&path).await)? {
            Some(stat)
                if job.kind == JobKind::Regular && stat.data_length.unsigned_abs() as usize <= limit =>
            {
                Ok::<_, Error>(
                    or_default(store.get(&path).await)?.map(|(data, stat)| (data, (path, stat.version))),
                )
            }
            _ => Ok(None),
        };
        let (payload, status) = tokio::try_join!(
            read_if_small(store.payload(&job.id), inline_bytes),
            read_if_small(store.result(&job.id), INLINE_BYTES)
        )?;
        let mut obsolete = Vec::new();
        if let Some((data, node)) =
            payload.filter(|(data, _)| name_of(&job.id).is_none() && data.len() <= inline_bytes)
        {
            (next.payload, next.has_payload_node) = (data, false);
            obsolete.push(node);
        }
        if let Some((data, node)) = status {
            next = if next.state == JobState::Succeeded { next.with_result(data) } else { next };
            obsolete.push(node);
        }
        Ok(Rewrite { job, next, obsolete })
    }
}

/// Rewrites outdated jobs. Their outcomes are counted if they are newer than `counted_zxid`. A job that the server refuses to change
/// stays as it is.
pub(crate) async fn convert_jobs<'a>(
    store: &'a Store,
    fenced: impl Fn() -> Multi<'a>,
    jobs: Vec<Job>,
    counted_zxid: i64,
    must_announce: bool,
) -> Result<()> {
    let write = async |rewrites: &[Rewrite]| {
        let (mut multi, mut notice) = (fenced(), Notice::default());
        for Rewrite { job, next, obsolete } in rewrites {
            multi = obsolete.iter().fold(multi, |multi, (path, version)| multi.delete(path, Some(*version)));
            multi = multi.set(&store.record(job), next.encode(), Some(job.stat.version));
            notice.jobs.extend(must_announce.then(|| job.id.clone()));
            if next.state.is_finished() && job.stat.mzxid > counted_zxid {
                notice.finished.add(next.state, 1);
            }
        }
        store.client.gate("jobs: convert").await;
        if notice == Notice::default() { multi } else { store.notify(multi, notice) }.await.map(drop)
    };
    let convert_alone = async |id: &str| {
        let mut backoff = Backoff::default();
        while let Some(job) = or_default(store.synced().job(id).await)?.filter(|job| job.record.is_outdated())
        {
            // The server may be full. A payload's node frees more than the record grows.
            let Err(error) = write(&[Rewrite::prepare(store, job, INLINE_BYTES_MAX).await?]).await else {
                break;
            };
            // A master that is fenced off stops here.
            retrying!(store, fenced())?;
            if is_out_of_space(&error) && store.release_reserve(PIECES_FOR_JOBS).await? {
                continue;
            } else if is_node_error(&error)
                && !is_conflict(&error)
                && !is_out_of_space(&error)
                && !store.is_transient(&error)
            {
                tracing::error!(queue = store.name(), job = id, %error, "cannot convert a job, so it will not run");
                break;
            }
            tracing::warn!(queue = store.name(), job = id, %error, "failed to convert a job; trying again");
            backoff.wait().await;
        }
        Ok::<_, Error>(())
    };
    let rewrites = try_join_all(
        jobs.into_iter().map(|job| Rewrite::prepare(store, job, INLINE_BYTES)).collect::<Vec<_>>(),
    )
    .await?;
    let batches = rewrites.chunks(JOBS_PER_WRITE).map(async |batch| match write(batch).await {
        Ok(()) => Ok(()),
        Err(_) => {
            try_join_all(batch.iter().map(|rewrite| convert_alone(&rewrite.job.id)).collect::<Vec<_>>())
                .await
                .map(drop)
        }
    });
    try_join_all(batches.collect::<Vec<_>>()).await.map(drop)
}

/// Copies the clock, the rate limits and the totals.
async fn move_master_nodes(store: &Store, activity: Option<StoredActivity>) -> Result<()> {
    let put = async |path: String, data: Bytes| {
        store.client.gate("jobs: convert").await;
        match retrying!(store, store.client.create(&path, data.clone()).mode(Mode::Persistent)) {
            Err(error) if !error.is_node_exists() => Err(error),
            _ => Ok(()),
        }
    };
    let delete = async |path: String| or_default(retrying!(store, store.client.delete(&path).if_exists()));
    if let Some(activity) = activity {
        put(store.path(&[ACTIVITY]), activity.encode().into()).await?;
    }
    if let Some((data, stat)) = store.get(&store.path(&[OLD_EXT, "state"])).await? {
        let mut old = object_without_nulls(&data).unwrap_or_default();
        old.remove("catalog");
        let MasterState { rate_log, time_ms, jumped_ms, .. } =
            serde_json::from_value(old.into()).unwrap_or_default();
        let state = MasterState {
            rate_log,
            time_ms: time_ms.or(Some(stat.mtime)),
            jumped_ms,
            format: FORMAT,
            ..MasterState::default()
        };
        put(store.path(&[MASTER_STATE]), state.encode().into()).await?;
    }
    for windows in store.list(&[OLD_EXT, "key-windows"]).await?.chunks(5 * BATCH) {
        store.ensure(&[KEY_WINDOWS]).await?;
        let moves = windows.iter().map(async |name| {
            let old = store.path(&[OLD_EXT, "key-windows", name]);
            let Some((data, _)) = store.get(&old).await? else { return Ok(()) };
            put(store.path(&[KEY_WINDOWS, name]), data).await?;
            delete(old).await
        });
        try_join_all(moves.collect::<Vec<_>>()).await?;
    }
    Ok(())
}
