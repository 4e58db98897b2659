//! `dubbo::Registry`: a provider that lives is listed, one that is gone is not; consumers see what is there, with what the
//! overrides change; and no application is lost from a mapping. Exports that share an instance are both described by it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_recipes::discovery::Instance;
use zk_recipes::discovery::balance::{Call, Candidates, Random};
use zk_recipes::dubbo::{Directory, Registry, Url};
use zk_server::tree::Tree;

use super::agree::{agree, is_loss};
use super::{Act, Actor, Model, Plan, Stage, below};

const SERVICE: &str = "com.foo.BarService";
const PROVIDERS: &str = "/dubbo/com.foo.BarService/providers";
const CONFIGURATORS: &str = "/dubbo/com.foo.BarService/configurators";
const MAPPING: &str = "/dubbo/mapping/com.foo.BarService";
const INSTANCES: &str = "/dubbo/shop";

#[derive(Default)]
pub(super) struct DubboModel {
    next: Cell<u64>,
    /// Whether consumers go on with the last providers.
    keep_last: bool,
    seed: u64,
    /// Overrides of those who may have gone without taking them back.
    may_stay: RefCell<BTreeSet<String>>,
    /// Applications that are certainly in the mapping.
    mapped: RefCell<BTreeSet<String>>,
}

/// The URLs in a directory; `None` while nobody serves.
fn urls(stage: &Stage, dir: &str) -> Option<Vec<Url>> {
    let mut names = stage.children(dir)?;
    names.sort();
    names.iter().map(|path| Url::parse_node_name(path.rsplit('/').next()?).ok()).collect()
}

/// The services in the metadata that the instance on `host` refers to.
fn described_services(stage: &Stage, host: &str) -> Option<Vec<String>> {
    let instance = Instance::decode(&stage.data(&format!("{INSTANCES}/{host}:1"))?).ok()?;
    let path = format!("/dubbo/metadata/shop/{}", instance.metadata("dubbo.metadata.revision")?);
    let metadata: serde_json::Value = serde_json::from_slice(&stage.data(&path)?).ok()?;
    Some(metadata["services"].as_object()?.keys().cloned().collect())
}

