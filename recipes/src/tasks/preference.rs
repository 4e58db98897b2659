//! Moves a singleton to a preferred replica.
//!
//! A candidate that has waited long enough creates the ephemeral node `<path>-ext/prefer-<priority>-<its contender>`. A leader
//! with a lower priority then goes to the end of the queue, as does each such successor, before it has started the task.
//! A similar node, `priority-…`, only shows each contender's priority to `zk inspect`.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::time::sleep;
use zk_client::{Client, Parents};

use crate::error::Result;
use crate::internal::contender::Contender;
use crate::internal::paths::{child, list};
use crate::internal::wait_queue::WaitQueue;
use crate::internal::wakeup::{Check, check_until_done, watch_children};

const PREFIX: &str = "prefer-";

/// One replica's rank in an election.
pub(super) struct Preference<'a> {
    pub queue: &'a WaitQueue,
    pub priority: u32,
}

impl Preference<'_> {
    fn ext(&self) -> String {
        format!("{}-ext", self.queue.dir)
    }

    /// Asks for the leadership after `delay`, until the future is dropped.
    pub async fn request(&self, contender: &Contender, delay: Duration) -> Infallible {
        if self.priority == 0 {
            pending::<!>().await;
        }
        sleep(delay).await;
        let _request = self.create(PREFIX, contender).await;
        pending().await
    }

    /// Shows the priority until the returned value is dropped.
    pub async fn publish(&self, contender: &Contender) -> Option<Contender> {
        OptionFuture::from((self.priority > 0).then(|| self.create("priority-", contender))).await
    }

    async fn create(&self, prefix: &str, contender: &Contender) -> Contender {
        let name = format!("{prefix}{}-{}", self.priority, contender.name);
        let node = Contender::expect(&contender.client, child(&self.ext(), &name));
        let create = node.client.create(&node.path, "").ephemeral().parents(Parents::Container);
        if let Err(error) = create.idempotent().await
            && !error.is_session_fatal()
        {
            tracing::warn!(path = node.path, %error, "cannot store the singleton's priority, so it may have no effect");
        }
        node
    }

    /// Whether a better candidate is known to have asked.
    pub async fn is_outranked(&self, client: &Client) -> bool {
        match list(client, &self.ext()).await {
            Ok(names) => self.has_better(client, names).await.unwrap_or(false),
            Err(_) => false,
        }
    }

    /// Resolves when a better candidate asks.
    pub async fn outranked(&self, client: &Client) {
        let watch = async {
            check_until_done!(client, async {
                let (names, _, changed) = watch_children(client, &self.ext()).await?;
                Ok(if self.has_better(client, names).await? {
                    Check::Done(())
                } else {
                    Check::Wait(vec![changed])
                })
            });
            Result::<()>::Ok(())
        };
        if let Err(error) = watch.await {
            tracing::debug!(dir = self.ext(), %error, "cannot watch for preferred replicas");
            pending().await
        }
    }

    async fn has_better(&self, client: &Client, names: Vec<String>) -> Result<bool> {
        for name in names {
            // Without its contender, the others would yield to each other for ever.
            if let Some((priority, contender)) =
                name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'))
                && priority.parse().is_ok_and(|priority: u32| priority > self.priority)
                && client.exists(&self.queue.path(contender)).await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
