//! The handle of exported services, and their validation.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};

use super::exporter::SharedInstance;
use super::matching::{ANY, category};
use super::metadata::match_key;
use super::registry::check_usable;
use super::{Registry, Url, go};
use crate::error::{RecipeError, Result};
use crate::internal::departure::withdrawn;

/// Services registered by [`Registry::export`]. Dropping it unregisters them in the background.
#[derive(Debug)]
#[must_use = "the services are unregistered when this is dropped"]
pub struct Export {
    /// Each instance, with the ID of this export there.
    parts: Vec<(Arc<SharedInstance>, u64)>,
}

impl Export {
    /// Whether both levels are known to be registered. `false` without a session, during an update and after one has
    /// failed.
    pub fn is_registered(&self) -> bool {
        self.parts.iter().all(|(instance, _)| instance.is_registered())
    }

    /// Deletes the URLs and removes the services from the instance, even if this future is dropped. The instance is
    /// deleted with its last export. The metadata and the mappings remain, because other instances share them.
    ///
    /// Fails with [`Timeout`](crate::RecipeError::Timeout) after 10 s, or once the session may have expired. A shutdown should
    /// then go on.
    pub async fn unregister(self) -> Result<()> {
        let removed = self
            .parts
            .iter()
            .map(|(instance, id)| withdrawn(instance.client(), instance.applied(instance.remove(*id))));
        match join_all(removed).await.into_iter().collect() {
            // The nodes went with the session.
            Err(RecipeError::Client(error)) if error.is_session_fatal() => Ok(()),
            result => result,
        }
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        for (instance, id) in &self.parts {
            instance.remove(*id);
        }
    }
}

impl Registry {
    /// Registers services at interface level and at application level, as a Dubbo 3 provider does. All URLs need a port
    /// and the same host, which must not be a wildcard such as `0.0.0.0`.
    ///
    /// The first URL's address identifies the instance. Exports with the same application and address add their
    /// services to that instance. If they export the same service, the later one describes it. A further port with
    /// the same protocol gets an instance of its own.
    ///
    /// Sets `application`, `interface`, `side` and, if missing, `timestamp`. Applies provider-side overrides as they
    /// change, and restores all nodes after session expiry or data loss.
    /// Cancel safe: only directories, metadata and mappings remain.
    pub fn export(
        &self,
        application: &str,
        services: &[Url],
    ) -> impl Future<Output = Result<Export>> + Send + use<> {
        let (registry, application, services) = (self.clone(), application.to_owned(), services.to_vec());
        async move { registry.join_instances(&application, &services).await }
    }

    async fn join_instances(&self, application: &str, services: &[Url]) -> Result<Export> {
        let invalid = |why| RecipeError::BadData(format!("cannot export {application:?}: {why}"));
        validate(application, services).map_err(invalid)?;
        let now_ms = self.clock.now_ms();
        let complete = |url: &Url| {
            // Fails here rather than in an update that other exports share.
            self.dir(&url.interface(), "providers")?;
            self.node("mapping", &[&url.interface()])?;
            let timestamp = url.number("timestamp").unwrap_or(now_ms);
            Ok(url
                .clone()
                .with("application", application)
                .with("interface", url.interface())
                .with("side", "provider")
                .with("timestamp", timestamp))
        };
        let services = services.iter().map(complete).collect::<Result<_>>()?;
        let mut export = Export { parts: Vec::new() };
        for part in go::split_by_port(services) {
            export.parts.push(SharedInstance::join(self, application, part).map_err(invalid)?);
        }
        try_join_all(export.parts.iter().map(|(instance, id)| instance.applied(*id))).await?;
        Ok(export)
    }
}

fn validate(application: &str, services: &[Url]) -> Result<(), String> {
    if application.is_empty() || application.contains([',', '/', '&']) || application.trim() != application {
        return Err(
            "an application name must not be empty, contain ',', '/' or '&', or have surrounding spaces"
                .into(),
        );
    }
    let host = services.first().ok_or("no services")?.host();
    let mut keys = BTreeSet::new();
    for url in services {
        if url.port().is_none() || url.host() != host {
            return Err(format!("{url} needs a port and the host {host}"));
        }
        if !url.flag("dynamic", true) || category(url) != "providers" || url.protocol() == "empty" {
            return Err(format!("{url} is not a dynamic provider URL"));
        }
        if [url.group(), url.version()].iter().any(|value| value == ANY || value.contains(',')) {
            return Err(format!("{url} needs a single group and version; only consumers use '*' and lists"));
        }
        if url.protocol() != "tri"
            && ["tri", "triple"].iter().any(|name| url.protocol().eq_ignore_ascii_case(name))
        {
            tracing::warn!(%url, "dubbo: Triple consumers ignore this provider; the protocol's name is `tri`");
        }
        check_usable(url).map_err(|why| format!("{url}: {why}"))?;
        if !keys.insert(match_key(url)) {
            return Err(format!("duplicate service {}", match_key(url)));
        }
    }
    Ok(())
}
