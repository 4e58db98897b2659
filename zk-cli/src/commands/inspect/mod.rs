//! `zk inspect`: recognises the recipe at a path and describes its participants. It only reads.

pub mod cache;
pub mod dubbo;
mod entries;
pub mod job_text;
pub mod jobs;
mod names;
mod recipes;
pub mod scan;
pub mod shape;
mod shards;
pub mod view;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use zk_client::{Client, ServerCode};

use self::cache::{Cache, Reader};
use self::jobs::JobIndex;
use self::shape::Shape;
use self::view::{Filter, Kind, View, count};
use crate::arguments::{parse_directory, trim_directory};
use crate::connect::Common;
use crate::error::{Error, Exit, Result};
use crate::output::{escape, note, print_json, print_line};
use crate::progress;

pub const DEFAULT_LIMIT: usize = 100;
/// Recipes that are read at once.
pub const CONCURRENCY: usize = 64;
/// Recipes that the summary of waiters names.
const MOST_CONTENDED: usize = 3;

#[derive(Args)]
pub struct InspectArgs {
    /// Path of the lock, election, semaphore, queue, group, service, shards or job queue.
    #[arg(value_parser = parse_directory)]
    path: String,
    /// Search the subtree and show every recipe in it.
    #[arg(short, long)]
    recursive: bool,
    /// Show only recipes of this kind.
    #[arg(long, requires = "recursive")]
    kind: Option<Kind>,
    /// Show only recipes whose path or participants contain this text, such as a host or a session ID.
    #[arg(long, value_name = "TEXT", requires = "recursive")]
    search: Option<String>,
    /// Show only recipes that have a warning.
    #[arg(long, requires = "recursive")]
    warnings: bool,
    /// Show only locks and semaphores that have waiters, those with the most first.
    #[arg(long, requires = "recursive")]
    waiting: bool,
    /// Stop searching after this many nodes, and exit with 4. The nodes inside a recipe do not count.
    #[arg(long, value_name = "N", default_value_t = scan::MAX_NODES, requires = "recursive")]
    max_nodes: usize,
    /// Maximum number of entries to show per recipe. Counts and warnings cover all of them.
    #[arg(long, default_value_t = DEFAULT_LIMIT)]
    limit: usize,
    #[command(flatten)]
    common: Common,
}

pub fn run(args: &InspectArgs) -> Result<ExitCode> {
    args.common.run(async |zk| {
        zk.sync(&args.path).await?;
        let inspector = Inspector::new(zk);
        if args.recursive {
            return Box::pin(inspect_subtree(&inspector, args)).await;
        }
        let view = inspector.inspect(&args.path, args.limit).await?;
        if args.common.json { print_json(&json!(view)) } else { print_line(&view.to_string()) }?;
        Ok(ExitCode::SUCCESS)
    })
}

async fn inspect_subtree(inspector: &Inspector, args: &InspectArgs) -> Result<ExitCode> {
    let spinner = progress::waiting("Searching");
    let scan = scan::scan(&inspector.cache.reader(), &args.path, args.max_nodes).await?;
    let filter = Filter::new(args.kind, args.search.as_deref().unwrap_or(""), args.warnings);
    // Job queues are the slowest to read.
    let wanted = scan.recipes.iter().filter(|(_, shape)| {
        *shape != Shape::Jobs
            || (!args.waiting && args.kind.is_none_or(|kind| matches!(kind, Kind::Jobs | Kind::Unknown)))
    });
    let read_limit = if args.search.is_some() { usize::MAX } else { args.limit };
    let views: Vec<_> = stream::iter(wanted)
        .map(async |(path, _)| or_unreadable(path, inspector.read(path, read_limit).await))
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    drop(spinner);
    let mut views: Vec<_> = views
        .iter()
        .flatten()
        .filter(|view| filter.matches(view) && (!args.waiting || view.waiters() > 0))
        .map(|view| filter.excerpt(view, args.limit))
        .collect();
    views.sort_by(|a, b| (a.kind, &a.path).cmp(&(b.kind, &b.path)));
    if args.waiting {
        views.sort_by_key(|view| Reverse(view.waiters()));
    }
    if args.common.json {
        print_json(&json!(views))?;
    } else if views.is_empty() {
        note(if args.waiting { "No lock or semaphore with waiters found." } else { "No recipes found." });
    } else {
        print_line(&views.iter().map(View::to_string).collect::<Vec<_>>().join("\n\n"))?;
        note(&totals(&views));
        if let Some(summary) = most_contended(&views).filter(|_| !args.waiting) {
            note(&summary);
        }
    }
    scan.gaps.notes().iter().for_each(|text| note(text));
    Ok(if scan.gaps.is_truncated() { Exit::Incomplete.into() } else { ExitCode::SUCCESS })
}

