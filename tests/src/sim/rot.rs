//! What changes on a disk by itself, and the operator who puts right what a server cannot.

use std::path::{Path, PathBuf};

use zk_server::storage::Fs;

use super::membership::Config;
use super::node::{Crash, Node};
use super::{NodeId, World};

pub(super) const DIR: &str = "/data/version-2";

/// Where the promise to follow no older epoch stands.
pub(super) const ACCEPTED: &str = "/data/version-2/acceptedEpoch";
/// Whose history it has.
pub(super) const CURRENT: &str = "/data/version-2/currentEpoch";
/// Up to where the newest log was synced.
const MARK: &str = "/data/version-2/.zk-synced";

/// Disks write, and lose, sectors as a whole.
const SECTOR: usize = 512;

impl Node {
    /// Snapshots and then logs, each from the oldest to the newest.
    pub(super) fn history_files(&self) -> Vec<String> {
        let files = self.disk.list(Path::new(DIR)).unwrap_or_default();
        let mut files: Vec<String> = files.into_iter().map(|file| file.name).collect();
        files.retain(|name| name.starts_with("log.") || name.starts_with("snapshot."));
        // By their zxids, which are hexadecimal.
        files.sort_by_key(|name| (name.starts_with("log."), name.len(), name.clone()));
        files
    }
}

impl World {
    /// Whether a node has a history that the others can do without: what a majority loses is lost.
    pub(super) fn can_spare(&self, node: NodeId) -> bool {
        let is_sound = |node: &Node| !node.damaged && !node.is_rotten();
        let sound: Vec<bool> = self.nodes.iter().map(is_sound).collect();
        let spared = |config: &Config| config.is_quorum(|other| other != node && sound[other]);
        !self.nodes[node].damaged && self.configs_that_may_decide().iter().all(spared)
    }

    /// Something changes in a file of a node, if the others can do without it.
    pub(super) fn rot(&mut self, node: NodeId) {
        if self.nodes[node].accident.is_some() || !self.can_spare(node) {
            return;
        }
        let Some(path) = self.draw_file(node) else { return };
        let place = &mut self.nodes[node];
        let content = place.disk.content(&path).unwrap_or_default();
        let end = content.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        if end == 0 {
            return;
        }
        let at = self.rng.usize(0..end);
        let name = path.display();
        let log = place.process.as_mut().and_then(|process| process.log.as_mut());
        if self.rng.u8(0..4) == 0
            && let Some(log) = log
        {
            // What fades has been there for a while, and so has the mark. Without it a lost sector at the end of a log
            // looks like a write that was interrupted: so none is lost where a crash has just left one.
            log.on_idle();
            let marked = place.disk.open(Path::new(MARK)).and_then(|mark| mark.sync());
            let start = at / SECTOR * SECTOR;
            self.trace.tell(|| {
                format!("sector at byte {start} of {name} of node {} reads as zeros, {marked:?}", node + 1)
            });
            let lose =
                |bytes: &mut [u8]| bytes.iter_mut().skip(start).take(SECTOR).for_each(|byte| *byte = 0);
            place.rotten.extend(place.disk.damage(&path, lose));
        } else {
            let bit = self.rng.u8(0..8);
            self.trace.tell(|| format!("bit {bit} of byte {at} of {name} of node {} changes", node + 1));
            let flip =
                |bytes: &mut [u8]| bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << bit);
            place.rotten.extend(place.disk.damage(&path, flip));
        }
        // Nobody notices before it is read.
        if self.rng.bool() {
            self.crash_and_restart_soon(node, Crash::Power);
        }
    }

    /// Every log and every snapshot of a node changes.
    pub(super) fn rot_everywhere(&mut self, node: NodeId) {
        let place = &mut self.nodes[node];
        for name in place.history_files() {
            let spoil = |bytes: &mut [u8]| bytes.iter_mut().take(SECTOR).for_each(|byte| *byte ^= 1);
            place.rotten.extend(place.disk.damage(&Path::new(DIR).join(name), spoil));
        }
    }

    fn draw_file(&mut self, node: NodeId) -> Option<PathBuf> {
        if self.rng.u8(0..8) == 0 {
            return self.rng.choice([ACCEPTED, CURRENT]).map(PathBuf::from);
        }
        let files = self.nodes[node].history_files();
        // The next start reads the newest log whatever else it needs.
        let newest = files.last().filter(|name| name.starts_with("log.") && self.rng.bool());
        newest.or_else(|| self.rng.choice(&files)).map(|name| Path::new(DIR).join(name))
    }

    /// A server does not know any more what it has promised, and says how its operator finds a number that is high
    /// enough. Returns whether that was the reason why it did not start.
    pub(super) fn restore_promise(&mut self, node: NodeId) -> bool {
        let promise = Path::new(ACCEPTED);
        let place = &mut self.nodes[node];
        if !place.has_rotten(promise) {
            return false;
        }
        place.rotten.retain(|file| file.path != promise);
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let accepted = others.map(|(_, other)| other.model.accepted).max().unwrap_or_default();
        self.trace.tell(|| format!("the operator writes {accepted} into acceptedEpoch"));
        let place = &mut self.nodes[node];
        let accepted = accepted.max(place.model.current);
        place.disk.put(promise, accepted.to_string().into_bytes());
        place.model.accepted = accepted;
        true
    }
}
