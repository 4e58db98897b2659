//! Writes the catalog's pages, and deletes the inbox entries whose changes they have.
//!
//! A page is committed together with the deletions that follow it, and these come first in the transaction. Unless they are of shared
//! entries, they free more than the page takes, so a server at its limit or a quota accepts it.

use bytes::Bytes;
use futures::future::try_join_all;
use zk_client::{Mode, Multi};

use super::Driver;
use crate::Result;
use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::NODE_BYTES;
use crate::jobs::master::engine::messages::{CatalogChange, Flushed, Input, Outcome};
use crate::jobs::store::{ACTIVITY, FINISHED, HINTS, INBOX, Store, UNFINISHED, or_default, retrying};

/// Nothing further joins a group or a transaction of this size.
const TRANSACTION_BYTES: usize = 256 << 10;
/// What an operation takes besides its path and data.
const OPERATION_BYTES: usize = 32;

/// What happens to a node.
#[derive(Clone)]
enum Operation {
    Create(Bytes),
    Set(Bytes),
    Delete,
    /// It is a directory that is missing at first.
    Ensure,
}

/// A change with the operations that make it.
struct Unit {
    change: CatalogChange,
    operations: Vec<(String, Operation)>,
}

impl Unit {
    fn new(store: &Store, change: CatalogChange) -> Self {
        let operations = match &change {
            CatalogChange::WriteUnfinished { number, jobs, hints } => {
                let hints = hints.iter().map(|hints| (HINTS, store.page_hints(*number), hints));
                let nodes = hints.chain([(UNFINISHED, store.unfinished_page(*number), jobs)]);
                let operations = |(dir, path, data): (_, _, &Bytes)| {
                    [(store.path(&[dir]), Operation::Ensure), (path, Operation::Create(data.clone()))]
                };
                nodes.flat_map(operations).collect()
            }
            CatalogChange::DeleteHints(number) => vec![(store.page_hints(*number), Operation::Delete)],
            CatalogChange::WriteFinished(page) => {
                let write = if page.is_new { Operation::Create } else { Operation::Set };
                vec![
                    (store.path(&[FINISHED]), Operation::Ensure),
                    (store.finished_page(&page.key), write(page.summary.clone())),
                    (store.page_entries(&page.key), write(page.entries.clone())),
                ]
            }
            CatalogChange::DeleteUnfinished(number) => {
                vec![(store.unfinished_page(*number), Operation::Delete)]
            }
            CatalogChange::DeleteFinished(page) => {
                vec![
                    (store.page_entries(page), Operation::Delete),
                    (store.finished_page(page), Operation::Delete),
                ]
            }
            CatalogChange::DeleteInboxEntry { name: entry, .. } => {
                vec![(store.path(&[INBOX, entry]), Operation::Delete)]
            }
        };
        Unit { change, operations }
    }

    fn writes_page(&self) -> bool {
        matches!(self.change, CatalogChange::WriteUnfinished { .. } | CatalogChange::WriteFinished(_))
    }

    /// About how much room it takes on the server.
    fn growth(&self) -> i64 {
        let growth = |(path, operation): &(String, Operation)| {
            let node = NODE_BYTES as i64 + path.rsplit('/').next().map_or(0, str::len) as i64;
            match operation {
                Operation::Create(data) => node + data.len() as i64,
                Operation::Set(data) => data.len() as i64,
                Operation::Delete => -node,
                Operation::Ensure => 0,
            }
        };
        let freed = match self.change {
            CatalogChange::DeleteInboxEntry { data_bytes, .. } => data_bytes.into(),
            _ => 0,
        };
        self.operations.iter().map(growth).sum::<i64>() - freed
    }

    fn bytes(&self) -> usize {
        let size = |(path, operation): &(String, Operation)| match operation {
            Operation::Create(data) | Operation::Set(data) => OPERATION_BYTES + path.len() + data.len(),
            Operation::Delete | Operation::Ensure => OPERATION_BYTES + path.len(),
        };
        self.operations.iter().map(size).sum()
    }
}

/// At most one page, and the deletions that follow it.
type Group = Vec<Unit>;

/// Divides items into runs. A run ends once it has [`TRANSACTION_BYTES`], and before an item that `starts_run` accepts.
fn runs<T>(
    items: impl IntoIterator<Item = T>,
    size: impl Fn(&T) -> usize,
    starts_run: impl Fn(&T) -> bool,
) -> Vec<Vec<T>> {
    let (mut runs, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let size = size(&item);
        match runs.last_mut().filter(|_| bytes < TRANSACTION_BYTES && !starts_run(&item)) {
            Some(run) => {
                run.push(item);
                bytes += size;
            }
            None => {
                runs.push(vec![item]);
                bytes = size;
            }
        }
    }
    runs
}

