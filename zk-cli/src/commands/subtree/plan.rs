//! Compares an export file with the existing nodes, before an import writes anything.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{BufReader, Seek};

use futures::future::{join, try_join_all};
use tokio::sync::OnceCell;
use zk_client::{Auth, Client, ServerCode};
use zk_proto::path::split;

use super::archive::{Reader, Record};
use crate::error::{Context, REQUEST_SIZE_HINT, Result};
use crate::nodes::job_order::{inline_payload, may_hold_jobs};
use crate::nodes::lockout;
use crate::nodes::walk::{BATCH, BATCH_BYTES, is_system_root};
use crate::progress;
use crate::source::below_root;

/// Digits that a server appends to the name of a sequential node.
const SEQUENCE_DIGITS: usize = 10;

/// What is known about a node of the file.
#[derive(Clone, Copy, Default)]
pub struct Entry {
    children: u32,
    pub has_missing_children: bool,
    /// The highest sequence number in the name of a child.
    pub last_sequence: Option<i32>,
    /// The counter that the file records.
    sequence: i32,
    /// For a child `payload`, or the node of a job that holds its payload: the hash of the payload.
    payload: Option<u64>,
    pub existing: Option<Existing>,
}

impl Entry {
    pub fn has_children(self) -> bool {
        self.children > 0
    }

    pub fn has_recorded_counter(self) -> bool {
        self.sequence > 0
    }

    /// The recorded counter, if creating the children does not reach it.
    pub fn counter(self) -> Option<i32> {
        (self.sequence.unsigned_abs() > self.children).then_some(self.sequence)
    }

    /// Whether the import writes the node's data.
    pub fn is_written(self, overwrites: bool) -> bool {
        self.existing.is_none_or(|node| overwrites && !node.same_data)
    }
}

/// How an existing node compares with the file. What cannot be read counts as different.
#[derive(Clone, Copy, Default)]
pub struct Existing {
    pub same_data: bool,
    pub same_acl: bool,
    pub czxid: Option<i64>,
    payload: Option<u64>,
    is_ephemeral: bool,
}

impl Existing {
    pub fn is_identical(self) -> bool {
        self.same_data && self.same_acl
    }
}

#[derive(Default)]
pub struct Counts {
    pub nodes: usize,
    pub missing: usize,
    pub different: usize,
}

/// The entries of a file by their relative paths.
pub struct Plan(pub HashMap<String, Entry>);

impl Plan {
    /// Validates the file. All nodes count as missing until [`Plan::compare`] has run.
    pub fn read(file: &File, no_acl: bool, max_data_bytes: usize) -> Result<Self> {
        let bar = progress::bytes("Validating", Some(file.metadata()?.len()));
        let mut reader = Reader::new(BufReader::new(bar.wrap_read(file)))?;
        let mut entries: HashMap<String, Entry> = HashMap::new();
        while let Some(Record { path, acl, data, sequence, .. }) = reader.next()? {
            let invalid = |reason: &str| format!("line {}: {path} {reason}", reader.line);
            let payload = data.as_ref().and_then(|data| payload_hash(&path, data));
            if data.is_some_and(|data| data.len() > max_data_bytes) {
                let reason =
                    format!("exceeds the request limit of {max_data_bytes} bytes; {REQUEST_SIZE_HINT}");
                return Err(invalid(&reason).into());
            }
            if let Some((parent, name)) = split(&path) {
                let parent =
                    entries.get_mut(parent).ok_or_else(|| invalid("is not preceded by its parent"))?;
                parent.children += 1;
                parent.last_sequence = parent.last_sequence.max(sequence_number(name));
            }
            if acl.is_some_and(|acl| !no_acl && crate::nodes::acl::ensure_unmasked(&path, &acl).is_err()) {
                return Err(
                    invalid("has a digest ACL without its hash, which would lock its owner out").into()
                );
            }
            if entries.insert(path.clone(), Entry { sequence, payload, ..Entry::default() }).is_some() {
                return Err(invalid("appears twice").into());
            }
        }
        Ok(Plan(entries))
    }

