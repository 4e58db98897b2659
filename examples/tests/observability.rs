//! Runs the program of docs/building/observability.md, and expects the output on the page.

mod common;

use std::process::Command;
use std::time::Duration;

use zk_server::Server;

const PAGE: &str = include_str!("../../docs/building/observability.md");

fn code_block(language: &str) -> &'static str {
    PAGE.split("```").find_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).unwrap()
}

/// Whether `line` is `pattern`, in which `…` stands for any text.
fn matches(line: &str, pattern: &str) -> bool {
    match pattern.split_once('…') {
        None => line == pattern,
        Some((start, rest)) => line.strip_prefix(start).is_some_and(|line| {
            (0..=line.len()).any(|at| line.get(at..).is_some_and(|line| matches(line, rest)))
        }),
    }
}

#[test]
fn the_page_shows_the_program_and_its_output() {
    assert_eq!(code_block("rust"), include_str!("../observability/traces.rs"));
    let session = Duration::from_secs(120);
    let server = Server::builder().memory().session_timeouts(session, session).start().unwrap();
    let output = Command::new(common::binary("traces"))
        .envs([("ZK_CONNECT", server.connect_string().as_str()), ("NO_COLOR", "1")])
        .output()
        .unwrap();
    assert!(output.status.success());
    let output = String::from_utf8(output.stdout).unwrap();
    let mut lines = output.lines();
    for pattern in code_block("text").lines() {
        assert!(lines.any(|line| matches(line, pattern)), "{pattern}\nis not in\n{output}");
    }
}
