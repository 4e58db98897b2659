//! Format versions.
//!
//! Masters and workers state the `format` that they know, and a job states the one that it needs. A schedule or the settings can state
//! a `min_format`. A process that knows only an earlier one leaves that node alone and says why.

use serde::Deserialize;

/// The format of this release.
pub(crate) const FORMAT: u32 = 8;

/// Says why this release cannot use something that needs `min_format`.
pub(crate) fn require(min_format: u32) -> Result<(), String> {
    match min_format <= FORMAT {
        true => Ok(()),
        false => Err(format!("it needs job format {min_format}, and this release knows only {FORMAT}")),
    }
}

/// The same for a JSON object, whose other fields may be of any form.
pub(crate) fn require_readable(data: &[u8]) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Versioned {
        min_format: u32,
    }
    serde_json::from_slice(data).map_or(Ok(()), |node: Versioned| require(node.min_format))
}
