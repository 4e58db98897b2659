//! The cache file that lets a consumer start without a server.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::inputs::{FETCHED, INSTANCES, Values};

/// Largest file that is read, in bytes.
const LEN_MAX: u64 = 64 << 20;

/// How long a subscription tries to read the registry before it falls back on the file.
pub(super) const REGISTRY_WAIT: Duration = Duration::from_secs(3);

/// The input that names an entry's registry. Releases before 0.1.3 did not write it.
const OWNER: &str = "registry";

/// Registries can share a file, even by different paths, so each update reads it again under this lock.
static UPDATING: Mutex<()> = Mutex::new(());

/// What was last written to each path that is in use.
static WRITTEN: Mutex<BTreeMap<PathBuf, Weak<Mutex<Entries>>>> = Mutex::new(BTreeMap::new());

type Entries = BTreeMap<String, Values>;

/// A JSON file with the inputs of each subscription, by service key.
#[derive(Debug)]
pub(super) struct CacheFile {
    path: Arc<PathBuf>,
    /// The updates that wait to be written, in their order.
    pending: Arc<Mutex<Vec<Update>>>,
    written: Arc<Mutex<Entries>>,
    /// Whether the last subscription has waited for the registry in vain.
    pub has_timed_out: AtomicBool,
}

/// All settings of a registry and a consumer that decide what a subscription saves, apart from its service and categories.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Owner {
    /// Relative to the chroot, like the paths in an entry.
    pub root: String,
    pub name: String,
}

impl Owner {
    /// An entry of an earlier release names no owner, but the paths of its nodes show its group.
    fn may_use(&self, entry: &Values) -> bool {
        let mut nodes = entry.keys().filter_map(|key| key.strip_prefix("node:")).peekable();
        match entry.get(OWNER) {
            Some(owner) => *owner == [&*self.name],
            None => {
                nodes.peek().is_none()
                    || nodes
                        .any(|path| path.strip_prefix(&self.root).is_some_and(|rest| rest.starts_with('/')))
            }
        }
    }
}

#[derive(Debug, Clone)]
struct Update {
    owner: Owner,
    service: String,
    values: Values,
    keep_last: bool,
}

impl CacheFile {
    pub fn new(path: PathBuf) -> Self {
        let mut files = WRITTEN.lock();
        files.retain(|_, written| written.strong_count() > 0);
        let written = files.get(&path).and_then(Weak::upgrade).unwrap_or_default();
        files.insert(path.clone(), Arc::downgrade(&written));
        CacheFile { path: Arc::new(path), pending: Arc::default(), written, has_timed_out: false.into() }
    }

    /// Returns the saved inputs of a service.
    pub async fn load(&self, owner: &Owner, service: &str) -> Option<Values> {
        let path = self.path.clone();
        let mut entries = tokio::task::spawn_blocking(move || read(&path))
            .await
            .ok()?
            .inspect_err(|error| {
                tracing::warn!(path = %self.path.display(), %error, "dubbo: failed to read the cache file");
            })
            .ok()?;
        let mut values = entries.remove(&key(&entries, owner, service))?;
        values.remove(OWNER);
        Some(values)
    }

    /// Saves the inputs in the background. With `keep_last`, an empty provider list does not replace a saved one.
    pub fn store(&self, owner: &Owner, service: &str, values: Values, keep_last: bool) {
        let mut waiting = self.pending.lock();
        waiting.retain(|old| {
            (&old.owner, &*old.service, old.keep_last) != (owner, service, keep_last)
                || !categories(&old.values).eq(categories(&values))
        });
        waiting.push(Update { owner: owner.clone(), service: service.into(), values, keep_last });
        let (path, pending, written) = (self.path.clone(), self.pending.clone(), self.written.clone());
        drop(tokio::task::spawn_blocking(move || {
            let _updating = UPDATING.lock();
            let updates = std::mem::take(&mut *pending.lock());
            if !updates.is_empty()
                && let Err(error) = update(&path, &mut written.lock(), updates.clone())
            {
                // The next update tries again.
                pending.lock().splice(..0, updates);
                tracing::error!(path = %path.display(), %error, "dubbo: failed to write the cache file");
            }
        }));
    }
}