impl DubboModel {
    pub fn preset(_sequence_end: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(plan: &Plan) -> Self {
        DubboModel { keep_last: plan.seed.is_multiple_of(2), seed: plan.seed, ..DubboModel::default() }
    }

    fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    fn registry(&self, actor: &Actor) -> Registry {
        Registry::new(actor.client()).keep_last_when_empty(self.keep_last).clock(|| 1_700_000_000_000)
    }

    async fn provide(&self, actor: &Actor) {
        let host = format!("10.0.0.{}", actor.process.id);
        let mut url = Url::new("dubbo", host).with_port(20880).with_path(SERVICE).with("side", "provider");
        // The same again, or another one each time.
        if actor.chance(0.5) {
            url = url.with("timestamp", self.number());
        }
        actor.doing(format!("provides {}", url.to_full_string()));
        let registration = match actor.fate().befall(self.registry(actor).register(&url)).await {
            None => return,
            Some(Ok(registration)) => registration,
            Some(Err(error)) => return actor.violation(format!("register fails: {error}")),
        };
        actor.succeeded();
        actor.pause(5000).await;
        if actor.is_healthy() {
            let path = registration.path().to_owned();
            agree(actor, "provides, but is not listed", || {
                let is_listed = actor.stage.exists(&path) && registration.is_registered();
                (!is_listed).then(|| path.clone())
            })
            .await;
        }
        if actor.chance(0.5) {
            actor.doing("withdraws");
            if let Some(Err(error)) = actor.fate().befall(registration.unregister()).await {
                actor.violation(format!("unregister fails: {error}"));
            }
        }
    }

    /// Two concurrent exports on one port, either of which may be cancelled.
    async fn export(&self, actor: &Actor) {
        // Exports meet in a table of the whole process, which also runs other seeds.
        let host = format!("host-{}-{}", self.seed, self.number());
        let registry = self.registry(actor).group("dubbo");
        let services =
            ["shop.Cart", "shop.Stock"].map(|name| [Url::new("tri", &host).with_port(1).with_path(name)]);
        actor.doing(format!("exports on {host}"));
        let export = |index: usize| actor.fate().befall(registry.export("shop", &services[index]));
        let (first, second) = tokio::join!(Box::pin(export(0)), Box::pin(export(1)));
        let mut exports = Vec::new();
        for (result, [url]) in [first, second].into_iter().zip(&services) {
            match result {
                None => {}
                Some(Ok(export)) => exports.push((export, url.path())),
                Some(Err(error)) => return actor.violation(format!("export fails: {error}")),
            }
        }
        while !exports.is_empty() {
            actor.succeeded();
            actor.pause(3000).await;
            if actor.is_healthy() {
                let expected: Vec<_> = exports.iter().map(|(_, name)| format!("{name}:tri")).collect();
                agree(actor, "the exported services", || {
                    let found = described_services(&actor.stage, &host);
                    let is_registered = exports.iter().all(|(export, _)| export.is_registered());
                    (!is_registered || found.as_ref() != Some(&expected))
                        .then(|| format!("{found:?} instead of {expected:?}; registered: {is_registered}"))
                })
                .await;
            }
            let (export, _) = exports.remove(0);
            if let Some(Err(error)) = actor.fate().befall(export.unregister()).await {
                actor.violation(format!("unregister fails: {error}"));
            }
        }
    }

    async fn override_timeout(&self, actor: &Actor) {
        let registry = self.registry(actor);
        let url = Url::new("override", "0.0.0.0").with_path(SERVICE).with("category", "configurators");
        let url = url.with("dynamic", false).with("timeout", format!("{}-{}", actor.name(), self.number()));
        let path = format!("{CONFIGURATORS}/{}", url.node_name());
        self.may_stay.borrow_mut().insert(path.clone());
        actor.doing("overrides");
        match actor.fate().befall(registry.register(&url)).await {
            None => {}
            Some(Ok(_)) => actor.pause(3000).await,
            Some(Err(error)) => return actor.violation(format!("register fails: {error}")),
        }
        actor.doing("takes its override back");
        match actor.fate().befall(registry.unregister(&url)).await {
            Some(Ok(())) => {
                actor.succeeded();
                self.may_stay.borrow_mut().remove(&path);
                if actor.stage.certainly_exists(&path) {
                    actor.violation(format!("taken back, but {path} is there"));
                }
            }
            Some(Err(error)) if !is_loss(&error) => actor.violation(format!("unregister fails: {error}")),
            _ => {}
        }
    }

    async fn map(&self, actor: &Actor) {
        let application = format!("app-{}", self.number());
        actor.doing(format!("maps {application}"));
        match actor.fate().befall(self.registry(actor).map(SERVICE, &application)).await {
            None => {}
            Some(Ok(())) => {
                actor.succeeded();
                self.mapped.borrow_mut().insert(application);
            }
            Some(Err(error)) => actor.violation(format!("map fails: {error}")),
        }
    }

    async fn consume(&self, actor: &Actor) {
        let registry = self.registry(actor);
        let consumer = Url::new("consumer", "10.0.1.1").with_path(SERVICE);
        actor.doing("subscribes");
        let subscribe = async {
            let directory = registry.subscribe(&consumer).await?;
            Ok::<_, zk_recipes::RecipeError>((directory, registry.services().await?))
        };
        let (mut directory, mut services) = match actor.fate().befall(subscribe).await {
            None => return,
            Some(Ok(both)) => both,
            Some(Err(error)) => return actor.violation(format!("subscribe fails: {error}")),
        };
        let balancer = Random::default();
        let life = if actor.is_healthy() { 60_000 } else { 500 + actor.below(15_000) };
        let until = actor.stage.now_us() + life * 1000;
        actor.doing("follows");
        while actor.stage.now_us() < until && !actor.is_finishing() {
            let change = async {
                tokio::select! {
                    changed = directory.changed() => changed.map(drop),
                    changed = services.changed() => changed.map(drop),
                }
            };
            if let Ok(Err(error)) = timeout(actor.some_time(1000), change).await {
                return actor.violation(format!("changed fails: {error}"));
            }
            let is_picked = directory.pick(&balancer, Call::new("sayHello")).is_some();
            if !is_picked && !directory.providers().is_empty() {
                actor.violation("nobody is picked of those who are there".into());
            }
            if actor.chance(0.1)
                && let Some(Err(error)) = actor.fate().befall(registry.look_up(&consumer)).await
                && !is_loss(&error)
            {
                actor.violation(format!("look_up fails: {error}"));
            }
            if actor.is_healthy() {
                agree(actor, "a consumer", || Self::difference(&actor.stage, &directory)).await;
                agree(actor, "the services", || {
                    let is_right = services.names().iter().any(|name| name == SERVICE);
                    (!is_right && actor.stage.exists(PROVIDERS)).then(|| format!("{:?}", services.names()))
                })
                .await;
                actor.succeeded();
            }
        }
    }

    /// What a consumer sees and is not so.
    fn difference(stage: &Stage, directory: &Directory) -> Option<String> {
        let (there, overrides) = (urls(stage, PROVIDERS)?, urls(stage, CONFIGURATORS)?);
        if directory.urls("providers") != there || directory.urls("configurators") != overrides {
            return Some(format!(
                "{:?} and {:?} instead of {there:?} and {overrides:?}",
                directory.urls("providers"),
                directory.urls("configurators")
            ));
        }
        // All are for all hosts: the last one counts.
        let timeout = overrides.last().and_then(|url| url.get("timeout"));
        let providers = directory.providers();
        let wrong = providers.iter().find(|provider| provider.url().get("timeout") != timeout);
        match wrong {
            Some(provider) => Some(format!("{:?} in spite of {timeout:?}", provider.url())),
            None if providers.len() != there.len() => Some(format!("{providers:?} of {there:?}")),
            None => None,
        }
    }
}

impl Model for DubboModel {
    fn root(&self) -> &str {
        "/dubbo"
    }

