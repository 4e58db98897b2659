//! Turns any text into the name of a node, and back.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// A dash is escaped too, because recipes use siblings such as `<path>-ext`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.');

/// Turns any text, such as a URL or a customer's name, into one segment of a path. Different texts get different names.
///
/// Everything but ASCII letters, digits, `_` and `.` is percent-encoded, as are the names `.` and `..`. The empty text
/// becomes `%`. Later releases will produce the same names.
///
/// ```
/// use zk_recipes::{escape_name, unescape_name};
///
/// let name = escape_name("https://example.com/a");
/// assert_eq!(format!("/locks/{name}"), "/locks/https%3A%2F%2Fexample.com%2Fa");
/// assert_eq!(unescape_name(&name).as_deref(), Some("https://example.com/a"));
/// ```
pub fn escape_name(text: &str) -> String {
    match text {
        "" => "%".to_owned(),
        "." | ".." => "%2E".repeat(text.len()),
        _ => utf8_percent_encode(text, ESCAPED).to_string(),
    }
}

/// The text from which [`escape_name`] makes `name`, or `None` if there is none.
pub fn unescape_name(name: &str) -> Option<String> {
    let text = if name == "%" { "".into() } else { percent_decode_str(name).decode_utf8().ok()? };
    (escape_name(&text) == name).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_a_plain_name_and_comes_back() {
        let mut rng = fastrand::Rng::with_seed(1);
        let pieces = ["", ".", "/", "%", "2E", "-ext", "\0", "é", "\u{e000}", "😀", " ", "a"];
        for _ in 0..2000 {
            let text: String = (0..rng.usize(..4)).map(|_| pieces[rng.usize(..pieces.len())]).collect();
            let name = escape_name(&text);
            assert!(
                name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.%".contains(&byte)),
                "{name}"
            );
            assert!(!matches!(&*name, "" | "." | ".."));
            assert_eq!(unescape_name(&name), Some(text));
        }
        for foreign in ["", ".", "a-b", "%61", "%2f", "%FF", "%2"] {
            assert_eq!(unescape_name(foreign), None, "{foreign}");
        }
    }
}
