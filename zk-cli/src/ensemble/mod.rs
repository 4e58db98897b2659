//! What can be learned about an ensemble without a session: its membership, and the health of each member.

pub mod config;
pub mod disks;
mod low_disk;
pub mod probe;
pub mod staying_out;
