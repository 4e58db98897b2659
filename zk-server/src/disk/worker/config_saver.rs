//! Saves the ensemble's configurations, and retries those that did not fit on the volume.
//!
//! A failure is not fatal, because the log also holds the configuration. But a server that restarts without the file takes
//! the last change for one in progress, and so needs a quorum of the previous voters too.

use std::sync::Arc;

use crate::disk::config_files::ConfigFiles;
use crate::disk::storage::{IoError, is_full};
use crate::engine::zab::ensemble::Ensemble;

#[derive(Debug)]
struct Config {
    ensemble: Arc<Ensemble>,
    in_force: bool,
}

#[derive(Debug)]
pub(super) struct ConfigSaver {
    files: ConfigFiles,
    /// What did not fit, oldest first: at most one committed configuration and one proposed.
    unsaved: Vec<Config>,
}

impl ConfigSaver {
    pub(super) fn new(files: ConfigFiles) -> Self {
        ConfigSaver { files, unsaved: Vec::new() }
    }

    pub(super) fn save(&mut self, ensemble: Arc<Ensemble>, in_force: bool) {
        self.unsaved.retain(|older| older.in_force != in_force);
        if let Err(error) = self.write(Config { ensemble, in_force }) {
            report(&error);
        }
    }

    pub(super) fn retry(&mut self) {
        for config in std::mem::take(&mut self.unsaved) {
            match self.write(config) {
                Err(error) if !is_full(&error) => report(&error),
                _ => {}
            }
        }
    }

    fn write(&mut self, config: Config) -> Result<(), IoError> {
        let written = match config.in_force {
            true => self.files.write_in_force(&config.ensemble),
            false => self.files.write_next(&config.ensemble),
        };
        match &written {
            Ok(()) if config.in_force => {
                tracing::info!(version = %format_args!("{:x}", config.ensemble.version), "configuration saved");
            }
            Err(error) if is_full(error) => self.unsaved.push(config),
            _ => {}
        }
        written
    }
}

/// An operator may free space and restart an idle server.
impl Drop for ConfigSaver {
    fn drop(&mut self) {
        self.retry();
    }
}

fn report(error: &IoError) {
    tracing::error!(%error, will_retry = is_full(error), "failed to save the ensemble configuration; see docs/operating/recovery.md#a-configuration-that-was-not-saved");
}
