//! End-to-end tests of the `zk` binary.

mod activity;
mod arguments;
mod backup;
mod bench;
mod doctor;
mod doctor_member;
mod ensemble;
mod errors;
mod history;
mod history_edges;
mod hold;
mod inspect;
mod job;
mod job_commands;
mod job_queue;
mod nodes;
mod pipes;
mod processes;
mod released_files;
mod rule;
mod security;
mod shell;
mod subtree;
mod supervision;
mod support;
mod ui;
