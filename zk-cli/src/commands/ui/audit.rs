//! The audit log: one line of JSON on standard error for each attempt to make a change, and for failed sign-ins.

use std::net::SocketAddr;

use hyper::http::request::Parts;
use serde_json::{Map, Value, json};

use super::query::Query;
use crate::error::{Error, Exit};
use crate::output::{note, to_json};

/// The parameters that say what is changed. Node data and ACLs are not logged, because they may be secret.
const TARGETS: [&str; 9] = ["path", "id", "name", "address", "version", "force", "state", "kind", "search"];
/// The fields of a reply that are logged: names and numbers. Messages for the user may quote node data.
const RESULTS: [&str; 13] = [
    "changed",
    "chroot",
    "ephemeral_count",
    "ids",
    "nodes",
    "path",
    "paused",
    "rules",
    "session",
    "suspended",
    "unchanged",
    "unchanged_ids",
    "version",
];
const REJECTED: &str = "a check rejected it; the reason is not logged, because it may quote data";
const MAX_TEXT_CHARS: usize = 2000;
const MAX_LIST_ITEMS: usize = 1000;

/// A log entry. It is written when dropped, so that a change that a shutdown interrupts has one too.
pub struct Entry {
    fields: Value,
    is_omitted: bool,
}

impl Entry {
    pub fn new(peer: SocketAddr, head: &Parts, route: &str, query: &Query) -> Self {
        let given = TARGETS.into_iter().filter(|name| !query.text(name).is_empty());
        let target: Map<_, _> = given.map(|name| (name.to_owned(), query.text(name).into())).collect();
        Entry::of_request(&format!("{} {route}", head.method), &target, peer, head)
    }

    pub(super) fn sign_in(peer: SocketAddr, head: &Parts) -> Self {
        Entry::of_request("sign-in", &Map::new(), peer, head)
    }

    pub(super) fn omitted_sign_ins(count: u64) -> Self {
        let fields = json!({ "audit": "sign-in", "user": null, "outcome": "refused", "omitted": count });
        Entry { fields, is_omitted: false }
    }

    fn of_request(action: &str, target: &Map<String, Value>, peer: SocketAddr, head: &Parts) -> Self {
        let forwarded_for = head.headers.get_all("x-forwarded-for").iter().next_back();
        let fields = json!({
            "audit": action,
            "user": null,
            "outcome": "unknown",
            "target": target,
            "peer": peer.ip().to_canonical(),
            "forwarded_for": forwarded_for.map(|value| String::from_utf8_lossy(value.as_bytes())),
        });
        Entry { fields, is_omitted: false }
    }

    pub(super) fn omit(&mut self) {
        self.is_omitted = true;
    }

    pub(super) fn text(&mut self) -> String {
        shorten(&mut self.fields);
        to_json(&self.fields)
    }

    pub fn set_user(&mut self, name: &str) {
        self.fields["user"] = name.into();
    }

    pub fn set_body(&mut self, route: &str, body: &[u8]) {
        match serde_json::from_slice::<Vec<String>>(body) {
            Ok(ids) if route.starts_with("jobs/") => self.fields["target"]["jobs"] = ids.into(),
            _ if body.is_empty() => {}
            _ => self.fields["target"]["bytes"] = body.len().into(),
        }
    }

    pub fn set_result(&mut self, reply: &Value) {
        // A request for several jobs succeeds even if some or all of them fail.
        let outcome = match reply["errors"].as_array() {
            Some(errors) if !errors.is_empty() && reply["changed"] == 0 => "failed",
            Some(errors) if !errors.is_empty() => "partial",
            _ => "done",
        };
        let mut result = reply.as_object().cloned().unwrap_or_default();
        result.retain(|name, _| RESULTS.contains(&name.as_str()));
        (self.fields["outcome"], self.fields["result"]) = (outcome.into(), result.into());
    }

    /// The console has not let the request through.
    pub fn set_refusal(&mut self, message: &str) {
        (self.fields["outcome"], self.fields["error"]) = ("refused".into(), message.into());
    }

    /// Logs the message only for an outage, a denial or an error code of ZooKeeper, which name no more than a path.
    pub fn set_error(&mut self, error: &Error) {
        let (outcome, message) = match (error.exit, error.code) {
            // The write may have been applied before the connection was lost.
            (Exit::Unavailable, _) => ("unknown", error.to_string()),
            (Exit::Denied, _) | (_, Some(_)) => ("failed", error.to_string()),
            _ => ("failed", REJECTED.into()),
        };
        (self.fields["outcome"], self.fields["error"]) = (outcome.into(), message.into());
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.fields["time"] = format!("{:.3}", jiff::Timestamp::now()).into();
        if !self.is_omitted {
            note(&self.text());
        }
    }
}

fn shorten(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
                text.replace_range(end.., "…");
            }
        }
        Value::Array(items) => {
            items.truncate(MAX_LIST_ITEMS);
            items.iter_mut().for_each(shorten);
        }
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        _ => {}
    }
}
