//! Servers that the benchmark starts itself, from a definition in a file.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tempfile::TempDir;
use zk_client::Tls;
use zk_proto::Request;

use super::endpoint::Endpoint;
use super::error::{Context, Error, Result};
use super::process::{self, Memory};
use super::session::Session;
use super::target::Target;

/// How long a server may take to serve, or to stop.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Pause between attempts to reach a server that is starting.
const POLL: Duration = Duration::from_millis(1);

/// Delay before another probe starts while earlier ones are pending.
const PROBE_STAGGER: Duration = Duration::from_millis(20);

/// How long one attempt may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent probes.
const PROBES_MAX: usize = 50;

/// How to start a server. Commands and configurations may use `{dir}` (working directory), `{data}` (data directory),
/// `{config}` (configuration file) and `{port}`; `live_memory` may also use `{pid}`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// Name in the results.
    pub name: String,
    /// Shell command that `exec`s the server in the foreground.
    pub start: String,
    /// Text of the configuration file.
    #[serde(default)]
    pub config: String,
    /// Shell command that prints the bytes in use, for garbage-collected servers. Default: the resident set.
    pub live_memory: Option<String>,
    /// Printed below the table, for example the JVM's flags.
    pub description: Option<String>,
    /// Minimum warm-up of a standalone server. An ensemble gets twice as long.
    #[serde(default)]
    pub warmup_seconds: u32,
    /// Replaces `config` in the TLS benchmarks. `{port}` must be a TLS port with a certificate for 127.0.0.1.
    pub tls_config: Option<String>,
    /// The CA of that certificate (PEM).
    pub tls_ca: Option<PathBuf>,
    /// Replaces `start` in the slow-disk benchmark.
    pub slow_disk_start: Option<String>,
    /// Set by [`Definition::with_tls`].
    #[serde(skip)]
    pub client_tls: Option<Tls>,
}

impl Definition {
    pub fn with_tls(self) -> Result<Self> {
        let settings = self.tls_config.clone().zip(self.tls_ca.clone());
        let (config, ca) = settings.ok_or_else(|| self.missing("tls_config and tls_ca"))?;
        Ok(Definition { config, client_tls: Some(Tls::new(ca)), ..self })
    }

    pub fn with_slow_disk(self) -> Result<Self> {
        let start = self.slow_disk_start.clone().ok_or_else(|| self.missing("slow_disk_start"))?;
        Ok(Definition { start, ..self })
    }

    fn missing(&self, keys: &str) -> Error {
        Error::Usage(format!("this benchmark requires {keys} in the definition of {}", self.name))
    }

    /// Reads a definition from a TOML file.
    pub fn read(file: &Path) -> Result<Self> {
        let text = fs::read_to_string(file).context(file.display().to_string())?;
        toml::from_str(&text).map_err(|e| Error::Definition { file: file.to_owned(), message: e.to_string() })
    }
}

/// The settings of an ensemble member.
pub struct MemberSettings<'a> {
    pub id: usize,
    /// Appended to the configuration.
    pub settings: &'a str,
}

/// A server on a loopback port. Dropping it kills the process and deletes its directory.
pub struct Server {
    definition: Definition,
    dir: TempDir,
    address: Endpoint,
    child: Option<Child>,
}

impl Server {
    /// Creates the configuration and a directory in `base`, or in the temporary directory.
    pub fn new(definition: &Definition, base: Option<&Path>) -> Result<Self> {
        Self::on_port(definition, base, free_port()?, None)
    }

