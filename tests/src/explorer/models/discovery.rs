//! Recipe explorer model for `ServiceDiscovery` (see [`Model`] for how a model is run).
//!
//! In each process, one actor registers, updates and unregisters instances while the other watches the service
//! through a provider.
//!
//! Invariants: a registered instance is listed exactly once and with its latest payload, an unregistered one is
//! not listed, and every provider converges on the instances that the servers store.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_recipes::RecipeError;
use zk_recipes::discovery::balance::{Call, RoundRobin};
use zk_recipes::discovery::{Instance, Registration, ServiceDiscovery, ServiceType};

use super::support::{await_convergence, is_connection_or_session_loss};
use super::{Actor, ActorFuture, Env, Model, Plan};

const SERVICE: &str = "orders";
const DIR: &str = "/services/orders";

#[derive(Default)]
pub(super) struct DiscoveryModel {
    next: Cell<u64>,
    /// Static instances that may never have been unregistered. They outlive their session.
    may_remain: RefCell<BTreeSet<String>>,
}

/// The payload of each instance, by ID.
type Payloads = BTreeMap<String, u64>;

fn services(actor: &Actor) -> ServiceDiscovery {
    ServiceDiscovery::new(actor.client(), "/services").clock(|| 1_700_000_000_000)
}

fn payload(instance: &Instance) -> u64 {
    instance.payload.as_u64().unwrap_or(u64::MAX)
}

/// The ID and payload of every instance on the servers, sorted. `None` while no server is available.
fn stored_instances(env: &Env) -> Option<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for path in env.children(DIR)? {
        let instance = Instance::decode(&env.data(&path)?).ok()?;
        found.push((instance.id.clone(), payload(&instance)));
    }
    found.sort();
    Some(found)
}

