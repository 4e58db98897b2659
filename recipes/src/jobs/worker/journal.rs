//! Keeps the notes of an attempt, and stores them after those of the earlier attempts.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use zk_client::{Mode, Result};

use super::grant::Claim;
use crate::internal::retry::is_conflict;
use crate::jobs::format::journal::Journal;
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::record::JobKind;
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::{or_default, retrying};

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

    /// Marks a write as due. Returns false if one was due already.
    pub fn schedule(&self) -> bool {
        !self.with(|notes| std::mem::replace(&mut notes.is_scheduled, true))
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
