//! How a semaphore's nodes are named.

use bytes::Bytes;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use zk_client::{Client, Error, Mode, Parents};

use crate::error::Result;
use crate::internal::paths::list;
use crate::internal::retry::reconnected;
use crate::internal::wait_queue::WaitQueue;
use crate::layout::{Kind, Layout};
use crate::lock::Participant;
use crate::sequence::Sequence;
use crate::token::FencingToken;

/// Naming of a semaphore's nodes. All participants must use one layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum SemaphoreLayout {
    /// Apache Curator's `InterProcessSemaphoreV2`: `<path>/locks` and `<path>/leases`, one node per lease. The
    /// maximum is not stored, unless [`max_path`](crate::SemaphoreBuilder::max_path) says where.
    #[default]
    Curator,
    /// kazoo's `Semaphore`: the lock in `<path>-__lock__`, leases in `<path>`, whose data is the maximum.
    Kazoo,
    /// As Curator's, but the maximum is in `<path>/max`, and several leases of one holder are one node.
    Native,
}

/// The text between the GUID and the sequence number.
const LEASE: &str = "-lease-";

/// The nodes of one semaphore.
#[derive(Debug, Clone)]
pub(super) struct Pool {
    layout: SemaphoreLayout,
    pub locks: WaitQueue,
    /// The directory of the leases.
    pub leases: String,
}

/// The nodes that one grant creates.
#[derive(Debug)]
pub(super) struct Batch {
    pub dir: String,
    /// The name prefix unique to this batch.
    pub prefix: String,
    pub sequential: bool,
    /// Path and data.
    pub nodes: Vec<(String, Bytes)>,
}

/// The data of a lease in the native layout.
#[derive(Debug, Serialize, Deserialize)]
struct WeightedLease {
    #[serde(rename = "w")]
    weight: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    id: String,
}

impl Pool {
    pub fn new(path: &str, layout: SemaphoreLayout) -> Self {
        let (locks, leases) = match layout {
            SemaphoreLayout::Curator | SemaphoreLayout::Native => (
                WaitQueue::new(&format!("{path}/locks"), Layout::Curator, Kind::Lock),
                format!("{path}/leases"),
            ),
            SemaphoreLayout::Kazoo => {
                let locks = WaitQueue::new(&format!("{path}-__lock__"), Layout::Kazoo, Kind::Lock);
                (WaitQueue { parents: Parents::Persistent, ..locks }, path.to_owned())
            }
        };
        Pool { layout, locks, leases }
    }

    /// The mode of the leases' directory. Its parent is that of the inner lock's directory, so it exists under the lock.
    pub fn directory_mode(&self) -> Mode {
        match self.layout {
            SemaphoreLayout::Kazoo => Mode::Persistent,
            SemaphoreLayout::Curator | SemaphoreLayout::Native => Mode::Container,
        }
    }

    /// The data of a participant's node in the inner lock.
    pub fn lock_data(&self, id: &Bytes) -> Bytes {
        match self.layout {
            // kazoo turns the bytes of the id into text as Python prints them.
            SemaphoreLayout::Kazoo if !id.is_empty() => python_repr(id).into(),
            _ => id.clone(),
        }
    }

    /// Rejects a number of lease nodes that cannot fit into one request, before they are allocated.
    pub fn check_batch_size(&self, client: &Client, permits: u32) -> Result<()> {
        // The name of each node has at least 32 characters.
        let (limit, node_bytes_min) = (client.max_request_bytes(), self.leases.len() + 32);
        if self.layout == SemaphoreLayout::Native || permits as usize <= limit / node_bytes_min {
            return Ok(());
        }
        Err(Error::InvalidArgument(format!(
            "{}: one node for each of {permits} permits exceeds the request limit of {limit} bytes \
             (max_request_bytes); SemaphoreLayout::Native needs only one node",
            self.leases
        ))
        .into())
    }

    /// The nodes to create for that many leases.
    pub fn batch(&self, guid: &str, permits: u32, id: &Bytes) -> Batch {
        let dir = self.leases.clone();
        let (prefix, nodes) = match self.layout {
            SemaphoreLayout::Curator => {
                let prefix = format!("_c_{guid}");
                let node = (format!("{dir}/{prefix}{LEASE}"), id.clone());
                (prefix, vec![node; permits as usize])
            }
            SemaphoreLayout::Native => {
                let prefix = format!("_c_{guid}");
                let data = WeightedLease { weight: permits, id: String::from_utf8_lossy(id).into_owned() };
                let data = serde_json::to_vec(&data).unwrap_or_default();
                let node = (format!("{dir}/{prefix}{LEASE}"), data.into());
                (prefix, vec![node])
            }
            SemaphoreLayout::Kazoo => {
                // 32 digits: 24 random ones, and 8 that tell the leases of one holder apart.
                let digits = guid.replace('-', "");
                let prefix = digits.get(..24).unwrap_or(&digits).to_owned();
                let name = |lease: u32| (format!("{dir}/{prefix}{lease:08x}"), id.clone());
                let nodes = (0..permits).map(name).collect();
                (prefix, nodes)
            }
        };
        Batch { dir, prefix, sequential: self.layout != SemaphoreLayout::Kazoo, nodes }
    }

