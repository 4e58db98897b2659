//! Health and membership of an ensemble.

pub mod config;
pub mod member;
mod probe;
pub mod safety;
pub mod status;
