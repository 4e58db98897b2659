//! The module paths and names of earlier releases. `lib.rs` re-exports them at the root. The server itself uses none.
//!
//! A module that only moved is re-exported. One that has lost or renamed items is rebuilt around a glob import.
//!
//! Rust ignores `#[deprecated]` on a `pub use`, so former names are type aliases. Enums are the exception: variants cannot
//! be imported through an alias (`use Letter::*`).

#![allow(missing_docs, reason = "the modules are documented where they are defined")]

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

pub use crate::disk::backup;
pub use crate::engine::{auth, session, tree, txn};
pub use crate::model::{audit, mutation};
pub use crate::program::cli;

pub mod admin {
    pub use crate::model::metrics;
    pub use crate::ops::format::*;
}

pub mod member {
    pub use crate::disk::config_files::{ConfigFiles, StoredConfigs, starting_ensembles};
    pub use crate::disk::worker::{DiskError, Opened, StorageWorker};
    pub use crate::engine::member::*;

    /// Former name of [`StoredConfigs`].
    #[deprecated(note = "renamed to `StoredConfigs`")]
    pub type Found = StoredConfigs;

    /// Former name of [`StorageWorker`].
    #[deprecated(note = "renamed to `StorageWorker`")]
    pub type DiskOwner = StorageWorker;
}

pub mod storage {
    pub use crate::disk::storage::*;

    renamed_enum!(Incident, crate::disk::storage::RecoveryWarning, "renamed to `RecoveryWarning`");

    /// Former name of [`FlushHandle`].
    #[deprecated(note = "renamed to `FlushHandle`")]
    pub type LogStarter = FlushHandle;

    impl TxnLog {
        /// The former name of [`Self::on_idle`].
        #[deprecated(note = "renamed to `on_idle`")]
        pub fn rest(&mut self) {
            self.on_idle();
        }
    }

    impl FlushHandle {
        /// The same as [`Self::wake`].
        #[deprecated(note = "only the log thread writes; use `wake`")]
        pub fn write_here(&self) {
            self.wake();
        }
    }
}

pub mod watch {
    use zk_proto::EventType;

    pub use crate::engine::watch::*;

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

pub mod zab {
    pub use crate::engine::zab::*;

    pub mod wire {
        pub use crate::engine::zab::wire::*;
        pub use crate::net::tree_stream::{LearnerStream, SnapStreamEncoder, StreamItem, StreamOptions};
    }

    pub mod leader {
        pub use crate::engine::zab::leader::*;

        renamed_enum!(Asker, crate::engine::zab::leader::RequestOrigin, "renamed to `RequestOrigin`");
    }

    pub mod learner {
        pub use crate::engine::zab::learner::*;

        /// Former name of [`RetryState`].
        #[deprecated(note = "renamed to `RetryState`")]
        pub type Memory = RetryState;
    }
}

pub mod replica {
    pub use crate::engine::replica::*;

    pub mod messages {
        pub use crate::engine::replica::messages::*;

        renamed_enum!(
            Letter,
            crate::engine::replica::messages::OutboundMessage,
            "renamed to `OutboundMessage`"
        );

        /// Former name of [`OutboundBatch`].
        #[deprecated(note = "renamed to `OutboundBatch`")]
        pub type Mail = OutboundBatch;
    }
}
