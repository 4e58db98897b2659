//! The `snapshot` command: writes a consistent snapshot and streams it to the client.

use std::io;
use std::path::PathBuf;

use hyper::StatusCode;
use hyper::body::Bytes;
use zk_proto::Zxid;

use super::{JSON, Rejection};
use crate::disk::storage::{DataDirs, DiskFile, SnapshotName, verify_snapshot};
use crate::ops::format::admin_json::envelope;
use crate::ops::format::ordered_json::json;
use crate::ops::http_ports::listener::{Body, Request, Response};
use crate::runtime::state::State;

/// Bytes read from the file at a time.
const CHUNK: usize = 256 << 10;

pub(super) fn snapshot(state: &State, dirs: &DataDirs, request: &Request) -> Result<Response, Rejection> {
    if !state.config.serialize_last_processed_zxid {
        return Err(Rejection::internal("snapshot requires serializeLastProcessedZxid.enabled=true"));
    }
    let (zxid, written) = state
        .core
        .snapshot_now(true)
        .ok_or_else(|| Rejection::unavailable(crate::ops::reports::NOT_IN_SYNC))?;
    if written.recv() != Ok(true) {
        return Err(Rejection::internal("failed to write the snapshot; see the server log"));
    }
    let (name, file, size) = open(dirs, zxid)
        .map_err(|error| Rejection::internal(format!("cannot open snapshot {zxid}: {error}")))?;
    tracing::info!(remote = %request.remote, %zxid, "snapshot taken for an AdminServer request");
    let mut response = Response::new(StatusCode::OK, JSON, envelope("snapshot", json!({}), None));
    response.headers = vec![("last_zxid", zxid.to_string()), ("snapshot_size", size.to_string())];
    if request.parameter("streaming").is_none_or(|value| !value.eq_ignore_ascii_case("false")) {
        // The file name's suffix identifies the compression.
        response.headers.push(("content-disposition", format!("attachment; filename=\"{name}\"")));
        response.content_type = "application/octet-stream";
        response.body = Body::Deferred(size, Box::new(chunks(file)));
    }
    Ok(response)
}

/// Opens the snapshot of `zxid`. The handle stays readable if a purge deletes the file.
fn open(dirs: &DataDirs, zxid: Zxid) -> io::Result<(SnapshotName, Box<dyn DiskFile>, u64)> {
    let fs = dirs.fs();
    let files = fs.list(dirs.data())?;
    let named = files.iter().filter_map(|file| SnapshotName::parse(&file.name));
    let of_zxid: Vec<(PathBuf, SnapshotName)> = named
        .filter(|name| name.zxid == zxid)
        .map(|name| (dirs.data().join(name.to_string()), name))
        .collect();
    // An older, corrupt file with the same zxid may exist under another compression suffix.
    let intact = |(path, name): &&(PathBuf, SnapshotName)| {
        of_zxid.len() == 1 || verify_snapshot(&**fs, path, name.compression).is_ok()
    };
    let (path, name) = of_zxid.iter().find(intact).ok_or(io::ErrorKind::NotFound)?;
    let file = fs.open(path)?;
    let size = file.size()?;
    Ok((*name, file, size))
}

/// Reads a file from its beginning, a chunk at each call.
fn chunks(file: Box<dyn DiskFile>) -> impl FnMut() -> io::Result<Bytes> + Send {
    let mut offset = 0;
    move || {
        let mut chunk = vec![0; CHUNK];
        let read = file.read_full_at(&mut chunk, offset)?;
        chunk.truncate(read);
        offset += read as u64;
        Ok(Bytes::from(chunk))
    }
}
