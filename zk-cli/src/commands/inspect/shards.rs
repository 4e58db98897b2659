//! Builds the view of a `zk_recipes::Shards`: its replicas, and the owner of each shard.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use zk_proto::path::join;
use zk_recipes::shard_nodes::{ADDED, ALIVE, DRAINED, LISTS, PINS, PLAN, REMOVED, Report, SHARES};

use super::cache::Reader;
use super::entries::read_entries;
use super::names;
use super::shape::readable;
use super::view::{Entry, Kind, View, count, preview};
use crate::error::Result;
use crate::nodes::walk::BATCH;

pub async fn describe(reader: &Reader<'_>, view: &mut View) -> Result<()> {
    let (plan, locks) = (join(&view.path, PLAN), join(&view.path, "locks"));
    let list = async |dir: &str| reader.children_or_none(&join(&plan, dir)).await;
    let (alive, shares, added, removed, pins, drained) =
        tokio::try_join!(list(ALIVE), list(SHARES), list(ADDED), list(REMOVED), list(PINS), list(DRAINED))?;
    let (mut replicas, mut shards, mut failing) =
        (Vec::new(), BTreeSet::from_iter(added.names.clone()), BTreeMap::new());
    let listed = listed(reader, &view.path).await?;
    shards.extend(listed.iter().cloned());
    let mut absent = BTreeSet::from_iter(&drained.names);
    for name in &shares.names {
        let share = format!("{SHARES}/{name}");
        let own = list(&share).await?;
        shards.extend(own.names.iter().cloned());
        let report: Report = match reader.get(&join(&plan, &share)).await {
            Ok((data, _)) if alive.has(name) => serde_json::from_slice(&data).unwrap_or_default(),
            Err(error) if !error.is_no_node() => return Err(error.into()),
            _ => continue,
        };
        let state = match () {
            () if report.is_leaving => "leaving",
            () if drained.has(&report.id) => "drained",
            () if report.is_ready => "replica",
            () => "new replica",
        };
        absent.remove(&report.id);
        let entry = Entry::new(state, join(&join(&plan, ALIVE), name)).named(&report.id);
        replicas.push(Entry { detail: count(own.names.len(), "shard"), ..entry });
        failing.extend(
            report
                .failing
                .into_iter()
                .filter(|(shard, _)| own.has(shard))
                .map(|(shard, error)| (shard, (report.id.clone(), error))),
        );
    }
    shards.retain(|shard| !removed.has(shard));
    replicas.sort_by(|a, b| a.id.cmp(&b.id));
    view.kind = Kind::Shards;
    view.summary = format!("{}, {}", count(shards.len(), "shard"), count(replicas.len(), "replica"));
    view.add(read_entries(reader, replicas, |_, _| {}).await?);
    view.add(absent.into_iter().map(|id| Entry {
        detail: "not running".into(),
        ..Entry::new("drained", join(&join(&plan, DRAINED), id))
    }));

    view.add(listed.iter().filter(|shard| removed.has(shard)).map(|shard| Entry {
        detail: "listed, but does not run until it is added again".into(),
        ..Entry::new("removed", join(&join(&plan, REMOVED), shard))
    }));

    let (mut troubled, mut served) = (Vec::new(), Vec::new());
    for batch in Vec::from_iter(shards).chunks(BATCH) {
        let dirs = Vec::from_iter(batch.iter().map(|shard| join(&locks, shard)));
        let listings = try_join_all(dirs.iter().map(|dir| reader.children_or_none(dir))).await?;
        for ((shard, dir), listing) in batch.iter().zip(dirs).zip(listings) {
            match (failing.get(shard), names::wait_queue(&listing.names).first()) {
                (Some((replica, error)), _) => {
                    let detail = format!("on {replica}{}{error}", if error.is_empty() { "" } else { ": " });
                    troubled.push(Entry { detail: preview(detail.as_bytes()), ..Entry::new("failing", dir) });
                }
                (None, None) => troubled.push(Entry::new("unserved", dir)),
                (None, Some((holder, _))) => {
                    served.push(Entry { id: shard.clone(), ..Entry::new("served", join(&dir, holder.name)) })
                }
            }
        }
    }
    view.add(troubled);
    let owner = |entry: &mut Entry, id: &[u8]| {
        let id = if id.is_empty() { "a replica of an earlier release".to_owned() } else { preview(id) };
        entry.detail = format!("on {id}{}", if pins.has(&entry.id) { ", moved there" } else { "" });
    };
    view.add(read_entries(reader, served, owner).await?);
    for (state, problem) in [("failing", "the tasks keep failing for"), ("unserved", "no replica runs")] {
        if let Some(shards) = view.counts.get(state).copied() {
            view.warn(format!("{problem} {}", count(shards, "shard")));
        }
    }
    Ok(())
}

/// The shards of the stored set, or else those that every replica's list has.
async fn listed(reader: &Reader<'_>, path: &str) -> Result<BTreeSet<String>> {
    let read = async |node: String| -> Result<Option<BTreeSet<String>>> {
        Ok(readable(reader.get(&node).await)?
            .map(|(data, _)| serde_json::from_slice(&data).unwrap_or_default()))
    };
    if let Some(items) = read(join(path, "items")).await? {
        return Ok(items);
    }
    let dir = join(&join(path, PLAN), LISTS);
    let lists =
        try_join_all(reader.children_or_none(&dir).await?.names.iter().map(|name| read(join(&dir, name))))
            .await?;
    Ok(lists.into_iter().flatten().reduce(|all, list| &all & &list).unwrap_or_default())
}
