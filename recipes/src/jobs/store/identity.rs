//! Makes a version identify one job. Versions start again when an ID is reused, so a write that was meant for a deleted job could
//! otherwise change the next one.
//!
//! Whoever deletes a job writes `deletions`. A writer reads that node
//! before the jobs, and checks its version. Constant deletions would fail that check for ever, so the second try *pins* its jobs
//! instead: it gives each a child, which a deletion removes.

use futures::future::try_join_all;
use zk_client::{Client, Mode, Multi, Result};

use super::{DELETIONS, Store, TASKS, or_default, retrying};
use crate::jobs::format::record::Job;

/// The checks that jobs are still those that were read.
#[derive(Default)]
pub(crate) struct Identity {
    /// The version of `deletions`, if that node exists.
    deletions: Option<i32>,
    pins: Vec<(Client, String)>,
}

impl Identity {
    pub fn since(deletions: Option<i32>) -> Self {
        Identity { deletions, pins: Vec::new() }
    }

    pub fn checking<'a>(&self, store: &Store, multi: Multi<'a>) -> Multi<'a> {
        let multi = self.pins.iter().fold(multi, |multi, (_, pin)| multi.check(pin, None));
        self.deletions
            .iter()
            .fold(multi, |multi, version| multi.check(&store.path(&[DELETIONS]), Some(*version)))
    }
}

impl Drop for Identity {
    fn drop(&mut self) {
        for (client, pin) in &self.pins {
            drop(client.delete(pin).in_background());
        }
    }
}

impl Store {
    /// The version of `deletions`. It is missing until a master has run.
    pub async fn deletions(&self) -> Result<Option<i32>> {
        Ok(or_default(self.stat(&self.path(&[DELETIONS])).await)?.map(|stat| stat.version))
    }

    /// Returns `None` if one of the jobs is gone. Where the server refuses a pin, it relies on a new read of `deletions`.
    pub async fn pin(&self, jobs: &[&Job]) -> Result<Option<Identity>> {
        let paths = jobs.iter().map(|job| self.path(&[TASKS, &job.id, &self.with_nonce("pin")]));
        let mut identity = Identity::default();
        identity.pins.extend(paths.map(|path| (self.client.clone(), path)));
        let create = || {
            identity
                .pins
                .iter()
                .fold(self.client.multi(), |multi, (_, pin)| multi.create(pin, "", Mode::Ephemeral))
        };
        if !or_default(retrying!(self, create()).map(|_| true))? {
            identity = Identity::since(self.deletions().await?);
        }
        let is_same = jobs.iter().map(async |job| or_default(self.still_exists(job).await));
        Ok(try_join_all(is_same.collect::<Vec<_>>()).await?.into_iter().all(|it| it).then_some(identity))
    }
}
