//! The JSON conventions of all records.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub(crate) fn to_json(record: &impl Serialize) -> Vec<u8> {
    let mut json = Vec::with_capacity(512);
    serde_json::to_writer(&mut json, record).expect("records contain only strings and numbers");
    json
}

pub(crate) fn to_text(record: &impl Serialize) -> String {
    String::from_utf8(to_json(record)).expect("JSON is UTF-8")
}

/// Decodes a JSON object in which `null` means the same as a missing field. Empty data is an empty object.
pub(crate) fn from_json<T: DeserializeOwned>(data: &[u8]) -> serde_json::Result<T> {
    serde_json::from_value(object_without_nulls(data)?.into())
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn object_without_nulls(data: &[u8]) -> serde_json::Result<Map<String, Value>> {
    fn strip(object: &mut Map<String, Value>) {
        object.retain(|_, value| !value.is_null());
        object.values_mut().filter_map(Value::as_object_mut).for_each(strip);
    }
    let mut object = if data.is_empty() { Map::new() } else { serde_json::from_slice(data)? };
    strip(&mut object);
    Ok(object)
}

/// Pads the JSON with spaces to at least `bytes`, so that a server that refuses all growth accepts a later change.
pub(crate) fn to_padded_json(record: &impl Serialize, bytes: usize) -> Vec<u8> {
    let mut json = to_json(record);
    json.resize(json.len().max(bytes), b' ');
    json
}
