//! Long-running tasks that exactly one replica runs.
//!
//! * [`Singleton`] has one task, which follows an election.
//! * [`Shards`] has one for each shard, which follows that shard's lock.

mod context;
mod preference;
mod shards;
mod singleton;
mod supervision;

pub use context::TaskCtx;
pub use shards::Shards;
pub use singleton::Singleton;
