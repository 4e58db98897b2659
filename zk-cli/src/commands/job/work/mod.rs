//! `zk job work`: runs one supervised command per attempt.

mod environment;
pub mod requests;
mod results;
mod stderr;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::future::OptionFuture;
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStderr, ChildStdout};
use tokio::sync::{Notify, watch};
use zk_client::Client;
use zk_recipes::jobs::{Attempt, Failure, MAX_DATA_BYTES, Worker};

use self::requests::{Access, Requests};
use super::{QueueArgs, job_error, log, process_name};
use crate::connect::parse_timeout;
use crate::error::{Context, Error, Result};
use crate::output::note;
use crate::platform::{Invocation, Signal, Signals, Termination};
use crate::supervise::{DRAIN, Leftovers, StartFailure, Supervised, check_executable};

/// `EX_DATAERR` of sysexits.h: the payload is invalid, so another attempt is pointless.
pub const EXIT_PERMANENT: i32 = 65;
/// What a shell returns for a child that SIGTERM has ended.
const EXIT_TERMINATED: i32 = 143;
/// How long after a command's signal the worker's own may be noticed.
const SIGNAL_SKEW: Duration = Duration::from_millis(500);
/// This much fits into an empty pipe on every platform.
const PIPE_BYTES: usize = 512;
/// Time for killed processes to end, during which their attempt keeps its slot.
const KILL_TIME: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct WorkArgs {
    /// The worker's name [default: HOST:PID].
    #[arg(long)]
    name: Option<String>,
    /// Run the jobs of this kind [default: those without a kind].
    #[arg(long, conflicts_with = "plain_tasks")]
    kind: Option<String>,
    /// Number of jobs to run at once.
    #[arg(long, short = 'j', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Do not stand for master. Another worker must.
    #[arg(long)]
    no_master: bool,
    /// Also run the nodes that other programs create in the queue's `tasks` node. Each gets a child `status`.
    #[arg(long)]
    plain_tasks: bool,
    /// Time between SIGTERM and SIGKILL when a command is stopped.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    grace: Duration,
    /// After SIGTERM or SIGINT, stop the commands that have not ended in this time, and requeue their jobs [default: wait for them].
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    drain_timeout: Option<Duration>,
    /// Run this program like the command when a job that has started fails for good or is cancelled, and repeat it until it succeeds.
    #[arg(long, value_name = "PROGRAM")]
    compensation: Option<OsString>,
    #[command(flatten)]
    queue: QueueArgs,
    /// The program and its arguments. No shell is involved.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub fn run(args: &WorkArgs) -> Result<ExitCode> {
    check_executable(&args.command[0])?;
    args.compensation.iter().try_for_each(|program| check_executable(program))?;
    let log = log::Log::install().context("cannot start a thread")?;
    let termination = args.queue.run(async |zk, queue| {
        let mut signals = Signals::new()?;
        let name = args.name.clone().unwrap_or_else(process_name);
        let requests = Requests::listen().await;
        let requests = requests.inspect_err(|error| {
            note(&format!(
                "zk: jobs cannot use steps or snooze, because no loopback port is available: {error}"
            ))
        });
        let runner = Arc::new(Runner {
            requests: requests.ok(),
            zk: zk.clone(),
            command: args.command.clone(),
            compensation: Vec::from_iter(args.compensation.clone()),
            grace: args.grace,
            drain: Notify::new(),
            is_signalled: watch::Sender::new(false),
            fatal: OnceLock::new(),
            shutdown: watch::Sender::new(Shutdown::None),
        });
        let handler = {
            let runner = runner.clone();
            move |payload, attempt| runner.clone().run(payload, attempt, false)
        };
        note(&format!("zk: starting worker {name} for the queue {}", args.queue.root));
        tokio::spawn(log.clone().follow_connection(zk.states()));
        let queue = queue.kind(args.kind.as_deref().unwrap_or_default());
        let mut worker =
            queue.worker(&name).concurrency(args.concurrency.into()).grace(args.grace + KILL_TIME);
        if args.compensation.is_some() {
            let runner = runner.clone();
            worker = worker.compensation(async move |payload, attempt| {
                runner.run(payload, attempt, true).await.map(drop)
            });
        }
        let worker = (args.drain_timeout.into_iter().fold(worker, Worker::drain_timeout))
            .plain_tasks(args.plain_tasks)
            .stand_for_master(!args.no_master)
            .run_until(runner.drain.notified(), handler);
        let result = tokio::select! {
            biased;
            signal = runner.handle_signals(&mut signals, &log) => return Ok(Termination::Signal(signal)),
            result = worker => result.map_err(job_error),
        };
        runner.fatal.get().cloned().map_or(result.map(|()| Termination::Code(0)), Err)
    });
    log.flush();
    termination.map(Termination::apply)
}

