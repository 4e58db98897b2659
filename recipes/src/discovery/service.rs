//! Registers and queries service instances.

use zk_client::Client;

use super::clock::Clock;
use super::{Instance, Registration, ServiceCache};
use crate::error::{RecipeError, Result};
use crate::internal::paths::list;

/// A service registry compatible with Curator's x-discovery: one directory per service, one node per instance.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::discovery::balance::{Call, RoundRobin};
/// use zk_recipes::discovery::{Instance, ServiceDiscovery};
///
/// let services = ServiceDiscovery::new(zk, "/services");
/// // Server:
/// let here = services.register(Instance::new("orders", "o-1", "10.0.0.1").port(8080)).await?;
///
/// // Caller:
/// let orders = services.provider("orders").balancer(RoundRobin::default()).start().await?;
/// if let Some(instance) = orders.pick(Call::new("")) {
///     let call = instance.begin();
///     // … to instance.address and instance.port; then:
///     call.succeeded(); // or instance.failed()
/// }
/// here.unregister().await
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ServiceDiscovery {
    pub(super) client: Client,
    base: String,
    compatible: bool,
    pub(super) clock: Clock,
}

impl ServiceDiscovery {
    /// Services below `base`, whose parents are created when needed.
    pub fn new(client: &Client, base: &str) -> Self {
        ServiceDiscovery {
            client: client.inheriting_acls(),
            base: base.trim_end_matches('/').to_owned(),
            compatible: true,
            clock: Clock::default(),
        }
    }

    /// Whether to omit `enabled` for old readers. Default `true`, as in Curator; a disabled instance then appears
    /// enabled.
    pub fn compatible(mut self, compatible: bool) -> Self {
        self.compatible = compatible;
        self
    }

    /// Replaces the system clock for registration times and weights. `now_ms` returns milliseconds since the Unix
    /// epoch.
    pub fn clock(mut self, now_ms: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        self.clock = Clock::new(now_ms);
        self
    }

    /// Registers an instance and returns once its node exists. A node of the same name from another session, such as
    /// an earlier run of this process, is replaced atomically.
    ///
    /// Waits for a server as long as it takes. Cancel safe for dynamic instances: nothing remains.
    pub fn register(
        &self,
        mut instance: Instance,
    ) -> impl Future<Output = Result<Registration>> + Send + use<> {
        let discovery = self.clone();
        async move {
            let dir = discovery.dir(&instance.name)?;
            check(&instance.id)?;
            if instance.registration_time_utc == 0 {
                instance.registration_time_utc = discovery.clock.now_ms();
            }
            Registration::start(&discovery.client, &dir, instance, discovery.compatible).await
        }
    }

    /// Lists the service names. The server removes a service some time after its last instance. Cancel safe.
    pub async fn names(&self) -> Result<Vec<String>> {
        let base = if self.base.is_empty() { "/" } else { &self.base };
        let mut names = list(&self.client, base).await?;
        names.sort_unstable();
        Ok(names)
    }

    /// Reads the instances of a service, sorted by node name. Skips nodes with invalid data. Cancel safe.
    pub async fn query(&self, name: &str) -> Result<Vec<Instance>> {
        let dir = self.dir(name)?;
        let mut nodes = list(&self.client, &dir).await?;
        nodes.sort_unstable();
        let paths: Vec<String> = nodes.iter().map(|node| format!("{dir}/{node}")).collect();
        let reads: Vec<_> = paths.iter().map(|path| self.client.get(path).send()).collect();
        let mut instances = Vec::with_capacity(paths.len());
        for (path, read) in paths.iter().zip(reads) {
            let data = match read.await {
                Err(error) if error.is_no_node() => continue,
                read => read?.0,
            };
            match Instance::decode(&data) {
                Ok(instance) => instances.push(instance),
                Err(error) => tracing::warn!(%path, %error, "discovery: skipping an invalid instance"),
            }
        }
        Ok(instances)
    }

    /// Reads one instance; `None` if it is not registered. Cancel safe.
    pub async fn query_one(&self, name: &str, id: &str) -> Result<Option<Instance>> {
        let path = format!("{}/{}", self.dir(name)?, check(id)?);
        match self.client.get(&path).optional().await? {
            Some((data, _)) => Instance::decode(&data).map(Some),
            None => Ok(None),
        }
    }

    /// Watches the instances of a service, and returns after the first read. Cancel safe.
    pub async fn cache(&self, name: &str) -> Result<ServiceCache> {
        ServiceCache::start(&self.client, &self.dir(name)?).await
    }

    fn dir(&self, name: &str) -> Result<String> {
        Ok(format!("{}/{}", self.base, check(name)?))
    }
}

/// Checks that a service name or instance ID is a valid node name.
fn check(name: &str) -> Result<&str> {
    match name {
        "" | "." | ".." => Err(RecipeError::BadData(format!("invalid node name {name:?}"))),
        _ if name.contains('/') => Err(RecipeError::BadData(format!("invalid node name {name:?}"))),
        _ => Ok(name),
    }
}