fn totals(views: &[View]) -> String {
    let mut kinds = BTreeMap::new();
    views.iter().for_each(|view| *kinds.entry(view.kind).or_insert(0) += 1);
    let kinds: Vec<_> = kinds.into_iter().map(|(kind, number)| count(number, kind.noun())).collect();
    let warnings = views.iter().filter(|view| view.warning.is_some()).count();
    format!("Found {}; {warnings} with a warning.", kinds.join(", "))
}

fn most_contended(views: &[View]) -> Option<String> {
    let mut contended: Vec<_> = views.iter().filter(|view| view.waiters() > 0).collect();
    contended.sort_by_key(|view| Reverse(view.waiters()));
    let named = contended.iter().take(MOST_CONTENDED);
    let named: Vec<_> = named.map(|view| format!("{} ({})", escape(&view.path), view.waiters())).collect();
    (!named.is_empty()).then(|| {
        format!(
            "Most waiters: {}. --waiting shows only the {} with waiters.",
            named.join(", "),
            count(contended.len(), "recipe")
        )
    })
}

/// The view of a recipe that a search has found: none if it has gone, and only a warning if it is unreadable.
pub fn or_unreadable(path: &str, result: Result<View>) -> Result<Option<View>> {
    match result {
        Ok(view) => Ok(Some(view).filter(|view| view.kind != Kind::Unknown)),
        Err(error) if error.code == Some(ServerCode::NO_NODE) => Ok(None),
        Err(error @ Error { exit: Exit::Unavailable, .. }) => Err(error),
        Err(error) => Ok(Some(View { warning: Some(error.to_string()), ..View::new(path) })),
    }
}

/// Reads each node once, so its views describe one moment.
pub struct Inspector {
    cache: Cache,
}

impl Inspector {
    pub fn new(zk: &Client) -> Self {
        Inspector { cache: Cache::new(zk) }
    }

    /// Describes the recipe at `path` with at most `limit` entries.
    pub async fn inspect(&self, path: &str, limit: usize) -> Result<View> {
        Ok(Filter::default().excerpt(&self.read(trim_directory(path), limit).await?, limit))
    }

    async fn read(&self, path: &str, limit: usize) -> Result<View> {
        let reader = self.cache.reader();
        match shape_of(&reader, path).await? {
            Some(Shape::Jobs) => {
                let index = JobIndex::new(&self.cache.zk, path);
                index.refresh().await?;
                Ok(index.view(limit))
            }
            shape => describe(&reader, path, shape, limit).await,
        }
    }
}

pub async fn shape_of(reader: &Reader<'_>, path: &str) -> Result<Option<Shape>> {
    let listing = reader.children(path).await;
    let is_empty =
        listing.as_ref().map_or_else(|error| error.is_no_node(), |listing| listing.names.is_empty());
    if is_empty && shape::is_mapped_interface(reader, path).await? {
        return Ok(Some(Shape::Dubbo));
    } else if is_empty && shape::has_period(reader, path).await? {
        return Ok(Some(Shape::WaitQueue));
    }
    Ok(shape::recognise(reader, path, &*listing?).await?)
}

/// Describes any recipe except a job queue. Reads all its participants, but only `max_items` items of a queue.
pub async fn describe(
    reader: &Reader<'_>,
    path: &str,
    shape: Option<Shape>,
    max_items: usize,
) -> Result<View> {
    let mut builder = recipes::Builder { reader, view: View::new(path) };
    Box::pin(builder.build(shape, max_items)).await?;
    Ok(builder.view)
}
