//! Advances a node's sequence counter past its imported children. Otherwise a new sequential child would sort before
//! them, or fail for ever because its name exists.

use zk_client::{Client, Mode};
use zk_proto::path::join;

use crate::digest::random_secret;
use crate::error::Result;
use crate::progress;

/// Maximum advance of a counter. Names that end in larger numbers are usually timestamps.
const ADVANCE_MAX: i64 = 1_000_000;
/// Target size of one multi.
const MULTI_BYTES: usize = 64 << 10;

/// Makes the next sequence number of `parent` exceed `last`. Only a create advances the counter, so this creates
/// and deletes a child repeatedly, in multis that no reader sees the inside of.
pub async fn advance_past(zk: &Client, parent: &str, last: i32) -> Result<()> {
    let Some(stat) = zk.exists(parent).await? else { return Ok(()) };
    // cversion counts creates and deletes.
    let next = (i64::from(stat.cversion) + i64::from(stat.num_children)) / 2;
    let mut missing = i64::from(last) + 1 - next;
    if missing <= 0 {
        return Ok(());
    }
    if missing > ADVANCE_MAX {
        return Err(format!("that would take more than {ADVANCE_MAX} creates").into());
    }
    let bar = progress::items("Advancing a sequence counter", Some(missing as u64));
    let child = join(parent, &format!("zk-import-{}", &random_secret()?[..8]));
    while missing > 0 {
        let mut multi = zk.multi();
        while missing > 0 && multi.request_bytes() < MULTI_BYTES {
            multi = multi.create(&child, "", Mode::Persistent).delete(&child, None);
            missing -= 1;
            bar.inc(1);
        }
        multi.await?;
    }
    Ok(())
}