    fn act(self: Rc<Self>, actor: Actor) -> Act {
        Box::pin(async move {
            while !actor.is_finishing() {
                actor.pause(1000).await;
                match actor.role {
                    1 => self.consume(&actor).await,
                    _ => match actor.below(5) {
                        0 => self.override_timeout(&actor).await,
                        1 => self.map(&actor).await,
                        2 | 3 if !self.seed.is_multiple_of(3) => Box::pin(self.export(&actor)).await,
                        _ => self.provide(&actor).await,
                    },
                }
                sleep(Duration::from_millis(1)).await;
            }
            actor.doing("has ended");
        })
    }

    fn targets(&self, tree: &Tree) -> Vec<String> {
        let mut nodes = below(tree, "/dubbo");
        nodes.retain(|path| !path.starts_with("/dubbo/mapping"));
        nodes
    }

    fn check(&self, _: &Stage) -> Result<(), String> {
        Ok(())
    }

    fn settled(&self, stage: &Stage) -> Result<(), String> {
        let mut left = stage.children(PROVIDERS).ok_or("nobody serves")?;
        left.extend(stage.children(CONFIGURATORS).ok_or("nobody serves")?);
        left.extend(stage.children(INSTANCES).ok_or("nobody serves")?);
        left.retain(|path| !self.may_stay.borrow().contains(path));
        if left.is_empty() { Ok(()) } else { Err(format!("URLs remain: {}", left.join(", "))) }
    }

    fn last_check(&self, stage: &Stage) -> Result<(), String> {
        let list = String::from_utf8_lossy(&stage.data(MAPPING).unwrap_or_default()).into_owned();
        let there: Vec<&str> = list.split(',').collect();
        let distinct: BTreeSet<&str> = there.iter().copied().collect();
        let mapped = self.mapped.borrow();
        match mapped.iter().find(|application| !distinct.contains(application.as_str())) {
            Some(lost) => Err(format!("{lost} is lost from {list}")),
            None if distinct.len() < there.len() => Err(format!("twice in {list}")),
            None => Ok(()),
        }
    }
}
