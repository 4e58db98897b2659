//! Rebuilds the tree from a snapshot and the subsequent log.

use std::collections::BTreeMap;

use zk_proto::{Acl, Perms, Zxid};

use super::node::NodeStat;
use super::{Ignore, Tree, acl, digest};
use crate::engine::txn::{self, DIGEST_VERSION};
use crate::model::format::{
    Content, LoadError, NodeSums, RecordHeader, Replay, ReplayError, SnapshotDigest, SnapshotSink,
};
use crate::model::zxid_digest::ZxidDigest;

/// A tree being recovered: feed it a snapshot and the later transactions, then call [`TreeLoader::finish`].
#[derive(Debug)]
pub struct TreeLoader {
    tree: Tree,
    seed: u64,
    acl_slots: BTreeMap<i64, u32>,
    /// The size above which to warn, once.
    fitting_bytes: Option<u64>,
}

impl TreeLoader {
    /// An empty tree; `seed` as for [`Tree::new`].
    pub fn new(seed: u64) -> Self {
        TreeLoader { tree: Tree::bare(seed), seed, acl_slots: BTreeMap::new(), fitting_bytes: None }
    }

    /// Warns as soon as the tree exceeds this size, because a process that runs out of memory cannot say why. Loading
    /// continues: the size is only an estimate.
    pub(crate) fn warning_above(self, fitting_bytes: Option<u64>) -> Self {
        TreeLoader { fitting_bytes, ..self }
    }

    fn check_size(&mut self) {
        if self.fitting_bytes.take_if(|bytes| self.tree.size() > *bytes).is_some() {
            tracing::warn!(
                loaded_bytes = self.tree.size(),
                "the stored tree may not fit in memory. Give this server more, and lower no other member's; see \
                 docs/operating/recovery.md#too-little-memory-for-the-stored-tree"
            );
        }
    }

    fn acl_slot(&mut self, id: i64) -> u32 {
        match self.acl_slots.get(&id) {
            // The loader holds one reference, and each node holds another.
            Some(&slot) => {
                self.tree.acls.retain(slot);
                slot
            }
            None if id == -1 => acl::OPEN,
            // A fuzzy snapshot may lack the ACL, which a later transaction supplies. Deny access until then.
            None => self.tree.acls.acquire(&[Acl::new(Perms(0), "world", "anyone")]),
        }
    }

    /// The tree as it is now.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// The finished tree.
    pub fn finish(mut self) -> Tree {
        if self.tree.is_empty() {
            self.tree = Tree::new(self.seed);
        }
        self.tree.add_config_node();
        self.tree
    }
}

impl SnapshotSink for TreeLoader {
    fn begin(&mut self, _size_hint_bytes: u64) {
        *self = TreeLoader::new(self.seed).warning_above(self.fitting_bytes);
    }

    fn session(&mut self, id: i64, timeout_ms: i32) {
        self.tree.sessions.insert(id, timeout_ms);
    }

    fn acl(&mut self, id: i64, acl: Vec<Acl<'static>>) {
        let slot = self.tree.acls.acquire(&acl);
        self.acl_slots.insert(id, slot);
        self.check_size();
    }

    fn node(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        acl_id: i64,
        stat: &NodeStat,
    ) -> Result<(), LoadError> {
        self.packed_node(path, Content::of(path, data), acl_id, stat, Self::sums(path, data, stat))
    }

    fn look_ahead<'p>(&self, paths: impl Iterator<Item = &'p str>) {
        if !self.tree.is_empty() {
            self.tree.look_ahead(paths);
        }
    }

    fn sums(path: &str, data: Option<&[u8]>, stat: &NodeStat) -> NodeSums {
        digest::sums(path, data, stat)
    }

    fn packed_node(
        &mut self,
        path: &str,
        content: Content,
        acl_id: i64,
        stat: &NodeStat,
        sums: NodeSums,
    ) -> Result<(), LoadError> {
        let missing_parent = || LoadError::MissingParent(path.to_owned());
        if path.is_empty() {
            if !self.tree.is_empty() {
                return Err(LoadError::Invalid("duplicate root node".into()));
            }
            let acl = self.acl_slot(acl_id);
            self.tree.add_packed("/", None, (content.name(), content.data()), stat, acl, sums);
            return Ok(());
        }
        let Some((parent_path, name)) = zk_proto::path::split(path).filter(|_| path.starts_with('/')) else {
            return Err(LoadError::Invalid(format!("invalid node path {path:?}").into()));
        };
        if self.tree.is_empty() {
            return Err(missing_parent());
        }
        let parent = self.tree.find_parent(parent_path).ok_or_else(missing_parent)?;
        if self.tree.child(parent, name).is_some() {
            return Err(LoadError::Invalid(format!("duplicate node {path:?}").into()));
        }
        let acl = self.acl_slot(acl_id);
        self.tree.add_packed(path, Some(parent), (content.name(), content.data()), stat, acl, sums);
        self.check_size();
        Ok(())
    }
}

impl Replay for TreeLoader {
    fn snapshot_loaded(&mut self, zxid: Zxid, digest: Option<SnapshotDigest>) {
        for slot in std::mem::take(&mut self.acl_slots).into_values() {
            self.tree.acls.release(slot);
        }
        if self.tree.is_empty() {
            self.tree = Tree::new(self.seed);
        }
        self.tree.last_zxid = zxid;
        self.tree.rebuild_quotas();
        let digest = digest.filter(|digest| digest.version == DIGEST_VERSION && digest.zxid >= zxid);
        self.tree.set_digests_hold_behind(digest.map_or(zxid, |digest| digest.zxid));
        if let Some(SnapshotDigest { zxid, digest, .. }) = digest {
            self.tree.expect_digest(ZxidDigest { zxid, digest: digest.cast_unsigned() });
        }
    }

    fn apply(&mut self, header: &RecordHeader, payload: &[u8]) -> Result<(), ReplayError> {
        let (_, txn, digest) = txn::decode(payload)?;
        self.tree.apply(header, &txn, digest, &mut Ignore, None);
        self.check_size();
        Ok(())
    }
}
