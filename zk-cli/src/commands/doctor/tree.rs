//! Finds the nodes that are close to a limit, in a member's files or through a session.

use std::collections::HashMap;

use zk_client::Client;
use zk_proto::path::split;
use zk_server::internals::tree::owner::{Owner, classify};
use zk_server::internals::tree::{ROOT, Tree};

use super::report::{Check, Report};
use crate::error::Result;
use crate::nodes::job_order::NOTIFICATIONS;
use crate::nodes::walk::{Walk, listing_bytes};
use crate::progress;

/// The nodes that reveal a job queue. Submitters create `tasks`, and masters and workers `assign`.
const QUEUE_NODES: [&str; 4] = [NOTIFICATIONS[0], NOTIFICATIONS[1], "tasks", "assign"];

/// The default `jute.maxbuffer` of Java clients, which drop the connection on a larger reply.
const CLIENT_REPLY_BYTES_MAX: u64 = 0xf_ffff;
const LISTING_WARNING_PERCENT: u64 = 80;
/// How many nodes each check names.
const NAMED_MAX: usize = 10;

const CHECKS: [Check; 2] = [Check::Sequences, Check::Listings];
const READ_FILES: &str = "run on a member with --config, which reads the whole tree from its files";

/// The nodes with the highest values of one quantity.
#[derive(Default)]
pub struct Ranking {
    /// In descending order.
    top: Vec<(u64, String)>,
}

impl Ranking {
    fn offer(&mut self, value: u64, path: impl FnOnce() -> String) {
        let at = self.top.partition_point(|(other, _)| *other >= value);
        // One extra entry shows that there are more than can be named.
        if at <= NAMED_MAX {
            self.top.insert(at, (value, path()));
            self.top.truncate(NAMED_MAX + 1);
        }
    }

    pub fn highest(&self) -> (u64, &str) {
        self.top.first().map_or((0, "/"), |(value, path)| (*value, path))
    }

    /// Warns about the nodes at or above `threshold`.
    fn warn(
        &self,
        check: Check,
        threshold: u64,
        describe: impl Fn(u64) -> String,
        step: &str,
        report: &mut Report,
    ) {
        for (rank, (value, path)) in self.top.iter().take_while(|(value, _)| *value >= threshold).enumerate()
        {
            let more = if rank == NAMED_MAX { "; there may be more such nodes" } else { "" };
            report.warning(check, format!("{path}: {}{more}", describe(*value)), step);
        }
    }
}

#[derive(Default)]
pub struct TreeSummary {
    nodes: u64,
    sequences: Ranking,
    listings: Ranking,
    pub data_sizes: Ranking,
    /// The roots of the job queues, which have [`NOTIFICATIONS`], and `tasks` or `assign`. A walk meets these before any job.
    pub job_queues: Vec<String>,
    /// For each node, whether `tasks` or `assign`, and whether notifications, were seen below it.
    possible_queues: HashMap<String, [bool; 2]>,
    /// Known only from files.
    pub has_ttl_nodes: bool,
    /// The TTL nodes of Apache 3.5.3.
    pub legacy_ttl_nodes: Vec<String>,
    pub has_quotas: bool,
}

impl TreeSummary {
    pub fn of(tree: &Tree) -> Self {
        let mut summary = TreeSummary {
            has_quotas: tree.has_quotas(),
            legacy_ttl_nodes: tree.legacy_ttl_nodes().collect(),
            ..TreeSummary::default()
        };
        let mut pending = vec![ROOT];
        while let Some(node) = pending.pop() {
            let stat = tree.node_stat(node);
            let listing = listing_bytes(tree.children(node).map(|child| tree.name(child)));
            let data = tree.data(node).map_or(0, <[u8]>::len) as u64;
            summary.add(stat.cversion as u32, listing, data, || tree.path(node));
            if QUEUE_NODES.contains(&tree.name(node)) {
                summary.note_job_queue(&tree.path(node));
            }
            summary.has_ttl_nodes |= matches!(classify(stat.ephemeral_owner), Owner::Ttl(_));
            pending.extend(tree.children(node));
        }
        summary
    }

