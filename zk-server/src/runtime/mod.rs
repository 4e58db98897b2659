//! A running server: drives the engine from threads and timers, and connects it to the disk and the network.

pub(crate) mod core;
pub(crate) mod descriptors;
pub(crate) mod engine_thread;
pub(crate) mod housekeeping;
pub(crate) mod memory;
pub(crate) mod options;
pub(crate) mod retention;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod state;
