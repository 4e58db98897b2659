//! Service discovery in Spring Cloud's layout, for `tests/interop/spring-cloud`.

use serde_json::{Value, json};
use zk_recipes::discovery::balance::{Call, RoundRobin};
use zk_recipes::discovery::{Instance, Registration, ServiceDiscovery, ServiceProvider};

use crate::{Args, BoxError, CallFuture, Context, Handle, unknown_method};

pub async fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    let discovery = ServiceDiscovery::new(&context.client, "/services");
    Ok(Some(match kind {
        // NAME PORT [STATUS]
        "spring-provider" => {
            let mut instance = Instance::new(args.text(0)?, args.text(1)?, "127.0.0.1").port(args.number(1)?);
            if let Ok(status) = args.text(2) {
                instance = instance.spring_cloud([("instance_status", status), ("zone", "rust")]);
            }
            Box::new(Some(discovery.register(instance).await?))
        }
        "spring-consumer" => {
            Box::new(discovery.provider(args.text(0)?).balancer(RoundRobin::default()).start().await?)
        }
        _ => return Ok(None),
    }))
}

impl Handle for Option<Registration> {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "status" => {
                    let registration = self.as_ref().ok_or("not registered")?;
                    let metadata = [("instance_status", args.text(0)?)];
                    registration.update(registration.instance().spring_cloud(metadata)).await?;
                }
                "stop" => self.take().ok_or("not registered")?.unregister().await?,
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}

impl Handle for ServiceProvider {
    fn call<'a>(&'a mut self, method: &'a str, _: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "pick" => Ok(json!(self.pick(Call::new("")).map(|picked| {
                    json!({"host": picked.address, "port": picked.port, "uri": picked.uri(), "zone": picked.metadata("zone")})
                }))),
                _ => Err(unknown_method(method)),
            }
        })
    }
}