    /// Fails if kazoo's semaphore has a lease at this path. It would not be counted.
    pub async fn check_layout(&self, client: &Client) -> Result<()> {
        let Some(dir) = self.leases.strip_suffix("/leases").filter(|_| self.layout != SemaphoreLayout::Kazoo)
        else {
            return Ok(());
        };
        // kazoo leaves its lock's directory behind. Without that, a child with such a name is the application's.
        if !matches!(client.exists(&format!("{dir}-__lock__")).await, Ok(Some(_))) {
            return Ok(());
        }
        let is_kazoo_lease =
            |name: &String| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        // A parent that cannot be read is no reason to fail.
        match list(client, dir).await.unwrap_or_default().into_iter().find(is_kazoo_lease) {
            Some(name) => Err(crate::RecipeError::MixedLayout { dir: dir.to_owned(), name }),
            None => Ok(()),
        }
    }

    /// Counts the held permits. In the Curator and kazoo layouts every child counts, as in those libraries.
    pub async fn count_permits(&self, client: &Client, children: &[String]) -> Result<u64> {
        if self.layout != SemaphoreLayout::Native {
            return Ok(children.len() as u64);
        }
        let leases = children.iter().filter(|name| Sequence::behind(name, LEASE).is_some());
        let paths: Vec<_> = leases.map(|name| format!("{}/{name}", self.leases)).collect();
        let reads: Vec<_> =
            client.pipeline(paths.iter().map(|path| client.get(path).optional())).try_collect().await?;
        let weight =
            |data: &[u8]| serde_json::from_slice(data).map_or(1, |lease: WeightedLease| lease.weight);
        Ok(reads.iter().flatten().map(|(data, _)| u64::from(weight(data))).sum())
    }

    pub async fn holders(&self, client: &Client) -> Result<Vec<Participant>> {
        let children = list(client, &self.leases).await?;
        let paths: Vec<_> = children.iter().map(|name| format!("{}/{name}", self.leases)).collect();
        let reads: Vec<_> =
            client.pipeline(paths.iter().map(|path| client.get(path).optional())).try_collect().await?;
        let mut holders = Vec::new();
        for (path, read) in paths.into_iter().zip(reads) {
            let Some((data, stat)) = read else { continue };
            let id = match (self.layout, serde_json::from_slice::<WeightedLease>(&data)) {
                (SemaphoreLayout::Native, Ok(lease)) => lease.id,
                _ => String::from_utf8_lossy(&data).into_owned(),
            };
            holders.push(Participant { id, path, token: FencingToken(stat.czxid as u64) });
        }
        holders.sort_by_key(|holder| holder.token);
        Ok(holders)
    }
}

impl Batch {
    /// Numbers the nodes without the server, whose counter is exhausted. The order of leases does not matter.
    pub fn number_locally(&mut self) {
        if std::mem::take(&mut self.sequential) {
            (0..).zip(&mut self.nodes).for_each(|(number, (path, _))| *path += &Sequence(number).to_string());
        }
    }

    /// Finds the batch's nodes and czxids after a create with an unknown outcome. `None` means that it can be
    /// retried.
    pub async fn find(&self, client: &Client) -> Result<Option<Vec<(String, i64)>>> {
        loop {
            match self.find_created(client).await {
                Err(error) => reconnected(client, error).await?,
                Ok(found) => return Ok(found),
            }
        }
    }

    async fn find_created(&self, client: &Client) -> zk_client::Result<Option<Vec<(String, i64)>>> {
        // Sync first, because the new server may lag behind the previous one.
        let children = match client.linearizable().children(&self.dir).await {
            Err(error) if error.is_no_node() => return Ok(None),
            children => children?.0,
        };
        let names = children.iter().filter(|name| name.starts_with(&self.prefix));
        let paths: Vec<_> = names.map(|name| format!("{}/{name}", self.dir)).collect();
        let stats: Vec<_> =
            client.pipeline(paths.iter().map(|path| client.exists(path))).try_collect().await?;
        let mut found: Vec<_> =
            paths.into_iter().zip(stats).filter_map(|(path, stat)| Some((path, stat?.czxid))).collect();
        found.sort();
        Ok((!found.is_empty()).then_some(found))
    }
}

/// `repr` of a Python bytes object.
fn python_repr(bytes: &[u8]) -> String {
    let quote = if bytes.contains(&b'\'') && !bytes.contains(&b'"') { '"' } else { '\'' };
    let mut text = format!("b{quote}");
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b'\t' => text.push_str("\\t"),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            _ if byte == quote as u8 => text.extend(['\\', quote]),
            b' '..=b'~' => text.push(byte as char),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text.push(quote);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_formatted_like_python_repr() {
        let cases: [(&[u8], &str); 5] = [
            (b"sc", "b'sc'"),
            (b"it's", "b\"it's\""),
            (b"'\"", "b'\\'\"'"),
            (b"a\\b\n\x00", "b'a\\\\b\\n\\x00'"),
            ("\u{e9}".as_bytes(), "b'\\xc3\\xa9'"),
        ];
        for (bytes, text) in cases {
            assert_eq!(python_repr(bytes), text);
        }
    }

    #[test]
    fn leases_of_one_batch_share_a_unique_prefix() {
        let guid = "01234567-89ab-4cde-8f01-23456789abcd";
        for layout in [SemaphoreLayout::Curator, SemaphoreLayout::Kazoo, SemaphoreLayout::Native] {
            let batch = Pool::new("/s", layout).batch(guid, 3, &Bytes::from_static(b"id"));
            assert_eq!(batch.nodes.len(), if layout == SemaphoreLayout::Native { 1 } else { 3 });
            for (path, _) in &batch.nodes {
                let name = path.strip_prefix(&format!("{}/", batch.dir)).unwrap();
                assert!(name.starts_with(&batch.prefix) && batch.prefix.len() >= 24);
                assert_eq!(layout == SemaphoreLayout::Kazoo, name.len() == 32);
            }
        }
    }
}
