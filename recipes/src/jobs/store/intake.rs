//! Whether a queue takes more jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use zk_client::{Multi, ServerCode};

use super::reserve::Room;
use super::{
    CANCELLATIONS, INBOX, MASTER, MASTER_STATE, Node, RESERVE, SETTINGS, SETTINGS_EXT, Store, TASKS,
    Unreadable, is_node_error, is_out_of_space, or_default,
};
use crate::jobs::JobError;
use crate::jobs::error::Result;
use crate::jobs::format::catalog::Summary;
use crate::jobs::format::json::from_json;
use crate::jobs::format::master_state::MasterState;
use crate::jobs::format::settings::ExtSettings;
use crate::jobs::store::conversion::beside::Beside;

/// How long submissions rely on one read, unless the queue limits its jobs.
const MAX_AGE: Duration = Duration::from_secs(1);

/// What the submissions of one queue handle share.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    last: Mutex<Option<(Instant, State)>>,
    /// The jobs that were ever admitted under a limit, and those of them whose transactions have ended. A read may miss the others.
    admitted: AtomicU64,
    settled: Arc<AtomicU64>,
    is_old_inbox_closed: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
struct State {
    limit: Option<u64>,
    jobs: u64,
    unfinished: u64,
    reserve: JobReserve,
    /// The master needs the room that is left.
    is_closed: bool,
    is_beside_old: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobReserve {
    Whole,
    Released,
    Missing,
    /// This client lacks the permissions, or the room for one.
    Unavailable,
}

/// The permission for one transaction.
pub(crate) struct Admission {
    state: State,
    _place: Option<Place>,
}

/// The place of some jobs under the limit.
struct Place {
    jobs: u64,
    settled: Arc<AtomicU64>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.settled.fetch_add(self.jobs, Ordering::SeqCst);
    }
}

impl Admission {
    /// Whether the jobs must suit a master of [an earlier release](crate::jobs::store::conversion::beside).
    pub fn is_beside_old(&self) -> bool {
        self.state.is_beside_old
    }

    /// Adds the checks that this admission still holds.
    pub fn checking<'a>(&self, store: &Store, multi: Multi<'a>) -> Multi<'a> {
        if self.state.reserve == JobReserve::Whole { multi.check(&store.last_piece(), None) } else { multi }
    }
}

impl Store {
    /// Admits this many jobs. The inner error says why the queue has no room for them.
    pub async fn admit(&self, jobs: usize) -> Result<Result<Admission>> {
        let (last, settled) = (*self.intake.last.lock(), self.intake.settled.load(Ordering::SeqCst));
        let mut state = match last.filter(|(read, state)| read.elapsed() < MAX_AGE && state.limit.is_none()) {
            Some((_, state)) => state,
            None => self.read_intake().await?,
        };
        if state.is_closed {
            self.forget_intake();
            return Ok(Err(JobError::OutOfSpace));
        }
        let (jobs, mut place) = (jobs as u64, None);
        if let Some(limit) = state.limit {
            let unfinished = |admitted| state.unfinished + (admitted - settled);
            let admit = |admitted| (unfinished(admitted) + jobs <= limit).then_some(admitted + jobs);
            if let Err(admitted) = self.intake.admitted.try_update(Ordering::SeqCst, Ordering::SeqCst, admit)
            {
                return Ok(Err(JobError::QueueFull { jobs, unfinished: unfinished(admitted), limit }));
            }
            place = Some(Place { jobs, settled: self.intake.settled.clone() });
        }
        if matches!(state.reserve, JobReserve::Released | JobReserve::Missing) {
            let restore = async {
                tokio::try_join!(
                    self.ensure(&[TASKS, INBOX, CANCELLATIONS]),
                    self.refresh_acl(Duration::ZERO)
                )?;
                self.restore_reserve(Room::ForJobToo).await
            };
            state.reserve = match Box::pin(restore).await {
                Ok(()) => JobReserve::Whole,
                Err(error)
                    if is_out_of_space(&error) && state.reserve == JobReserve::Released && state.jobs > 0 =>
                {
                    self.forget_intake();
                    return Ok(Err(error.into()));
                }
                Err(error) if is_node_error(&error) => JobReserve::Unavailable,
                Err(error) => return Err(error.into()),
            };
            self.intake.last.lock().iter_mut().for_each(|(_, last)| last.reserve = state.reserve);
        }
        Ok(Ok(Admission { state, _place: place }))
    }