impl DiscoveryModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        DiscoveryModel::default()
    }

    fn next_number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    /// Registers an instance, updates it a few times, and unregisters or drops it.
    async fn register(&self, actor: &Actor) {
        let number = self.next_number();
        // Use an ID that this actor reuses, one that other actors compete for, or a new one.
        let (kind, id) = match actor.random_below(5) {
            0 | 1 => (ServiceType::Dynamic, actor.name()),
            2 => (ServiceType::Dynamic, format!("shared-{}", actor.random_below(2))),
            3 => (ServiceType::DynamicSequential, format!("numbered-{}-{number}-", actor.name())),
            _ => (ServiceType::Static, format!("static-{}-{number}", actor.name())),
        };
        let is_shared = id.starts_with("shared");
        let mut instance = Instance::new(SERVICE, &id, "10.0.0.1").port(80);
        (instance.service_type, instance.payload) = (kind, number.into());
        if kind == ServiceType::Static {
            self.may_remain.borrow_mut().insert(format!("{DIR}/{id}"));
        }
        actor.set_status(format!("registering {id} with payload {number}"));
        let registration = match actor.maybe_cancel(services(actor).register(instance)).await {
            None => return,
            Some(Ok(registration)) => registration,
            Some(Err(RecipeError::Taken { .. })) if is_shared => return,
            Some(Err(error)) => return actor.violation(format!("register failed: {error}")),
        };
        actor.record_success();
        for _ in 0..actor.random_below(4) {
            actor.random_sleep(3000).await;
            let number = self.next_number();
            let mut instance = registration.instance();
            instance.payload = number.into();
            actor.set_status(format!("updating {id} to payload {number}"));
            let result = actor.maybe_cancel(registration.update(instance)).await;
            match result {
                None => {}
                Some(Ok(())) if actor.is_healthy() && !is_shared => {
                    self.await_listed(actor, &registration, &id, number).await;
                }
                Some(Ok(())) => {}
                Some(Err(error)) => return actor.violation(format!("update failed: {error}")),
            }
            if is_shared {
                // Another actor may own the shared ID by now, so an update can block for a long time.
                break;
            }
        }
        let path = registration.path().to_owned();
        if kind != ServiceType::Static && actor.chance(0.4) {
            return actor.set_status(format!("dropping {id}"));
        }
        actor.set_status(format!("unregistering {id}"));
        match actor.maybe_cancel(registration.unregister()).await {
            None => {}
            Some(Ok(())) => {
                self.may_remain.borrow_mut().remove(&path);
                let is_unique = kind != ServiceType::Dynamic;
                if is_unique && actor.env.certainly_exists(&path) {
                    actor.violation(format!("unregistered, but {path} still exists"));
                }
            }
            Some(Err(error)) if actor.accepts_timeout(&error) => {}
            Some(Err(error)) if kind == ServiceType::Static && is_connection_or_session_loss(&error) => {}
            Some(Err(error)) => actor.violation(format!("unregister failed: {error}")),
        }
    }

    /// Waits until the servers list the instance with the payload `number`.
    async fn await_listed(&self, actor: &Actor, registration: &Registration, id: &str, number: u64) {
        await_convergence(actor, "a registered instance is not listed", || {
            let found: Payloads = stored_instances(&actor.env)?.into_iter().collect();
            let is_listed = found.get(id) == Some(&number) && registration.is_registered();
            (!is_listed && actor.env.exists(DIR)).then(|| format!("{id} with {number} in {found:?}"))
        })
        .await;
    }

    /// Runs a provider for a while, and checks its picks and its list of instances.
    async fn watch(&self, actor: &Actor) {
        actor.set_status("starting a watcher");
        let services = services(actor);
        let start = services.provider(SERVICE).balancer(RoundRobin::default()).start();
        let provider = match actor.maybe_cancel(start).await {
            None => return,
            Some(Ok(provider)) => provider,
            Some(Err(error)) => return actor.violation(format!("start failed: {error}")),
        };
        let mut cache = provider.cache();
        let lifetime_ms = if actor.is_healthy() { 60_000 } else { 500 + actor.random_below(15_000) };
        let until = actor.env.now_us() + lifetime_ms * 1000;
        actor.set_status("watching");
        while actor.env.now_us() < until && !actor.is_finishing() {
            match timeout(actor.random_duration(1000), cache.changed()).await {
                Ok(Err(error)) => return actor.violation(format!("changed failed: {error}")),
                Ok(Ok(instances)) => actor.trace(|| format!("provider has {instances:?}")),
                Err(_) => {}
            }
            match provider.pick(Call::new("")) {
                Some(picked) if actor.chance(0.2) => picked.failed(),
                None if provider.instances().iter().next().is_some() => {
                    // The run is single-threaded, so the list cannot have changed since `pick`.
                    actor.violation("pick returned nothing although instances are available".into());
                }
                _ => {}
            }
            if actor.chance(0.1)
                && let Some(Err(error)) = actor.maybe_cancel(services.query(SERVICE)).await
                && !is_connection_or_session_loss(&error)
            {
                actor.violation(format!("query failed: {error}"));
            }
            if actor.is_healthy() {
                await_convergence(actor, "watcher did not converge", || {
                    let mut seen: Vec<(String, u64)> = provider
                        .instances()
                        .iter()
                        .map(|instance| (instance.id.clone(), payload(instance)))
                        .collect();
                    seen.sort();
                    let stored = stored_instances(&actor.env)?;
                    (seen != stored).then(|| format!("{seen:?} instead of {stored:?}"))
                })
                .await;
                actor.record_success();
            }
        }
        if actor.chance(0.5) {
            provider.close().await;
        }
    }
}

impl Model for DiscoveryModel {
    fn root(&self) -> &str {
        DIR
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            while !actor.is_finishing() {
                actor.random_sleep(1000).await;
                if actor.role == 0 {
                    // Registration waits indefinitely for an ID that another actor owns, so interrupt it at the
                    // end of the run.
                    tokio::select! {
                        biased;
                        () = self.register(&actor) => {}
                        () = actor.until_finishing() => {}
                    }
                    sleep(Duration::from_millis(1)).await;
                } else {
                    self.watch(&actor).await;
                }
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        let Some(found) = stored_instances(env) else { return Ok(()) };
        // Only a sequential instance could appear twice, and its ID is unique to one registration.
        match found.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(format!("instance {} is registered twice", pair[0].0)),
            None => Ok(()),
        }
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        let mut leftover = env.children(DIR).ok_or("no server is available")?;
        leftover.retain(|path| !self.may_remain.borrow().contains(path));
        if leftover.is_empty() { Ok(()) } else { Err(format!("leftover instances: {}", leftover.join(", "))) }
    }
}
