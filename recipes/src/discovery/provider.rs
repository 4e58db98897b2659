//! Instance selection with load balancing and failure tracking.

use std::collections::HashMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::balance::{Call, Candidates, InFlight, Load, LoadBalance, Random, Selection, Subset, Tried};
use super::clock::Clock;
use super::service_cache::{Instances, TrackedInstance};
use super::{Instance, ServiceCache, ServiceDiscovery};
use crate::error::Result;

/// Chooses an instance for each call and skips failing ones. Created by [`ServiceDiscovery::provider`].
#[derive(Debug)]
pub struct ServiceProvider {
    cache: ServiceCache,
    options: Options,
    down: Arc<Mutex<RecentFailures>>,
}

/// Options of a [`ServiceProvider`].
#[derive(Debug)]
#[must_use = "call start"]
pub struct ProviderBuilder {
    services: ServiceDiscovery,
    name: String,
    options: Options,
}

type Weight = dyn Fn(&Instance, &Call<'_>) -> u32 + Send + Sync;

pub(crate) type Eligible<'a> = dyn Fn(&str, &Instance) -> bool + 'a;

struct Options {
    balancer: Box<dyn LoadBalance>,
    weight: Option<Box<Weight>>,
    errors: u32,
    within: Duration,
    clock: Clock,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("errors", &self.errors)
            .field("within", &self.within)
            .finish_non_exhaustive()
    }
}

impl ServiceDiscovery {
    /// Chooses instances of a service for calls.
    pub fn provider(&self, name: &str) -> ProviderBuilder {
        let options = Options {
            balancer: Box::new(Random::default()),
            weight: None,
            errors: 2,
            within: Duration::from_secs(30),
            clock: self.clock.clone(),
        };
        ProviderBuilder { services: self.clone(), name: name.to_owned(), options }
    }
}

impl ProviderBuilder {
    /// Sets the load balancer; [`Random`] by default.
    pub fn balancer(mut self, balancer: impl LoadBalance + 'static) -> Self {
        self.options.balancer = Box::new(balancer);
        self
    }

    /// Computes the weight of an instance, for example from its payload. Weights are equal by default.
    pub fn weight(mut self, weight: impl Fn(&Instance, &Call<'_>) -> u32 + Send + Sync + 'static) -> Self {
        self.options.weight = Some(Box::new(weight));
        self
    }

    /// Skips an instance once it has failed `errors` times, until `within` after the first failure. If all instances
    /// are down, all are used. The default is Curator's: 2 failures within 30 s.
    pub fn down_after(mut self, errors: u32, within: Duration) -> Self {
        (self.options.errors, self.options.within) = (errors.max(1), within);
        self
    }

    /// Starts watching, and returns after the first read. Cancel safe.
    pub async fn start(self) -> Result<ServiceProvider> {
        let cache = self.services.cache(&self.name).await?;
        Ok(ServiceProvider { cache, options: self.options, down: Arc::default() })
    }
}

impl ServiceProvider {
    /// Chooses an instance without blocking. Returns `None` if none is [in service](Instance::is_in_service).
    /// For a call that may be retried, use [`pick_untried`](Self::pick_untried).
    pub fn pick(&self, call: Call<'_>) -> Option<Picked> {
        self.pick_where(call, None)
    }

    /// Like [`pick`](Self::pick), but chooses an instance that is not in `tried`, and adds it. Returns `None` once
    /// all have been tried.
    pub fn pick_untried(&self, call: Call<'_>, tried: &mut Tried) -> Option<Picked> {
        let is_untried = |key: &str, _: &Instance| !tried.contains(key);
        let picked = self.pick_where(call, (!tried.is_empty()).then_some(&is_untried))?;
        tried.insert(&picked.tracked.key);
        Some(picked)
    }

