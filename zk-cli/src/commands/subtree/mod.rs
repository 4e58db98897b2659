//! Commands that work on a whole subtree.

mod archive;
pub mod export;
pub mod import;
mod plan;
pub mod renumber;
pub mod report;
mod sequence;
