//! Hands leadership to a chosen participant, or warms up the successor.
//!
//! The coordination nodes are in `<path>-ext`, because other libraries treat every child of the election as a
//! participant:
//!
//! * `handover` (persistent) names the participant that the resigning leader chose. The next leader deletes
//!   it, or its writer does at the deadline. If the writer dies, each candidate measures the deadline itself.
//! * `prepare-<participant's node>` (ephemeral) asks that participant to warm up, and it replies by writing
//!   `ready`. Each candidate watches only its own request node.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout};
use zk_client::{Cleanup, Client, Error, Parents};

use super::candidate::Candidate;
use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::deadline::deadline_after;
use crate::internal::holding::Holding;
use crate::internal::retry::{back_off, reconnected};
use crate::internal::trigger;
use crate::lock::Participant;

const READY: &[u8] = b"ready";

/// The data of `handover`.
#[derive(Debug, Serialize, Deserialize)]
struct HandOver {
    /// Identifies the call that wrote it.
    #[serde(default)]
    id: String,
    to: String,
    /// The token of the resigning term.
    from_token: u64,
    deadline_ms: u64,
}

/// The mzxid of a handover and when this candidate first saw it, so that no wall clocks are compared.
#[derive(Debug, Default)]
pub(super) struct SeenHandOver(Option<(i64, Instant)>);

/// The waiting participant's side.
impl Candidate {
    fn ext(&self) -> String {
        format!("{}-ext", self.queue.dir)
    }

    fn handover(&self) -> String {
        format!("{}/handover", self.ext())
    }

    fn prepare_path(&self, contender: &str) -> String {
        format!("{}/prepare-{contender}", self.ext())
    }

