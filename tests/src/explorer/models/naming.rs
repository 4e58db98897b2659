//! Recipe explorer model for `naming::Resolver` (see [`Model`] for how a model is run).
//!
//! In each process, one actor announces endpoints and sets fixed ones while the other watches a name. An announced
//! endpoint is an ephemeral child of the name's znode. The fixed ones are a comma-separated list in its data.
//!
//! Invariants: a name resolves to its live announced endpoints plus its fixed ones, every watcher converges on
//! that set, and no announcement is left behind.
//!
//! An *actor* is a task of a simulated client process. A run injects faults, then is *healthy* (every actor must
//! record a success), then *finishing* (actors exit). `maybe_cancel` may drop an operation, and then yields `None`.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_recipes::RecipeError;
use zk_recipes::naming::{Endpoint, Resolver};

use super::support::{await_convergence, is_connection_or_session_loss};
use super::{Actor, ActorFuture, Env, Model, Plan};

const BASE: &str = "/dns";
/// The index, within its process, of the actor that watches.
const WATCHER: usize = 1;
const NAMES: [&str; 2] = ["orders.shop", "bills.shop"];

pub(super) struct NamingModel;

/// The announced and fixed endpoints that the servers store for a name, or `None` while no server is available.
fn stored_endpoints(env: &Env, name: &str) -> Option<BTreeSet<String>> {
    let path = format!("{BASE}/{name}");
    let mut found: BTreeSet<String> =
        env.children(&path)?.iter().filter_map(|path| Some(path.rsplit('/').next()?.to_owned())).collect();
    let fixed = String::from_utf8(env.data(&path).unwrap_or_default()).ok()?;
    found.extend(fixed.split(',').filter(|text| !text.is_empty()).map(str::to_owned));
    Some(found)
}

fn to_strings(endpoints: &[Endpoint]) -> BTreeSet<String> {
    endpoints.iter().map(Endpoint::to_string).collect()
}

impl NamingModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        NamingModel
    }

    /// Announces an endpoint for a while, and unregisters or drops it.
    async fn announce(&self, actor: &Actor) {
        let (resolver, name) = (Resolver::new(actor.client(), BASE), actor.pick(&NAMES));
        // Use either this process's own endpoint or one that other actors also announce.
        let is_shared = actor.chance(0.2);
        let host = if is_shared { "10.1.0.1".to_owned() } else { format!("10.0.0.{}", actor.process.id) };
        let endpoint = Endpoint::new(host, 80).weight(actor.random_below(3) as u16);
        actor.set_status(format!("announcing {endpoint} as {name}"));
        let announcement = match actor.maybe_cancel(resolver.announce(name, &endpoint)).await {
            None => return,
            Some(Ok(announcement)) => announcement,
            Some(Err(RecipeError::Taken { .. })) if is_shared => return,
            Some(Err(error)) => return actor.violation(format!("announce failed: {error}")),
        };
        actor.record_success();
        actor.random_sleep(5000).await;
        if actor.is_healthy() {
            await_convergence(actor, "an announced endpoint is missing", || {
                let stored = stored_endpoints(&actor.env, name)?;
                (!stored.contains(&endpoint.to_string())).then(|| format!("{endpoint} in {stored:?}"))
            })
            .await;
        }
        if actor.chance(0.5) {
            actor.set_status("unregistering");
            // A connection that the last fault blocked stays blocked until its session times out.
            let has_recovered = actor.env.has_been_healthy_for(actor.env.plan.session_timeout_ms * 1000);
            match actor.maybe_cancel(announcement.unregister()).await {
                // While disconnected, `unregister` waits no longer than the session can live.
                Some(Err(RecipeError::Timeout(_))) if !has_recovered => {}
                Some(Err(error)) => actor.violation(format!("unregister failed: {error}")),
                Some(Ok(())) | None => {}
            }
        }
    }

    /// Replaces the fixed endpoints of a random name.
    async fn set_fixed(&self, actor: &Actor) {
        let list: Vec<Endpoint> = (0..actor.random_below(3))
            .map(|_| Endpoint::new("10.2.0.1", 1 + actor.random_below(9) as u16))
            .collect();
        actor.set_status("setting fixed endpoints");
        let resolver = Resolver::new(actor.client(), BASE);
        match actor.maybe_cancel(resolver.set_fixed(actor.pick(&NAMES), &list)).await {
            None => {}
            Some(Ok(())) => actor.record_success(),
            Some(Err(error)) if is_connection_or_session_loss(&error) => {}
            Some(Err(error)) => actor.violation(format!("set_fixed failed: {error}")),
        }
    }

    /// Watches one name and the zone (all names) for a while, and checks that both converge.
    async fn watch(&self, actor: &Actor) {
        let (resolver, name) = (Resolver::new(actor.client(), BASE), actor.pick(&NAMES));
        actor.set_status("starting a watcher");
        let start = async { Ok::<_, RecipeError>((resolver.watch(name).await?, resolver.zone().await?)) };
        let (mut resolution, zone) = match actor.maybe_cancel(start).await {
            None => return,
            Some(Ok(both)) => both,
            Some(Err(error)) => return actor.violation(format!("watch failed: {error}")),
        };
        let lifetime_ms = if actor.is_healthy() { 60_000 } else { 500 + actor.random_below(15_000) };
        let until = actor.env.now_us() + lifetime_ms * 1000;
        actor.set_status(format!("watching {name}"));
        while actor.env.now_us() < until && !actor.is_finishing() {
            if let Ok(Err(error)) = timeout(actor.random_duration(1000), resolution.changed()).await {
                return actor.violation(format!("changed failed: {error}"));
            }
            if actor.chance(0.1)
                && let Some(Err(error)) = actor.maybe_cancel(resolver.resolve(name)).await
                && !is_connection_or_session_loss(&error)
            {
                actor.violation(format!("resolve failed: {error}"));
            }
            if actor.is_healthy() {
                await_convergence(actor, "the zone did not converge", || {
                    let stored = stored_endpoints(&actor.env, name)?;
                    let seen = to_strings(&zone.look_up(name).unwrap_or_default());
                    (seen != stored).then(|| format!("{seen:?} instead of {stored:?}"))
                })
                .await;
                // The watch on the single name must report the change too.
                let mut polls_left = 100;
                while stored_endpoints(&actor.env, name)
                    .is_some_and(|stored| to_strings(resolution.current()) != stored)
                {
                    polls_left -= 1;
                    if polls_left == 0 {
                        let (seen, stored) = (resolution.current(), stored_endpoints(&actor.env, name));
                        return actor.violation(format!(
                            "{name} has the endpoints {stored:?}, but the watcher has {seen:?}"
                        ));
                    }
                    drop(timeout(Duration::from_millis(300), resolution.changed()).await);
                }
                actor.record_success();
            }
        }
    }
}

impl Model for NamingModel {
    fn root(&self) -> &str {
        BASE
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            while !actor.is_finishing() {
                actor.random_sleep(1000).await;
                match actor.role {
                    WATCHER => self.watch(&actor).await,
                    _ if actor.chance(0.2) => self.set_fixed(&actor).await,
                    _ => self.announce(&actor).await,
                }
                sleep(Duration::from_millis(1)).await;
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, _: &Env) -> Result<(), String> {
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        for name in NAMES {
            let leftover = env.children(&format!("{BASE}/{name}")).ok_or("no server is available")?;
            if !leftover.is_empty() {
                return Err(format!("leftover endpoints: {}", leftover.join(", ")));
            }
        }
        Ok(())
    }
}
