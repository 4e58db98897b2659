//! A job's node: its [`Record`] as one line of JSON, then its payload, and then its result.
//!
//! Every change rewrites the node, so a large payload or result is in a child instead.

use bytes::Bytes;
use serde::de::Error;
use serde_json::Value;

use super::json::{object_without_nulls, to_json};
use super::record::Record;
use super::rules::Rules;
use super::version::{self, FORMAT};
use crate::jobs::JobState;

/// The most that another submitter may write there. The master holds thousands of nodes in memory.
pub(crate) const INLINE_BYTES_MAX: usize = 16 << 10;
const CANCELLATION: usize = "cancelled".len() - "pending".len();

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with_room(0)
    }

    /// Pads the line, so that later changes can add this much without needing room on the server.
    pub fn encode_with_room(&self, room: usize) -> Vec<u8> {
        // On a full server, a pending job can still be cancelled, and its first failure leaves it no larger.
        let room =
            room + match self.state {
                JobState::Pending if self.attempts == 0 => {
                    r#","attempts":10,"failures":10,"error":"""#.len() + CANCELLATION
                }
                JobState::Pending => CANCELLATION,
                _ => 0,
            } + usize::from(self.compensates && self.state == JobState::Pending) * Record::UNDO_BYTES;
        let mut data = to_json(self);
        data.resize(data.len() + room, b' ');
        data.push(b'\n');
        data.extend_from_slice(&self.payload);
        data.extend_from_slice(&self.result[..self.result_bytes]);
        data
    }

    pub fn decode(data: &[u8]) -> serde_json::Result<Record> {
        let end = data.iter().position(|byte| *byte == b'\n').unwrap_or(data.len());
        let (line, body) = (&data[..end], data.get(end + 1..).unwrap_or_default());
        // The derived code would also accept an array.
        let direct = str::from_utf8(line).ok().filter(|line| line.starts_with('{'));
        let mut record = match direct.map(serde_json::from_str::<Record>) {
            Some(Ok(record)) => record,
            _ => decode_leniently(line)?,
        };
        if record.format() < FORMAT {
            return Err(Error::custom(format!("its first line lacks \"format\": {FORMAT}")));
        }
        let payload_bytes = body.len().checked_sub(record.result_bytes);
        let (payload, result) =
            body.split_at(payload_bytes.ok_or_else(|| Error::custom("its result is cut short"))?);
        if payload.len() > INLINE_BYTES_MAX {
            return Err(Error::custom(format!(
                "a payload of more than {INLINE_BYTES_MAX} bytes needs a node of its own"
            )));
        }
        // A slice would keep the whole reply in memory.
        (record.payload, record.result) = (Bytes::copy_from_slice(payload), Bytes::copy_from_slice(result));
        record.validated().map_err(Error::custom)
    }
}

/// Takes `null` for a missing field, and ignores the rules that a later format has added.
fn decode_leniently(line: &[u8]) -> serde_json::Result<Record> {
    let mut object = object_without_nulls(line)?;
    let format = object.get("format").and_then(Value::as_u64).unwrap_or(0);
    let is_too_new = version::require(format.try_into().unwrap_or(u32::MAX));
    if let (Err(_), Some(rules)) = (&is_too_new, object.get_mut("rules").and_then(Value::as_object_mut)) {
        rules.retain(|name, _| Rules::FIELDS.contains(&name.as_str()));
    }
    serde_json::from_value(object.into()).map_err(|error| is_too_new.err().map_or(error, Error::custom))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::format::record::INLINE_BYTES;

    #[test]
    fn every_field_but_the_format_is_optional_and_may_be_null() {
        for line in [
            r#"{"format":8}"#,
            r#"{"format":8,"state":"pending","options":{},"attempts":0,"error":null}"#,
            r#"{ "options": {"priority": null}, "avoid": null, "state": "running", "format": 8 }"#,
        ] {
            let record = Record::decode(format!("{line}\na\nb").as_bytes()).unwrap();
            let expected = format!("{:71}\na\nb", r#"{"format":8,"state":"pending"}"#);
            assert_eq!(record.encode(), expected.as_bytes(), "{line}");
        }
        let too_long = format!("{{\"format\":8}}\n{}", "x".repeat(INLINE_BYTES_MAX + 1));
        for data in [
            "",
            "{}\nx",
            "[8]",
            "cmd",
            r#"{"format":8,"state":"open"}"#,
            r#"{"format":8,"result_bytes":1}"#,
            &too_long,
        ] {
            assert!(Record::decode(data.as_bytes()).is_err(), "{data:.40}");
        }
    }

    #[test]
    fn only_a_small_result_follows_the_payload() {
        for (bytes, inline) in [(0, 0), (INLINE_BYTES, INLINE_BYTES), (INLINE_BYTES + 1, 0)] {
            let mut record = Record::default();
            record.payload = "\n".into();
            let stored = Record::decode(&record.ended(Ok(vec![b'\n'; bytes].into())).encode()).unwrap();
            assert_eq!(
                (stored.payload.len(), stored.result.len(), stored.has_result_node),
                (1, inline, bytes > inline)
            );
        }
    }
}
