//! Support for tests that run scripts under `zk` and observe their processes.

#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use zk_server::Server;
use zk_test_support::wait_until;

use crate::support::{Fixture, Started};

/// Defines `await FILE`. A script ends by itself once its directory is gone, even if a test fails.
const PRELUDE: &str = "#!/usr/bin/env bash\n\
    await() { until [ -e \"$1\" ]; do [ -e \"$0\" ] || exit 99; sleep 0.02; done; }\n";

/// A server, and a working directory for scripts.
pub struct Sandbox {
    pub zk: Fixture,
    pub dir: tempfile::TempDir,
}

impl Sandbox {
    pub fn new() -> Self {
        Sandbox { zk: Fixture::new(), dir: tempfile::tempdir().unwrap() }
    }

    /// For tests that wait for a lease to end.
    pub fn with_short_sessions() -> Self {
        let timeout = Duration::from_secs(6);
        let server = Server::builder().memory().session_timeouts(timeout, timeout).start().unwrap();
        Sandbox { zk: Fixture { server }, dir: tempfile::tempdir().unwrap() }
    }

    pub fn script(&self, name: &str, body: &str) {
        self.executable(name, &format!("{PRELUDE}{body}\n"));
    }

    /// Writes in another process. A descriptor of this one could leak into a concurrent fork and cause ETXTBSY.
    pub fn executable(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        assert!(
            Command::new("sh")
                .args(["-c", r#"printf %s "$1" >"$0""#])
                .arg(&path)
                .arg(text)
                .status()
                .unwrap()
                .success()
        );
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// A program with default signal dispositions, which finds `zk` in `$ZK` and the server in `$SERVER`.
    pub fn command(&self, program: &str) -> Command {
        let mut command = crate::support::isolated("env");
        command.args(["--default-signal", program]).current_dir(&self.dir).stdin(Stdio::null());
        command.env("ZK", env!("CARGO_BIN_EXE_zk")).env("SERVER", self.zk.server.connect_string());
        command
    }

    /// Starts `zk` in a new process group, with standard error in the file `log`.
    pub fn start(&self, args: &[&str]) -> Started {
        let log = fs::File::options().create(true).append(true).open(self.dir.path().join("log")).unwrap();
        let mut command = self.command(env!("CARGO_BIN_EXE_zk"));
        Started(command.args(self.zk.command(args).get_args()).stderr(log).process_group(0).spawn().unwrap())
    }

    pub fn touch(&self, name: &str) {
        fs::write(self.dir.path().join(name), "").unwrap();
    }

    /// The content of a file, which is empty if the file does not exist.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    pub fn expect(&self, name: &str, text: &str) {
        wait_until(&format!("{name} contains {text:?}"), || self.read(name).contains(text));
    }

    /// Waits for a script to write a process ID to a file.
    pub fn pid(&self, name: &str) -> Pid {
        self.expect(name, "\n");
        Pid::from_raw(self.read(name).trim().parse().unwrap())
    }
}

/// The state letter of a process, such as `T` for stopped.
pub fn state(process: Pid) -> Option<char> {
    fs::read_to_string(format!("/proc/{process}/stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

pub fn is_running(process: Pid) -> bool {
    state(process).is_some_and(|state| state != 'Z')
}

impl Started {
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    pub fn signal_group(&self, signal: Signal) {
        killpg(self.pid(), signal).unwrap();
    }

    pub fn exit_status(&mut self) -> ExitStatus {
        wait_until("the process exits", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap()
    }
}
