//! What a command writes to standard error: progress, a retry delay, and the lines that explain a failure.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::process::ChildStderr;
use tokio::sync::watch;
use zk_recipes::jobs::{Attempt, Failure, MAX_MESSAGE_BYTES};

use super::unless_abandoned;
use crate::connect::parse_timeout;
use crate::output::{escape, note};

/// Longer lines are split.
const MAX_LINE_BYTES: usize = 1024;
const MAX_HEADING_BYTES: usize = 250;
/// Leaves room in the job's error for the heading, and for how the attempt ended.
const MAX_TAIL_BYTES: usize = MAX_MESSAGE_BYTES - MAX_HEADING_BYTES - 298;

/// The end of standard error.
#[derive(Default)]
pub struct Tail {
    lines: VecDeque<String>,
    bytes: usize,
    /// The last unindented line that was dropped. It names the exception if a stack trace fills the tail.
    heading: Option<String>,
    retry_after: Option<Duration>,
}

fn is_indented(line: &str) -> bool {
    line.starts_with(char::is_whitespace)
}

fn prefix(text: &str, bytes: usize) -> &str {
    &text[..(0..=bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

impl Tail {
    fn push(&mut self, line: &str) {
        // Replacing invalid UTF-8 can have tripled the line.
        let line = prefix(line, MAX_TAIL_BYTES - 1);
        self.bytes += line.len() + 1;
        self.lines.push_back(line.to_owned());
        while self.bytes > MAX_TAIL_BYTES
            && let Some(dropped) = self.lines.pop_front()
        {
            self.bytes -= dropped.len() + 1;
            if !is_indented(&dropped) {
                self.heading = Some(format!("{}\n…", prefix(&dropped, MAX_HEADING_BYTES)));
            }
        }
    }

    /// The lines, followed by how the attempt ended.
    fn explain(&self, ending: impl Display) -> String {
        let Some(first) = self.lines.front() else { return ending.to_string() };
        let heading = self.heading.iter().filter(|_| is_indented(first));
        let lines: Vec<_> = heading.chain(&self.lines).map(String::as_str).collect();
        format!("{} ({ending})", lines.join("\n"))
    }

    /// Adds the lines and the command's retry delay to a failure.
    pub fn annotate(&self, failure: &Failure) -> Failure {
        let message = self.explain(failure.message());
        match self.retry_after {
            _ if failure.is_snooze() || failure.is_unsupported() => failure.clone(),
            _ if failure.is_permanent() => Failure::permanent(message),
            _ if failure.is_worker_fault() => Failure::worker_fault(message),
            Some(delay) => Failure::from(message).retry_after(delay),
            None => message.into(),
        }
    }
}

/// Reads up to and including the next LF or CR, with which progress meters end their lines. Returns the length.
async fn read_line(stderr: &mut BufReader<ChildStderr>, line: &mut Vec<u8>) -> io::Result<usize> {
    while line.len() < MAX_LINE_BYTES && !matches!(line.last(), Some(b'\n' | b'\r')) {
        match stderr.read_u8().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            byte => line.push(byte?),
        }
    }
    Ok(line.len())
}

/// Publishes the latest progress line after each write, so that a command never waits for one write per line.
pub async fn publish_progress(mut lines: watch::Receiver<String>, attempt: &Attempt) {
    while lines.changed().await.is_ok() {
        let line = lines.borrow_and_update().clone();
        // This fails after a cancellation, while the command still has its grace period.
        let _ = attempt.progress(&line).await;
    }
}

/// A number without a unit is seconds, as in HTTP's `Retry-After`.
fn parse_delay(text: &str) -> Result<Duration, String> {
    parse_timeout(&if text.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("{text}s")
    } else {
        text.to_owned()
    })
}

/// Passes progress lines on, logs the other lines, and returns the last of those.
pub async fn relay(
    stderr: ChildStderr,
    attempt: &Attempt,
    progress: watch::Sender<String>,
    has_ended: &watch::Receiver<bool>,
) -> Tail {
    let (mut stderr, mut line, mut tail) = (BufReader::new(stderr), Vec::new(), Tail::default());
    while let Ok(1..) = unless_abandoned(read_line(&mut stderr, &mut line), has_ended).await {
        let mut text = String::from_utf8_lossy(&line).trim_end().to_owned();
        line.clear();
        if let Some(message) = text.strip_prefix("progress: ") {
            progress.send_replace(message.to_owned());
            continue;
        }
        match text.strip_prefix("retry-after: ").map(|delay| parse_delay(delay.trim())) {
            Some(Ok(delay)) => tail.retry_after = Some(delay),
            Some(Err(error)) => text += &format!(" [ignored by zk: {error}]"),
            None => {}
        }
        if !text.is_empty() {
            let entry = escape(format!("{}: {text}", attempt.job_id()));
            // On a blocking thread, because a stalled terminal must not stop the session's heartbeats.
            let _ = tokio::task::spawn_blocking(move || note(&entry)).await;
            attempt.log(&text);
            tail.push(&text);
        }
    }
    tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_stack_trace_keeps_its_exception_and_its_end() {
        let mut tail = Tail::default();
        tail.push("starting");
        tail.push(&format!("java.lang.IllegalStateException: {}", "é".repeat(400)));
        (0..500).for_each(|line| tail.push(&format!("\tat Main.run(Main.java:{line})")));
        let text = tail.explain("exit status: 1");
        assert!(text.starts_with("java.lang.IllegalStateException: éé") && text.contains("\n…\n\tat Main"));
        assert!(text.ends_with("499) (exit status: 1)") && text.len() < MAX_MESSAGE_BYTES - 250, "{text}");
        tail.push(&"\u{fffd}".repeat(MAX_LINE_BYTES));
        assert!(tail.explain("").starts_with('\u{fffd}'));
    }
}
