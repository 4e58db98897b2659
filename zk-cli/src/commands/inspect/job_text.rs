//! The searchable text of a job, and its one-line description in lists.

use zk_recipes::jobs::{JobState, JobStatus};

use super::view::{Filter, count};

/// Whether the job's ID, kind, key, tenant, worker, error or [`detail`] matches.
pub fn matches(filter: &Filter, job: &JobStatus) -> bool {
    let texts = [
        Some(&job.id),
        Some(&job.kind),
        job.key.as_ref(),
        job.tenant.as_ref(),
        job.worker.as_ref(),
        job.error.as_ref(),
    ];
    texts.into_iter().flatten().any(|text| filter.matches_text(text))
        || detail(job).is_some_and(|text| filter.matches_text(&text))
}

/// A kind as it is shown.
pub fn kind_name(kind: &str) -> &str {
    if kind.is_empty() { "(none)" } else { kind }
}

/// The job's progress, its error, or what orders it while it is pending.
pub fn detail(job: &JobStatus) -> Option<String> {
    let rules = [
        job.awaited_events.first().map(|name| format!("waits for event {name}")),
        job.awaited_jobs.first().map(|_| "waits for its children".to_owned()),
        job.tenant.as_ref().map(|tenant| format!("tenant {tenant}")),
        job.key.as_ref().map(|key| format!("key {key}")),
        job.after_shards.map(|shards| format!("after {}", count(shards as usize, "shard"))),
        job.after.first().map(|first| match job.after.len() {
            1 => format!("after {first}"),
            all => format!("after {first} and {} more", all - 1),
        }),
    ];
    let rules = rules.into_iter().flatten().filter(|_| job.state == JobState::Pending);
    let summarize = if job.has_timed_out { first_line } else { summary };
    let detail = job.progress.clone().or(job.error.as_deref().map(summarize));
    let undo = job
        .is_undone
        .then(|| if job.state.is_finished() { "compensated" } else { "being undone" }.to_owned());
    let join = |all: String, next: String| all + "; " + &next;
    undo.into_iter().chain(detail.or(rules.reduce(join))).reduce(join)
}

fn first_line(error: &str) -> String {
    without_colors(error.lines().next().unwrap_or_default())
}

/// The line of an error that most likely names its cause. Stack traces end in frames, hints or version numbers.
fn summary(error: &str) -> String {
    let error = &without_colors(error);
    let lines: Vec<_> = error.lines().filter(|line| !line.starts_with(char::is_whitespace)).collect();
    let names_cause = |line: &&str| {
        let line = line.to_ascii_lowercase();
        ["error", "exception", "panic", "fatal"].iter().any(|word| line.contains(word))
    };
    match lines.iter().rposition(names_cause).map(|at| &lines[at..]) {
        Some([heading, message, ..]) if heading.ends_with(':') => format!("{heading} {message}"),
        Some([line, ..]) => (*line).to_owned(),
        _ => error.lines().last().unwrap_or_default().trim().to_owned(),
    }
}

/// Removes ANSI color codes. Other control characters are escaped when the text is printed.
fn without_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        match part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m') {
            Some(rest) => text + rest,
            None => text + "\x1b[" + part,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_of_a_stack_trace_is_its_exception() {
        let cases = [
            (
                "/a.js:1\nthrow new Error('x')\n^\nError: x\n    at f (/a.js:1:7)\nNode.js v20.20.2 (1)",
                "Error: x",
            ),
            (
                "Exception in thread \"main\" Oops: x\n\tat A.error(A.java:3) (1)",
                "Exception in thread \"main\" Oops: x",
            ),
            (
                "thread 'main' panicked at a.rs:2:5:\nx\nnote: run with (101)",
                "thread 'main' panicked at a.rs:2:5: x",
            ),
            ("Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 'x' (1)", "KeyError: 'x' (1)"),
            ("\x1b[1;31mError\x1b[0m: x\n\x1b[90m    at error (a.js)\x1b[m", "Error: x"),
            ("starting\ndisk full (1)", "disk full (1)"),
        ];
        for (error, expected) in cases {
            assert_eq!(summary(error), expected);
        }
    }
}