/// Subscriptions of one service can differ in these.
fn categories(values: &Values) -> impl Iterator<Item = &String> {
    values.keys().filter(|key| !key.contains(':'))
}

/// The service key, with the owner as a prefix if another registry has taken it.
fn key(entries: &Entries, owner: &Owner, service: &str) -> String {
    let prefixed = format!("{} {service}", owner.name);
    let is_free = entries.get(service).is_none_or(|entry| owner.may_use(entry));
    if is_free && !entries.contains_key(&prefixed) { service.to_owned() } else { prefixed }
}

/// `entries` is what was written last, which repairs a file that has been lost or damaged since.
fn update(path: &Path, entries: &mut Entries, updates: Vec<Update>) -> io::Result<()> {
    use io::ErrorKind::{InvalidData, PermissionDenied, UnexpectedEof};
    match read(path) {
        Err(error) if matches!(error.kind(), InvalidData | UnexpectedEof | PermissionDenied) => {}
        stored => entries.extend(stored?),
    }
    for Update { owner, service, values: names, keep_last } in updates {
        let known = entries.entry(key(entries, &owner, &service)).or_default();
        // Providers that this registry has not read itself may be another's.
        if known.is_empty() || (!keep_last && names.contains_key("providers")) {
            known.insert(OWNER.into(), vec![owner.name]);
        }
        if !keep_last && names.contains_key("providers") {
            // Forget old revisions and rules. Plain categories may belong to another subscription.
            known.retain(|key, _| !key.contains(':') || names.contains_key(key));
        }
        let is_owned = known.contains_key(OWNER);
        for (key, names) in names.into_iter().filter(|(key, _)| is_owned || !key.contains(':')) {
            let lists_providers = key == "providers" || key.starts_with(INSTANCES);
            // The metadata of a revision never changes, so a failure to read it again does not replace it.
            let is_metadata =
                key.starts_with(FETCHED) || key.starts_with(&format!("node:{}/metadata/", owner.root));
            if is_metadata && !matches!(&names[..], [json] if !json.is_empty()) {
                known.entry(key).or_insert(names);
            } else if !(keep_last && lists_providers && names.is_empty()) {
                known.insert(key, names);
            }
        }
    }
    write(path, entries)
}

fn read(path: &Path) -> io::Result<Entries> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entries::new()),
        Ok(file) if file.len() > LEN_MAX => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "file exceeds 64 MiB"))
        }
        _ => Ok(serde_json::from_slice(&std::fs::read(path)?)?),
    }
}

/// Replaces the file atomically.
fn write(path: &Path, entries: &Entries) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    std::fs::write(&part, serde_json::to_vec_pretty(entries)?)?;
    std::fs::rename(&part, path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn values(json: serde_json::Value) -> Values {
        serde_json::from_value(json).unwrap()
    }

    fn owner() -> Owner {
        Owner { root: "/dubbo".into(), name: "default".into() }
    }

    #[test]
    fn an_unfinished_fetch_keeps_the_metadata_of_its_revision() {
        let (dir, mut entries) = (tempfile::tempdir().unwrap(), Entries::new());
        let updates = [
            json!({"providers": [], "fetched:a/1": ["one"], "fetched:a/2": ["two"]}),
            json!({"providers": [], "fetched:a/2": []}),
            json!({"providers": [], "fetched:a/2": ["connection refused", ""]}),
        ]
        .map(|json| Update {
            owner: owner(),
            service: "s".into(),
            values: values(json),
            keep_last: false,
        });
        update(&dir.path().join("file"), &mut entries, updates.into()).unwrap();
        assert_eq!(
            entries["s"],
            values(json!({"providers": [], "fetched:a/2": ["two"], OWNER: ["default"]}))
        );
    }

    #[test]
    fn an_old_entry_without_rules_belongs_to_the_group_of_its_mapping() {
        assert!(owner().may_use(&values(json!({"node:/dubbo/mapping/s": []}))));
        assert!(!owner().may_use(&values(json!({"node:/other/mapping/s": []}))));
    }
}
