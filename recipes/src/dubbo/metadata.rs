//! Dubbo 3's `MetadataInfo`: the services that one revision of an application provides.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;

use base16ct::HexDisplay;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use super::application::{ENDPOINTS, TAG};
use super::{Url, go};
use crate::discovery::Instance;

/// Parameters that describe a process rather than a service. Omitting them lets instances share a revision.
const PROCESS_PARAMETERS: [&str; 7] =
    ["pid", "timestamp", "monitor", "validation", "interfaces", "ipv6", "heartbeat.timeout"];

/// Fetches metadata that is not in ZooKeeper. Java and Go providers keep it in the process by default
/// (`metadata-type=local`) and serve it through the RPC `MetadataService.getMetadataInfo`.
///
/// By default, a registry makes that call in plaintext, over `dubbo://` or, with the feature `tonic`, over Triple.
/// Implement this trait for other transports.
#[async_trait::async_trait]
pub trait MetadataSource: Send + Sync + 'static {
    /// Requests the metadata of `revision` from `instance`. A subscription needs one success per revision. After an
    /// error or a timeout of 5 s, it tries the next instance, and pauses for 10 s after every third attempt.
    async fn fetch(
        &self,
        instance: &Instance,
        revision: &str,
    ) -> Result<MetadataInfo, Box<dyn Error + Send + Sync>>;
}

impl fmt::Debug for dyn MetadataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetadataSource")
    }
}

/// The services of an application. Deserializes from Dubbo's JSON, or can be [built](MetadataInfo::new) from URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataInfo {
    app: Option<String>,
    revision: Option<String>,
    /// By match key: `[group/]interface[:version]:protocol`.
    services: BTreeMap<String, ServiceInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ServiceInfo {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    protocol: String,
    port: Option<i32>,
    path: Option<String>,
    params: Option<BTreeMap<String, String>>,
}

/// An element of `dubbo.endpoints`.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub port: u16,
    pub protocol: String,
}

impl MetadataInfo {
    /// Describes an application by its provider URLs, whose hosts are ignored, and computes the revision.
    pub fn new(application: &str, services: &[Url]) -> Self {
        let services: BTreeMap<_, _> =
            services.iter().map(|url| (match_key(url), ServiceInfo::new(url))).collect();
        let mut digest = Md5::new_with_prefix(application);
        for (key, service) in &services {
            let params: Vec<_> = service.params.iter().flatten().map(|(k, v)| format!("{k}={v}")).collect();
            let (port, path) = (service.port.unwrap_or(0), service.path.as_deref().unwrap_or_default());
            digest.update(format!("{key}{port}{path}{{{}}}", params.join(", ")));
        }
        MetadataInfo {
            app: Some(application.to_owned()),
            revision: Some(format!("{:x}", HexDisplay(&digest.finalize()))),
            services,
        }
    }

    /// The digest that identifies this content.
    pub fn revision(&self) -> &str {
        self.revision.as_deref().unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("metadata has only text keys")
    }

    /// The JSON of each interface's services, and under the empty name, of none.
    pub(super) fn split(self) -> BTreeMap<String, String> {
        let empty = MetadataInfo { services: BTreeMap::new(), ..self };
        let mut parts = BTreeMap::from([(String::new(), empty.clone())]);
        for (key, service) in self.services.into_iter().filter(|(_, service)| !service.name.is_empty()) {
            parts.entry(service.name.clone()).or_insert_with(|| empty.clone()).services.insert(key, service);
        }
        parts.into_iter().map(|(interface, part)| (interface, part.to_json())).collect()
    }

    /// Whether `json` is valid metadata that lists the same services.
    pub(super) fn is_described_by(&self, json: &str) -> bool {
        serde_json::from_str::<MetadataInfo>(json)
            .is_ok_and(|other| other.services.keys().eq(self.services.keys()))
    }

    /// The provider URLs of one interface on an instance of this revision.
    pub(super) fn urls(&self, interface: &str, instance: &Instance) -> Vec<Url> {
        self.services
            .values()
            .filter(|service| service.name == interface)
            .map(|service| service.url(instance))
            .collect()
    }
}

pub(super) fn match_key(url: &Url) -> String {
    format!("{}:{}", url.service_key(), url.protocol())
}

impl ServiceInfo {
    fn new(url: &Url) -> Self {
        let shared = |key: &str| {
            !PROCESS_PARAMETERS.contains(&key) && !key.starts_with("bind.") && !key.starts_with("qos.")
        };
        let params =
            url.parameters().filter(|(key, _)| shared(key)).map(|(k, v)| (k.to_owned(), v.to_owned()));
        let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        ServiceInfo {
            name: url.interface().into_owned(),
            group: non_empty(&url.group()),
            version: non_empty(&url.version()),
            protocol: url.protocol().to_owned(),
            port: url.port().map(i32::from),
            path: non_empty(url.path()).or(non_empty(&url.interface())),
            params: Some(params.collect()),
        }
    }

    fn url(&self, instance: &Instance) -> Url {
        let endpoint = || endpoints(instance).find(|it| it.protocol == self.protocol).map(|it| it.port);
        let own_port = self.port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
        let own_port = own_port.filter(|_| !go::has_ambiguous_revision(instance));
        let port = own_port.or_else(endpoint).or(instance.port).unwrap_or(0);
        let mut url = Url::new(&self.protocol, url_host(instance))
            .with_port(port)
            .with_path(self.path.as_ref().unwrap_or(&self.name));
        for (key, value) in instance.payload["metadata"].as_object().into_iter().flatten() {
            if let Some(value) =
                value.as_str().filter(|_| key != ENDPOINTS && !key.starts_with("dubbo.metadata"))
            {
                url = url.with(key, value);
            }
        }
        if let Some(tag) = &instance.tag {
            url = url.with(TAG, tag);
        }
        // The service's parameters take precedence over those of the instance.
        for (key, value) in self.params.iter().flatten() {
            url = url.with(key, value);
        }
        for (key, value) in [("group", &self.group), ("version", &self.version)] {
            if let Some(value) = value.as_ref().filter(|value| !value.is_empty()) {
                url = url.with(key, value);
            }
        }
        let url = url.with("interface", &self.name).with("application", &instance.name);
        if instance.is_in_service() { url } else { url.with("disabled", true) }
    }
}

fn endpoints(instance: &Instance) -> impl Iterator<Item = Endpoint> {
    let list = instance.metadata(ENDPOINTS).and_then(|json| serde_json::from_str::<Vec<_>>(json).ok());
    list.into_iter().flatten()
}

/// The `host:port` of the instance and of each of its endpoints.
pub(super) fn addresses(instance: &Instance) -> Vec<String> {
    let ports = endpoints(instance).map(|endpoint| endpoint.port).chain(instance.port);
    ports.map(|port| format!("{}:{port}", url_host(instance))).collect()
}

/// The instance's address as a URL spells it: IPv6 in brackets.
pub(super) fn url_host(instance: &Instance) -> String {
    let host = &instance.address;
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.clone() }
}
