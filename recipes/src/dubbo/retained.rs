//! What a subscription still uses although the registry no longer has it, as values of a cache entry.
//!
//! The keys have a colon, so that earlier releases drop them when they save other providers.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Url;
use super::inputs::Values;

/// The last provider list, as [`UrlParts`].
pub(super) const PROVIDERS: &str = "retained:providers";
/// The last metadata of processes whose current revision is unavailable.
pub(super) const METADATA: &str = "retained:metadata";

pub(super) fn save<T: Serialize>(values: &mut Values, key: &str, items: impl IntoIterator<Item = T>) {
    for item in items {
        values.entry(key.into()).or_default().push(serde_json::json!(item).to_string());
    }
}

/// Skips invalid items, as for the registry's nodes.
pub(super) fn load<T: DeserializeOwned>(values: &Values, key: &str) -> impl Iterator<Item = T> {
    values.get(key).into_iter().flatten().filter_map(|json| serde_json::from_str(json).ok())
}

/// Parameters that come from metadata can contain `&`, so the text of a URL would not preserve them.
#[derive(Serialize, Deserialize)]
pub(super) struct UrlParts {
    protocol: String,
    user: (String, String),
    host: String,
    port: u16,
    path: String,
    parameters: BTreeMap<String, String>,
}

impl UrlParts {
    pub fn of(url: &Url) -> Self {
        UrlParts {
            protocol: url.protocol().into(),
            user: (url.username().into(), url.password().into()),
            host: url.host().into(),
            port: url.port().unwrap_or(0),
            path: url.path().into(),
            parameters: url.parameters().map(|(key, value)| (key.into(), value.into())).collect(),
        }
    }

    pub fn into_url(self) -> Url {
        let url = Url::new(self.protocol, self.host).with_user(self.user.0, self.user.1);
        let url = url.with_port(self.port).with_path(self.path);
        self.parameters.into_iter().fold(url, |url, (key, value)| url.with(key, value))
    }
}
