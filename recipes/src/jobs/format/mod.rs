//! The data of a queue's nodes, and the rules that every role applies to it. No I/O.

pub mod activity;
pub mod catalog;
pub mod checkpoint;
pub mod context;
pub mod history;
pub mod journal;
pub mod json;
pub mod kind;
pub mod master_state;
pub mod names;
pub mod node;
pub mod notice;
pub mod options;
pub mod rate;
pub mod record;
pub mod rules;
pub mod schedule;
pub mod settings;
pub mod status;
pub mod tenants;
pub mod version;
pub mod worker;