/// What to do to the running commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    None,
    Terminate,
    Kill,
}

struct Runner {
    requests: Option<Arc<Requests>>,
    zk: Client,
    command: Vec<OsString>,
    compensation: Vec<OsString>,
    grace: Duration,
    drain: Notify,
    is_signalled: watch::Sender<bool>,
    /// Why the command cannot run any more.
    fatal: OnceLock<Error>,
    /// Each attempt holds a receiver until its processes have ended.
    shutdown: watch::Sender<Shutdown>,
}

impl Runner {
    /// Escalates with each signal. Returns once the commands have been stopped.
    async fn handle_signals(&self, signals: &mut Signals, log: &log::Log) -> Signal {
        let mut signal = signals.recv().await;
        self.is_signalled.send_replace(true);
        self.drain.notify_one();
        if !signal.is_hangup() {
            log.print("finishing the running jobs; signal again to stop them");
            signal = signals.recv().await;
        }
        self.shutdown.send_replace(Shutdown::Terminate);
        loop {
            tokio::select! {
                () = self.shutdown.closed() => return signal,
                // A closing terminal may send SIGHUP twice.
                next = signals.recv() => if !next.is_hangup() {
                    self.shutdown.send_replace(Shutdown::Kill);
                },
            }
        }
    }

    async fn is_signalled_too(&self) -> bool {
        let mut is_signalled = self.is_signalled.subscribe();
        tokio::time::timeout(SIGNAL_SKEW, is_signalled.wait_for(|signalled| *signalled)).await.is_ok()
    }

    async fn run(
        self: Arc<Self>,
        payload: Bytes,
        attempt: Attempt,
        compensates: bool,
    ) -> Result<Bytes, Failure> {
        let results = results::save(&attempt).await?;
        let program = if compensates { &self.compensation } else { &self.command };
        let shutdown = self.shutdown.subscribe();
        if *shutdown.borrow() != Shutdown::None {
            return Err(Failure::worker_fault("the worker is shutting down"));
        }
        let access = self.requests.as_ref().map(|requests| requests.admit(&attempt)).transpose()?;
        let variables =
            environment::variables(&attempt, results.as_ref(), access.as_ref().map(Access::variable));
        let (command, stdout, stderr) = self.spawn(program, &payload, &variables).await?;
        let ((output_len, output), (ended, has_ended)) = (watch::channel(0), watch::channel(false));
        let overflow = Notify::new();
        let reaches = async |stage| drop(shutdown.clone().wait_for(|now| *now as u8 >= stage as u8).await);
        let supervise = async {
            let outcome = tokio::select! {
                biased;
                leftovers = command.finish(output) => Some(leftovers),
                () = attempt.stop_requested() => None,
                () = reaches(Shutdown::Terminate) => None,
                () = overflow.notified() => None,
                Some(()) = OptionFuture::from(access.as_ref().map(Access::ended)) => None,
            };
            tokio::select! {
                () = command.terminate(self.grace) => {}
                () = reaches(Shutdown::Kill) => command.kill_after(Duration::ZERO).await,
            }
            ended.send_replace(true);
            outcome
        };
        let read = async {
            read_result(stdout, output_len, &has_ended).await.inspect_err(|_| overflow.notify_one())
        };
        // The pipes are read to the end in any case, so that a command can still write while it cleans up.
        let (progress, progress_lines) = watch::channel(String::new());
        let relay = stderr::relay(stderr, &attempt, progress, &has_ended);
        let (leftovers, result, tail, ()) =
            tokio::join!(supervise, read, relay, stderr::publish_progress(progress_lines, &attempt));
        if let Some(results) = results {
            tokio::task::spawn_blocking(move || drop(results)).await?;
        }
        let outcome = async {
            if command.process.has_expired() {
                return Err("the command was killed because the worker was suspended".into());
            }
            if let Some(failure) = access.as_ref().and_then(Access::ending) {
                return Err(failure);
            }
            let result = result?;
            if leftovers.is_none() && *shutdown.borrow() != Shutdown::None {
                // The worker exits next, and the master then requeues the job without charge.
                drop(shutdown);
                return std::future::pending().await;
            }
            let leftovers = leftovers.ok_or("the command was stopped")?;
            let status = command.process.exited().await?;
            if let Leftovers::Stopped { .. } = leftovers {
                tracing::warn!(
                    job = attempt.job_id(),
                    "stopped the background processes that the command left running"
                );
            }
            match status.code() {
                Some(0) => complete_result(result, leftovers),
                Some(EXIT_PERMANENT) => Err(Failure::permanent(status)),
                // By default, systemd signals all processes of a service at once.
                None | Some(EXIT_TERMINATED) if self.is_signalled_too().await => {
                    Err(Failure::worker_fault(format!("it was stopped with its worker ({status})")))
                }
                _ => Err(status.to_string().into()),
            }
        };
        outcome.await.map_err(|failure| tail.annotate(&failure))
    }

