//! `zk import`: validates a whole export file, then creates its nodes.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use serde_json::json;
use zk_client::{Acl, Auth, Client, Perms, ServerCode};
use zk_proto::path::split;

use super::archive::{Reader, Record};
use super::modes::creation_mode;
use super::plan::{Counts, Entry, Plan};
use super::queues::{self, ChangedQueues};
use super::sequence::Advancer;
use crate::commands::digest::random_secret;
use crate::connect::Common;
use crate::error::{Context, Result};
use crate::nodes::acl;
use crate::nodes::walk::{BATCH, BATCH_BYTES, is_present, unless_deleted};
use crate::output::{escape, note, print_json, print_line};
use crate::progress;
use crate::source::below_root;

#[derive(Args)]
pub struct ImportArgs {
    /// Path at which to create the subtree.
    path: String,
    /// A file written by `zk export`; `-` is standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Replace the data and ACLs of existing nodes. Nodes that are not in the file remain.
    #[arg(long)]
    overwrite: bool,
    /// Replace the ACL of an existing node even if the new one locks you out, and add jobs to a queue even if that breaks the
    /// order of their keys or their dependencies, or if ACLs forbid notifying its master.
    #[arg(long)]
    force: bool,
    /// Create only the nodes that are missing, and leave existing ones as they are.
    #[arg(long, conflicts_with = "overwrite")]
    skip_existing: bool,
    /// Write nothing; list the nodes that are missing or differ from the file.
    #[arg(long)]
    dry_run: bool,
    /// Ignore the ACLs in the file. New nodes inherit that of their parent.
    #[arg(long)]
    no_acl: bool,
    #[command(flatten)]
    common: Common,
}

