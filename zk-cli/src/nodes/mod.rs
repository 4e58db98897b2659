//! What the commands do with nodes: walk a subtree, check a change before it is made, and format the results.

pub mod acl;
pub mod delete;
pub mod job_order;
pub mod lockout;
pub mod show;
pub mod walk;