    /// No failure here is the job's fault, so none uses up an attempt.
    async fn spawn(
        &self,
        command: &[OsString],
        payload: &[u8],
        variables: &[(String, String)],
    ) -> Result<(Supervised, ChildStdout, ChildStderr), Failure> {
        let input = buffer_payload(payload)
            .map_err(|error| Failure::worker_fault(format!("failed to buffer the payload: {error}")))?;
        let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let invocation = Invocation { command, env: &env, input: Some(input) };
        match Supervised::spawn(invocation, &self.zk, self.grace).await {
            Ok((command, pipes)) => {
                let (stdout, stderr) = pipes.expect("a command with an input has pipes");
                Ok((command, stdout, stderr))
            }
            Err(StartFailure { error, temporary }) => {
                if !temporary && self.fatal.set(error.clone()).is_ok() {
                    self.drain.notify_one();
                }
                Err(Failure::worker_fault(error))
            }
        }
    }
}

/// Buffers the whole payload before the command starts. If it were streamed, the death of this process would look
/// like the end of the input, and the command could act on a truncated payload.
fn buffer_payload(payload: &[u8]) -> io::Result<File> {
    if payload.len() <= PIPE_BYTES {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(payload)?;
        #[cfg(unix)]
        return Ok(std::os::fd::OwnedFd::from(reader).into());
        #[cfg(windows)]
        return Ok(std::os::windows::io::OwnedHandle::from(reader).into());
    }
    let mut file = tempfile::tempfile()?;
    file.write_all(payload)?;
    file.rewind()?;
    Ok(file)
}

/// The result of a command that succeeded, unless it may be incomplete.
fn complete_result(mut result: Vec<u8>, leftovers: Leftovers) -> Result<Bytes, Failure> {
    match leftovers {
        Leftovers::Exited => {}
        Leftovers::Stopped { output_len, filters: true } if result.len() > output_len => {
            let reason = "the output may be incomplete: a pipeline wrote to stdout after a background process \
                had been stopped; wait for that process, or redirect its output";
            return Err(reason.into());
        }
        // What a daemon prints in response to SIGTERM is not part of the result.
        Leftovers::Stopped { output_len, .. } => result.truncate(output_len),
        Leftovers::Unfinished(reason) => return Err(reason.into()),
    }
    Ok(result.into())
}

/// Gives up a read after the command's processes have ended, because an untracked process may hold the pipe.
async fn unless_abandoned(
    read: impl Future<Output = io::Result<usize>>,
    has_ended: &watch::Receiver<bool>,
) -> io::Result<usize> {
    let abandoned = async {
        let _ = has_ended.clone().wait_for(|ended| *ended).await;
        tokio::time::sleep(DRAIN).await;
    };
    tokio::select! {
        biased;
        result = read => result,
        () = abandoned => Err(io::Error::other("the output may be incomplete: another process keeps stdout open")),
    }
}

async fn read_result(
    mut stdout: ChildStdout,
    output_len: watch::Sender<usize>,
    has_ended: &watch::Receiver<bool>,
) -> Result<Vec<u8>, Failure> {
    let mut result = Vec::new();
    while unless_abandoned(stdout.read_buf(&mut result), has_ended).await? > 0 {
        if result.len() > MAX_DATA_BYTES {
            return Err(Failure::permanent(format!(
                "stdout exceeds the result limit of {MAX_DATA_BYTES} bytes"
            )));
        }
        output_len.send_replace(result.len());
    }
    Ok(result)
}
