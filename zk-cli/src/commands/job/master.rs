//! `zk job master`: stands for master until it is signalled.

use clap::Args;

use super::log::Log;
use super::{QueueArgs, job_error, process_name};
use crate::error::{Context, Result};
use crate::output::note;
use crate::platform::Signals;

#[derive(Args)]
pub struct MasterArgs {
    /// The master's name [default: HOST:PID].
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    queue: QueueArgs,
}

pub fn run(args: &MasterArgs) -> Result<()> {
    let log = Log::install().context("cannot start a thread")?;
    let result = args.queue.run(async |zk, queue| {
        let (mut signals, name) = (Signals::new()?, args.name.clone().unwrap_or_else(process_name));
        note(&format!("zk: {name} stands for master of {}", args.queue.root));
        tokio::spawn(log.clone().follow_connection(zk.states()));
        tokio::select! {
            _ = signals.recv() => Ok(()),
            result = queue.run_master(&name) => result.map_err(job_error),
        }
    });
    log.flush();
    result
}
