//! Formats nodes and watch events.

use std::fmt::Write;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use zk_client::{Event, Stat};

use crate::output::{escape, print_json, print_line, to_json};

/// First time that RFC 3339 cannot represent.
const YEAR_10000_MS: i64 = 253_402_300_800_000;

/// Prints one name per line, or a JSON array.
pub fn names(names: &[String], json: bool) -> io::Result<()> {
    match json {
        true => print_json(&json!(names)),
        false if names.is_empty() => Ok(()),
        false => print_line(&names.iter().map(escape).collect::<Vec<_>>().join("\n")),
    }
}

/// A node as JSON.
pub fn node(path: &str, data: Option<&[u8]>, stat: &Stat) -> Value {
    let mut node = json!({ "path": path });
    if let Some(data) = data {
        add_data(&mut node, data);
    }
    node["stat"] = fields(stat).into_iter().map(|(name, _, value)| (name.to_owned(), value)).collect();
    // jq and JavaScript round the number, often to the ID of another session.
    node["stat"]["ephemeralOwnerHex"] = format!("{:#x}", stat.ephemeral_owner).into();
    node
}

/// Stores UTF-8 data under `data`, and other data under `base64`.
pub fn add_data(node: &mut Value, data: &[u8]) {
    match std::str::from_utf8(data) {
        Ok(text) => node["data"] = text.into(),
        Err(_) => node["base64"] = BASE64_STANDARD.encode(data).into(),
    }
}

/// `name = value` lines, with the names that ZooKeeper's own shell uses.
pub fn stat(stat: &Stat) -> String {
    let mut text = String::new();
    for (name, shown, _) in fields(stat) {
        let _ = writeln!(text, "{name} = {shown}");
    }
    text.truncate(text.trim_end().len());
    text
}

/// The event's type and path.
pub fn event(event: &Event, json: bool) -> String {
    match json {
        true => {
            to_json(&json!({ "event": format!("{:?}", event.kind), "path": event.path, "zxid": event.zxid }))
        }
        false => format!("{:?} {}", event.kind, escape(&event.path)),
    }
}

/// Milliseconds since the Unix epoch in RFC 3339, or as a number if they are out of its range.
pub fn time(ms: i64) -> String {
    match u64::try_from(ms) {
        Ok(since) if ms < YEAR_10000_MS => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(since)).to_string()
        }
        _ => ms.to_string(),
    }
}

/// The name, display text and JSON value of each stat field.
pub fn fields(stat: &Stat) -> [(&'static str, String, Value); 11] {
    let hex = |name, value: i64| (name, format!("{value:#x}"), value.into());
    let time = |name, ms: i64| (name, time(ms), ms.into());
    let number = |name, value: i32| (name, value.to_string(), value.into());
    [
        hex("cZxid", stat.czxid),
        time("ctime", stat.ctime),
        hex("mZxid", stat.mzxid),
        time("mtime", stat.mtime),
        hex("pZxid", stat.pzxid),
        number("cversion", stat.cversion),
        number("dataVersion", stat.version),
        number("aclVersion", stat.aversion),
        hex("ephemeralOwner", stat.ephemeral_owner),
        number("dataLength", stat.data_length),
        number("numChildren", stat.num_children),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_formatted_as_text_and_json() {
        let known = Stat { czxid: 0x2a, ctime: 1_700_000_000_123, version: 3, ..Stat::default() };
        let text = stat(&known);
        assert!(text.starts_with("cZxid = 0x2a\nctime = 2023-11-14T22:13:20.123Z\n"), "{text}");
        assert!(text.ends_with("numChildren = 0"), "{text}");
        let shown = node("/a", Some(b"x"), &known);
        assert_eq!((&shown["data"], &shown["stat"]["dataVersion"]), (&json!("x"), &json!(3)));
        assert_eq!(node("/a", Some(b"\xff"), &known)["base64"], "/w==");
    }

    /// Servers accept any time; `format_rfc3339` panics after the year 9999.
    #[test]
    fn out_of_range_times_are_printed_as_numbers() {
        for ms in [-1, i64::MIN, i64::MAX, 253_402_300_800_000] {
            let text = stat(&Stat { mtime: ms, ..Stat::default() });
            assert!(text.contains(&format!("mtime = {ms}\n")), "{text}");
        }
    }
}
