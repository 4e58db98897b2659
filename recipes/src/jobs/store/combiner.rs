//! Lets the calls that are made at the same moment share their requests. No call waits for a timer or for another's reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use zk_client::{OneShot, Result, Stat};

use super::{Node, READS_PER_REQUEST, Store};
use crate::jobs::format::record::Job;

/// A call, and where its result goes. Dropping the sender makes the caller go on alone.
pub(crate) type Call<T, R> = (T, oneshot::Sender<R>);

type Calls<T, R> = Arc<Mutex<Vec<Call<T, R>>>>;

pub(crate) struct Combiner<T, R> {
    calls: Calls<T, R>,
    in_progress: AtomicUsize,
}

impl<T, R> Default for Combiner<T, R> {
    fn default() -> Self {
        Combiner { calls: Arc::default(), in_progress: AtomicUsize::new(0) }
    }
}

/// The calls that a task is going to take. If that task is dropped first, they go on alone.
struct Collection<T, R>(Option<Calls<T, R>>);

impl<T, R> Collection<T, R> {
    fn take(&mut self) -> Vec<Call<T, R>> {
        self.0.take().map(|calls| std::mem::take(&mut *calls.lock())).unwrap_or_default()
    }
}

impl<T, R> Drop for Collection<T, R> {
    fn drop(&mut self) {
        self.take();
    }
}

/// Counts a call for as long as it lasts.
pub(crate) struct InProgress<'a> {
    count: &'a AtomicUsize,
    pub is_alone: bool,
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T: Send + 'static, R: Send + 'static> Combiner<T, R> {
    /// A call that is alone should not be combined, which would only delay it.
    pub fn begin(&self) -> InProgress<'_> {
        InProgress {
            count: &self.in_progress,
            is_alone: self.in_progress.fetch_add(1, Ordering::Relaxed) == 0,
        }
    }

    /// Joins the calls of the tasks that are ready to run. `together` runs in a task of its own, so that no caller depends on another
    /// being polled. Returns `None` if the caller must go on alone.
    pub async fn join<F>(
        &self,
        store: &Store,
        call: T,
        together: fn(Store, Vec<Call<T, R>>) -> F,
    ) -> Option<R>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (runtime, (sender, result)) = (Handle::try_current().ok()?, oneshot::channel());
        let is_first = {
            let mut calls = self.calls.lock();
            calls.push((call, sender));
            calls.len() == 1
        };
        if is_first {
            let (store, mut collection) = (store.clone(), Collection(Some(self.calls.clone())));
            runtime.spawn(async move {
                tokio::task::yield_now().await;
                Box::pin(together(store, collection.take())).await;
            });
        }
        result.await.ok()
    }
}

/// Runs a future, unless all these callers go away first.
pub(crate) async fn while_awaited<T, R, O>(
    calls: &mut [Call<T, R>],
    future: impl Future<Output = O>,
) -> Option<O> {
    let abandoned = async {
        for (_, result) in calls {
            result.closed().await;
        }
    };
    tokio::select! {
        biased;
        () = abandoned => None,
        output = future => Some(output),
    }
}

/// Reads of single jobs, through one client.
pub(crate) type JobReads = Combiner<String, Result<Option<Node>>>;

impl JobReads {
    pub async fn job(&self, store: &Store, id: &str) -> Result<Option<Job>> {
        let call = self.begin();
        match if call.is_alone { None } else { self.join(store, store.task(id), read_together).await } {
            Some(read) => store.job_from(id, read).await,
            None => store.job(id).await,
        }
    }
}

async fn read_together(store: Store, calls: Vec<Call<String, Result<Option<Node>>>>) {
    let (store, mut calls) = (&store, calls.into_iter());
    let request = async |mut calls: Vec<Call<String, Result<Option<Node>>>>| {
        let paths: Vec<_> = calls.iter_mut().map(|(path, _)| std::mem::take(path)).collect();
        let Some(reads) = while_awaited(&mut calls, store.get_all(&paths)).await else { return };
        for ((_, result), read) in calls.into_iter().zip(reads) {
            let _ = result.send(read);
        }
    };
    let requests = std::iter::from_fn(|| {
        Some(Vec::from_iter(calls.by_ref().take(READS_PER_REQUEST))).filter(|calls| !calls.is_empty())
    });
    join_all(requests.map(request).collect::<Vec<_>>()).await;
}

type Watched = Result<(Bytes, Stat, OneShot)>;

/// Reads of single jobs with a watch. Each is a request of its own, but together they take one write to the socket.
pub(crate) type JobWatches = Combiner<String, Watched>;

impl JobWatches {
    pub async fn watch(&self, store: &Store, id: &str) -> Watched {
        let call = self.begin();
        match if call.is_alone { None } else { self.join(store, store.task(id), watch_together).await } {
            Some(watched) => watched,
            None => store.client.get(&store.task(id)).watched().await,
        }
    }
}

async fn watch_together(store: Store, calls: Vec<Call<String, Watched>>) {
    let watch = async |(path, result): Call<String, Watched>| {
        // After an error the caller goes on alone, which repeats the request.
        if let watched @ Ok(_) = store.client.get(&path).watched().await {
            let _ = result.send(watched);
        }
    };
    join_all(calls.into_iter().map(watch).collect::<Vec<_>>()).await;
}
