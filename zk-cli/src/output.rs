//! Writes text, tables and JSON, and escapes untrusted text. A closed pipe is an error only in [`stream_stdout`].

use std::fmt::Write as _;
use std::io::{self, ErrorKind, StdoutLock, Write};
use std::path::Path;

use serde_json::Value;
use unicode_width::UnicodeWidthStr;

use crate::error::{Error, Exit, Result};
use crate::platform;

/// Prints a line unchanged. Pass node names and data through [`escape`] first.
pub fn print_line(text: &str) -> io::Result<()> {
    write_stdout(|out| writeln!(out, "{text}")).map(drop)
}

/// Prints a value as one line of JSON.
pub fn print_json(value: &Value) -> io::Result<()> {
    print_line(&to_json(value))
}

/// Writes to standard output and flushes it. Returns `false` if the reader closed the pipe.
pub fn write_stdout(print: impl FnOnce(&mut StdoutLock<'_>) -> io::Result<()>) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    match print(&mut out).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot write to standard output: {error}"))),
        Ok(()) => Ok(true),
    }
}

/// Fails if standard output was closed when `zk` started, in which case writes succeed and are discarded.
pub fn ensure_stdout_is_open() -> Result<()> {
    match platform::was_stdout_closed() {
        true => Err("standard output is closed; name a file, or redirect the output".into()),
        false => Ok(()),
    }
}

/// Writes data that is useless unless it is complete. Fails with [`Exit::BrokenPipe`] if the reader goes away.
///
/// The data may be protected by ACLs, so a file that receives it becomes private.
pub fn stream_stdout<T>(write: impl FnOnce(&mut dyn Write) -> Result<T>) -> Result<T> {
    #[cfg(unix)]
    platform::make_stdout_private().map_err(|error| {
        Error::from(format!("everybody may read the output file, and zk cannot change that: {error}"))
            .with_hint("create it after `umask 077`")
    })?;
    let mut out = CheckedStdout(None);
    let result = write(&mut out).and_then(|value| Ok(out.flush().map(|()| value)?));
    out.0.map_or(result, Err)
}

/// Standard output, which records its first error so that it can be told from those of the data's source.
struct CheckedStdout(Option<Error>);

impl CheckedStdout {
    fn record(&mut self, error: &io::Error) {
        let exit = if error.kind() == ErrorKind::BrokenPipe { Exit::BrokenPipe } else { Exit::Failure };
        self.0.get_or_insert_with(|| Error::new(exit, format!("cannot write to standard output: {error}")));
    }
}

impl Write for CheckedStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(bytes).map(|()| bytes.len()).inspect_err(|error| self.record(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().inspect_err(|error| self.record(error))
    }
}

/// Prints an escaped diagnostic on standard error, ignoring write errors.
pub fn note(text: &str) {
    // Standard error is unbuffered. A single write keeps a child process's output out of the line.
    let _ = io::stderr().write_all((escape_multiline(text) + "\n").as_bytes());
}

/// The directory in which the output file `file` is created.
pub fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Control characters, line separators, and characters that reorder text.
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Renders untrusted bytes as one line that a terminal does not interpret.
pub fn escape(text: impl AsRef<[u8]>) -> String {
    escape_except(text.as_ref(), &[])
}

/// Like [`escape`], but preserves newlines and tabs.
pub fn escape_multiline(text: impl AsRef<[u8]>) -> String {
    escape_except(text.as_ref(), &['\n', '\t'])
}

fn escape_except(bytes: &[u8], allowed: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match needs_escape(c) && !allowed.contains(&c) {
                true => text.extend(c.escape_default()),
                false => text.push(c),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Compact JSON that is safe on a terminal: JSON itself allows C1 controls to appear unescaped.
pub fn to_json(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        if needs_escape(c) {
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// Formats rows as aligned columns, escaping every cell. The result has no final newline.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    table_without_empty(header, rows, &[])
}

/// Like [`table`], and omits those of the `optional` columns in which no row has a value.
pub fn table_without_empty<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    optional: &[&str],
) -> String {
    let mut lines = vec![header.map(escape)];
    lines.extend(rows.into_iter().map(|row| row.map(escape)));
    let widths: [usize; N] =
        std::array::from_fn(|i| lines.iter().map(|row| row[i].width()).max().unwrap_or(0));
    let is_shown =
        |i: &usize| !optional.contains(&header[*i]) || lines[1..].iter().any(|row| !row[*i].is_empty());
    let columns = Vec::from_iter((0..N).filter(is_shown));
    let format_row = |row: &[String; N]| {
        let cells = columns.iter().map(|i| row[*i].clone() + &" ".repeat(widths[*i] + 2 - row[*i].width()));
        cells.collect::<String>().trim_end().to_owned()
    };
    lines.iter().map(format_row).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_controls_are_escaped() {
        let hostile = "é\x1b[2J\u{9b}\u{202e}\r\n";
        assert_eq!(escape(hostile), r"é\u{1b}[2J\u{9b}\u{202e}\r\n");
        assert_eq!(escape_multiline(b"a\n\x9b"), "a\n\\x9b");
        let json = to_json(&hostile.into());
        assert_eq!(json, r#""é\u001b[2J\u009b\u202e\r\n""#);
    }

    #[test]
    fn columns_are_aligned_by_display_width() {
        assert_eq!(table(["A", "B"], [["日本".into(), "\n".into()]]), "A     B\n日本  \\n");
    }
}
