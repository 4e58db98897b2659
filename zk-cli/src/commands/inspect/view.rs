//! The description of a recipe's state, which `zk inspect` prints and the console renders.

use std::collections::BTreeMap;
use std::fmt;
use std::time::UNIX_EPOCH;

use percent_encoding::percent_decode_str;
use serde::Serialize;

use crate::commands::activity::sessions::parse_id;
use crate::nodes::walk::name_of;
use crate::output::{escape, table};

/// Longest preview of a node's data, in characters.
const PREVIEW_CHARS: usize = 120;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Lock,
    Election,
    Semaphore,
    Shards,
    Jobs,
    Queue,
    Service,
    Group,
    Ephemeral,
    Unknown,
}

impl Kind {
    pub fn noun(self) -> &'static str {
        match self {
            Kind::Lock => "lock",
            Kind::Election => "election",
            Kind::Semaphore => "semaphore",
            Kind::Shards => "shard set",
            Kind::Jobs => "job queue",
            Kind::Queue => "queue",
            Kind::Service => "service",
            Kind::Group => "group",
            Kind::Ephemeral => "ephemeral node",
            Kind::Unknown => "unreadable recipe",
        }
    }
}

#[derive(Serialize)]
pub struct View {
    pub path: String,
    pub kind: Kind,
    /// The library whose node layout this is.
    pub layout: Option<&'static str>,
    pub summary: String,
    pub warning: Option<String>,
    /// Number of participants in each state, including those that are not listed.
    pub counts: BTreeMap<&'static str, usize>,
    pub entries: Vec<Entry>,
    /// Number of entries beyond the limit.
    pub omitted: usize,
}

/// A holder, waiter, member, item, worker or job.
#[derive(Clone, Default, Serialize)]
pub struct Entry {
    pub state: &'static str,
    pub id: String,
    pub detail: String,
    pub node: String,
    pub session: Option<String>,
    /// When the node was created, by the server's clock.
    pub created_ms: Option<i64>,
    /// The creation zxid, as a string because JavaScript rounds 64-bit numbers.
    pub token: Option<String>,
    /// A waiter's place in the queue, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    /// The URL of a Dubbo provider or consumer, or the content of a rule.
    #[serde(flatten)]
    pub extra: Option<serde_json::Value>,
}

impl Entry {
    /// An entry whose ID is the name of its node.
    pub fn new(state: &'static str, node: String) -> Self {
        Entry { state, id: name_of(&node).to_owned(), node, ..Entry::default() }
    }

    pub fn named(self, id: &str) -> Self {
        Entry { id: preview(id.as_bytes()), ..self }
    }
}

impl View {
    pub fn new(path: &str) -> Self {
        let (layout, summary, warning, counts, entries) = Default::default();
        View {
            path: path.to_owned(),
            kind: Kind::Unknown,
            layout,
            summary,
            warning,
            counts,
            entries,
            omitted: 0,
        }
    }

    pub fn add(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            *self.counts.entry(entry.state).or_default() += 1;
            self.entries.push(entry);
        }
    }

    /// The number of sessions that wait for a lock or a semaphore.
    pub fn waiters(&self) -> usize {
        self.counts.get("waiter").copied().unwrap_or(0)
    }

    pub fn warn(&mut self, text: impl fmt::Display) {
        self.warning =
            Some(self.warning.take().map_or(text.to_string(), |earlier| format!("{earlier}; {text}")));
    }

    /// A copy that lists only `entries`, and counts the others as omitted.
    pub fn with_entries<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> View {
        let entries: Vec<_> = entries.cloned().collect();
        View {
            path: self.path.clone(),
            summary: self.summary.clone(),
            warning: self.warning.clone(),
            counts: self.counts.clone(),
            omitted: self.omitted + self.entries.len() - entries.len(),
            entries,
            ..*self
        }
    }
}

/// Selects recipes and entries. The default selects all.
#[derive(Default)]
pub struct Filter {
    kind: Option<Kind>,
    /// In lower case.
    text: String,
    /// The text as a session ID, in the notation of [`Entry::session`].
    session: Option<String>,
    only_warnings: bool,
}

