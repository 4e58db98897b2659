//! End-to-end tests of the `zk` binary.

mod backup;
mod bench;
mod ensemble;
mod history;
mod history_edges;
mod hold;
mod inspect;
mod job;
mod job_queue;
mod nodes;
mod security;
mod shell;
mod subtree;
mod support;
mod ui;
