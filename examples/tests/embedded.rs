//! Three processes of the example `embedded` keep one task running through a rolling restart and a crash.
#![cfg(unix)]

mod common;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use zk_recipes::FencingToken;
use zk_server::ReservedPort;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping it kills the process.
struct Replica(Child);

impl Drop for Replica {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn start(index: usize, data: &Path, members: &[String], lines: Sender<(usize, String)>) -> Replica {
    let mut child = Command::new(common::binary("embedded"))
        .arg((index + 1).to_string())
        .arg(data.join(index.to_string()))
        .args(members)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    std::thread::spawn(move || output.map(|line| (index, line)).try_for_each(|line| lines.send(line)));
    Replica(child)
}

/// Waits for a run with a greater token than `after`, and returns its replica and token.
fn next_run(lines: &Receiver<(usize, String)>, after: FencingToken) -> (usize, FencingToken) {
    loop {
        let (index, line) = lines.recv_timeout(TIMEOUT).expect("no replica runs the task");
        if let Some(token) = line.strip_prefix("running with fencing token ") {
            let token = token.parse().unwrap();
            assert!(token > after, "{token} follows {after}");
            return (index, token);
        }
    }
}

#[test]
fn the_task_survives_restarts_and_a_crash() {
    let ports = [(); 3].map(|()| [(); 3].map(|()| ReservedPort::new().unwrap()));
    let members =
        ports.each_ref().map(|[a, b, c]| format!("127.0.0.1:{}:{}:{}", a.number(), b.number(), c.number()));
    let (data, (sender, lines)) = (tempfile::tempdir().unwrap(), channel());
    let start = |index| start(index, data.path(), &members, sender.clone());
    let mut replicas = [0, 1, 2].map(start);
    let (mut runner, mut token) = next_run(&lines, FencingToken(0));
    for signal in ["TERM", "TERM", "KILL"] {
        let kill = format!("kill -{signal} {}", replicas[runner].0.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        assert_eq!(replicas[runner].0.wait().unwrap().success(), signal == "TERM");
        replicas[runner] = start(runner);
        (runner, token) = next_run(&lines, token);
    }
}