pub fn run(args: &ImportArgs) -> Result<ExitCode> {
    let (file, plan) = validate(args)?;
    let Counts { nodes, missing, different } =
        args.common.run(async |zk| import(zk, args, file, plan).await)?;
    let (overwritten, skipped) = if args.overwrite { (different, 0) } else { (0, different) };
    match (args.dry_run, args.common.json) {
        (true, _) => {
            note(&format!("Nodes in the file: {nodes}. Missing: {missing}. Different: {different}."))
        }
        (false, true) => print_json(
            &json!({ "nodes": nodes, "created": missing, "overwritten": overwritten, "skipped_different": skipped }),
        )?,
        (false, false) if missing == nodes => note(&format!("Nodes imported: {nodes}.")),
        (false, false) => note(&format!(
            "Nodes in the file: {nodes}. Created: {missing}. Overwritten: {overwritten}. Different but skipped: {skipped}."
        )),
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads the whole file, before there is a session.
pub fn validate(args: &ImportArgs) -> Result<(File, Plan)> {
    let name = if args.file == Path::new("-") { Path::new("standard input") } else { &args.file }.display();
    let file = spool(&args.file).context(&name)?;
    // These modes may not have to write an oversized node.
    let may_skip = args.dry_run || args.skip_existing || args.overwrite;
    let max_data_bytes = if may_skip { usize::MAX } else { args.common.max_request_bytes };
    let plan = Plan::read(&file, args.no_acl, max_data_bytes).context(&name)?;
    Ok((file, plan))
}

pub async fn import(zk: &Client, args: &ImportArgs, mut file: File, mut plan: Plan) -> Result<Counts> {
    let exists = is_present(zk, &args.path).await?;
    if exists && !(args.overwrite || args.skip_existing || args.dry_run) {
        return Err(format!(
                "{} already exists; pass --skip-existing to create only the missing nodes, or --overwrite to also \
                 replace data and ACLs. --dry-run lists the differences",
                args.path
            )
            .into());
    }
    if exists {
        plan.compare(zk, &args.path, &file, args.no_acl, args.overwrite).await?;
        queues::skip_old_inboxes(&mut plan);
    }
    if args.dry_run {
        return print_differences(args, &plan).map(|()| plan.counts());
    }
    if args.overwrite && !args.force && !args.no_acl {
        let credentials = args.common.security.credentials()?;
        plan.check_lockout(zk, &credentials, &args.path, &file).await.context("nothing was imported")?;
    }
    if !args.force {
        queues::check_order(zk, &args.path, &file, &plan, args.overwrite)
            .await
            .context("nothing was imported")?;
    }
    // Before the writes for an import that is interrupted, and after them for a master that is running.
    let mut queues =
        ChangedQueues::find(zk, &args.path, &plan, args.overwrite).await.context("nothing was imported")?;
    queues.invalidate_catalogs(zk, args.force).await.context("nothing was imported")?;
    if let Some((parent, _)) = split(&args.path).filter(|_| !exists)
        && matches!(zk.exists(parent).await, Ok(None))
    {
        let acl =
            acl::inherited(zk, parent).await.context(format!("cannot create the missing parent {parent}"))?;
        zk.with_default_acl(acl).ensure_path(parent).await?;
        note(&format!("Created the missing parent {parent}, empty and with the ACL of the node above it."));
    }
    file.rewind()?;
    let mut import = Import { zk, args, plan: &plan, deferred_acls: Vec::new(), parent_acls: HashMap::new() };
    let mut result = import.write_nodes(&file).await;
    if result.is_ok() {
        let advanced = import.advance_sequence_counters().await;
        result = advanced.and(queues::bind_plain_tasks(zk, &args.path, &plan, args.overwrite).await);
    }
    result = result.and(queues.add_started(zk).await);
    const OVERLOOKED: &str = "the master may overlook the import until you run `zk set` on that node";
    match queues.invalidate_catalogs(zk, args.force).await {
        Ok(refusals) => {
            refusals.into_iter().for_each(|error| note(&format!("Warning: {}.", error.with_note(OVERLOOKED))))
        }
        Err(error) => result = result.and(Err(error.with_note(OVERLOOKED))),
    }
    let mut sets = zk.pipeline(import.deferred_acls.iter().map(|(path, acl)| zk.set_acl(path, acl, None)));
    while let Some(set) = sets.next().await {
        // An empty container or TTL node may be gone already.
        result = result.and(unless_deleted(set).map(drop));
    }
    result.context("the import is incomplete").map(|()| plan.counts())
}

fn print_differences(args: &ImportArgs, plan: &Plan) -> Result<()> {
    let mut entries: Vec<_> = plan.0.iter().collect();
    entries.sort_unstable_by_key(|(path, _)| *path);
    for (path, entry) in entries {
        let difference = match entry.existing.map(|node| (node.same_data, node.same_acl)) {
            None => "missing",
            Some((false, false)) => "data,acl",
            Some((false, true)) => "data",
            Some((true, false)) => "acl",
            Some((true, true)) => continue,
        };
        let path = below_root(&args.path, path);
        match args.common.json {
            true => print_json(&json!({ "path": path, "difference": difference }))?,
            false => print_line(&format!("{difference:8}  {}", escape(path)))?,
        }
    }
    Ok(())
}

/// Opens the input so that it can be read twice: a pipe is copied to a temporary file.
fn spool(path: &Path) -> io::Result<File> {
    let mut input: Box<dyn io::Read> = match path {
        _ if path == Path::new("-") => Box::new(crate::input::stdin()),
        _ if path.is_file() => return File::open(path),
        _ => Box::new(File::open(path)?),
    };
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut input, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}

struct Import<'a> {
    zk: &'a Client,
    args: &'a ImportArgs,
    plan: &'a Plan,
    /// Final ACLs of the parents on which this session has granted itself permissions for the import.
    deferred_acls: Vec<(String, Vec<Acl>)>,
    /// What the children of these nodes inherit if the file has no ACL for them.
    parent_acls: HashMap<String, Vec<Acl>>,
}

/// A node to create or update.
struct Write {
    record: Record,
    entry: Entry,
    /// The ACL to set at the end, if that of `record` is temporary.
    final_acl: Option<Vec<Acl>>,
}

impl Import<'_> {
    async fn write_nodes(&mut self, file: &File) -> Result<()> {
        let bar = progress::items("Importing nodes", Some(self.plan.0.len() as u64));
        let mut reader = Reader::new(BufReader::new(file))?;
        let (mut batch, mut bytes, mut has_identity) = (Vec::new(), 0, false);
        while let Some(mut record) = reader.next()? {
            let mut entry = *self.plan.0.get(&record.path).ok_or("the file changed during the import")?;
            record.path = below_root(&self.args.path, &record.path);
            record.acl = record.acl.filter(|_| !self.args.no_acl);
            let is_writable = entry.existing.is_none() || self.args.overwrite;
            if record.acl.is_none() && entry.existing.is_none() {
                record.acl = Some(self.inherited_acl(&record.path).await?);
            }
            if let Some(acl) = record.acl.as_ref().filter(|_| is_writable && gains_children(entry)) {
                self.parent_acls.insert(record.path.clone(), acl.clone());
            }
            let needed = match (entry.counter(), entry.last_sequence) {
                (Some(_), _) => Perms::CREATE | Perms::DELETE | Perms::READ | Perms::ADMIN,
                (None, Some(_)) => Perms::CREATE | Perms::DELETE | Perms::READ,
                (None, None) => Perms::CREATE,
            };
            let is_open = |entry: &Acl| entry.is_world() && entry.perms.0 & needed.0 == needed.0;
            let final_acl =
                record.acl.clone().filter(|acl| gains_children(entry) && !acl.iter().any(is_open));
            if is_writable {
                if final_acl.is_some() {
                    if !std::mem::replace(&mut has_identity, true) {
                        self.ensure_identity().await?;
                    }
                    record.acl.get_or_insert_default().push(Acl::new(needed | Perms::ADMIN, "auth", ""));
                    entry.existing.iter_mut().for_each(|node| node.same_acl = false);
                }
                bytes += record.data_bytes();
                batch.push(Write { record, entry, final_acl });
            }
            // The root goes alone, so nothing is written below a node that another client has just created.
            if batch.len() == BATCH || bytes >= BATCH_BYTES || bar.position() == 0 {
                self.flush(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bar.inc(1);
        }
        self.flush(batch).await
    }

    async fn inherited_acl(&mut self, path: &str) -> Result<Vec<Acl>> {
        let parent = split(path).map_or("", |(parent, _)| parent);
        if !self.parent_acls.contains_key(parent) {
            let acl = acl::inherited(self.zk, path).await.context(format!("{path} cannot inherit an ACL"))?;
            self.parent_acls.insert(parent.to_owned(), acl);
        }
        Ok(self.parent_acls[parent].clone())
    }

    /// Gives an anonymous session a throwaway identity, so that restricted nodes are never opened to others.
    async fn ensure_identity(&self) -> Result<()> {
        if self.zk.who_am_i().await?.iter().all(|(scheme, _)| scheme == "ip") {
            self.zk.authenticate(Auth::digest("zk-import", &random_secret()?)).await?;
        }
        Ok(())
    }

    /// Fails for a counter that the file records. One that is inferred from the names of the children gets only a warning,
    /// because a name that ends in digits need not be sequential.
    async fn advance_sequence_counters(&self) -> Result<()> {
        let next = |entry: &Entry| {
            let inferred =
                entry.last_sequence.filter(|_| gains_children(*entry) && !entry.has_recorded_counter());
            entry.counter().or(inferred.map(|last| last.saturating_add(1)))
        };
        let counters = (self.plan.0.iter())
            .filter(|(path, _)| !queues::holds_notifications(self.plan, path))
            .filter_map(|(path, entry)| Some((next(entry)?, below_root(&self.args.path, path), *entry)));
        let advancer = Advancer::new(self.zk);
        let mut advances = self.zk.pipeline(counters.map(async |(next, path, entry)| {
            let result = advancer.advance_to(&path, next, entry.has_recorded_counter()).await;
            (result.context(format_args!("cannot advance the sequence counter of {path} to {next}")), entry)
        }));
        let mut outcome = Ok(());
        while let Some((result, entry)) = advances.next().await {
            match result {
                Err(error) if !entry.has_recorded_counter() => advancer.bar.suspend(|| {
                    note(&format!(
                        "Warning: {error}. New sequential children may sort before the imported ones, or collide with them."
                    ))
                }),
                result => outcome = outcome.and(result),
            }
        }
        outcome
    }

    /// Writes a batch. Updates go first, because new children may depend on the new ACL of an existing parent.
    async fn flush(&mut self, batch: Vec<Write>) -> Result<()> {
        let (zk, args) = (self.zk, self.args);
        let (updates, creates): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|write| write.entry.existing.is_some());
        for writes in [updates, creates] {
            let results: Vec<_> =
                zk.pipeline(writes.iter().map(|write| write.start(zk, args))).collect().await;
            let mut outcome = Ok(());
            for (Write { record, final_acl, .. }, result) in writes.into_iter().zip(results) {
                if result.as_ref().map_or_else(zk_client::Error::may_have_been_applied, |written| *written) {
                    self.deferred_acls.extend(final_acl.map(|acl| (record.path, acl)));
                }
                outcome = outcome.and(result.map(drop));
            }
            outcome?;
        }
        Ok(())
    }
}

impl Write {
    /// Yields `false` if the node was skipped. A create is enqueued at once, which keeps parents ahead of their children.
    fn start(&self, zk: &Client, args: &ImportArgs) -> impl Future<Output = zk_client::Result<bool>> {
        let Record { path, data, acl, mode, .. } = &self.record;
        let create = self.entry.existing.is_none().then(|| {
            zk.create(path, data.clone().unwrap_or_default())
                .mode(creation_mode(*mode))
                .acl(acl.clone().unwrap_or_default())
                .send()
        });
        async move {
            if let Some(create) = create {
                match create.await {
                    // Another client has just created it.
                    Err(error) if error.is_node_exists() && args.skip_existing => return Ok(false),
                    Err(error) if error.is_node_exists() && args.overwrite => {}
                    created => return created.map(|_| true),
                }
            }
            self.update(zk).await.map(|()| true)
        }
    }

    async fn update(&self, zk: &Client) -> zk_client::Result<()> {
        let Write { record, entry, .. } = self;
        // Identical nodes are not written, so their versions stay and no watch fires.
        let existing = entry.existing.unwrap_or_default();
        let set_data = async || match record.data.clone().filter(|_| !existing.same_data) {
            Some(data) => zk.set(&record.path, data).await.map(drop),
            None => Ok(()),
        };
        let written = set_data().await;
        let Some(acl) = record.acl.as_ref().filter(|_| !existing.same_acl) else { return written };
        match written {
            // The new ACL may allow what the old one denies.
            Err(error) if error.code() == Some(ServerCode::NO_AUTH) => {
                zk.set_acl(&record.path, acl, None).await?;
                set_data().await
            }
            Err(error) => Err(error),
            Ok(()) => zk.set_acl(&record.path, acl, None).await.map(drop),
        }
    }
}

fn gains_children(entry: Entry) -> bool {
    if entry.existing.is_some() {
        entry.has_missing_children
    } else {
        entry.has_children() || entry.counter().is_some()
    }
}
