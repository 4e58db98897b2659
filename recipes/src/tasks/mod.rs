//! Long-running tasks that exactly one replica runs.
//!
//! * [`Singleton`] has one task, which follows an election.
//! * [`Shards`] has one for each shard, which follows that shard's lock.

mod context;
mod preference;
mod shards;
mod singleton;
mod supervision;
mod test_task;

pub use context::TaskCtx;
pub use shards::{OwnerChanges, ShardOwners, Shards, nodes as shard_nodes};
pub use singleton::Singleton;
pub use test_task::TestTask;
