//! Writes a job's log and timeline.

use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use zk_client::{Mode, Result};

use super::attempt::Backend;
use super::grant::Claim;
use crate::internal::retry::is_conflict;
use crate::jobs::format::journal::Journal;
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::record::{JobKind, truncate};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::{or_default, retrying};
use crate::jobs::{Attempt, Span};

/// What is noted within this time shares a write.
const WRITE_DELAY: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// The attempt whose handler is being polled.
    pub(super) static CURRENT: Attempt;
}

/// Most attempts never need its content.
#[derive(Debug, Default)]
pub(super) struct Log(Mutex<Option<Box<Notes>>>);

#[derive(Debug, Default)]
struct Notes {
    /// What this attempt adds.
    own: Journal,
    is_scheduled: bool,
    /// What the earlier attempts have left, once it is read. It is locked during a write.
    earlier: Arc<tokio::sync::Mutex<Option<Journal>>>,
}

impl Log {
    pub fn is_used(&self) -> bool {
        self.0.lock().is_some()
    }

    fn with<T>(&self, change: impl FnOnce(&mut Notes) -> T) -> T {
        change(self.0.lock().get_or_insert_default())
    }

    pub fn note(&self, change: impl FnOnce(&mut Journal)) {
        self.with(|notes| change(&mut notes.own));
    }

    /// Stores the notes so far. They are dropped if the server refuses them, or the attempt has lost its job.
    pub async fn write(&self, claim: &Claim) {
        let earlier = self.with(|notes| notes.earlier.clone());
        let write = async {
            let (store, mut earlier) = (&claim.grant.store, earlier.lock().await);
            let path = store.log_path(&claim.id);
            let mut exists = earlier.is_some();
            if earlier.is_none() {
                let node = or_default(store.get(&path).await)?;
                exists = node.is_some();
                *earlier = Some(node.and_then(|(data, _)| from_json(&data).ok()).unwrap_or_default());
            }
            let data = self.with(|notes| {
                notes.is_scheduled = false;
                Bytes::from(to_json(&earlier.get_or_insert_default().followed_by(&notes.own)))
            });
            store.refresh_acl(ACL_MAX_AGE).await?;
            // It must not take the room that has been released for outcomes.
            let write = |exists| match claim.fenced(&store.client).check(&store.last_piece(), None) {
                multi if exists => multi.set(&path, data.clone(), None),
                multi => multi.create(&path, data.clone(), Mode::Persistent),
            };
            match retrying!(store, write(exists)) {
                Err(error) if is_conflict(&error) => retrying!(store, write(!exists)),
                written => written,
            }
        };
        // The submitter of a plain task expects no child but its status.
        if claim.kind == JobKind::Regular
            && let Result::Err(error) = write.await
        {
            tracing::debug!(job = &*claim.id, %error, "failed to store the log of a job");
        }
    }
}

impl Attempt {
    /// Adds a line to the job's log, which keeps the last [`MAX_LOG_BYTES`](crate::jobs::MAX_LOG_BYTES). It is stored within 250 ms, and
    /// at the end of the attempt. See also [`log_layer`].
    pub fn log(&self, line: impl AsRef<str>) {
        let (text, time_ms) = (truncate(line.as_ref()).to_owned(), self.shared.flow.now_ms());
        match &self.shared.backend {
            Backend::Queue(_) => self.note(|journal| journal.log(time_ms, text)),
            Backend::Test(test) => test.world.lock().log.push(text),
        }
    }

    /// A step that takes a while is shown before it has ended.
    pub(super) fn begin_span(&self, span: &Span) {
        self.note(|journal| journal.spans.push(span.clone()));
    }

    /// Without an outcome, the span is dropped: the checkpoint has it.
    pub(super) fn end_span(&self, span: &Span, outcome: Option<&str>) {
        let ended_ms = Some(self.shared.flow.now_ms());
        self.shared.log.note(|journal| {
            journal.spans.retain(|other| other != span);
            journal.spans.extend(outcome.map(|outcome| Span {
                ended_ms,
                outcome: Some(outcome.to_owned()),
                ..span.clone()
            }));
            journal.trim();
        });
    }

    fn note(&self, change: impl FnOnce(&mut Journal)) {
        let (Backend::Queue(claim), log) = (&self.shared.backend, &self.shared.log) else { return };
        log.note(change);
        if let Ok(runtime) = Handle::try_current()
            && !log.with(|notes| std::mem::replace(&mut notes.is_scheduled, true))
        {
            // An attempt that ends first writes its notes itself.
            let (shared, claim) = (Arc::downgrade(&self.shared), Arc::downgrade(claim));
            runtime.spawn(async move {
                tokio::time::sleep(WRITE_DELAY).await;
                if let Some((shared, claim)) = shared.upgrade().zip(claim.upgrade()) {
                    Box::pin(shared.log.write(&claim)).await;
                }
            });
        }
    }
}

/// A layer that copies the `tracing` events of each handler, from `INFO` up, to its job's [log](Attempt::log). It does not see those of
/// the tasks that a handler spawns.
///
/// ```
/// use tracing_subscriber::prelude::*;
///
/// tracing_subscriber::registry().with(tracing_subscriber::fmt::layer()).with(zk_recipes::jobs::log_layer()).init();
/// ```
pub fn log_layer<S: Subscriber>() -> impl Layer<S> {
    LogLayer
}

struct LogLayer;

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level <= Level::INFO
            && let Ok(attempt) = CURRENT.try_with(Attempt::clone)
        {
            let mut line = level.to_string();
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                let _ = match field.name() {
                    "message" => write!(line, " {value:?}"),
                    name => write!(line, " {name}={value:?}"),
                };
            });
            attempt.log(line);
        }
    }
}
