//! Accidents that delete, cut or replace one file of a stopped server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use zk_server::backup::verify_dirs;
use zk_server::storage::{DataDirs, Fs};

use super::node::Crash;
use super::rot::{ACCEPTED, CURRENT, DIR};
use super::{NodeId, World};
use crate::accident::{Accident, log_records};

/// An accident whose effects may still be on the disk. A second one could destroy the evidence of the first, so a
/// node has at most one until a leader replaces its history.
#[derive(Debug)]
pub(super) struct AffectedFile {
    pub path: PathBuf,
    /// What the operator restores if the server refuses its next start.
    pub original: Option<Vec<u8>>,
}

impl World {
    /// Kills a node and damages one of its files, if the others can do without it.
    pub(super) fn random_accident(&mut self, node: NodeId) {
        let place = &self.nodes[node];
        if place.is_rotten() || place.disk_full || !self.can_spare(node) {
            return;
        }
        // The record of the durable zxid lags behind a busy log.
        let Some(log) = self.nodes[node].process.as_mut().and_then(|process| process.log.as_mut()) else {
            return;
        };
        log.on_idle();
        let mut files = self.files(node + 1);
        let model = &self.nodes[node].model;
        if model.accepted > model.current {
            // Nothing else records a promise whose epoch has not begun.
            files.retain(|name| !name.ends_with("Epoch"));
        }
        let newest_log = self.nodes[node].history_files().pop().filter(|_| self.rng.bool());
        let Some(name) = newest_log.or_else(|| self.rng.choice(files)) else { return };
        let mut accidents = self.accidents(node + 1, &name);
        // A log with further records of the same history looks as if this server had written them.
        let durable = self.nodes[node].model.durable();
        accidents.retain(|accident| {
            let records = log_records(accident.content.as_deref().unwrap_or_default());
            records.iter().all(|&(_, zxid)| zxid <= durable)
        });
        let Some(accident) = self.rng.choice(accidents) else { return };
        self.crash_and_restart_soon(node, Crash::Kill);
        // By the time of an accident, the kernel has written back what the server did not sync.
        let disk = &self.nodes[node].disk;
        for path in [".zk-durable", ".zk-synced"].map(|name| Path::new(DIR).join(name)) {
            if let Some(content) = disk.content(&path) {
                disk.put(&path, content);
            }
        }
        self.cause_accident(node + 1, &name, &accident);
    }

    /// The files that make up a server's history and epochs, or describe them.
    pub fn files(&self, server: usize) -> Vec<String> {
        let files = self.nodes[server - 1].disk.list(Path::new(DIR)).unwrap_or_default();
        let is_permanent = |name: &String| {
            name.ends_with("Epoch") && !name.starts_with('.')
                || ["log.", "snapshot.", ".zk-"].iter().any(|prefix| name.starts_with(prefix))
        };
        files.into_iter().map(|file| file.name).filter(is_permanent).collect()
    }

    /// Saves a server's files as the source of older copies. Each start does so too.
    pub fn copy_files(&mut self, server: usize) {
        let place = &mut self.nodes[server - 1];
        place.older_disk = place.disk.after_kill();
    }

    /// What can happen to one file of a server.
    pub fn accidents(&self, server: usize, name: &str) -> Vec<Accident> {
        let (place, path) = (&self.nodes[server - 1], Path::new(DIR).join(name));
        let others = self
            .nodes
            .iter()
            .filter(|other| !std::ptr::eq(*other, place) && !other.is_rotten() && !other.damaged);
        let mut foreign: Vec<_> = others.filter_map(|other| other.disk.content(&path)).collect();
        foreign.dedup();
        Accident::all(
            &place.disk.content(&path).unwrap_or_default(),
            place.older_disk.content(&path),
            foreign,
        )
    }

    /// Lets an accident happen to a file of a stopped server.
    ///
    /// # Panics
    /// The file does not exist.
    pub fn cause_accident(&mut self, server: usize, name: &str, accident: &Accident) {
        self.trace.tell(|| format!("accident on node {server}: {name}: {accident}"));
        self.counts.accidents += 1;
        let (place, path) = (&mut self.nodes[server - 1], Path::new(DIR).join(name));
        let original = place.disk.content(&path);
        accident.apply(&place.disk, &path).expect("the file exists");
        place.accident = Some(AffectedFile { path, original });
    }

    /// The operator restores the epoch file that keeps a server from starting. Returns whether there was one.
    pub(super) fn restore_epoch_file(&mut self, node: NodeId) -> bool {
        let place = &mut self.nodes[node];
        let is_epoch_file =
            |file: &mut AffectedFile| [ACCEPTED, CURRENT].map(Path::new).contains(&&*file.path);
        let Some(AffectedFile { path, original: Some(content) }) = place.accident.take_if(is_epoch_file)
        else {
            return false;
        };
        place.disk.put(&path, content);
        true
    }

    /// What `zk verify` says about a stopped server.
    ///
    /// # Errors
    /// Its complaint.
    pub fn verify_files(&self, server: usize) -> Result<(), String> {
        let disk = Arc::new(self.nodes[server - 1].disk.clone());
        let dirs = DataDirs::open(disk, Path::new("/data"), None, false).map_err(|e| e.to_string())?;
        verify_dirs(&dirs).map(drop).map_err(|e| e.to_string())
    }

    /// Whether a server runs and trusts its history.
    pub fn votes(&self, server: usize) -> bool {
        self.nodes[server - 1].process.is_some() && !self.nodes[server - 1].damaged
    }
}
