//! Follows docs/tutorial.md: runs its programs with the commands on the page, and expects the output on the page.
//!
//! The servers are embedded, on free ports. zk-server's `dev_ensemble` tests cover `zk-server dev --members 3`.
#![cfg(unix)]

mod common;

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use zk_server::{Ensemble, Server};

const PAGE: &str = include_str!("../../docs/tutorial.md");
const TIMEOUT: Duration = Duration::from_secs(60);

fn code_blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

#[test]
fn the_page_shows_the_programs_verbatim() {
    let programs = [
        include_str!("../tutorial/lock.rs"),
        include_str!("../tutorial/leader.rs"),
        include_str!("../tutorial/greeter.rs"),
        include_str!("../tutorial/caller.rs"),
        include_str!("../tutorial/jobs.rs"),
    ];
    assert_eq!(code_blocks("rust").collect::<Vec<_>>(), programs);
}

/// The page's `cargo run` commands that have not run yet, each followed by its output.
struct Steps {
    remaining: VecDeque<&'static str>,
    servers: String,
}

impl Steps {
    /// Starts the next command, which must be `program`.
    fn start(&mut self, program: &str) -> Terminal {
        let mut lines = self.remaining.pop_front().expect("another command").lines();
        let command = lines.next().unwrap();
        let (name, args) = command.split_once(" -- ").unwrap_or((command, ""));
        assert_eq!(name, program);
        let (words, quoted) =
            args.split_once('"').map_or((args, None), |(words, rest)| (words, rest.strip_suffix('"')));

        let mut child = Command::new(common::binary(&format!("tutorial-{name}")))
            .args(words.split_whitespace().chain(quoted))
            .env("ZK_CONNECT", &self.servers)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (stdout, (sender, output)) = (child.stdout.take().unwrap(), channel());
        std::thread::spawn(move || {
            BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let expected = lines.map(|line| line.split(" # ").next().unwrap()).collect();
        Terminal { child, output, expected }
    }
}

/// A running program. Dropping it kills the program.
struct Terminal {
    child: Child,
    output: Receiver<String>,
    expected: VecDeque<&'static str>,
}

impl Terminal {
    /// Waits for the next lines of the transcript.
    fn prints(mut self, lines: usize) -> Self {
        for expected in self.expected.drain(..lines) {
            assert_eq!(self.output.recv_timeout(TIMEOUT).as_deref(), Ok(expected));
        }
        self
    }

    /// Waits for the rest of the transcript and for a successful exit.
    fn finishes(self) {
        let lines = self.expected.len();
        let mut terminal = self.prints(lines);
        assert_eq!(terminal.output.recv_timeout(TIMEOUT), Err(RecvTimeoutError::Disconnected));
        assert!(terminal.child.wait().unwrap().success());
    }

    fn ctrl_c(self) {
        let kill = format!("kill -INT {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        self.finishes();
    }

    /// Kills a program that has printed its transcript and nothing else.
    fn kill(mut self) {
        self.child.kill().unwrap();
        assert_eq!(self.expected, [""; 0]);
        assert_eq!(self.output.recv_timeout(TIMEOUT), Err(RecvTimeoutError::Disconnected));
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn the_commands_print_what_the_page_shows() {
    // Long sessions, so that none expires on a busy machine.
    let server = Server::builder().memory().session_timeouts(2 * TIMEOUT, 2 * TIMEOUT).start().unwrap();
    let remaining =
        code_blocks("console").flat_map(|block| block.split("$ cargo run --bin ").skip(1)).collect();
    let mut steps = Steps { remaining, servers: server.connect_string() };

    steps.start("lock").finishes();
    steps.start("lock").finishes();

    let ada = steps.start("leader").prints(2);
    let bob = steps.start("leader").prints(1);
    ada.ctrl_c();
    bob.prints(1).ctrl_c();

    let greeters = [steps.start("greeter").prints(1), steps.start("greeter").prints(1)];
    steps.start("caller").finishes();
    greeters.into_iter().for_each(Terminal::kill);

    let submitter = steps.start("jobs").prints(1);
    let worker = steps.start("jobs").prints(1);
    submitter.finishes();
    steps.start("jobs").finishes();
    worker.kill();

    let builder =
        Ensemble::builder().tick_time(Duration::from_secs(6)).setting("minSessionTimeout", "120000");
    let mut ensemble = builder.start().unwrap();
    steps.servers = ensemble.connect_string();
    steps.start("lock").finishes();
    let ada = steps.start("leader").prints(2);
    let killed = ensemble.leader().unwrap();
    ensemble.kill(killed);
    assert!(ensemble.wait(TIMEOUT, Ensemble::all_serve));
    steps.start("lock").finishes();
    ensemble.restart(killed).unwrap();
    assert!(ensemble.wait(TIMEOUT, Ensemble::all_serve));
    ada.ctrl_c();

    assert_eq!(steps.remaining, [""; 0], "the page has commands that this test does not run");
}
