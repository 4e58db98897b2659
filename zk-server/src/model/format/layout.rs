//! Sections common to snapshot files and SNAP streams: sessions, ACL table, nodes and end marker.

use zk_proto::Acl;
use zk_proto::jute::Writer;

use super::NodeStat;

/// The path that marks the end of the nodes and of each checksum in a file.
pub(crate) const END_PATH: &[u8] = b"/";

/// Appends a session's ID and timeout. The caller writes the session count first.
pub(crate) fn put_session(out: &mut Vec<u8>, id: i64, timeout_ms: i32) {
    out.put_long(id);
    out.put_int(timeout_ms);
}

/// Appends an entry of the ACL table. The caller writes the entry count first.
pub(crate) fn put_acl(out: &mut Vec<u8>, id: i64, acl: &[Acl<'_>]) {
    out.put_long(id);
    Acl::encode_utf8_list(Some(acl), out);
}

/// Appends a node. The root comes first, with the empty path; parents come before their children.
pub(crate) fn put_node(out: &mut Vec<u8>, path: &str, data: Option<&[u8]>, acl_id: i64, stat: &NodeStat) {
    assert!(path.as_bytes() != END_PATH, "the root's path is empty in a snapshot");
    out.put_str(path);
    out.put_buffer(data);
    out.put_long(acl_id);
    out.extend_from_slice(&stat.encode());
}

/// Appends the end marker.
pub(crate) fn put_end(out: &mut Vec<u8>) {
    out.put_buffer(Some(END_PATH));
}
