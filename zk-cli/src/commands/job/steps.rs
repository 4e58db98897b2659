//! The `zk job` commands with which a job's command saves its progress or waits. They talk to its worker.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use zk_recipes::jobs::MAX_CHECKPOINT_BYTES;

use super::options::read_stdin;
use super::work::EXIT_PERMANENT;
use super::work::requests::{Reply, Request, VARIABLE};
use crate::connect::parse_timeout;
use crate::error::{Context, Error, Exit, Result};
use crate::output::{escape, note, write_stdout};
use crate::supervise::check_executable;

#[derive(Subcommand)]
pub enum StepCommand {
    /// In a job: run a command and record its output, or print what an earlier attempt has recorded.
    ///
    /// Exits with the command's code, and records nothing unless that is 0. The step in progress can run twice.
    Step {
        /// The step's name, which each attempt may use once.
        name: String,
        /// The program and its arguments. No shell is involved.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// In a job: save a state for later attempts, or print the saved one.
    Checkpoint {
        /// The new state, or `-` to read it from stdin.
        #[arg(allow_negative_numbers = true)]
        state: Option<String>,
    },
    /// In a job: wait without a slot until this time has passed since the first call with this name.
    Sleep {
        /// The name of the step that records the time.
        name: String,
        /// How long to sleep, such as 3d.
        #[arg(value_parser = parse_timeout)]
        time: Duration,
    },
    /// In a job: stop the command, and run it again after this time, without using an attempt.
    Snooze {
        /// How long to wait, such as 10m.
        #[arg(value_parser = parse_timeout)]
        time: Duration,
    },
    /// In a job: wait for an event without a slot, and print its value. Exits with 75 after the timeout.
    Await {
        /// The event's name.
        name: String,
        /// How long to wait from the first call with this name, such as 3d.
        #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
        timeout: Duration,
    },
    /// In a job: submit a child for each payload, exactly once, and print their IDs.
    Child {
        /// The name of the step that records them.
        name: String,
        /// Their kind [default: that of this job].
        #[arg(long)]
        kind: Option<String>,
        /// Their payloads.
        #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
        payloads: Vec<String>,
    },
    /// In a job: wait for children without a slot, and print their results. Exits with 65 if one has not succeeded.
    Join {
        /// The name under which they were submitted.
        name: String,
    },
    /// In a compensation: print what the job has recorded for a step or an event, if anything.
    Recorded {
        /// The step's name.
        name: String,
    },
    /// In a compensation: print `yes` if the job has begun a step, even if that has failed, and otherwise `no`.
    Begun {
        /// The step's name.
        name: String,
    },
}

struct Worker(BufReader<TcpStream>);

impl Worker {
    fn connect() -> Result<Self> {
        let variable = std::env::var(VARIABLE).unwrap_or_default();
        let worker = variable
            .split_once('@')
            .and_then(|(secret, address)| Some((secret, address.parse::<SocketAddr>().ok()?)));
        let (secret, address) = worker.ok_or_else(|| {
            Error::new(
                Exit::Usage,
                format!("this works only in a command of `zk job work`, which sets {VARIABLE}"),
            )
        })?;
        let stream = TcpStream::connect(address).context("cannot reach the job's worker")?;
        stream.set_nodelay(true)?;
        let mut worker = Worker(BufReader::new(stream));
        worker.send(&secret)?;
        Ok(worker)
    }

    fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.get_mut().write_all((serde_json::to_string(message)? + "\n").as_bytes())
    }

    fn ask(&mut self, message: &impl Serialize) -> Result<Reply> {
        let mut line = String::new();
        let reply = self.send(message).and_then(|()| self.0.read_line(&mut line)).ok();
        reply
            .and_then(|_| serde_json::from_str(&line).ok())
            .ok_or_else(|| "the job's attempt or its worker has ended".into())
    }
}

pub fn run(command: StepCommand) -> Result<ExitCode> {
    let (mut worker, mut missing) = (Worker::connect()?, Exit::Failure as u8);
    let reply = match command {
        StepCommand::Checkpoint { state: Some(state) } if state == "-" => {
            let state = String::from_utf8(read_stdin(MAX_CHECKPOINT_BYTES)?.into())
                .map_err(|_| "the state is not UTF-8 text")?;
            worker.ask(&Request::Checkpoint(Some(state)))?
        }
        StepCommand::Checkpoint { state } => worker.ask(&Request::Checkpoint(state))?,
        StepCommand::Sleep { name, time } => worker.ask(&Request::Sleep(name, time))?,
        StepCommand::Snooze { time } => worker.ask(&Request::Snooze(time))?,
        StepCommand::Await { name, timeout } => {
            missing = Exit::Timeout as u8;
            worker.ask(&Request::Event(name, timeout))?
        }
        StepCommand::Child { name, kind, payloads } => {
            worker.ask(&Request::Children(name, kind, payloads))?
        }
        StepCommand::Join { name } => worker.ask(&Request::Join(name))?,
        StepCommand::Recorded { name } => worker.ask(&Request::Recorded(name))?,
        StepCommand::Begun { name } => worker.ask(&Request::Begun(name))?,
        StepCommand::Step { name, command } => {
            let mut reply = worker.ask(&Request::Step(name))?;
            if let Reply::Run = reply {
                let result = run_step(&command).unwrap_or_else(|error| {
                    note(&format!("zk: {error}"));
                    Err(error.exit as u8)
                });
                missing = *result.as_ref().err().unwrap_or(&missing);
                // After a failure, the reply shows that the name is free again.
                reply = worker.ask(&result)?;
            }
            reply
        }
    };
    match reply {
        Reply::Done(output) => _ = write_stdout(|out| out.write_all(&output))?,
        Reply::Run | Reply::Missing => return Ok(missing.into()),
        Reply::Unsuccessful(error) => {
            note(&format!("zk: {}", escape(error)));
            return Ok((EXIT_PERMANENT as u8).into());
        }
        Reply::Error(error) => return Err(error.into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the command's output, or the code with which to exit.
fn run_step(command: &[OsString]) -> Result<Result<String, u8>> {
    check_executable(&command[0])?;
    let mut child = Command::new(&command[0])
        .args(&command[1..])
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot run the step")?;
    // The command needs its pipe while it cleans up. SIGTERM then ends this process, before anything is recorded.
    #[cfg(unix)]
    let terminate = nix::sys::signal::SigSet::from(nix::sys::signal::Signal::SIGTERM);
    #[cfg(unix)]
    terminate.thread_block()?;
    let (mut stdout, mut output) = (child.stdout.take().expect("stdout is piped"), Vec::new());
    stdout.by_ref().take(MAX_CHECKPOINT_BYTES as u64 + 1).read_to_end(&mut output)?;
    io::copy(&mut stdout, &mut io::sink())?;
    let status = child.wait()?;
    #[cfg(unix)]
    terminate.thread_unblock()?;
    if !status.success() {
        write_stdout(|out| out.write_all(&output))?;
        return Ok(Err(status.code().and_then(|code| code.try_into().ok()).unwrap_or(Exit::Failure as u8)));
    }
    let problem = match String::from_utf8(output) {
        Ok(text) if text.len() <= MAX_CHECKPOINT_BYTES => return Ok(Ok(text)),
        Err(error) if error.as_bytes().len() <= MAX_CHECKPOINT_BYTES => "is not UTF-8 text".to_owned(),
        _ => format!("exceeds the limit of {MAX_CHECKPOINT_BYTES} bytes for a job's state and steps"),
    };
    note(&format!("zk: the step has run, but cannot be recorded: its output {problem}"));
    Ok(Err(EXIT_PERMANENT as u8))
}