impl Driver<'_> {
    pub(super) async fn write_flush(
        &self,
        changes: Vec<CatalogChange>,
        may_grow: bool,
        mut activity: Option<StoredActivity>,
    ) -> Result<Vec<Input>> {
        let units = changes.into_iter().map(|change| Unit::new(self.store, change));
        let mut groups: Vec<Group> = runs(units, Unit::bytes, Unit::writes_page);
        let grows = |group: &Group| group.iter().map(Unit::growth).sum::<i64>() > 0;
        let first_refused = groups.iter().position(|group| !may_grow && grows(group));
        groups.truncate(first_refused.unwrap_or(usize::MAX));
        let mut result = Flushed { applied: Vec::new(), undeletable: Vec::new(), outcome: Outcome::Applied };
        let (mut inputs, activity_path) = (Vec::new(), self.store.path(&[ACTIVITY]));
        'transactions: for groups in runs(groups, |group| group.iter().map(Unit::bytes).sum(), |_| false) {
            let count = activity
                .as_ref()
                .map(|activity| (activity_path.clone(), Operation::Set(activity.encode().into())));
            let operations = groups.iter().flatten().flat_map(|unit| &unit.operations).chain(&count);
            let committed = retrying!(self.store, self.transaction(operations.clone()));
            let uncounted = activity.take();
            if self.classify(&committed)? == Outcome::Applied {
                result.applied.extend(groups.into_iter().flatten().map(|unit| unit.change));
                continue;
            }
            // A reply was lost, the nodes are new or were changed by hand, or only some groups fit.
            if let Some(activity) = uncounted {
                inputs = self.write_activity(activity).await?;
            }
            for group in groups {
                self.commit_group(group, &mut result).await?;
                if result.outcome != Outcome::Applied {
                    break 'transactions;
                }
            }
        }
        if let Some(activity) = activity {
            inputs = self.write_activity(activity).await?;
        }
        if result.outcome == Outcome::Applied && first_refused.is_some() {
            result.outcome = Outcome::OutOfSpace;
        }
        inputs.push(Input::Flushed(result));
        Ok(inputs)
    }

    async fn commit_group(&self, mut group: Group, result: &mut Flushed) -> Result<()> {
        result.outcome = self.classify(&self.commit_adapted(&group).await?)?;
        if result.outcome == Outcome::Applied {
            result.applied.extend(group.into_iter().map(|unit| unit.change));
            return Ok(());
        } else if result.outcome == Outcome::OutOfSpace {
            return Ok(());
        }
        // A node that cannot be deleted must not block the others.
        let commit = async |unit: Unit| {
            let committed = self.commit_adapted(std::slice::from_ref(&unit)).await?;
            let path = unit.operations.last().map_or("", |(path, _)| path);
            self.outcome(path, committed).map(|outcome| (unit.change, outcome))
        };
        let deletions = group.split_off(group.partition_point(Unit::writes_page));
        result.outcome = Outcome::Applied;
        for units in [group, deletions] {
            for (change, outcome) in try_join_all(units.into_iter().map(commit).collect::<Vec<_>>()).await? {
                match (change, outcome) {
                    (CatalogChange::DeleteInboxEntry { name: entry, .. }, Outcome::Refused) => {
                        result.undeletable.push(entry)
                    }
                    // An entry that is still there is listed again.
                    (change @ CatalogChange::DeleteInboxEntry { .. }, _) | (change, Outcome::Applied) => {
                        result.applied.push(change)
                    }
                    (_, outcome) => result.outcome = outcome,
                }
            }
            if result.outcome != Outcome::Applied {
                break;
            }
        }
        Ok(())
    }

    /// Commits units whichever of their nodes exist.
    async fn commit_adapted(&self, units: &[Unit]) -> Result<zk_client::Result<()>> {
        let adapt = async |(path, operation): &(String, Operation)| {
            let exists = or_default(self.store.stat(path).await)?.is_some();
            let operation = match (operation, exists) {
                (Operation::Create(data) | Operation::Set(data), true) => Some(Operation::Set(data.clone())),
                (Operation::Create(data) | Operation::Set(data), false) => {
                    Some(Operation::Create(data.clone()))
                }
                (Operation::Delete, true) => Some(Operation::Delete),
                (Operation::Ensure, false) => Some(Operation::Create(Bytes::new())),
                (Operation::Delete, false) | (Operation::Ensure, true) => None,
            };
            Ok::<_, zk_client::Error>(operation.map(|operation| (path.clone(), operation)))
        };
        let operations = units.iter().flat_map(|unit| &unit.operations);
        let adapted = try_join_all(operations.map(adapt).collect::<Vec<_>>()).await?;
        if adapted.iter().all(Option::is_none) {
            return Ok(Ok(()));
        }
        Ok(retrying!(self.store, self.transaction(adapted.iter().flatten())).map(drop))
    }

    /// The deletions come first, because a quota is checked for each operation.
    fn transaction<'a>(&self, operations: impl Iterator<Item = &'a (String, Operation)>) -> Multi<'_> {
        let (deletions, writes): (Vec<_>, Vec<_>) =
            operations.partition(|(_, operation)| matches!(operation, Operation::Delete));
        deletions.into_iter().chain(writes).fold(self.fenced(), |multi, (path, operation)| match operation {
            Operation::Create(data) => multi.create(path, data.clone(), Mode::Persistent),
            Operation::Set(data) => multi.set(path, data.clone(), None),
            Operation::Delete => multi.delete(path, None),
            Operation::Ensure => multi,
        })
    }
}
