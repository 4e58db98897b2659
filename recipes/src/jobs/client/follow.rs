//! Streams a job's state and its log.

use std::pin::Pin;

use futures::future::select_all;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use zk_client::OneShot;

use crate::jobs::error::Result;
use crate::jobs::format::journal::Journal;
use crate::jobs::format::record::Job;
use crate::jobs::store::retrying;
use crate::jobs::{JobError, JobQueue, JobStatus, LogLine};

type Updates<'a, T> = Pin<Box<dyn Stream<Item = Result<T>> + Send + 'a>>;

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Streams a job's status, now and after each change of its state or its progress, until it has finished or an error has occurred.
    /// Changes in quick succession can be merged.
    ///
    /// ```no_run
    /// # async fn example(queue: zk_recipes::jobs::JobQueue<u32, u32>) -> Result<(), zk_recipes::jobs::JobError> {
    /// use futures::TryStreamExt;
    ///
    /// let mut updates = queue.follow("report");
    /// while let Some(job) = updates.try_next().await? {
    ///     println!("{} {:?}", job.state, job.progress);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn follow(&self, id: &str) -> impl Stream<Item = Result<JobStatus>> + Send + Unpin + use<'_, P, R> {
        let progress = |job: &Job| job.record.running().map(|grant| self.store.progress(grant, &job.id));
        let mut last = None;
        self.versions(id, progress).and_then(|job| Box::pin(self.describe(job))).try_filter(move |status| {
            std::future::ready(last.replace(status.clone()).as_ref() != Some(status))
        })
    }

    /// The retained lines of a job's [log](crate::jobs::Attempt::log), oldest first.
    pub async fn log(&self, id: &str) -> Result<Vec<LogLine>> {
        self.find(id).await?;
        self.read_log(id.to_owned()).await
    }

    /// Streams the retained lines of a job's log and then the new ones, until the job has finished or an error has occurred. A gap in
    /// their [numbers](LogLine::number) shows that lines were dropped.
    pub fn follow_log(&self, id: &str) -> impl Stream<Item = Result<LogLine>> + Send + Unpin + use<'_, P, R> {
        let mut next = 0;
        let logs = self.versions(id, |job| Some(self.store.log_path(&job.id)));
        let lines = logs.and_then(|job| Box::pin(self.read_log(job.id.into()))).map_ok(move |mut lines| {
            lines.retain(|line| line.number >= next);
            next = lines.last().map_or(next, |line| line.number.saturating_add(1));
            stream::iter(lines).map(Ok)
        });
        lines.try_flatten()
    }

    async fn read_log(&self, id: String) -> Result<Vec<LogLine>> {
        let node = self.store.get(&self.store.log_path(&id)).await?;
        Ok(node
            .and_then(|(data, _)| serde_json::from_slice::<Journal>(&data).ok())
            .unwrap_or_default()
            .lines
            .into())
    }

    /// Yields the job whenever its record or its `other` node has changed, until it has finished.
    fn versions<'a>(
        &'a self,
        id: &str,
        other: impl Fn(&Job) -> Option<String> + Copy + Send + 'a,
    ) -> Updates<'a, Job> {
        let (store, id) = (&self.store, id.to_owned());
        let next = move |last: Option<(Job, Vec<OneShot>)>| {
            let id = id.clone();
            async move {
                let czxid = match last {
                    Some((job, _)) if job.record.state.is_finished() => return Ok(None),
                    Some((job, watches)) => Some((select_all(watches).await, job.stat.czxid).1),
                    None => None,
                };
                loop {
                    let (job, mut watches) = (self.find(&id).await?, Vec::new());
                    if czxid.is_some_and(|czxid| czxid != job.stat.czxid) {
                        return Err(JobError::NotFound(id));
                    } else if job.record.state.is_finished() {
                        return Ok(Some((job.clone(), Some((job, watches)))));
                    } else if let Some(path) = other(&job) {
                        watches.push(retrying!(store, store.client.exists(&path).watched())?.1);
                    }
                    let record = store.record(&job);
                    let (stat, changed) = retrying!(store, store.client.exists(&record).watched())?;
                    if stat.is_some_and(|stat| stat.mzxid == job.stat.mzxid) {
                        watches.push(changed);
                        return Ok(Some((job.clone(), Some((job, watches)))));
                    }
                }
            }
        };
        Box::pin(stream::try_unfold(None, next))
    }
}
