//! The log of a job command: the library's warnings, and changes of the connection.

use std::io::{self, Write};
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use zk_client::{SessionState, SessionStates};

use crate::output::{escape, note};

/// Further lines are dropped while standard error is stalled.
const MAX_QUEUED_LINES: usize = 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes to standard error on its own thread, because a stalled terminal must not stop the session's heartbeats.
#[derive(Clone)]
pub struct Log(SyncSender<Entry>);

enum Entry {
    Line(String),
    /// Dropping the sender shows that the earlier lines have been written.
    Flush(mpsc::Sender<()>),
}

impl Log {
    /// Starts the log and directs `tracing` to it.
    pub fn install() -> io::Result<Self> {
        Self::install_for("")
    }

    /// The same for the events of one module.
    pub fn install_for(module: &str) -> io::Result<Self> {
        let (sender, entries) = mpsc::sync_channel(MAX_QUEUED_LINES);
        std::thread::Builder::new().spawn(move || {
            for entry in entries {
                match entry {
                    Entry::Line(line) => note(&line),
                    Entry::Flush(done) => drop(done),
                }
            }
        })?;
        let (log, writer) = (Log(sender.clone()), Log(sender));
        // An outage is logged once, and not for each attempt to connect.
        let targets = Targets::new()
            .with_target(module, LevelFilter::WARN)
            .with_target("zk_client::driver::dial", LevelFilter::OFF);
        let format = tracing_subscriber::fmt::layer().without_time().with_level(false).with_target(false);
        let layer = format.with_ansi(false).with_writer(move || writer.clone());
        tracing_subscriber::registry().with(targets).with(layer).init();
        Ok(log)
    }

    pub fn print(&self, text: &str) {
        let _ = self.0.try_send(Entry::Line(format!("zk: {}", escape(text))));
    }

    pub fn flush(&self) {
        let (done, written) = mpsc::channel();
        let _ = self.0.try_send(Entry::Flush(done));
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }

    /// Logs each loss of the connection, and its return.
    pub async fn follow_connection(self, mut states: SessionStates) {
        let mut previous = states.current();
        while let Some(state) = states.changed().await.filter(|state| *state != SessionState::Closed) {
            if state == previous {
                continue;
            }
            if let SessionState::Connected { server, .. } = &previous {
                self.print(&format!("lost the connection to {server}; reconnecting"));
            }
            if let SessionState::Connected { server, .. } = &state {
                self.print(&format!("reconnected to {server}"));
            }
            previous = state;
        }
    }
}

/// `tracing` writes each event in one call.
impl Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.print(String::from_utf8_lossy(event).trim());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