    /// Lists up to `max_nodes` nodes through a session, and reports what it could not see.
    pub async fn scan(session: &Result<Client>, max_nodes: u64, report: &mut Report) -> Self {
        let mut summary = TreeSummary::default();
        if !CHECKS.iter().any(|check| report.wants(*check)) {
            return summary;
        }
        let mut gaps = Vec::new();
        let scanned = match session {
            Ok(zk) => summary.walk(zk, max_nodes, &mut gaps).await,
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = scanned {
            gaps.push((format!("cannot list the nodes: {error}"), READ_FILES.into()));
        }
        for (message, step) in gaps {
            CHECKS.iter().for_each(|check| report.not_checked(*check, &message, &step));
            report.not_checked(Check::Capacity, format!("a job queue may be overlooked: {message}"), step);
        }
        summary
    }

    async fn walk(&mut self, zk: &Client, max_nodes: u64, gaps: &mut Vec<(String, String)>) -> Result<()> {
        let (mut walk, bar) = (Walk::new(zk, "/"), progress::items("Listing nodes", None));
        let (mut first_denied, mut denied) = (None, 0);
        while let Some(node) = walk.next().await? {
            if self.nodes + denied == max_nodes {
                let message = format!("stopped after {max_nodes} nodes");
                gaps.push((message, format!("raise --max-nodes, or {READ_FILES}")));
                break;
            }
            match node.stat {
                Ok(stat) => {
                    let data = stat.data_length as u64;
                    self.note_job_queue(&node.path);
                    self.add(stat.next_sequence().unsigned_abs(), node.listing_bytes, data, || {
                        node.path.clone()
                    });
                }
                Err(_) => (first_denied, denied) = (first_denied.or(Some(node.path)), denied + 1),
            }
            bar.inc(1);
        }
        if let Some(path) = first_denied {
            let message = format!("ACLs deny listing {denied} nodes, such as {path}");
            gaps.push((message, format!("pass the super user's credentials with --auth, or {READ_FILES}")));
        }
        Ok(())
    }

    fn note_job_queue(&mut self, path: &str) {
        let Some((root, name)) = split(path).filter(|(_, name)| QUEUE_NODES.contains(name)) else { return };
        let seen = self.possible_queues.entry(root.to_owned()).or_default();
        if !std::mem::replace(&mut seen[usize::from(NOTIFICATIONS.contains(&name))], true)
            && *seen == [true; 2]
        {
            self.job_queues.push(root.to_owned());
        }
    }

    fn add(&mut self, sequence: u32, listing_bytes: u64, data_bytes: u64, path: impl Fn() -> String) {
        self.nodes += 1;
        self.sequences.offer(sequence.into(), &path);
        self.listings.offer(listing_bytes, &path);
        self.data_sizes.offer(data_bytes, &path);
    }

    pub fn check(&self, report: &mut Report) {
        const SEQUENCE_MAX: u64 = i32::MAX as u64;
        self.sequences.warn(
            Check::Sequences,
            SEQUENCE_MAX / 2,
            |next| {
                format!(
                    "the sequence counter is at {next} of {SEQUENCE_MAX}, where sequential creates stop working"
                )
            },
            "`zk renumber PATH` restarts the counter and keeps the data, but an ID generator would repeat its IDs",
            report,
        );
        let (next, path) = self.sequences.highest();
        let evidence = format!("the highest counter of {} nodes is {next}, at {path}", self.nodes);
        report.otherwise_ok(Check::Sequences, evidence);

        self.listings.warn(
            Check::Listings,
            CLIENT_REPLY_BYTES_MAX * LISTING_WARNING_PERCENT / 100,
            |bytes| {
                let percent = bytes * 100 / CLIENT_REPLY_BYTES_MAX;
                format!("listing the children takes {bytes} bytes, {percent}% of what Java clients accept by default")
            },
            "delete or shard the children, or raise jute.maxbuffer in the clients",
            report,
        );
        let (bytes, path) = self.listings.highest();
        report.otherwise_ok(Check::Listings, format!("the largest has {bytes} bytes, at {path}"));
    }
}