    /// Whether the first participant must yield to the target of a handover.
    pub(super) async fn must_yield(&self, contender: &Contender, seen: &mut SeenHandOver) -> Result<bool> {
        let client = &contender.client;
        let (data, stat) = loop {
            match client.get(&self.handover()).optional().await {
                Ok(Some(found)) => break found,
                Ok(None) => return Ok(false),
                // A participant without read permission ignores handovers.
                Err(error) if error.code() == Some(zk_client::ServerCode::NO_AUTH) => return Ok(false),
                Err(error) => reconnected(client, error).await?,
            }
        };
        let since = match seen.0 {
            Some((mzxid, since)) if mzxid == stat.mzxid => since,
            _ => Instant::now(),
        };
        seen.0 = Some((stat.mzxid, since));
        let Ok(HandOver { to, from_token, deadline_ms, .. }) = serde_json::from_slice(&data) else {
            return Ok(false);
        };
        if to == self.id
            || from_token >= contender.czxid.unwrap_or_default() as u64
            || since.elapsed() >= Duration::from_millis(deadline_ms)
        {
            return Ok(false);
        }
        // If the target has left, the others would keep yielding until the deadline.
        loop {
            match self.participants().await {
                Ok(queue) => return Ok(queue.iter().any(|participant| participant.id == to)),
                Err(RecipeError::Client(error)) => reconnected(client, error).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes a completed handover, which would otherwise keep favouring its target.
    pub(super) async fn take_over(&self, contender: &Contender, seen: &SeenHandOver) -> Result<()> {
        if seen.0.is_none() {
            return Ok(());
        }
        let (client, handover) = (&contender.client, self.handover());
        loop {
            match client.multi().check(&contender.path, None).delete(&handover, None).await {
                Ok(_) => return Ok(()),
                Err(Error::Multi { index: 0, .. }) => return Err(RecipeError::NodeDeleted),
                // Gone, or not ours to delete.
                Err(Error::Multi { .. }) => return Ok(()),
                Err(error) => reconnected(client, error).await?,
            }
        }
    }

    /// Serves warm-up requests while waiting for leadership.
    pub(super) async fn stand_by(&self, contender: &Contender) -> Infallible {
        let Some(warm_up) = &self.warm_up else { pending::<!>().await };
        let (client, call) = (&contender.client, self.prepare_path(&contender.name));
        loop {
            match trigger::exists(client, &call).await {
                Ok((None, called)) => drop(called.await),
                Ok((Some(stat), withdrawn)) => {
                    if stat.version == 0 {
                        (warm_up.0)().await;
                        let answer = client.multi().check(&contender.path, None).set(&call, READY, Some(0));
                        if let Err(error) = answer.await
                            && error.is_retryable()
                        {
                            back_off(&error).await;
                            continue;
                        }
                    }
                    drop(withdrawn.await);
                }
                Err(error) => {
                    // The wait queue reports fatal errors.
                    if reconnected(client, error).await.is_err() {
                        pending::<!>().await;
                    }
                }
            }
        }
    }
}

/// The leader's side.
impl Candidate {
    /// Records the chosen successor. Returns `false` if there is no such participant.
    pub(super) async fn name_successor(&self, holding: &Holding, to: &str, within: Duration) -> Result<bool> {
        let participants = self.participants().await?;
        if !participants.iter().any(|p| p.id == to && p.path != holding.path()) {
            return Ok(false);
        }
        let (handover, id) = (self.handover(), self.client.guid());
        let data = serde_json::to_vec(&HandOver {
            id: id.clone(),
            to: to.to_owned(),
            from_token: holding.token().0,
            deadline_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
        })
        .map_err(|error| RecipeError::BadData(error.to_string()))?;
        // Overwrites a node left by a leader that failed mid-handover.
        holding.client().create(&handover, "").parents(Parents::Container).or_set().idempotent().await?;
        let deadline = deadline_after(within);
        // Schedule the withdrawal before the write, so it happens even if this call is cancelled.
        let withdraw =
            |deadline| tokio::spawn(withdraw(self.client.clone(), handover.clone(), id.clone(), deadline));
        let in_time = withdraw(deadline);
        if let Err(error) = holding.fenced().set(&handover, data, None).await {
            // It may have been written all the same.
            in_time.abort();
            withdraw(Instant::now());
            return Err(error.into());
        }
        Ok(true)
    }

    /// Asks the successor to warm up. If it leaves, asks the next one.
    pub(super) async fn prepare_successor(
        &self,
        holding: &Holding,
        within: Duration,
    ) -> Result<Option<Participant>> {
        match timeout(within, self.prepare(holding)).await {
            Ok(ready) => ready,
            Err(_) => Ok(None),
        }
    }

    async fn prepare(&self, holding: &Holding) -> Result<Option<Participant>> {
        let client = holding.client();
        loop {
            let queue = self.participants().await?;
            let Some(next) = queue.into_iter().find(|participant| participant.path != holding.path()) else {
                return Ok(None);
            };
            let name = next.path.rsplit('/').next().unwrap_or_default();
            let call = PrepareRequest { client, path: self.prepare_path(name) };
            client.create(&call.path, "").ephemeral().parents(Parents::Container).idempotent().await?;
            loop {
                let (data, _, answered) = trigger::get(client, &call.path).await?;
                if data == READY {
                    return Ok(Some(next));
                }
                let (stat, gone) = trigger::exists(client, &next.path).await?;
                if stat.is_none() {
                    break;
                }
                tokio::select! {
                    _ = answered => {}
                    _ = gone => {}
                }
            }
        }
    }
}

/// Deletes a handover that still exists at its deadline. It sets no watch, which would notify all former
/// leaders.
async fn withdraw(client: Client, handover: String, id: String, deadline: Instant) {
    let is_ours = |data: &[u8]| serde_json::from_slice(data).is_ok_and(|found: HandOver| found.id == id);
    sleep_until(deadline).await;
    loop {
        let deleted = match client.linearizable().get(&handover).optional().await {
            Ok(Some((data, stat))) if is_ours(&data) => client.delete(&handover).version(stat.version).await,
            Ok(_) => return,
            Err(error) => Err(error),
        };
        let Err(error) = deleted else { return };
        if reconnected(&client, error).await.is_err() {
            return;
        }
    }
}

/// A request to warm up; withdrawn when dropped.
struct PrepareRequest<'a> {
    client: &'a Client,
    path: String,
}

impl Drop for PrepareRequest<'_> {
    fn drop(&mut self) {
        drop(self.client.clean_up(Cleanup::Delete { path: std::mem::take(&mut self.path), czxid: None }));
    }
}
