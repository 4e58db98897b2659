//! `zk renumber`: resets a node's sequence counter, by replacing its subtree with a copy in one transaction.

use std::collections::{HashMap, HashSet};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt;
use serde_json::json;
use zk_client::{Acl, Client, CreateOp, Multi, Stat};
use zk_recipes::Layout;
use zk_recipes::contender_names::recognise;

use super::modes::{ExpiringMode, ModeReader, creation_mode};
use crate::connect::Common;
use crate::error::{Error, Result};
use crate::nodes::acl::ensure_unmasked;
use crate::nodes::walk::Walk;
use crate::output::{escape, note, print_json, print_line};

/// Below this counter, renaming the children gains nothing.
const COUNTER_MIN: i32 = 1 << 30;

#[derive(Args)]
pub struct RenumberArgs {
    /// The parent of the sequential nodes.
    #[arg(value_parser = crate::arguments::parse_directory)]
    path: String,
    /// Renumber the children whose names begin with this, such as `queue-`, and end in ten digits. Repeatable. Other children keep
    /// their names.
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<String>,
    /// Also reset the counters of nested nodes, such as a lock's empty directory. An ID generator would repeat its IDs.
    #[arg(long)]
    reset_nested: bool,
    /// Print the new names, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

struct Node {
    path: String,
    data: Bytes,
    acl: Vec<Acl>,
    mode: Option<ExpiringMode>,
    stat: Stat,
}

pub fn run(args: &RenumberArgs) -> Result<ExitCode> {
    args.common.run(async |zk| {
        let root = args.path.as_str();
        let modes = ModeReader::new(zk).await?;
        zk.sync(root).await?;
        let counter = zk.exists(root).await?.ok_or_else(|| Error::no_node(root))?.next_sequence();
        if root == "/" {
            return Err(
                "the root cannot be replaced; run this without a chroot, or move the sequential nodes".into(),
            );
        }
        if counter < COUNTER_MIN {
            return Err(format!(
                "{root}: the counter is at {counter}, and needs no reset below {COUNTER_MIN}"
            )
            .into());
        }
        let mut nodes = read(zk, root).await?;
        let paths: Vec<_> = nodes.iter().map(|node| node.path.clone()).collect();
        nodes.iter_mut().zip(modes.read(&paths).await?).for_each(|(node, mode)| node.mode = mode);
        check_copy(args, &nodes)?;
        check_not_in_job_queue(zk, root).await?;
        check_no_claims(zk, root).await?;
        let renamed = new_names(args, &nodes);
        let replacement = replacement(zk, root, &nodes, &renamed)?;
        if !args.dry_run {
            zk.sync(root).await?;
            check_unchanged(zk, &nodes).await?;
            replacement.commit().await.map_err(|error| match error.may_have_been_applied() {
                true => Error::from(error).with_hint("run this again to see whether it was applied"),
                false => Error::from(error).with_note("nothing was changed"),
            })?;
        }
        let renamed: Vec<_> =
            nodes.iter().filter_map(|node| renamed.get_key_value(node.path.as_str())).collect();
        if args.common.json {
            let renamed: Vec<_> =
                renamed.iter().map(|(from, to)| json!({ "from": from, "to": to })).collect();
            print_json(
                &json!({ "path": root, "nodes": nodes.len(), "renamed": renamed, "applied": !args.dry_run }),
            )?;
        } else {
            renamed.iter().try_for_each(|(from, to)| print_line(&escape(format!("{from} -> {to}"))))?;
            let outcome = if args.dry_run { "would reset" } else { "reset" };
            note(&format!("{outcome} the counter of {root}; children renamed: {}", renamed.len()));
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Reads the subtree, oldest node first, which puts parents before their children.
async fn read(zk: &Client, root: &str) -> Result<Vec<Node>> {
    let read = async |path: String| {
        let ((data, stat), (acl, _)) = (zk.get(&path).await?, zk.acl(&path).await?);
        ensure_unmasked(&path, &acl)?;
        if stat.ephemeral_owner != 0 {
            let error = Error::from(format!("{path} is ephemeral, so it cannot be copied"));
            return Err(error.with_hint("stop its owner or wait until it has left, then run this again"));
        }
        Ok(Node { path, data, acl, mode: None, stat })
    };
    let paths = Walk::new(zk, root).paths().await?;
    let (mut reads, mut nodes, mut bytes) = (zk.pipeline(paths.into_iter().map(read)), Vec::new(), 0);
    while let Some(node) = reads.try_next().await? {
        bytes += node.data.len();
        check_size(zk, root, bytes)?;
        nodes.push(node);
    }
    nodes.sort_by_key(|node| (node.stat.czxid, node.path.len()));
    Ok(nodes)
}

/// Refuses a subtree that would not work as before.
fn check_copy(args: &RenumberArgs, nodes: &[Node]) -> Result<()> {
    let refuse = |why: String, hint: &str| Err(Error::from(why).with_hint(hint));
    let restarted: HashSet<&str> = (nodes.iter())
        .filter(|node| node.path != args.path && node.stat.next_sequence() != node.stat.num_children)
        .map(|node| node.path.as_str())
        .collect();
    let is_used = |prefix| {
        let start = format!("{}/{prefix}", args.path);
        nodes.iter().any(|node| node.path.starts_with(&start) && split_number(&node.path).is_some())
    };
    // A prefix that matches nothing is probably mistyped.
    let are_prefixes_used = !args.prefixes.is_empty() && args.prefixes.iter().all(is_used);
    for Node { path, .. } in nodes {
        let (parent, name) = zk_proto::path::split(path).unwrap_or_default();
        let is_numbered = split_number(name).is_some();
        if path != &args.path && recognise(name).is_some_and(|(layout, ..)| layout != Layout::ApacheElection)
        {
            return refuse(
                format!("{path} holds or awaits a durable lock"),
                "release it, then run this again",
            );
        }
        if is_numbered && restarted.contains(parent) {
            let why = format!("{parent} has numbered children, and its counter would restart below them");
            return refuse(why, "drain it or move it elsewhere first");
        }
        if is_numbered && parent == args.path && !are_prefixes_used {
            let why = format!("{path} ends in a number, which may be a sequence number or a key");
            return refuse(
                why,
                "name the sequential children with --prefix, each of which must match one; a directory without any needs no reset",
            );
        }
    }
    match restarted.iter().min().filter(|_| !args.reset_nested) {
        Some(path) => refuse(
            format!("the counter of {path} would restart too"),
            "pass --reset-nested if that is harmless",
        ),
        None => Ok(()),
    }
}

/// A job queue needs no sequence numbers, and orders its jobs by their zxids, which a copy loses.
async fn check_not_in_job_queue(zk: &Client, root: &str) -> Result<()> {
    for dir in [root, zk_proto::path::split(root).map_or("/", |(parent, _)| parent)] {
        let has = async |name| matches!(zk.exists(&zk_proto::path::join(dir, name)).await, Ok(Some(_)));
        let [new, old] = crate::nodes::job_order::NOTIFICATIONS;
        if has("tasks").await && (has(new).await || has(old).await) {
            return Err(format!("{dir} is a job queue, which keeps working without sequence numbers").into());
        }
    }
    Ok(())
}

/// A work queue's claims lie beside it, and are named after the items.
async fn check_no_claims(zk: &Client, root: &str) -> Result<()> {
    let kazoo = root.strip_suffix("/entries").map(|queue| format!("{queue}/taken"));
    for claims in [format!("{root}-locks")].into_iter().chain(kazoo) {
        if matches!(zk.exists(&claims).await, Ok(Some(stat)) if stat.num_children > 0) {
            return Err(Error::from(format!("{claims} has claims on the items"))
                .with_hint("stop the consumers first"));
        }
    }
    Ok(())
}

/// The transaction compares only versions, which miss a new ACL and a node that was created again.
async fn check_unchanged(zk: &Client, nodes: &[Node]) -> Result<()> {
    let check = async |node: &Node| match zk.exists(&node.path).await? == Some(node.stat) {
        true => Ok(()),
        false => {
            Err(Error::from(format!("{} has changed meanwhile", node.path)).with_note("nothing was changed"))
        }
    };
    zk.pipeline(nodes.iter().map(check)).try_collect().await
}

fn check_size(zk: &Client, root: &str, bytes: usize) -> Result<()> {
    let limit = zk.max_request_bytes();
    if bytes <= limit {
        return Ok(());
    }
    let error =
        Error::from(format!("{root}: the subtree does not fit into one transaction of {limit} bytes"));
    Err(error.with_hint("let consumers drain it first, or raise jute.maxbuffer and --max-request-bytes"))
}

/// Splits off a sequence number. Apache's servers overflow to negative ones, which come last.
fn split_number(path: &str) -> Option<(&str, u32)> {
    let (rest, digits) = path.split_at_checked(path.len().checked_sub(10)?)?;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let overflowed =
        rest.strip_suffix('-').filter(|base| base.ends_with(['-', '|']) || digits == "2147483648");
    let overflowed = overflowed.map(|base| (base, format!("-{digits}")));
    let (base, number) = overflowed.filter(|_| digits.starts_with('2')).unwrap_or((rest, digits.to_owned()));
    Some((base, number.parse::<i32>().ok()?.cast_unsigned()))
}

/// The new path of each child with one of the prefixes. The numbers start at 0, in the same order.
fn new_names<'a>(args: &RenumberArgs, nodes: &'a [Node]) -> HashMap<&'a str, String> {
    let is_chosen = |path: &str| {
        let (dir, name) = zk_proto::path::split(path).unwrap_or_default();
        dir == args.path && args.prefixes.iter().any(|prefix| name.starts_with(prefix))
    };
    let children = nodes.iter().filter(|node| is_chosen(&node.path));
    let mut numbered: Vec<_> =
        children.filter_map(|node| Some((node.path.as_str(), split_number(&node.path)?))).collect();
    // Stable, so that nodes with the same number stay in the order of their creation.
    numbered.sort_by_key(|(_, (_, number))| *number);
    (0_u32..).zip(numbered).map(|(number, (path, (base, _)))| (path, format!("{base}{number:010}"))).collect()
}

/// The transaction. It fails as a whole if a node was added or deleted, or its version has changed, since it was read.
fn replacement<'a>(
    zk: &'a Client,
    root: &str,
    nodes: &[Node],
    renamed: &HashMap<&str, String>,
) -> Result<Multi<'a>> {
    let new_path = |path: &str| {
        let end = path.match_indices('/').map(|(at, _)| at).find(|at| *at > root.len()).unwrap_or(path.len());
        let (child, below) = path.split_at(end);
        format!("{}{below}", renamed.get(child).map_or(child, String::as_str))
    };
    let emptied =
        nodes.iter().rev().fold(zk.multi(), |multi, node| multi.delete(&node.path, Some(node.stat.version)));
    let multi = nodes.iter().fold(emptied, |multi, node| {
        multi.create_with(
            CreateOp::new(new_path(&node.path), node.data.clone())
                .mode(creation_mode(node.mode))
                .acl(node.acl.clone()),
        )
    });
    check_size(zk, root, multi.request_bytes())?;
    Ok(multi)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_split_off_with_their_overflow() {
        for (path, expected) in [
            ("/q/qn-2147483646", Some(("/q/qn-", 2_147_483_646))),
            ("/q/qn--2147483648", Some(("/q/qn-", 2_147_483_648))),
            ("/q/queue-|id|-2147483647", Some(("/q/queue-|id|", 2_147_483_649))),
            ("/q/a--0000000007", Some(("/q/a--", 7))),
            ("/q/qn-9999999999", None),
            ("/q/settings-of-größe", None),
            ("/q/7", None),
        ] {
            assert_eq!(split_number(path), expected, "{path}");
        }
    }
}
