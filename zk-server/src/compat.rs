//! Released names that have been replaced. Each module here is re-exported at the path where its names were released.
//!
//! Rust ignores `#[deprecated]` on a `pub use`, so former names are type aliases. Enums are the exception: variants cannot
//! be imported through an alias (`use Letter::*`).

/// Keeps the former name of an enum as a re-export. An import of that name also imports the deprecated function of the same
/// name, which raises the warning.
macro_rules! renamed_enum {
    ($old:ident, $new:path, $note:literal) => {
        #[doc = concat!("Deprecated: ", $note, ". The compiler warns only where this name is imported by name.")]
        #[doc(no_inline)]
        pub use $new as $old;

        #[doc(hidden)]
        #[deprecated(note = $note)]
        #[allow(non_snake_case)]
        pub fn $old() {}
    };
}

pub(crate) mod config {
    /// The former name of [`SanitizedText`](crate::config::SanitizedText).
    #[deprecated(note = "renamed to `SanitizedText`")]
    pub type Shown = crate::config::SanitizedText;
}

pub(crate) mod member {
    /// Former name of [`StoredConfigs`](crate::member::StoredConfigs).
    #[deprecated(note = "renamed to `StoredConfigs`")]
    pub type Found = crate::member::StoredConfigs;

    /// Former name of [`StorageWorker`](crate::member::StorageWorker).
    #[deprecated(note = "renamed to `StorageWorker`")]
    pub type DiskOwner = crate::member::StorageWorker;
}

pub(crate) mod storage {
    renamed_enum!(Incident, crate::storage::RecoveryWarning, "renamed to `RecoveryWarning`");

    /// Former name of [`FlushHandle`](crate::storage::FlushHandle).
    #[deprecated(note = "renamed to `FlushHandle`")]
    pub type LogStarter = crate::storage::FlushHandle;

    impl crate::storage::TxnLog {
        /// The former name of [`Self::on_idle`].
        #[deprecated(note = "renamed to `on_idle`")]
        pub fn rest(&mut self) {
            self.on_idle();
        }
    }

    impl crate::storage::FlushHandle {
        /// The same as [`Self::wake`].
        #[deprecated(note = "only the log thread writes; use `wake`")]
        pub fn write_here(&self) {
            self.wake();
        }
    }
}

pub(crate) mod watch {
    use zk_proto::EventType;

    use crate::watch::{WatchTable, WatchTriggerStats};

    /// Former name of [`WatchTriggerStats`].
    #[deprecated(note = "renamed to `WatchTriggerStats`")]
    pub type Told = WatchTriggerStats;

    impl WatchTable {
        /// Former name of [`WatchTable::trigger_stats`].
        #[deprecated(note = "renamed to `trigger_stats`")]
        pub fn told(&self, kind: EventType) -> WatchTriggerStats {
            self.trigger_stats(kind)
        }
    }
}

pub(crate) mod wire {
    pub use crate::tree_stream::{LearnerStream, SnapStreamEncoder, StreamItem, StreamOptions};
}

pub(crate) mod zab_leader {
    renamed_enum!(Asker, crate::zab::leader::RequestOrigin, "renamed to `RequestOrigin`");
}

pub(crate) mod zab_learner {
    /// Former name of [`RetryState`](crate::zab::learner::RetryState).
    #[deprecated(note = "renamed to `RetryState`")]
    pub type Memory = crate::zab::learner::RetryState;
}

pub(crate) mod messages {
    renamed_enum!(Letter, crate::replica::messages::OutboundMessage, "renamed to `OutboundMessage`");

    /// Former name of [`OutboundBatch`](crate::replica::messages::OutboundBatch).
    #[deprecated(note = "renamed to `OutboundBatch`")]
    pub type Mail = crate::replica::messages::OutboundBatch;
}
