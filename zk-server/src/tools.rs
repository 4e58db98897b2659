//! What the `zk` program shares with the server. Other programs should not use it.

pub use crate::disk::{backup, storage};
pub use crate::engine::{auth, tree, txn, zab};
pub use crate::ops::reports::NOT_IN_SYNC;
pub use crate::program::cli;
