//! Reads the jobs that releases up to 0.1.4 have stored: a JSON object in the job's node, and the children `payload` and `status`.

use serde_json::{Map, Value, json};
use zk_client::Result;

use crate::jobs::JobState;
use crate::jobs::format::json::object_without_nulls;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::store::{Node, Store};

/// An object with a `state` and no other fields than these is a record even without a payload.
const FIELDS: &str = "state options attempts failures interruptions assignment avoid error tried declined returned \
    duration_ms task_zxid bytes min_format position snoozes woken";
const FIRST_FORMAT_WITH_RULES: u64 = 4;
const LAST_FORMAT: u64 = 7;

/// Reads a job whose nodes have no record in the current format. The result is [outdated](Record::is_outdated).
pub(crate) async fn read_job(
    store: &Store,
    id: &str,
    (data, stat): &Node,
    plain: Option<&Node>,
) -> Result<Option<Job>> {
    // Other applications' data can be a JSON object too.
    if let Ok((mut record, is_recognizable)) = decode(data, stat.mtime)
        && (is_recognizable || store.stat(&store.payload(id)).await?.is_some())
    {
        record.has_payload_node = true;
        return Ok(Some(Job::new(id.to_owned(), record, *stat, JobKind::Regular)));
    }
    let plain = plain.and_then(|(data, own)| Some((decode(data, own.mtime).ok()?.0, *own)));
    let plain = plain.filter(|(record, _)| record.task_zxid == Some(stat.czxid));
    Ok(plain.map(|(record, stat)| Job::new(id.to_owned(), record, stat, JobKind::Plain)))
}

/// Also returns whether the data alone shows it to be a record.
pub(crate) fn decode(data: &[u8], mtime: i64) -> Result<(Record, bool), String> {
    let mut object = object_without_nulls(data).map_err(|error| error.to_string())?;
    let is_known = |key: &String| FIELDS.split(' ').any(|field| field == key);
    let has_known_fields = object.contains_key("state") && object.keys().all(is_known);
    let mut format = object.get("min_format").and_then(Value::as_u64).unwrap_or(0);
    // A text in this field has stood for the first format with rules.
    if object.get("task_zxid").is_some_and(Value::is_string) {
        object.remove("task_zxid");
        format = format.max(FIRST_FORMAT_WITH_RULES);
    }
    let is_versioned = format >= FIRST_FORMAT_WITH_RULES;
    if format > LAST_FORMAT
        || object.contains_key("format")
        || (object.contains_key("rules") && !is_versioned)
    {
        return Err("no release has run this record".to_owned());
    }
    modernize(&mut object);
    let record: Record = serde_json::from_value(object.into()).map_err(|error| error.to_string())?;
    let mut record = with_reported_failure(record.validated()?, mtime);
    record.has_result_node = record.state == JobState::Succeeded;
    Ok((record, has_known_fields || is_versioned))
}

/// Gives the fields the names and the defaults that they have now.
fn modernize(object: &mut Map<String, Value>) {
    for dropped in
        ["min_format", "ahead", "taken_from", "payload_node", "result_node", "result_bytes", "since_ms"]
    {
        object.remove(dropped);
    }
    if let Some(position) =
        object.get_mut("rules").and_then(Value::as_object_mut).and_then(|rules| rules.remove("position"))
    {
        object.insert("position".into(), position);
    }
    if let Some(options) = object.entry("options").or_insert(json!({})).as_object_mut() {
        options.entry("max_attempts").or_insert(3.into());
        options.entry("max_backoff_ms").or_insert(60_000.into());
    }
}

/// A worker in another language has only counted a failure, and left the history to the readers.
fn with_reported_failure(record: Record, mtime: i64) -> Record {
    let has_failed = matches!(record.state, JobState::Pending | JobState::Failed)
        && record.failures > 0
        && record.returned.is_none()
        && record.attempt_history().last().map_or(0, |attempt| attempt.number) < record.attempts;
    match record.error.as_deref().filter(|_| has_failed) {
        Some(error) => record.with_last_failure(error, mtime),
        None => record,
    }
}
