//! Submissions to a queue that an earlier release may still run.
//!
//! Its master leaves a job of a later format alone, and makes the job's key and dependents wait. For that, the job's node must be
//! a JSON object with `min_format`, and the old inbox must name it.

use zk_client::{Mode, Multi};

use super::{OLD_EXT, OLD_INBOX, OLD_MASTER};
use crate::jobs::format::json::object_without_nulls;
use crate::jobs::format::record::Record;
use crate::jobs::format::version::FORMAT;
use crate::jobs::store::{Node, Store};

/// What a submitter must know of the earlier release.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Beside {
    pub may_run: bool,
    /// By its master's last count. `u64::MAX` if that is unknown, and `None` if it has left no state.
    pub finished_jobs: Option<u64>,
}

impl Beside {
    pub fn paths(store: &Store) -> [String; 3] {
        [&[OLD_INBOX][..], &[OLD_MASTER], &[OLD_EXT, "state"]].map(|node| store.path(node))
    }

    /// Interprets the reads of the [`paths`](Beside::paths).
    pub fn of([inbox, master, state]: [Option<Node>; 3]) -> Self {
        let finished_jobs = state.map(|(data, _)| {
            let state = object_without_nulls(&data).unwrap_or_default();
            state.get("finished_jobs").and_then(|jobs| jobs.as_u64()).unwrap_or(u64::MAX)
        });
        let is_blocked = master.is_some_and(|(_, stat)| stat.ephemeral_owner == 0);
        Beside { may_run: inbox.is_some() && !is_blocked, finished_jobs }
    }
}

/// Prepares a new job for the old master, and adds the entry that names it.
pub(crate) fn announcing<'a>(store: &Store, multi: Multi<'a>, id: &str, record: &mut Record) -> Multi<'a> {
    (record.min_format, record.has_payload_node, record.payload) = (Some(FORMAT), true, Default::default());
    multi.create(&store.path(&[OLD_INBOX, &store.with_nonce(id)]), "", Mode::Persistent)
}
