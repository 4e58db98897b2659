//! Writes the catalog's pages, and then deletes the inbox entries whose changes they have.

use bytes::Bytes;
use futures::future::try_join_all;
use zk_client::{Mode, Multi};

use super::Driver;
use crate::Result;
use crate::jobs::master::engine::messages::{Checkpoint, Input, Outcome};
use crate::jobs::store::{BATCH, FINISHED, INBOX, UNFINISHED, or_default, retrying};

/// No further page joins a transaction of this size.
const TRANSACTION_BYTES: usize = 256 << 10;

/// What happens to a node.
enum Change {
    Create(Bytes),
    Set(Bytes),
    Delete,
}

/// The changes to the nodes of one page, or to one inbox entry, which are committed together.
type Unit = Vec<(String, Change)>;

fn adding<'a>(multi: Multi<'a>, unit: &Unit) -> Multi<'a> {
    unit.iter().fold(multi, |multi, (path, change)| match change {
        Change::Create(data) => multi.create(path, data.clone(), Mode::Persistent),
        Change::Set(data) => multi.set(path, data.clone(), None),
        Change::Delete => multi.delete(path, None),
    })
}

impl Driver<'_> {
    pub(super) async fn write_checkpoint(&self, checkpoint: Checkpoint) -> Result<Input> {
        let (store, Checkpoint { finished, unfinished, empty_finished, empty_unfinished, inbox_entries }) =
            (self.store, checkpoint);
        let finished = finished.into_iter().map(|page| {
            let change = if page.is_new { Change::Create } else { Change::Set };
            let (summary, entries) = (change(page.summary.into()), change(page.entries.into()));
            vec![(store.finished_page(&page.key), summary), (store.page_entries(&page.key), entries)]
        });
        let unfinished = unfinished
            .into_iter()
            .map(|(number, data)| vec![(store.unfinished_page(number), Change::Create(data.into()))]);
        let deletion =
            |paths: &[String]| paths.iter().map(|path| (path.clone(), Change::Delete)).collect::<Unit>();
        let pages: Vec<Unit> = finished.chain(unfinished).collect();
        let empty: Vec<Unit> = (empty_finished.iter())
            .map(|page| deletion(&[store.page_entries(page), store.finished_page(page)]))
            .chain(empty_unfinished.iter().map(|number| deletion(&[store.unfinished_page(*number)])))
            .collect();
        let entries: Vec<Unit> =
            inbox_entries.iter().map(|entry| deletion(&[store.path(&[INBOX, entry])])).collect();

        // In one transaction, the entries free the space that the pages take, so a full server accepts it.
        match self.commit_units(pages.iter().chain(&empty).chain(&entries).collect()).await? {
            Outcome::Applied => {
                return Ok(Input::Checkpointed { pages: Outcome::Applied, undeletable: Some(Vec::new()) });
            }
            Outcome::OutOfSpace => {
                return Ok(Input::Checkpointed { pages: Outcome::OutOfSpace, undeletable: None });
            }
            Outcome::Conflict | Outcome::Refused => {}
        }
        // A reply was lost, the directories are new, or nodes were changed by hand.
        let mut outcome = self.outcome(FINISHED, store.ensure(&[FINISHED, UNFINISHED]).await)?;
        for page in &pages {
            if outcome == Outcome::Applied {
                outcome = self.commit_adapted(page).await?;
            }
        }
        if outcome != Outcome::Applied {
            return Ok(Input::Checkpointed { pages: outcome, undeletable: None });
        }
        let deletions = try_join_all(empty.iter().map(|page| self.commit_adapted(page))).await?;
        let pages = deletions.into_iter().find(|outcome| *outcome != Outcome::Applied).unwrap_or(outcome);
        let outcomes =
            try_join_all(entries.chunks(BATCH).map(|batch| self.delete_entries(batch))).await?.concat();
        let undeletable =
            inbox_entries.into_iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Refused);
        Ok(Input::Checkpointed { pages, undeletable: Some(undeletable.map(|(entry, _)| entry).collect()) })
    }

    /// Commits the units in order, in as few transactions as hold them, and stops at the first that fails.
    async fn commit_units(&self, units: Vec<&Unit>) -> Result<Outcome> {
        let size = |(path, change): &(String, Change)| match change {
            Change::Create(data) | Change::Set(data) => path.len() + data.len(),
            Change::Delete => path.len(),
        };
        let mut units = units.into_iter().peekable();
        while units.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(unit) = units.next_if(|_| bytes < TRANSACTION_BYTES) {
                bytes += unit.iter().map(size).sum::<usize>();
                batch.push(unit);
            }
            let result =
                retrying!(self.store, batch.iter().fold(self.fenced(), |multi, unit| adding(multi, unit)));
            if result.is_err() {
                return self.classify(&result);
            }
        }
        Ok(Outcome::Applied)
    }

    /// Commits a unit whichever of its nodes exist.
    async fn commit_adapted(&self, unit: &Unit) -> Result<Outcome> {
        let stats =
            try_join_all(unit.iter().map(async |(path, _)| or_default(self.store.stat(path).await))).await?;
        let adapted = unit.iter().zip(stats).filter_map(|((path, change), stat)| {
            let change = match (change, stat) {
                (Change::Create(data) | Change::Set(data), Some(_)) => Change::Set(data.clone()),
                (Change::Create(data) | Change::Set(data), None) => Change::Create(data.clone()),
                (Change::Delete, stat) => stat.map(|_| Change::Delete)?,
            };
            Some((path.clone(), change))
        });
        let adapted: Unit = adapted.collect();
        let Some((path, _)) = adapted.first() else { return Ok(Outcome::Applied) };
        self.outcome(path, retrying!(self.store, adding(self.fenced(), &adapted)))
    }

    async fn delete_entries(&self, entries: &[Unit]) -> Result<Vec<Outcome>> {
        if self.commit_units(entries.iter().collect()).await? == Outcome::Applied {
            return Ok(vec![Outcome::Applied; entries.len()]);
        }
        let delete = async |entry: &Unit| {
            self.outcome(&entry[0].0, retrying!(self.store, adding(self.fenced(), entry)))
        };
        try_join_all(entries.iter().map(delete).collect::<Vec<_>>()).await
    }
}
