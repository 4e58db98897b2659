//! The least time between two acquisitions. See [`LockBuilder::at_least`](super::LockBuilder::at_least).
//!
//! Each holder writes its period in milliseconds and its node's name to `<path>-ext/acquired` before it starts. The next one compares the time of that
//! write with that of a write of its own, so only the servers' clocks count.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use zk_client::{Error, Mode, Parents};

use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::retry::{is_conflict, reconnected};

/// The first contender's claim on a new period.
pub(super) struct Period<'a> {
    pub dir: &'a str,
    pub contender: &'a Contender,
    /// The data of the contender's node.
    pub data: &'a Bytes,
    pub length: Duration,
}

impl Period<'_> {
    /// Waits for the end of the previous period, and begins one. Returns `false` if it has not ended and `waits` is
    /// `false`.
    pub async fn begin(&self, waits: bool) -> Result<bool> {
        loop {
            match self.try_begin().await {
                Ok(Duration::ZERO) => return Ok(true),
                Ok(left) if waits => sleep(left).await,
                Ok(_) => return Ok(false),
                Err(Error::MultiOp { index: 0, .. } | Error::Multi { index: 0, .. }) => {
                    self.contender.check_session().await?;
                    return Err(RecipeError::NodeDeleted);
                }
                Err(error) if is_conflict(&error) => {}
                Err(error) => reconnected(&self.contender.client, error).await?,
            }
        }
    }

    /// Returns what is left of the previous period.
    async fn try_begin(&self) -> zk_client::Result<Duration> {
        let (client, own) = (&self.contender.client, &self.contender.path);
        let entry = format!("{} {}", self.length.as_millis(), self.contender.name);
        let record = format!("{}-ext/acquired", self.dir);
        let fenced = || client.multi().check(own, None);
        let Some((previous, since)) = client.get(&record).optional().await? else {
            match client.create(&format!("{}-ext", self.dir), "").parents(Parents::Container).await {
                Err(error) if !error.is_node_exists() => return Err(error),
                _ => fenced().create(&record, entry.clone(), Mode::Persistent).commit().await?,
            };
            return Ok(Duration::ZERO);
        };
        if previous == entry.as_bytes() {
            // An earlier attempt was applied, and its reply was lost.
            return Ok(Duration::ZERO);
        }
        let now_ms = match fenced().set(own, self.data.clone(), None).commit().await?.pop() {
            Some(zk_client::MultiResult::Set { stat }) => stat.mtime,
            _ => return Err(Error::Protocol("multi reply lacks the expected results".into())),
        };
        let passed = Duration::from_millis(now_ms.saturating_sub(since.mtime).try_into().unwrap_or(0));
        let length_ms = str::from_utf8(&previous).ok().and_then(|text| text.split_once(' ')?.0.parse().ok());
        let length = length_ms.map_or(self.length, Duration::from_millis);
        if passed >= length {
            fenced().set(&record, entry.clone(), Some(since.version)).commit().await?;
        }
        Ok(length.saturating_sub(passed))
    }
}
