//! The names of a directory's new children, one round trip before a listing shows them.
//!
//! They only let work start early. The listing still decides, so a missed event costs nothing but that round trip.

use std::collections::BTreeSet;

use futures::FutureExt;
use zk_client::{EventKind, Result, Watch};

use crate::jobs::store::{Store, is_node_error, retrying};

#[derive(Default)]
pub(crate) struct Arrivals {
    prefix: String,
    /// `None` if the server refused the watch.
    watch: Option<Watch>,
    names: BTreeSet<String>,
}

impl Arrivals {
    pub async fn watch(store: &Store, segments: &[&str]) -> Result<Self> {
        let dir = store.path(segments);
        let watch = match retrying!(store, store.client.watch(&dir).recursive()) {
            Err(error) if is_node_error(&error) => None,
            watch => Some(watch?.expect_overflow()),
        };
        Ok(Arrivals { prefix: format!("{dir}/"), watch, names: BTreeSet::new() })
    }

    /// The children that have been created, and since then not deleted, taken or [listed](Arrivals::listed).
    pub fn take(&mut self) -> BTreeSet<String> {
        self.drain_events();
        std::mem::take(&mut self.names)
    }

    /// Discards the names in a listing. Their events precede it, so they cannot arrive again.
    pub fn listed(&mut self, names: &[String]) {
        self.drain_events();
        for name in names {
            self.names.remove(name);
        }
    }

    fn drain_events(&mut self) {
        while let Some(event) = self.watch.as_mut().and_then(|watch| watch.next().now_or_never()?) {
            match (event.kind, event.path.strip_prefix(&self.prefix).filter(|name| !name.contains('/'))) {
                (EventKind::Created, Some(name)) => drop(self.names.insert(name.to_owned())),
                (EventKind::Deleted, Some(name)) => drop(self.names.remove(name)),
                (EventKind::Resync, _) => self.names.clear(),
                _ => {}
            }
        }
    }
}
