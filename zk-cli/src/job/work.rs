//! `zk job work`: runs one child process per attempt.

use std::ffi::OsString;
use std::io::{self, Seek, Write};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{ChildStderr, ChildStdout, Command};
use tokio::sync::{Notify, mpsc};
use zk_recipes::jobs::{Attempt, Failure, MAX_DATA_BYTES};

use super::{QueueArgs, job_error};
use crate::error::{Exit, Result};
use crate::output::{escape, note};
use crate::platform::{ProcessGroup, Signals, host_name};

/// `EX_DATAERR` of sysexits.h: the payload is invalid, so another attempt is pointless.
const EXIT_PERMANENT: i32 = 65;
/// This much fits into an empty pipe on every platform.
const PIPE_BYTES: usize = 512;
/// Longer lines of stderr are split.
const MAX_LINE_BYTES: u64 = 1024;

#[derive(Args)]
pub struct WorkArgs {
    /// The worker's name [default: HOST:PID].
    #[arg(long)]
    name: Option<String>,
    /// Number of jobs to run at once.
    #[arg(long, short = 'j', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Do not stand for master. Another worker must.
    #[arg(long)]
    no_master: bool,
    #[command(flatten)]
    queue: QueueArgs,
    /// The program and its arguments. No shell is involved.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub fn run(args: &WorkArgs) -> Result<ExitCode> {
    args.queue.run(async |_, queue| {
        let mut signals = Signals::new()?;
        let name = args.name.clone().unwrap_or_else(|| format!("{}:{}", host_name(), std::process::id()));
        let command: Arc<[OsString]> = args.command.as_slice().into();
        let (report_fatal, mut fatal) = mpsc::channel(1);
        let handler = move |payload: Bytes, attempt: Attempt| {
            let (command, report_fatal) = (command.clone(), report_fatal.clone());
            async move {
                let stdin = prepare_stdin(&payload)
                    .map_err(|error| format!("failed to buffer the payload: {error}"))?;
                match spawn(&command, stdin, &attempt) {
                    Ok(group) => collect(group, &attempt).await,
                    // The worker is at fault, not the job. Exit, so that the backlog keeps its attempts.
                    Err(error) if matches!(error.exit, Exit::CommandNotFound | Exit::CannotExecute) => {
                        let _ = report_fatal.try_send(error);
                        std::future::pending().await
                    }
                    Err(error) => Err(error.into()),
                }
            }
        };
        let drain = Notify::new();
        let second_signal = async {
            signals.recv().await;
            note("zk: finishing the running jobs; signal again to kill them");
            drain.notify_one();
            signals.recv().await
        };
        note(&format!("zk: worker {name} is taking jobs from {}", args.queue.root));
        let worker = queue.worker(&name).concurrency(args.concurrency.into()).stand_for_master(!args.no_master);
        tokio::select! {
            result = worker.run_until(drain.notified(), handler) => result.map(|()| ExitCode::SUCCESS).map_err(job_error),
            code = second_signal => Ok(code.into()),
            Some(error) = fatal.recv() => Err(error),
        }
    })
}

/// Buffers the whole payload before the command starts. If it were streamed, the death of this process would look
/// like the end of the input, and the command could act on a truncated payload.
fn prepare_stdin(payload: &[u8]) -> io::Result<Stdio> {
    if payload.len() <= PIPE_BYTES {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(payload)?;
        return Ok(reader.into());
    }
    let mut file = tempfile::tempfile()?;
    file.write_all(payload)?;
    file.rewind()?;
    Ok(file.into())
}

fn spawn(command: &[OsString], stdin: Stdio, attempt: &Attempt) -> Result<ProcessGroup> {
    ProcessGroup::spawn(
        Command::new(&command[0])
            .args(&command[1..])
            .env("ZK_JOB_ID", attempt.job_id())
            .env("ZK_JOB_ATTEMPT", attempt.number().to_string())
            .env("ZK_FENCING_TOKEN", attempt.token().0.to_string())
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    )
}

/// Collects the result. Dropping the future kills the process group.
async fn collect(mut group: ProcessGroup, attempt: &Attempt) -> Result<Bytes, Failure> {
    let child = &mut group.child;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both streams are piped");
    let exit = async { Ok(group.wait().await?) };
    let (result, last_line, status) =
        tokio::try_join!(read_result(stdout), relay_stderr(stderr, attempt), exit)?;
    if status.success() {
        return Ok(result);
    }
    log(attempt, &format!("attempt {} failed ({status})", attempt.number())).await;
    let message = if last_line.is_empty() { status.to_string() } else { format!("{last_line} ({status})") };
    Err(if status.code() == Some(EXIT_PERMANENT) { Failure::permanent(message) } else { message.into() })
}

async fn read_result(stdout: ChildStdout) -> Result<Bytes, Failure> {
    let mut result = Vec::new();
    stdout.take(MAX_DATA_BYTES as u64 + 1).read_to_end(&mut result).await?;
    if result.len() > MAX_DATA_BYTES {
        return Err(Failure::permanent(format!("stdout exceeds the result limit of {MAX_DATA_BYTES} bytes")));
    }
    Ok(result.into())
}

/// Publishes progress lines, logs the other lines, and returns the last of those.
async fn relay_stderr(stderr: ChildStderr, attempt: &Attempt) -> Result<String, Failure> {
    let (mut stderr, mut line, mut last) = (BufReader::new(stderr), Vec::new(), String::new());
    while (&mut stderr).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await? > 0 {
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        line.clear();
        if let Some(progress) = text.strip_prefix("progress: ") {
            attempt.progress(progress).await?;
        } else if !text.is_empty() {
            log(attempt, &text).await;
            last = text;
        }
    }
    Ok(last)
}

/// Writes on a blocking thread, because a stalled terminal must not stop the session's heartbeats.
async fn log(attempt: &Attempt, text: &str) {
    let line = escape(format!("{}: {text}", attempt.job_id()));
    let _ = tokio::task::spawn_blocking(move || note(&line)).await;
}
