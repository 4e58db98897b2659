//! Backoff and dead-lettering for items whose work has failed.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::pin::pin;
use std::time::Duration;

use tokio::task::JoinSet;
use zk_client::{Client, Error, RetryPolicy};

use super::claim::Claimed;
use crate::error::{RecipeError, Result};
use crate::internal::paths::{child, name};

/// Failed items that one consumer holds back at a time. At the limit it claims nothing new.
const DELAYED_MAX: usize = 256;
/// Payloads whose failures one consumer counts. At the limit the counts start again.
const COUNTED_MAX: usize = 4096;
/// Failures after which the backoff stops growing.
const BACKOFF_STEPS_MAX: u32 = 64;

/// How a queue treats failed items.
#[derive(Debug, Clone)]
pub(super) struct FailurePolicy {
    pub backoff: RetryPolicy,
    pub max_attempts: Option<u32>,
    pub dead_letter_path: String,
}

impl FailurePolicy {
    pub fn new(path: &str) -> Self {
        FailurePolicy {
            backoff: RetryPolicy::default(),
            max_attempts: None,
            dead_letter_path: format!("{path}-dead"),
        }
    }

    pub fn is_exhausted(&self, claimed: &Claimed) -> bool {
        self.max_attempts.is_some_and(|max| claimed.node.version.cast_unsigned() >= max)
    }
}

/// The failed items of one consumer. Each stays claimed during its backoff, so other consumers cannot retry it
/// early either. Dropping this releases the claims.
#[derive(Default)]
pub(super) struct DelayedRetries {
    tasks: JoinSet<Result<()>>,
    /// Failure counts by payload hash, because a requeued item gets a new node.
    failures: HashMap<u64, u32>,
}

impl DelayedRetries {
    /// Returns the item to the queue after its backoff.
    pub fn push(&mut self, policy: &FailurePolicy, claimed: Claimed) {
        let counted_in_node = policy.max_attempts.is_some();
        let failures =
            if counted_in_node { claimed.node.version.cast_unsigned() } else { self.count_failure(&claimed) };
        let step = failures.clamp(1, BACKOFF_STEPS_MAX) - 1;
        let delay: Duration = policy.backoff.waits().nth(step as usize).unwrap_or(policy.backoff.max);
        self.tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            let item = claimed.node.path.clone();
            // Dropping the claim leaves the node, and with it the count, in place.
            if counted_in_node {
                return Ok(());
            }
            match claimed.requeue().await {
                // The item stays in place, so that the queue can be drained.
                Err(RecipeError::SequenceExhausted(_)) => Ok(()),
                requeued => tolerate_item_error(&item, requeued),
            }
        });
    }

    fn count_failure(&mut self, claimed: &Claimed) -> u32 {
        if self.failures.len() >= COUNTED_MAX {
            self.failures.clear();
        }
        let key = self.key(claimed);
        let count = self.failures.entry(key).or_default();
        *count = count.saturating_add(1);
        *count
    }

    /// Resets the backoff of an item that has succeeded.
    pub fn forget(&mut self, claimed: &Claimed) {
        if !self.failures.is_empty() {
            self.failures.remove(&self.key(claimed));
        }
    }

    fn key(&self, claimed: &Claimed) -> u64 {
        self.failures.hasher().hash_one(&claimed.node.data)
    }

    /// Runs `claim` once there is room for another failed item. Fails early if a requeue fails.
    pub async fn when_ready<T>(&mut self, claim: impl Future<Output = Result<T>>) -> Result<T> {
        let mut claim = pin!(claim);
        loop {
            let has_room = self.tasks.len() < DELAYED_MAX;
            tokio::select! {
                biased;
                Some(requeued) = self.tasks.join_next() => requeued.map_err(|_| Error::Closed)??,
                claim = &mut claim, if has_room => return claim,
            }
        }
    }
}

/// Moves an item into `dir`, retaining its ID, priority or due time.
pub(super) async fn dead_letter(client: &Client, dir: &str, claimed: Claimed) -> Result<()> {
    tracing::error!(
        item = claimed.node.path,
        dir,
        "attempts exhausted; moving item to the dead-letter queue"
    );
    client.ensure_path(dir).await?;
    let base = child(dir, name(&claimed.node.base));
    claimed.move_to(base).await
}

/// Logs and discards errors that affect only one claim, so that the consumer continues.
pub(super) fn tolerate_item_error(item: &str, result: Result<()>) -> Result<()> {
    match result {
        Err(error)
            if error.is_session_expired()
                || matches!(error, RecipeError::Lost(_) | RecipeError::Unknown { .. }) =>
        {
            tracing::warn!(item, %error, "claim ended early; the item may be delivered again");
            Ok(())
        }
        result => result,
    }
}