    /// Reads the existing nodes below `root`. Fails if the import would have to write to an ephemeral node or to
    /// the server's own nodes.
    pub async fn compare(
        &mut self,
        zk: &Client,
        root: &str,
        mut file: &File,
        no_acl: bool,
        overwrite: bool,
    ) -> Result<()> {
        if root == "/" && is_system_root(zk, "/zookeeper") && self.0.contains_key("/zookeeper") {
            return Err(
                "the file has a node /zookeeper, which belongs to the server; import below another path"
                    .into(),
            );
        }
        file.rewind()?;
        let bar = progress::items("Comparing nodes", Some(self.0.len() as u64));
        let mut reader = Reader::new(BufReader::new(file))?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            let record = reader.next()?;
            let is_end = record.is_none();
            bytes += record.as_ref().map_or(0, Record::data_bytes);
            batch.extend(record);
            if batch.len() < BATCH && bytes < BATCH_BYTES && !is_end {
                continue;
            }
            bytes = 0;
            let reads =
                batch.iter().map(|record| compare(zk, below_root(root, &record.path), record, no_acl));
            let found = try_join_all(reads).await?;
            for (Record { path, .. }, existing) in batch.drain(..).zip(found) {
                let entry = self.0.entry(path.clone()).or_default();
                entry.existing = existing;
                if existing.is_some_and(|node| node.is_ephemeral) && (overwrite || entry.has_children()) {
                    let path = below_root(root, &path);
                    return Err(format!(
                        "{path} is now an ephemeral node, and would vanish with its session"
                    )
                    .into());
                }
                if let Some(parent) = split(&path).and_then(|(parent, _)| self.0.get_mut(parent)) {
                    parent.has_missing_children |= existing.is_none();
                }
                bar.inc(1);
            }
            if is_end {
                return Ok(());
            }
        }
    }

    /// Fails if `zk acl set` would refuse an ACL that replaces that of an existing node.
    pub async fn check_lockout(
        &self,
        zk: &Client,
        credentials: &[Auth],
        root: &str,
        mut file: &File,
    ) -> Result<()> {
        let changes_acl = |entry: &Entry| entry.existing.is_some_and(|node| !node.same_acl);
        if !self.0.values().any(changes_acl) {
            return Ok(());
        }
        file.rewind()?;
        let mut reader = Reader::new(BufReader::new(file))?;
        // One check per ACL suffices: only `/` has a stricter rule, and it comes first.
        let (mut checked, identities) = (HashSet::new(), OnceCell::new());
        while let Some(Record { path, acl, .. }) = reader.next()? {
            if let Some(acl) = acl.filter(|_| self.0.get(&path).is_some_and(changes_acl))
                && checked.insert(crate::nodes::acl::format(&acl))
            {
                lockout::check_cached(zk, credentials, &identities, &below_root(root, &path), &acl, false)
                    .await?;
            }
        }
        Ok(())
    }

    /// Treats a node as if it existed already, exactly as in the file.
    pub fn skip(&mut self, path: &str) {
        let existing = Some(Existing { same_data: true, same_acl: true, ..Existing::default() });
        self.0.insert(path.to_owned(), Entry { existing, ..Entry::default() });
    }

    /// Whether the existing job at this path has another payload than the file's. A conversion moves a payload between two nodes.
    pub fn has_other_payload(&self, job: &str) -> bool {
        let nodes = [self.0.get(job), self.0.get(&zk_proto::path::join(job, "payload"))];
        let wanted = nodes.iter().flatten().find_map(|entry| entry.payload);
        let existing = nodes.iter().flatten().find_map(|entry| entry.existing?.payload);
        wanted.zip(existing).is_some_and(|(wanted, existing)| wanted != existing)
    }

    pub fn counts(&self) -> Counts {
        let mut counts = Counts { nodes: self.0.len(), ..Counts::default() };
        for entry in self.0.values() {
            counts.missing += usize::from(entry.existing.is_none());
            counts.different += usize::from(entry.existing.is_some_and(|node| !node.is_identical()));
        }
        counts
    }
}

async fn compare(zk: &Client, path: String, record: &Record, no_acl: bool) -> Result<Option<Existing>> {
    let is_denied = |error: &zk_client::Error| error.code() == Some(ServerCode::NO_AUTH);
    let same_acl = async {
        match record.acl.as_ref().filter(|_| !no_acl) {
            Some(wanted) => zk.acl(&path).await.is_ok_and(|(acl, _)| acl == *wanted),
            None => true,
        }
    };
    let (read, same_acl) = join(zk.get(&path).optional(), same_acl).await;
    let (data, stat) = match read {
        Err(error) if is_denied(&error) => return Ok(Some(Existing::default())),
        read => match read.context("nothing was imported")? {
            Some(node) => node,
            None => return Ok(None),
        },
    };
    Ok(Some(Existing {
        same_data: record.data.as_ref().is_none_or(|wanted| *wanted == data),
        same_acl,
        czxid: Some(stat.czxid),
        payload: payload_hash(&record.path, &data),
        is_ephemeral: stat.ephemeral_owner != 0,
    }))
}

fn payload_hash(path: &str, data: &[u8]) -> Option<u64> {
    // The file's root may be a job, or the directory of the jobs.
    let may_be_job = split(path).is_none_or(|(parent, _)| parent == "/" || may_hold_jobs(parent));
    let payload =
        may_be_job.then(|| inline_payload(data)).flatten().or(path.ends_with("/payload").then_some(data));
    payload.map(|payload| BuildHasherDefault::<DefaultHasher>::new().hash_one(payload))
}

fn sequence_number(name: &str) -> Option<i32> {
    let digits = name.get(name.len().checked_sub(SEQUENCE_DIGITS)?..)?;
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}
