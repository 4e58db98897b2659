//! What stands in for the queue in a `TestAttempt`.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use zk_client::{Client, Stat};

use crate::jobs::Failure;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::store::batch::Item;

#[derive(Debug, Clone, Default)]
pub(super) struct TestBackend {
    pub client: Option<Client>,
    /// Of the dependencies.
    pub results: HashMap<String, Bytes>,
    pub world: Arc<Mutex<TestWorld>>,
}

/// What the attempts of one test share.
#[derive(Debug, Default)]
pub(super) struct TestWorld {
    pub now_ms: i64,
    pub progress: Vec<String>,
    pub log: Vec<String>,
    pub events: HashMap<String, Bytes>,
    /// The children, and the results or errors of those that have finished.
    pub children: Vec<Item>,
    pub outcomes: HashMap<String, Result<Bytes, Failure>>,
}

impl TestWorld {
    pub fn child(&self, id: &str) -> Job {
        let record = self
            .outcomes
            .get(id)
            .map_or_else(Record::default, |outcome| Record::default().ended(outcome.clone()));
        Job::new(id, record, Stat::default(), JobKind::Regular)
    }
}
