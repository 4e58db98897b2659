//! `zk top` and `zk session`: which clients load the ensemble, and what they hold.
//!
//! A server knows only its own connections, so [`members`] queries all of them. [`report`] and [`sessions`] merge the
//! replies into values that both the terminal and the console render.

mod fallback;
pub mod members;
pub mod replies;
pub mod report;
pub mod session_command;
pub mod sessions;
pub mod top;

use std::process::ExitCode;

use crate::error::Exit;

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// A duration in its two largest units.
fn duration(ms: u64) -> String {
    let text = humantime::format_duration(std::time::Duration::from_secs(ms / 1000)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

fn identities(identities: Option<&Vec<String>>) -> String {
    or_dash(identities.filter(|all| !all.is_empty()).map(|all| all.join(",")))
}

/// Output that lacks a member is incomplete.
fn exit_code(problems: &[String]) -> ExitCode {
    if problems.is_empty() { ExitCode::SUCCESS } else { Exit::Incomplete.into() }
}
