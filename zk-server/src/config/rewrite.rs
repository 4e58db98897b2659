//! Rewrites `zoo.cfg` when the membership moves to a dynamic file. All other lines, comments and order are preserved.

use super::ServerSpec;
use crate::model::properties::{self, PropertiesError};

/// Returns the main file with its membership replaced by a reference to `dynamic`. The client ports that `this`
/// server's line lists are removed too. A file that needs no change is returned as is.
///
/// # Errors
/// The text is not a valid properties file.
pub(crate) fn point_to_dynamic(
    text: &[u8],
    dynamic: &str,
    this: Option<&ServerSpec>,
) -> Result<Vec<u8>, PropertiesError> {
    let entries = properties::parse(text)?;
    let lines = natural_lines(text);
    let mut keep = vec![true; lines.len()];
    let mut pointer = None;
    for entry in entries {
        let key = entry.key.trim();
        let is_pointer = key == POINTER;
        let is_client_port = this.is_some_and(|spec| match key {
            "clientPort" | "clientPortAddress" => spec.client.is_some(),
            "secureClientPort" | "secureClientPortAddress" => spec.secure_client.is_some(),
            _ => false,
        });
        if !(is_pointer || is_membership(key) || is_client_port) {
            continue;
        }
        let first = entry.line - 1;
        if is_pointer {
            pointer = Some(first);
        }
        let mut at = first;
        while let Some(line) = lines.get(at) {
            keep[at] = false;
            at += 1;
            if !is_continued(line) {
                break;
            }
        }
    }
    let line = format!("{POINTER}={}\n", properties::escape_value(dynamic));
    let mut out = Vec::with_capacity(text.len() + line.len());
    for (at, text) in lines.iter().enumerate() {
        if keep[at] {
            out.extend_from_slice(text);
        } else if pointer == Some(at) {
            out.extend_from_slice(line.as_bytes());
        }
    }
    if pointer.is_none() {
        if !matches!(out.last(), None | Some(b'\n' | b'\r')) {
            out.push(b'\n');
        }
        out.extend_from_slice(line.as_bytes());
    }
    Ok(out)
}

const POINTER: &str = "dynamicConfigFile";

/// Whether the main file itself lists the members.
pub(crate) fn holds_membership(text: &[u8]) -> bool {
    properties::parse(text).is_ok_and(|entries| entries.iter().any(|entry| is_membership(entry.key.trim())))
}

fn is_membership(key: &str) -> bool {
    key.starts_with("server.") || key.starts_with("group.") || key.starts_with("weight.") || key == "peerType"
}

/// Splits the text into lines, keeping their terminators.
fn natural_lines(text: &[u8]) -> Vec<&[u8]> {
    let mut lines = Vec::new();
    let mut start = 0;
    for (at, byte) in text.iter().enumerate() {
        if *byte == b'\n' || (*byte == b'\r' && text.get(at + 1) != Some(&b'\n')) {
            lines.push(&text[start..=at]);
            start = at + 1;
        }
    }
    if start < text.len() {
        lines.push(&text[start..]);
    }
    lines
}

/// Whether the next line belongs to the same entry: an odd number of backslashes at the end.
fn is_continued(line: &[u8]) -> bool {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    line.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(text: &str, client_port_moved: bool) -> String {
        let this = ServerSpec::parse(if client_port_moved { "a:1:2;2181" } else { "a:1:2" }).unwrap();
        let out = point_to_dynamic(text.as_bytes(), "/etc/zk/zoo.cfg.dynamic.100000003", Some(&this));
        String::from_utf8(out.unwrap()).unwrap()
    }

    #[test]
    fn rewrite_preserves_everything_except_the_membership() {
        let text = "# Our ensemble\r\ntickTime=2000\r\nserver.1=a:1:2;2181\n! members\nserver.2 = \\\n   b:1:2\n\n\
                    clientPort=2181\nclientPortAddress : h\npeerType=observer\ngroup.1=1:2\nweight.1=1\nlast=1";
        assert_eq!(
            rewritten(text, false),
            "# Our ensemble\r\ntickTime=2000\r\n! members\n\nclientPort=2181\nclientPortAddress : h\nlast=1\n\
             dynamicConfigFile=/etc/zk/zoo.cfg.dynamic.100000003\n"
        );
        assert_eq!(
            rewritten(text, true),
            "# Our ensemble\r\ntickTime=2000\r\n! members\n\nlast=1\n\
             dynamicConfigFile=/etc/zk/zoo.cfg.dynamic.100000003\n"
        );
        assert!(holds_membership(text.as_bytes()));
    }

    #[test]
    fn dynamic_config_file_is_replaced_in_place() {
        let text = "a=1\ndynamicConfigFile=/etc/zk/zoo.cfg.dynamic.100000000\n# end\n";
        let once = rewritten(text, true);
        assert_eq!(once, "a=1\ndynamicConfigFile=/etc/zk/zoo.cfg.dynamic.100000003\n# end\n");
        assert_eq!(rewritten(&once, true), once);
        assert!(!holds_membership(once.as_bytes()));
    }

    #[test]
    fn a_path_with_special_characters_round_trips() {
        let out = point_to_dynamic(b"", "/zo\\o ü😀.cfg", None).unwrap();
        assert_eq!(properties::parse(&out).unwrap()[0].value, "/zo\\o ü😀.cfg");
    }
}