    /// What the next admission is likely to [say](Admission::is_beside_old).
    pub async fn is_beside_old(&self) -> Result<bool> {
        let last = self.intake.last.lock().filter(|(read, _)| read.elapsed() < MAX_AGE);
        Ok(match last {
            Some((_, state)) => state.is_beside_old,
            None => self.read_intake().await?.is_beside_old,
        })
    }

    /// Whether the error shows that the old inbox is closed or gone since this admission. The next one then ignores it.
    pub async fn has_outlived(&self, admission: &Admission, error: &zk_client::Error) -> Result<bool> {
        if admission.is_beside_old() && error.code() == Some(ServerCode::NO_AUTH) {
            self.intake.is_old_inbox_closed.store(true, Ordering::SeqCst);
        }
        Ok(admission.is_beside_old() && !self.read_intake().await?.is_beside_old)
    }

    /// A check of an admission has failed.
    pub fn forget_intake(&self) {
        *self.intake.last.lock() = None;
    }

    /// The finished jobs in the catalog. While that is being rebuilt, all may have finished.
    async fn count_finished(&self, master: &MasterState, jobs: u64) -> Result<u64> {
        if master.catalog.is_none() && master.time_ms.is_some() {
            return Ok(jobs);
        }
        let summaries = self.summaries(&self.finished_pages().await?, Unreadable::IsMissing).await?;
        Ok(summaries.iter().map(Summary::jobs).sum())
    }

    async fn read_intake(&self) -> Result<State> {
        fn decode<T: serde::de::DeserializeOwned + Default>(node: &Option<Node>) -> T {
            node.as_ref().and_then(|(data, _)| from_json(data).ok()).unwrap_or_default()
        }
        let nodes = [&[MASTER][..], &[MASTER_STATE], &[TASKS], &[SETTINGS, SETTINGS_EXT], &[RESERVE]];
        let paths: Vec<_> = nodes
            .iter()
            .map(|node| self.path(node))
            .chain([self.last_piece()])
            .chain(Beside::paths(self))
            .collect();
        let (started, mut reads) = (Instant::now(), self.get_all(&paths).await.into_iter());
        let mut is_forbidden = false;
        let mut next = || or_default(reads.next().unwrap_or(Ok(None)).inspect_err(|_| is_forbidden = true));
        let [master, saved, tasks, settings, reserve, piece] =
            [next()?, next()?, next()?, next()?, next()?, next()?];
        let beside = Beside::of([(); 3].map(|()| reads.next().and_then(|read| read.ok()?)));
        let (master_state, settings): (MasterState, ExtSettings) = (decode(&saved), decode(&settings));
        let jobs = tasks.map_or(0, |(_, stat)| stat.num_children.unsigned_abs().into());
        let has_written_state = master
            .as_ref()
            .zip(saved.as_ref())
            .is_some_and(|((_, master), (_, saved))| master.czxid < saved.mzxid);
        let finished = match master_state.finished_jobs.or(beside.finished_jobs.filter(|_| saved.is_none())) {
            // No master has run since the limit was set.
            None if settings.max_unfinished.is_some() => {
                Box::pin(self.count_finished(&master_state, jobs)).await?
            }
            finished => finished.unwrap_or(0),
        };
        let state = State {
            limit: settings.max_unfinished,
            jobs,
            unfinished: jobs.saturating_sub(finished),
            reserve: match (reserve, piece) {
                (_, Some(_)) => JobReserve::Whole,
                _ if is_forbidden => JobReserve::Unavailable,
                (Some(_), None) => JobReserve::Released,
                (None, None) => JobReserve::Missing,
            },
            is_closed: master_state.refuses_jobs && has_written_state,
            is_beside_old: beside.may_run && !self.intake.is_old_inbox_closed.load(Ordering::SeqCst),
        };
        *self.intake.last.lock() = Some((started, state));
        Ok(state)
    }
}
