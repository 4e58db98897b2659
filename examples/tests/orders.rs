//! The example `orders` prints what examples/README.md says.

mod common;

use std::process::Command;

#[test]
fn orders_survive_a_kill_at_every_step() {
    let output = Command::new(common::binary("orders")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let transcript = include_str!("../README.md").split_once("--example orders\n").unwrap().1;
    assert_eq!(String::from_utf8_lossy(&output.stdout), transcript.split_once("```").unwrap().0);
}
