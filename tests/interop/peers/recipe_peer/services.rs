//! Service discovery in Curator's layout.

use std::collections::HashMap;

use serde_json::{Map, Value, json};
use tokio::time::timeout;
use zk_recipes::discovery::balance::Call;
use zk_recipes::discovery::{Instance, Registration, ServiceCache, ServiceDiscovery, ServiceType, UriSpec};

use crate::{Args, BoxError, CallFuture, Context, Handle, unknown_method};

pub fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    Ok(match kind {
        "discovery" => Some(Box::new(Discovery {
            discovery: ServiceDiscovery::new(&context.client, args.text(0)?),
            registered: HashMap::new(),
            caches: HashMap::new(),
        })),
        _ => None,
    })
}

struct Discovery {
    discovery: ServiceDiscovery,
    registered: HashMap<(String, String), Registration>,
    caches: HashMap<String, ServiceCache>,
}

impl Discovery {
    async fn cache(&mut self, name: &str) -> Result<&mut ServiceCache, BoxError> {
        if !self.caches.contains_key(name) {
            self.caches.insert(name.to_owned(), self.discovery.cache(name).await?);
        }
        self.caches.get_mut(name).ok_or_else(|| "no cache".into())
    }
}

/// Parses NAME ID ADDRESS PORT PAYLOAD TYPE. The payload is text, or key=value for a map.
fn instance(args: &Args) -> Result<Instance, BoxError> {
    let kind = match args.text(5)? {
        "STATIC" => ServiceType::Static,
        _ => ServiceType::Dynamic,
    };
    let instance = Instance::new(args.text(0)?, args.text(1)?, args.text(2)?).port(args.number(3)?);
    let instance = match args.text(4)?.split_once('=') {
        Some((key, value)) => instance.payload(&json!({ key: value }), Some("java.util.LinkedHashMap"))?,
        None => instance.payload(&args.text(4)?, None)?,
    };
    let spec = UriSpec::parse("{scheme}://{address}:{port}/{name}")?;
    Ok(instance.service_type(kind).uri_spec(spec))
}

/// Formats instances as the Curator peer does.
fn to_json<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Value {
    let mut all = Map::new();
    for instance in instances {
        let mut payload = instance.payload.clone();
        if let Value::Object(fields) = &mut payload {
            fields.remove("@class");
        }
        all.insert(
            instance.id.clone(),
            json!({
                "address": instance.address,
                "port": instance.port,
                "payload": payload,
                "type": instance.service_type.name(),
                "uri": instance.uri(),
            }),
        );
    }
    all.into()
}

impl Handle for Discovery {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "register" => {
                    let key = (args.text(0)?.to_owned(), args.text(1)?.to_owned());
                    self.registered.insert(key, self.discovery.register(instance(args)?).await?);
                }
                "update" => {
                    let key = (args.text(0)?.to_owned(), args.text(1)?.to_owned());
                    self.registered.get(&key).ok_or("not registered")?.update(instance(args)?).await?;
                }
                "unregister" => {
                    let key = (args.text(0)?.to_owned(), args.text(1)?.to_owned());
                    self.registered.remove(&key).ok_or("not registered")?.unregister().await?;
                }
                "names" => {
                    let mut names = self.discovery.names().await?;
                    names.sort();
                    return Ok(names.into());
                }
                "list" => return Ok(to_json(&self.discovery.query(args.text(0)?).await?)),
                "watched" => return Ok(to_json(self.cache(args.text(0)?).await?.instances().iter())),
                "until" => {
                    let mut expected: Vec<_> = args.text(1)?.split(',').collect();
                    expected.sort_unstable();
                    let cache = self.cache(args.text(0)?).await?;
                    let seen = async {
                        loop {
                            let instances = cache.instances();
                            let mut ids: Vec<_> = instances.iter().map(|one| one.id.as_str()).collect();
                            ids.sort_unstable();
                            if ids == expected {
                                return Ok::<_, BoxError>(());
                            }
                            cache.changed().await?;
                        }
                    };
                    return Ok(match timeout(args.duration(2)?, seen).await {
                        Ok(seen) => seen.map(|()| true)?.into(),
                        Err(_) => false.into(),
                    });
                }
                "pick" => {
                    let provider = self.discovery.provider(args.text(0)?).start().await?;
                    let picked = provider.pick(Call::new("")).map(|picked| picked.id.clone());
                    provider.close().await;
                    return Ok(picked.into());
                }
                "close" => {
                    for (_, registration) in self.registered.drain() {
                        registration.unregister().await?;
                    }
                }
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}
