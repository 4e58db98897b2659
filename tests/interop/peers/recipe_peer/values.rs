//! Shared values, atomic numbers and counters.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use zk_recipes::{AtomicInteger, AtomicLong, CachedAtomicLong, Counter, Raw, SharedCount, SharedValue};

use crate::{Args, BoxError, CallFuture, Context, Handle, hex, unknown_method};

pub async fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    let zk = &context.client;
    let path = args.text(0)?;
    Ok(Some(Box::new(match kind {
        "shared-count" => Shared::Count(SharedCount::open(zk, path, args.number(1)?).await?),
        "shared-value" => Shared::Value(SharedValue::open(zk, path, &args.bytes(1)?, Raw).await?),
        "atomic-long" => Shared::Long(AtomicLong::new(zk, path)),
        "atomic-integer" => Shared::Integer(AtomicInteger::new(zk, path)),
        "cached-long" => Shared::Cached(CachedAtomicLong::new(zk, path, args.number(1)?)),
        "counter" => match (args.text(1)?, args.text(2)) {
            (_, Ok(_curator)) => Shared::Integer(AtomicInteger::new(zk, path)),
            (fraction, _) if fraction.contains('.') => {
                Shared::Fractions(Counter::new(zk, path, fraction.parse()?))
            }
            (number, _) => Shared::Counter(Counter::new(zk, path, number.parse()?)),
        },
        _ => return Ok(None),
    })))
}

enum Shared {
    Count(SharedCount),
    Value(SharedValue<Bytes>),
    Long(AtomicLong),
    Integer(AtomicInteger),
    Cached(CachedAtomicLong),
    Counter(Counter<i64>),
    Fractions(Counter<f64>),
}

impl Shared {
    async fn get(&self) -> Result<Value, BoxError> {
        Ok(match self {
            Shared::Count(count) => count.get()?.into(),
            Shared::Value(value) => hex(&value.current()?.value).into(),
            Shared::Long(number) => number.get().await?.into(),
            Shared::Integer(number) => number.get().await?.into(),
            Shared::Counter(counter) => counter.get().await?.into(),
            Shared::Fractions(counter) => counter.get().await?.into(),
            Shared::Cached(_) => return Err(unknown_method("get")),
        })
    }

    async fn set(&self, args: &Args) -> Result<(), BoxError> {
        match self {
            Shared::Count(count) => drop(count.as_value().set(args.number(0)?).await?),
            Shared::Value(value) => drop(value.set(args.bytes(0)?).await?),
            Shared::Long(number) => number.set(args.number(0)?).await?,
            Shared::Integer(number) => number.set(args.number(0)?).await?,
            _ => return Err(unknown_method("set")),
        }
        Ok(())
    }

    async fn add(&self, args: &Args) -> Result<Value, BoxError> {
        let mut sum = Value::Null;
        for _ in 0..args.number::<u32>(1).unwrap_or(1) {
            sum = match self {
                Shared::Count(count) => count.add(args.number(0)?).await?.into(),
                Shared::Long(number) => number.add(args.number(0)?).await?.after.into(),
                Shared::Integer(number) => number.add(args.number(0)?).await?.after.into(),
                Shared::Counter(counter) => counter.add(args.number(0)?).await?.after.into(),
                Shared::Fractions(counter) => counter.add(args.number(0)?).await?.after.into(),
                Shared::Value(_) | Shared::Cached(_) => return Err(unknown_method("add")),
            };
        }
        Ok(sum)
    }

    async fn until(&self, value: &str) -> Result<(), BoxError> {
        while self.get().await?.to_string().trim_matches('"') != value {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}

impl Handle for Shared {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match (method, &*self) {
                ("get", _) => self.get().await,
                ("set", _) => self.set(args).await.map(|()| Value::Null),
                ("add", _) => self.add(args).await,
                ("next", Shared::Cached(number)) => Ok(number.next().await?.into()),
                ("until", _) => {
                    let seen = timeout(args.duration(1)?, self.until(args.text(0)?)).await;
                    Ok(seen.ok().transpose()?.is_some().into())
                }
                ("close", _) => Ok(Value::Null),
                _ => Err(unknown_method(method)),
            }
        })
    }
}