impl Filter {
    pub fn new(kind: Option<Kind>, text: &str, only_warnings: bool) -> Self {
        let session = parse_id(text.trim()).ok().map(|id| id.to_string());
        Filter { kind, text: text.trim().to_lowercase(), session, only_warnings }
    }

    pub fn has_text(&self) -> bool {
        !self.text.is_empty()
    }

    /// Also matches the percent-decoded text, which is how Dubbo's URLs are displayed.
    pub fn matches_text(&self, text: &str) -> bool {
        let contains = |text: &str| text.to_lowercase().contains(&self.text);
        !self.has_text()
            || contains(text)
            || (text.contains('%') && contains(&percent_decode_str(text).decode_utf8_lossy()))
    }

    pub fn matches_entry(&self, entry: &Entry) -> bool {
        let url = entry.extra.as_ref().and_then(|extra| extra["url"].as_str());
        let fields = [Some(entry.state), Some(&entry.id), Some(&entry.detail), entry.session.as_deref(), url];
        fields.into_iter().flatten().any(|field| self.matches_text(field))
            || (self.session.is_some() && self.session == entry.session)
    }

    pub fn matches(&self, view: &View) -> bool {
        self.kind.is_none_or(|kind| kind == view.kind)
            && (!self.only_warnings || view.warning.is_some())
            && (self.matches_text(&view.path)
                || view.warning.as_ref().is_some_and(|warning| self.matches_text(warning))
                || view.entries.iter().any(|entry| self.matches_entry(entry)))
    }

    /// At most `limit` entries in their original order. Those that match the text are chosen first, and the states
    /// take turns, so that many entries in one state do not hide another state.
    pub fn excerpt(&self, view: &View, limit: usize) -> View {
        let mut seen = BTreeMap::new();
        let ranks = view.entries.iter().enumerate().map(|(index, entry)| {
            let is_other = !self.matches_entry(entry);
            (is_other, *seen.entry((is_other, entry.state)).and_modify(|rank| *rank += 1).or_insert(0), index)
        });
        let mut chosen: Vec<_> = ranks.collect();
        chosen.sort_unstable();
        chosen.truncate(limit);
        chosen.sort_unstable_by_key(|(_, _, index)| *index);
        view.with_entries(chosen.iter().map(|(_, _, index)| &view.entries[*index]))
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = serde_json::json!(self.kind);
        let layout = self.layout.map(|layout| format!(" ({layout} layout)")).unwrap_or_default();
        write!(f, "{}: {}{layout}; {}", escape(&self.path), kind.as_str().unwrap_or(""), self.summary)?;
        if let Some(warning) = &self.warning {
            write!(f, "\nWarning: {}", escape(warning))?;
        }
        let row = |entry: &Entry| {
            let (session, age) =
                (entry.session.clone().unwrap_or("-".into()), entry.created_ms.map_or("-".into(), age));
            [entry.state.into(), entry.id.clone(), session, age, entry.detail.clone()]
        };
        if !self.entries.is_empty() {
            write!(
                f,
                "\n\n{}",
                table(["STATE", "ID", "SESSION", "AGE", "DETAIL"], self.entries.iter().map(row))
            )?;
        }
        if self.omitted > 0 {
            write!(f, "\n... and {} more", self.omitted)?;
        }
        Ok(())
    }
}

fn age(since_ms: i64) -> String {
    let since = std::time::Duration::from_millis(since_ms.max(0).unsigned_abs());
    match UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(since).as_secs() {
        s @ ..60 => format!("{s}s"),
        s @ ..3600 => format!("{}m {}s", s / 60, s % 60),
        s @ ..86_400 => format!("{}h {}m", s / 3600, s / 60 % 60),
        s => format!("{}d {}h", s / 86_400, s / 3600 % 24),
    }
}

/// The start of textual data, or the size of binary data.
pub fn preview(data: &[u8]) -> String {
    let Some(text) = std::str::from_utf8(data).ok().filter(|text| !text.contains('\0')) else {
        return count(data.len(), "byte");
    };
    text.char_indices()
        .nth(PREVIEW_CHARS)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// `1 waiter`, `2 waiters`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
