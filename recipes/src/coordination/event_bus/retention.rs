//! Deletes the events that every consumer has read, and those that exceed the size limit.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use zk_client::ServerCode;

use super::{Cursor, EventBus, numbers};
use crate::error::Result;
use crate::internal::paths::child;

/// What a server needs for a node beside its data.
const NODE_BYTES: u64 = 256;

/// The most events between two sweeps. Beyond 100 times that, it is a hundredth of those that are kept.
const SWEEP_EVENTS: u32 = 100;

/// The share of the size limit that a publisher may add between two sweeps.
const SWEEPS_PER_LIMIT: u64 = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Retention {
    pub history: u32,
    /// Whether all events are kept until there has been a consumer.
    pub awaits_consumer: bool,
    pub max_bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Retention { history: 1000, awaits_consumer: true, max_bytes: 64 << 20 }
    }
}

impl Retention {
    /// The oldest event to keep, if the slowest consumer needs those from `needed` on. The newest always stays.
    fn oldest(self, sizes: &BTreeMap<u32, u64>, newest: u32, needed: u32) -> u32 {
        let mut total = 0;
        let too_old = sizes.iter().rev().find(|(_, bytes)| {
            total += **bytes;
            total > self.max_bytes
        });
        let wanted = needed.min((newest + 1).saturating_sub(self.history));
        too_old.map_or(wanted, |(number, _)| wanted.max(number + 1)).min(newest)
    }
}

/// What the clones of a publisher know of the events' sizes.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// The czxid of the directory that `events` describes.
    directory: i64,
    events: BTreeMap<u32, u64>,
    /// Published since the last sweep.
    unswept_bytes: u64,
}

impl<T: Send + Sync + 'static> EventBus<T> {
    /// Runs after each publication.
    pub(super) async fn trim(&self, newest: u32, data_bytes: usize) -> Result<()> {
        {
            let mut sizes = self.sizes.lock();
            sizes.unswept_bytes += data_bytes as u64 + NODE_BYTES;
            let kept = u32::try_from(sizes.events.len()).unwrap_or(u32::MAX);
            let period = self.retention.history.min(SWEEP_EVENTS) * (kept / SWEEP_EVENTS.pow(2)).max(1);
            if !(newest + 1).is_multiple_of(period)
                && sizes.unswept_bytes < self.retention.max_bytes / SWEEPS_PER_LIMIT
            {
                return Ok(());
            }
            sizes.unswept_bytes = 0;
        }
        let (directory, events) = self.measure().await?;
        let oldest = self.retention.oldest(&events, newest, self.slowest(directory).await?);
        for (&number, _) in events.range(..oldest) {
            // In a re-created directory, the check fails unless that has as many events.
            drop(
                self.client.multi().check(&self.event(newest), None).delete(&self.event(number), None).send(),
            );
        }
        let mut sizes = self.sizes.lock();
        (sizes.directory, sizes.events) = (directory, events);
        Ok(())
    }

    /// The directory's czxid, and the sizes of its events.
    async fn measure(&self) -> Result<(i64, BTreeMap<u32, u64>)> {
        let (directory, numbers) = self.stored().await?;
        let (mut events, mut unknown) = (BTreeMap::new(), Vec::new());
        {
            let sizes = self.sizes.lock();
            for number in numbers {
                match sizes.events.get(&number).filter(|_| sizes.directory == directory) {
                    Some(&bytes) => _ = events.insert(number, bytes),
                    None => unknown.push(number),
                }
            }
        }
        let read = |number| async move {
            let stat = self.client.exists(&self.event(number)).await?;
            Ok::<_, zk_client::Error>(
                stat.map(|stat| (number, u64::from(stat.data_length.unsigned_abs()) + NODE_BYTES)),
            )
        };
        let measured: Vec<_> = self.client.pipeline(unknown.into_iter().map(read)).try_collect().await?;
        events.extend(measured.into_iter().flatten());
        Ok((directory, events))
    }

    /// The directory's czxid, and the numbers of its events. They are consecutive unless someone has deleted one by hand, so the first usually
    /// follows from their count. An event that is left behind a gap shows once the gap is the oldest.
    async fn stored(&self) -> Result<(i64, Vec<u32>)> {
        if let Some(dir) = self.client.exists(&self.dir).await? {
            let end = dir.next_sequence().unsigned_abs();
            let first = end.saturating_sub(dir.num_children.unsigned_abs());
            if self.client.exists(&self.event(first)).await?.is_some() {
                return Ok((dir.czxid, (first..end).collect()));
            }
        }
        let (names, dir) = self.client.children(&self.dir).await?;
        Ok((dir.czxid, numbers(&names).collect()))
    }

    /// The next event of the slowest consumer. A position that cannot be read keeps everything.
    async fn slowest(&self, directory: i64) -> Result<u32> {
        let read = |name: String| async move {
            let node = self.client.get(&child(&self.cursors, &name)).optional().await?;
            Ok::<_, zk_client::Error>(node.map(|(data, _)| {
                let cursor = serde_json::from_slice::<Cursor>(&data).ok();
                cursor.filter(|cursor| cursor.directory == directory).map_or(0, |cursor| cursor.next)
            }))
        };
        let positions = async {
            let (names, _) = self.client.children(&self.cursors).await?;
            self.client.pipeline(names.into_iter().map(read)).try_collect::<Vec<_>>().await
        };
        match positions.await {
            Err(error) if error.code() == Some(ServerCode::NO_AUTH) => Ok(0),
            Err(error) if error.is_no_node() => Ok(if self.retention.awaits_consumer { 0 } else { u32::MAX }),
            positions => Ok(positions?.into_iter().flatten().min().unwrap_or(u32::MAX)),
        }
    }
}
