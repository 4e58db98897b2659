//! Adds to a job's log and timeline.

use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::attempt::Backend;
use crate::jobs::format::journal::Journal;
use crate::jobs::format::record::truncate;
use crate::jobs::{Attempt, Span};

/// What is noted within this time shares a write.
const WRITE_DELAY: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// The attempt whose handler is being polled.
    pub(super) static CURRENT: Attempt;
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
            && log.schedule()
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
