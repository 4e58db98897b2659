//! Reads what a job has beyond its node, and checks its conditions once more.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use zk_client::Result;

use super::grant::{Claim, Grant};
use crate::jobs::format::context::Context;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::rules::Verdict;
use crate::jobs::store::{CONTEXT, Node, Store, TASKS, context_from};
use crate::jobs::{Condition, DependencyOutcome, JobState};

/// The delay of a job whose dependency has changed since its assignment.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// What a handler gets besides the record.
#[derive(Default)]
pub(super) struct Input {
    pub payload: Bytes,
    pub context: Context,
    pub unsuccessful: HashMap<String, DependencyOutcome>,
    /// The data in the job's children.
    pub node_bytes: usize,
    pub has_checkpoint: bool,
}

/// The reads of a job's children.
pub(super) struct Children {
    payload: Result<Option<Node>>,
    context: Result<Option<Node>>,
    may_have_checkpoint: bool,
}

pub(super) async fn read_children(store: &Store, id: &str) -> Children {
    let paths = [store.payload(id), store.path(&[TASKS, id, CONTEXT]), store.checkpoint_path(id)];
    let (payload, context, checkpoint) =
        tokio::join!(store.get(&paths[0]), store.get(&paths[1]), store.stat(&paths[2]));
    Children { payload, context, may_have_checkpoint: !matches!(checkpoint, Ok(None)) }
}

/// Reads what a job has beyond its node. The inner error is the record of a job that cannot start.
pub(super) async fn read_input(
    grant: &Arc<Grant>,
    job: &Job,
    children: Option<Box<Children>>,
) -> Result<Result<Input, Box<Record>>> {
    let store = &grant.store;
    let Children { payload, context, may_have_checkpoint } = match children {
        Some(children) => *children,
        None => read_children(store, &job.id).await,
    };
    let payload = match job.kind == JobKind::Regular && job.record.has_payload_node {
        true => payload.map(|node| node.map(|(data, _)| data)),
        false => store.payload_of(job).await,
    };
    let unreadable = |error: &dyn std::fmt::Display| {
        Ok(Err(Box::new(job.record.failed(&format!("failed to read the payload: {error}").into()))))
    };
    let payload = match payload {
        Ok(Some(payload)) => payload,
        Ok(None) => return unreadable(&"its node does not exist"),
        Err(error) if error.is_session_fatal() => return Err(error),
        Err(error) => return unreadable(&error),
    };
    let unsuccessful = if job.record.rules().has_conditions() {
        unsuccessful_dependencies(grant, job).await?
    } else {
        Some(HashMap::new())
    };
    let Some(unsuccessful) = unsuccessful else {
        return Ok(Err(Box::new(job.record.deferred(RECHECK_DELAY))));
    };
    let context_bytes = context.as_ref().ok().and_then(Option::as_ref).map_or(0, |(data, _)| data.len());
    let context = context_from(context)?.unwrap_or_else(|error| {
        tracing::warn!(queue = store.name(), job = &*job.id, error, "ignoring an invalid job context");
        Default::default()
    });
    Ok(Ok(Input {
        node_bytes: payload.len() - job.record.payload.len().min(payload.len()) + context_bytes,
        payload,
        context,
        unsuccessful,
        has_checkpoint: may_have_checkpoint,
    }))
}

/// The dependencies that have not succeeded, or `None` if one no longer meets its condition, because it has just been retried. Those
/// whose failures the job reacts to cannot be retried from now on.
async fn unsuccessful_dependencies(
    grant: &Arc<Grant>,
    job: &Job,
) -> Result<Option<HashMap<String, DependencyOutcome>>> {
    let (rules, mut outcomes, mut failed) = (job.record.rules(), HashMap::new(), Vec::new());
    let ids = rules.dependencies(&job.id);
    for (dependency, id) in grant.store.jobs(&ids).await?.into_iter().zip(ids) {
        if job.verdict(&id, dependency.as_ref()) != Verdict::Run && job.record.undo.is_none() {
            return Ok(None);
        } else if let Some(other) = dependency.filter(|other| other.record.state != JobState::Succeeded) {
            let (state, error) = (other.record.state, other.record.error.clone());
            failed.extend((rules.condition(&id) == Condition::Failed).then_some(other));
            outcomes.insert(id.clone(), DependencyOutcome { id, state, error });
        }
    }
    Ok(Claim::new(grant.clone(), job, false).note_handled(&failed).await?.then_some(outcomes))
}
