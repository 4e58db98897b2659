//! The data of a queue's nodes, and the rules that every role applies to it. No I/O.

pub mod context;
pub mod history;
pub mod json;
pub mod options;
pub mod rate;
pub mod record;
pub mod rules;
pub mod schedule;
pub mod settings;
pub mod status;
