//! Advances a node's sequence counter past its imported children. Otherwise a new sequential child would sort before
//! them, or fail for ever because its name exists.

use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use tokio::sync::Semaphore;
use zk_client::{Client, Mode};
use zk_proto::path::join;

use crate::commands::digest::random_secret;
use crate::error::Result;
use crate::progress;

/// Maximum advance of a counter. Names that end in larger numbers are usually timestamps.
const ADVANCE_MAX: i64 = 1_000_000;
/// Target size of one multi.
const MULTI_BYTES: usize = 64 << 10;
/// Full multis in flight, for all counters together. Other clients' writes queue behind them.
const MULTIS_IN_FLIGHT: usize = 8;

/// Advances several counters concurrently.
pub struct Advancer<'a> {
    zk: &'a Client,
    /// Bytes that may still be sent.
    budget: Semaphore,
    pub bar: ProgressBar,
}

impl<'a> Advancer<'a> {
    pub fn new(zk: &'a Client) -> Self {
        let bar = progress::items("Advancing sequence counters", None);
        Advancer { zk, budget: Semaphore::new(MULTIS_IN_FLIGHT * MULTI_BYTES), bar }
    }

    /// Makes the next sequence number of `parent` exceed `last`. Only a create advances the counter, so this creates
    /// and deletes a child repeatedly, in multis that no reader sees the inside of.
    pub async fn advance_past(&self, parent: &str, last: i32) -> Result<()> {
        let Some(stat) = self.zk.exists(parent).await? else { return Ok(()) };
        let missing = i64::from(last) + 1 - i64::from(stat.next_sequence());
        if missing > ADVANCE_MAX {
            return Err(format!("that would take more than {ADVANCE_MAX} creates").into());
        }
        let missing = usize::try_from(missing).unwrap_or(0);
        let child = join(parent, &format!("zk-import-{}", &random_secret()?[..8]));
        let multi = |steps| {
            (0..steps).fold(self.zk.multi(), |multi, _| {
                multi.create(&child, "", Mode::Persistent).delete(&child, None)
            })
        };
        let step_bytes = multi(1).request_bytes().min(MULTI_BYTES);
        let per_multi = MULTI_BYTES / step_bytes;
        let multis = (0..missing).step_by(per_multi).map(async |done| {
            let steps = per_multi.min(missing - done);
            let _permits = self.budget.acquire_many((steps * step_bytes) as u32).await;
            multi(steps).await.map(|_| self.bar.inc(steps as u64))
        });
        Ok(stream::iter(multis).buffer_unordered(MULTIS_IN_FLIGHT).try_collect().await?)
    }
}
