//! The variables that a job adds to its command's environment.

use zk_recipes::jobs::Attempt;

use super::requests;
use super::results::Results;

/// OpenTelemetry's names for the W3C headers. Any other key gets only a prefixed variable, so that a submitter cannot
/// set one such as `PATH`.
const PROPAGATED: [&str; 3] = ["TRACEPARENT", "TRACESTATE", "BAGGAGE"];

pub fn variables(
    attempt: &Attempt,
    results: Option<&Results>,
    worker: Option<String>,
) -> Vec<(String, String)> {
    let own = [
        ("ZK_JOB_ID", attempt.job_id().to_owned()),
        ("ZK_JOB_ATTEMPT", attempt.number().to_string()),
        ("ZK_JOB_SNOOZES", attempt.snoozes().to_string()),
        ("ZK_FENCING_TOKEN", attempt.token().0.to_string()),
        ("ZK_FENCING_TOKEN_HEX", attempt.token().to_string()),
    ];
    let mut variables = Vec::from(own.map(|(name, value)| (name.to_owned(), value)));
    let optional = [
        ("ZK_JOB_KEY", attempt.key().map(str::to_owned)),
        ("ZK_JOB_KIND", (!attempt.kind().is_empty()).then(|| attempt.kind().to_owned())),
        ("ZK_JOB_TENANT", attempt.tenant().map(str::to_owned)),
        ("ZK_JOB_CANCELLED", attempt.is_cancelled().then(|| "1".to_owned())),
        ("ZK_JOB_ERROR", attempt.error().map(|error| error.replace('\0', " "))),
        ("ZK_JOB_SHARD_INDEX", attempt.shard().map(|shard| shard.index.to_string())),
        ("ZK_JOB_SHARD_COUNT", attempt.shard().map(|shard| shard.count.to_string())),
        ("ZK_JOB_RESULTS", results.map(|results| results.dir().display().to_string())),
        ("ZK_JOB_OUTCOMES", results.map(|results| results.outcomes().display().to_string())),
        (requests::VARIABLE, worker),
    ];
    for (name, value) in optional {
        // A worker that a job has started must not pass that job's values on.
        let value = value.or_else(|| std::env::var_os(name).map(|_| String::new()));
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    for (key, value) in attempt.context() {
        let name = key.to_ascii_uppercase().replace(['-', '.'], "_");
        variables.push((format!("ZK_JOB_CONTEXT_{name}"), value.clone()));
        if PROPAGATED.contains(&name.as_str()) {
            variables.push((name, value.clone()));
        }
    }
    let has = |name: &str| variables.iter().any(|(other, _)| other == name);
    // The worker's own trace state belongs to another trace.
    if has("TRACEPARENT") && !has("TRACESTATE") && std::env::var_os("TRACESTATE").is_some() {
        variables.push(("TRACESTATE".to_owned(), String::new()));
    }
    variables
}