    /// Chooses among the instances that are `eligible`, which also receives the node name.
    pub(crate) fn pick_where(&self, mut call: Call<'_>, eligible: Option<&Eligible<'_>>) -> Option<Picked> {
        if call.now_ms == 0 {
            call.now_ms = self.options.clock.now_ms();
        }
        let instances = self.cache.instances();
        let weighted = Weighted { of: &instances, weight: self.options.weight.as_deref() };
        let selection = {
            let mut down = self.down.lock();
            down.forget_before(Instant::now(), self.options.within);
            let known = down.selection.clone().filter(|known| known.list == instances.id());
            match (eligible, known) {
                (Some(eligible), _) => self.select(&instances, &down, eligible),
                (None, Some(known)) => known,
                (None, None) => {
                    let selection = self.select(&instances, &down, &|_, _| true);
                    down.selection.insert(selection).clone()
                }
            }
        };
        let from = Subset::from_selection(&weighted, &selection);
        let at = from.original_index(self.options.balancer.choose(&from, &call)?)?;
        let down = self.down.clone();
        instances.tracked(at).map(|tracked| Picked { tracked: tracked.clone(), down })
    }

    /// The eligible instances that are up, or else all eligible ones.
    fn select(
        &self,
        instances: &Instances,
        down: &RecentFailures,
        eligible: &Eligible<'_>,
    ) -> Arc<Selection> {
        let enabled = |at: usize| {
            instances
                .tracked(at)
                .is_some_and(|it| it.instance.is_in_service() && eligible(&it.key, &it.instance))
        };
        let up = Subset::new(instances, |at| {
            enabled(at) && !down.is_down(instances.address(at), self.options.errors)
        });
        Arc::new(if up.is_empty() { Subset::new(instances, enabled) } else { up }.into_selection())
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn set_balancer(&mut self, balancer: Box<dyn LoadBalance>) {
        self.options.balancer = balancer;
    }

    /// The current instances.
    pub fn instances(&self) -> Arc<Instances> {
        self.cache.instances()
    }

    /// The underlying cache.
    pub fn cache(&self) -> ServiceCache {
        self.cache.clone()
    }

    /// Stops the cache and waits for it. The cache stops even if the future is dropped.
    pub async fn close(self) {
        self.cache.close().await;
    }
}

/// An instance that was chosen for a call.
#[derive(Debug, Clone)]
pub struct Picked {
    tracked: Arc<TrackedInstance>,
    down: Arc<Mutex<RecentFailures>>,
}

impl Picked {
    /// Records the start of the call; see [`Load::begin`].
    pub fn begin(&self) -> InFlight {
        self.tracked.load.begin()
    }

    /// Records a failure that the instance appears to have caused.
    pub fn failed(&self) {
        self.down.lock().note(&self.tracked.key, Instant::now());
    }
}

impl Deref for Picked {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.tracked.instance
    }
}

/// Recent failures per instance: their number and the time of the first.
#[derive(Debug, Default)]
struct RecentFailures {
    counts: HashMap<String, (u32, Instant)>,
    /// The instances that a call without restrictions chooses from, unless the counts have changed since.
    selection: Option<Arc<Selection>>,
}

impl RecentFailures {
    fn note(&mut self, key: &str, now: Instant) {
        let (errors, _) = self.counts.entry(key.to_owned()).or_insert((0, now));
        *errors = errors.saturating_add(1);
        self.selection = None;
    }

    fn forget_before(&mut self, now: Instant, within: Duration) {
        let before = self.counts.len();
        self.counts.retain(|_, (_, since)| now.saturating_duration_since(*since) < within);
        self.selection.take_if(|_| self.counts.len() < before);
    }

    fn is_down(&self, key: &str, errors_max: u32) -> bool {
        self.counts.get(key).is_some_and(|(errors, _)| *errors >= errors_max)
    }
}

/// Instances with the application's weights.
struct Weighted<'a> {
    of: &'a Instances,
    weight: Option<&'a Weight>,
}

impl Candidates for Weighted<'_> {
    fn id(&self) -> u64 {
        self.of.id()
    }

    fn len(&self) -> usize {
        self.of.len()
    }

    fn address(&self, at: usize) -> &str {
        self.of.address(at)
    }

    fn weight(&self, at: usize, call: &Call<'_>) -> u32 {
        match (self.weight, self.of.tracked(at)) {
            (Some(weight), Some(tracked)) => weight(&tracked.instance, call),
            _ => self.of.weight(at, call),
        }
    }

    fn has_equal_weights(&self) -> bool {
        self.weight.is_none()
    }

    fn load(&self, at: usize) -> &Load {
        self.of.load(at)
    }
}
