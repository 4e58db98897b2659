//! Builds the views of locks, elections, semaphores, queues, groups and Curator's services.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::OptionFuture;
use jiff::Timestamp;
use zk_proto::path::{join, split};
use zk_recipes::contender_names::Kind as Role;
use zk_recipes::discovery::Instance;

use super::cache::Reader;
use super::dubbo;
use super::entries::read_entries;
use super::shape::{PERIOD, Shape, readable, split_mapping};
use super::view::{Entry, Kind, View, count, preview};
use super::{names, shards};
use crate::error::Result;
use crate::nodes::walk::name_of;

pub struct Builder<'a> {
    pub reader: &'a Reader<'a>,
    pub view: View,
}

impl Builder<'_> {
    pub async fn build(&mut self, shape: Option<Shape>, max_items: usize) -> Result<()> {
        let path = &self.view.path.clone();
        let listing = match shape {
            Some(Shape::Dubbo | Shape::WaitQueue) => self.reader.children_or_none(path).await?,
            _ => self.reader.children(path).await?,
        };
        let children = &listing.names;
        match shape {
            Some(Shape::WaitQueue) => {
                self.wait_queue(children).await?;
                self.extensions().await
            }
            Some(Shape::Shards) => Box::pin(shards::describe(self.reader, &mut self.view)).await,
            Some(Shape::Semaphore) => {
                self.semaphore("Curator", &join(path, "leases"), &join(path, "locks")).await
            }
            Some(Shape::KazooSemaphore) => self.semaphore("kazoo", path, &format!("{path}-__lock__")).await,
            Some(Shape::Queue) => self.queue(path, &format!("{path}-locks"), max_items).await,
            Some(Shape::LockingQueue) => {
                self.queue(&join(path, "entries"), &join(path, "taken"), max_items).await
            }
            Some(shape @ (Shape::Dubbo | Shape::DubboMapping)) => {
                let parts = if shape == Shape::Dubbo { split(path) } else { split_mapping(path) };
                let Some((root, name)) = parts else { return Ok(()) };
                Box::pin(dubbo::describe(self.reader, &mut self.view, root, name)).await
            }
            Some(Shape::Group) => self.group(children).await,
            Some(Shape::Ephemeral) => self.ephemeral().await,
            Some(Shape::Jobs) | None => {
                self.view.summary = match children.is_empty() {
                    true => "no children, so no holders or waiters".into(),
                    false => "no recipe here; --recursive searches the subtree".into(),
                };
                Ok(())
            }
        }
    }

    fn title(&mut self, kind: Kind, layout: Option<&'static str>, counts: &[(usize, &str)]) {
        self.view.kind = kind;
        self.view.layout = layout;
        self.view.summary =
            counts.iter().map(|&(number, noun)| count(number, noun)).collect::<Vec<_>>().join(", ");
    }

    /// Adds children of `dir`. Each entry's ID is its name until `fill` has seen its data.
    async fn add(
        &mut self,
        state: &'static str,
        dir: &str,
        names: &[impl AsRef<str>],
        fill: impl FnMut(&mut Entry, &[u8]),
    ) -> Result<()> {
        let entries = names.iter().map(|name| Entry::new(state, join(dir, name.as_ref()))).collect();
        self.view.add(read_entries(self.reader, entries, fill).await?);
        Ok(())
    }

    async fn wait_queue(&mut self, children: &[String]) -> Result<()> {
        let queue = names::wait_queue(children);
        let Some(&(first, _)) = queue.first() else { return Ok(()) };
        let (kind, holder, waiter) = match first.role {
            Role::Latch => (Kind::Election, "leader", "candidate"),
            _ => (Kind::Lock, "holder", "waiter"),
        };
        let ordered: Vec<_> = queue.iter().map(|(node, _)| node.name).collect();
        let (holders, waiters) = ordered.split_at(queue.partition_point(|(_, holds)| *holds));
        self.title(kind, Some(first.layout), &[(holders.len(), holder), (waiters.len(), waiter)]);
        if let Some((other, _)) = queue.iter().find(|(node, _)| node.layout != first.layout) {
            let (a, b) = (first.layout, other.layout);
            self.view.warn(format!(
                "{a} and {b} nodes share this path; by default they do not exclude each other"
            ));
        }
        let dir = self.view.path.clone();
        self.add(holder, &dir, holders, fill_contender).await?;
        self.add(waiter, &dir, waiters, fill_contender).await?;
        let waiting = self.view.entries.iter_mut().skip(holders.len());
        waiting.zip(1..).for_each(|(entry, position)| entry.position = Some(position));
        Ok(())
    }

    /// Adds the priorities of a singleton's replicas, and the `at_least` period of a lock.
    async fn extensions(&mut self) -> Result<()> {
        let dir = format!("{}-ext", self.view.path);
        let Some(listing) = readable(self.reader.children(&dir).await)? else { return Ok(()) };
        let priorities = BTreeMap::from_iter(listing.names.iter().filter_map(|name| names::priority(name)));
        for entry in &mut self.view.entries {
            entry.detail.extend(
                priorities.get(name_of(&entry.node)).map(|priority| format!(", priority {priority}")),
            );
        }
        let period = OptionFuture::from(
            listing.has(PERIOD).then_some(async { self.reader.get(&join(&dir, PERIOD)).await }),
        )
        .await;
        let Some((data, stat)) = period.map(readable).transpose()?.flatten() else { return Ok(()) };
        let length = str::from_utf8(&data).ok().and_then(|text| text.split_once(' ')?.0.parse().ok());
        let Some(length) = length.map(Duration::from_millis) else { return Ok(()) };
        if self.view.kind == Kind::Unknown {
            self.title(Kind::Lock, None, &[(0, "holder"), (0, "waiter")]);
        }
        let end = Timestamp::from_millisecond(stat.mtime.saturating_add_unsigned(length.as_millis() as u64));
        let length = humantime::format_duration(length);
        let detail = format!(
            "at least {length} between acquisitions; the next from {:.0}",
            end.unwrap_or(Timestamp::MAX)
        );
        self.view.add([Entry {
            detail,
            created_ms: Some(stat.mtime),
            ..Entry::new("period", join(&dir, PERIOD))
        }]);
        Ok(())
    }

    async fn semaphore(&mut self, layout: &'static str, leases: &str, locks: &str) -> Result<()> {
        let (holders, waiters) =
            (self.reader.children_or_none(leases).await?, self.reader.children_or_none(locks).await?);
        let waiters: Vec<_> = names::wait_queue(&waiters.names).iter().map(|(node, _)| node.name).collect();
        self.title(
            Kind::Semaphore,
            Some(layout),
            &[(holders.names.len(), "lease"), (waiters.len(), "waiter")],
        );
        // Not "holder": Curator's first waiter creates its lease node before the lease is granted.
        self.add("lease", leases, &holders.names, id_from_data).await?;
        self.add("waiter", locks, &waiters, id_from_data).await
    }

    async fn queue(&mut self, dir: &str, locks: &str, max_items: usize) -> Result<()> {
        let (children, claims) =
            (self.reader.children_or_none(dir).await?, self.reader.children_or_none(locks).await?);
        let mut items: Vec<_> =
            children.names.iter().filter_map(|name| Some((names::item_order(name)?, name))).collect();
        items.sort_unstable();
        let layout =
            items.first().map(|(_, name)| if name.starts_with("entry-") { "kazoo" } else { "Curator" });
        let (claimed, queued): (Vec<&String>, Vec<_>) =
            items.iter().map(|(_, name)| *name).partition(|name| claims.has(name));
        self.title(Kind::Queue, layout, &[(items.len(), "item"), (claimed.len(), "claim")]);
        self.add("claimed", locks, &claimed, |entry, data| entry.detail = preview(data)).await?;
        let shown = queued.len().min(max_items);
        self.view.omitted = queued.len() - shown;
        self.view.counts.insert("queued", queued.len() - shown);
        self.add("queued", dir, &queued[..shown], |entry, data| {
            entry.detail = preview(match data {
                // Curator's envelope: version, item marker, length, item, end marker.
                [0, 1, 0, 1, 1, _, _, _, _, item @ .., 2] => item,
                raw => raw,
            });
        })
        .await
    }

    /// A directory of ephemeral nodes: a group, or a service if the nodes hold Curator's instance records.
    async fn group(&mut self, children: &[String]) -> Result<()> {
        let (mut kind, mut layout, mut noun) = (Kind::Group, None, "member");
        self.add("member", &self.view.path.clone(), children, |entry, data| {
            let json: serde_json::Value = serde_json::from_slice(data).unwrap_or_default();
            if let (Some(address), Some(_)) = (json["address"].as_str(), json.get("serviceType")) {
                let instance = Instance::decode(data).ok();
                // Whether a Dubbo instance receives calls depends on the interface, and shows in that view.
                let is_dubbo =
                    instance.as_ref().is_some_and(|it| it.metadata("dubbo.metadata.revision").is_some());
                (kind, layout, noun) = match is_dubbo {
                    true => (Kind::Service, Some("Dubbo application"), "instance"),
                    false => (Kind::Service, Some("Curator"), "provider"),
                };
                let port = json["port"].as_u64().or(json["sslPort"].as_u64()).map(|port| format!(":{port}"));
                entry.state = if instance.is_some_and(|it| !it.is_in_service()) { "disabled" } else { noun };
                entry.detail =
                    std::mem::replace(&mut entry.id, preview(address.as_bytes()) + &port.unwrap_or_default());
            } else if names::after_guid(&entry.id)
                .is_some_and(|rest| rest == "__party__" || rest.starts_with('-'))
            {
                layout = Some("kazoo");
                id_from_data(entry, data);
            } else {
                entry.detail = preview(data);
            }
        })
        .await?;
        self.title(kind, layout, &[(children.len(), noun)]);
        if let Some(&disabled) = self.view.counts.get("disabled") {
            self.view.summary += &format!(" ({disabled} disabled)");
            if disabled == children.len() {
                self.view.warn("no provider receives calls");
            }
        }
        Ok(())
    }

    /// A single ephemeral node, such as a master's or a single-node lock.
    async fn ephemeral(&mut self) -> Result<()> {
        let path = self.view.path.clone();
        let Some((dir, name)) = split(&path) else { return Ok(()) };
        self.title(Kind::Ephemeral, None, &[(1, "owner")]);
        self.add("owner", dir, &[name], id_from_data).await
    }
}

fn id_from_data(entry: &mut Entry, data: &[u8]) {
    if !data.is_empty() {
        entry.id = preview(data);
    }
}

fn fill_contender(entry: &mut Entry, data: &[u8]) {
    let mode = match names::contender(&entry.id).map(|node| node.role) {
        Some(Role::Read) => "read, ",
        Some(Role::Write) => "write, ",
        _ => "",
    };
    entry.detail = format!("{mode}token {}", entry.token.as_deref().unwrap_or("-"));
    id_from_data(entry, data);
}