    /// Like [`Server::new`], with a given client port, and the settings of an ensemble member if it is one.
    pub fn on_port(
        definition: &Definition,
        base: Option<&Path>,
        port: u16,
        place: Option<&MemberSettings<'_>>,
    ) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("zk-bench-");
        let dir = match base {
            Some(base) => builder.tempdir_in(base),
            None => builder.tempdir(),
        };
        let server = Server {
            definition: definition.clone(),
            dir: dir.context("create a directory for the server")?,
            address: Endpoint::resolve(&format!("127.0.0.1:{port}"), definition.client_tls.clone())?,
            child: None,
        };
        fs::create_dir(server.data_dir()).context("create the data directory")?;
        let mut config = server.fill(&server.definition.config);
        if let Some(MemberSettings { id, settings }) = place {
            config.push_str(settings);
            fs::write(server.data_dir().join("myid"), id.to_string()).context("write the server's id")?;
        }
        fs::write(server.config_file(), config).context("write the server's configuration")?;
        Ok(server)
    }

    fn fill(&self, template: &str) -> String {
        let pid = self.child.as_ref().map(|child| child.id().to_string()).unwrap_or_default();
        template
            .replace("{dir}", &self.dir.path().display().to_string())
            .replace("{data}", &self.data_dir().display().to_string())
            .replace("{config}", &self.config_file().display().to_string())
            .replace("{port}", &self.address.address.port().to_string())
            .replace("{pid}", &pid)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Deletes all but the newest logs and snapshots, since minutes of load would fill the disk. The server must
    /// not be restarted afterwards.
    pub fn delete_old_files(&self) {
        const RETAINED: usize = 3;
        for prefix in ["log.", "snapshot."] {
            let entries = fs::read_dir(self.data_dir().join("version-2")).into_iter().flatten().flatten();
            let zxid = |entry: &fs::DirEntry| {
                u64::from_str_radix(entry.file_name().to_str()?.strip_prefix(prefix)?, 16).ok()
            };
            let mut files: Vec<_> = entries.filter_map(|entry| Some((zxid(&entry)?, entry.path()))).collect();
            files.sort_unstable();
            for (_, path) in files.iter().rev().skip(RETAINED) {
                let _ = fs::remove_file(path);
            }
        }
    }

    fn config_file(&self) -> PathBuf {
        self.dir.path().join("zoo.cfg")
    }

    fn log_file(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }

    /// Starts the server and returns the time to its first successful read.
    pub fn start(&mut self) -> Result<Duration> {
        let begun = self.spawn()?;
        self.await_serving(begun)
    }

    /// Spawns the process and returns the start time.
    pub fn spawn(&mut self) -> Result<Instant> {
        let log = File::options().create(true).append(true).open(self.log_file());
        let log = log.context("open the server's log")?;
        let begun = Instant::now();
        let child = Command::new("sh")
            .args(["-c", &self.fill(&self.definition.start)])
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("open the server's log")?)
            .stderr(log)
            .spawn()
            .context(format!("start {}", self.definition.name))?;
        self.child = Some(child);
        Ok(begun)
    }

    /// Waits for the first successful read and returns the time since `begun`.
    pub fn await_serving(&mut self, begun: Instant) -> Result<Duration> {
        let mut probes = Probes::new(self.address);
        while !probes.answered() {
            if let Some(child) = &mut self.child
                && let Some(status) = child.try_wait().context("wait for the server")?
            {
                self.child = None;
                let code = status.code().map(|c| c.to_string()).unwrap_or_default();
                let signal = status.signal().map(|s| format!(" signal {s}")).unwrap_or_default();
                return Err(self.failure(format!("exited with {code}{signal}")));
            }
            if begun.elapsed() > TIMEOUT {
                return Err(self.failure("timed out while starting".into()));
            }
        }
        Ok(begun.elapsed())
    }

    /// Builds an error that names the log file, and preserves that file.
    fn failure(&mut self, message: String) -> Error {
        self.dir.disable_cleanup(true);
        Error::Server { name: self.definition.name.clone(), message, log: self.log_file() }
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
            // The process may have exited already.
            let _ = kill_process(pid, signal);
        }
        let begun = Instant::now();
        while child.try_wait().context("wait for the server")?.is_none() {
            if begun.elapsed() > TIMEOUT {
                let _ = child.kill();
                let _ = child.wait();
                return Err(self.failure("timed out while stopping".into()));
            }
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)
    }

    /// Sends SIGSTOP. The process keeps its connections open until it is killed.
    pub fn freeze(&mut self) -> Result<()> {
        let Some(child) = &self.child else { return Ok(()) };
        kill_process(Pid::from_child(child), Signal::STOP).context("freeze the server")
    }

    /// The server as the target of a load.
    pub fn target(&self) -> Target {
        Target::server(self.address(), self.pid())
    }

    /// Where it listens for clients.
    pub fn address(&self) -> Endpoint {
        self.address
    }

    /// The running process.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Memory of the running process.
    pub fn memory(&self) -> Result<Memory> {
        match &self.child {
            Some(child) => process::memory(child.id()),
            None => Err(Error::Usage("the server is not running".into())),
        }
    }

    /// Bytes in use according to `live_memory`, or the resident set.
    pub fn live_memory(&self) -> Result<u64> {
        let Some(command) = &self.definition.live_memory else { return Ok(self.memory()?.rss) };
        let output = Command::new("sh").args(["-c", &self.fill(command)]).stderr(Stdio::inherit()).output();
        let output = output.context("run live_memory")?;
        let text = String::from_utf8_lossy(&output.stdout);
        text.trim()
            .parse()
            .map_err(|_| Error::Usage(format!("live_memory of {} printed {text:?}", self.definition.name)))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Readiness probes. They overlap because Apache sometimes accepts a connection during startup and never replies.
struct Probes {
    address: Endpoint,
    in_flight: usize,
    results_in: mpsc::Sender<bool>,
    results: mpsc::Receiver<bool>,
}

impl Probes {
    fn new(address: Endpoint) -> Self {
        let (results_in, results) = mpsc::channel();
        Probes { address, in_flight: 0, results_in, results }
    }

    /// Waits briefly and returns whether a probe succeeded.
    fn answered(&mut self) -> bool {
        if self.in_flight < PROBES_MAX {
            let (address, results) = (self.address, self.results_in.clone());
            // The thread needs no join: its socket has a timeout.
            thread::spawn(move || {
                // The receiver is gone once another probe has succeeded.
                let _ = results.send(probe(address).unwrap_or(false));
            });
            self.in_flight += 1;
        }
        match self.results.recv_timeout(PROBE_STAGGER) {
            Ok(answered) => {
                self.in_flight -= 1;
                if !answered {
                    thread::sleep(POLL);
                }
                answered
            }
            Err(_) => false,
        }
    }
}

/// Connects, opens a session and reads once.
fn probe(address: Endpoint) -> Result<bool> {
    let mut session = Session::open_within(address, 10_000, PROBE_TIMEOUT)?;
    let answered = session.call(&Request::Exists { path: "/zookeeper".into(), watch: false })?.is_ok();
    // Closing the session is not part of the start time.
    thread::spawn(move || session.close());
    Ok(answered)
}

/// An unused port below the kernel's ephemeral range.
pub fn free_port() -> Result<u16> {
    for _ in 0..1000 {
        let port = fastrand::u16(15_000..32_000);
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok(port);
        }
    }
    Err(Error::Usage("no free port".into()))
}
