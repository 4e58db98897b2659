//! Our recipes, told line by line what to do: the counterpart of Curator's and kazoo's in `tests/interop/recipes`,
//! whose README has the protocol.
//!
//! Usage: `recipe_peer curator|kazoo HOST:PORT SESSION_TIMEOUT_MS`

mod barriers;
mod dubbo;
mod holding;
mod nodes;
mod partitions;
mod queues;
mod services;
mod spring;
mod triple;
mod values;

use std::collections::HashMap;
use std::error::Error;
use std::future::Future;
use std::io::Write;
use std::pin::Pin;
use std::str::FromStr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::mpsc;
use zk_client::Client;

type Failure = Box<dyn Error + Send + Sync>;
type Answer<'a> = Pin<Box<dyn Future<Output = Result<Value, Failure>> + Send + 'a>>;

/// Something that was made with `new`. Its methods are called one at a time.
trait Thing: Send {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> Answer<'a>;
}

/// Whose nodes ours stand beside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Library {
    Curator,
    Kazoo,
}

/// What things are made with.
#[derive(Clone)]
struct World {
    client: Client,
    library: Library,
}

/// The words behind a method or a kind.
struct Args(Vec<String>);

impl Args {
    fn text(&self, at: usize) -> Result<&str, Failure> {
        self.0.get(at).map(String::as_str).ok_or_else(|| format!("argument {at} is missing").into())
    }

    fn number<T: FromStr<Err: Error + Send + Sync + 'static>>(&self, at: usize) -> Result<T, Failure> {
        Ok(self.text(at)?.parse()?)
    }

    /// In hexadecimal digits.
    fn bytes(&self, at: usize) -> Result<Bytes, Failure> {
        let digits = self.text(at)?;
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2).unwrap_or("no digits"), 16);
        Ok((0..digits.len()).step_by(2).map(byte).collect::<Result<Vec<u8>, _>>()?.into())
    }

    /// In milliseconds.
    fn within(&self, at: usize) -> Result<Duration, Failure> {
        Ok(Duration::from_millis(self.number(at)?))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unknown(method: &str) -> Failure {
    format!("no method {method}").into()
}

impl World {
    async fn make(&self, kind: &str, args: &Args) -> Result<Box<dyn Thing>, Failure> {
        let mut thing = holding::make(self, kind, args)?;
        if thing.is_none() {
            thing = barriers::make(self, kind, args)?;
        }
        if thing.is_none() {
            thing = queues::make(self, kind, args)?;
        }
        if thing.is_none() {
            thing = nodes::make(self, kind, args)?;
        }
        if thing.is_none() {
            thing = services::make(self, kind, args)?;
        }
        if thing.is_none() {
            thing = partitions::make(self, kind, args).await?;
        }
        if thing.is_none() {
            thing = values::make(self, kind, args).await?;
        }
        if thing.is_none() {
            thing = dubbo::make(self, kind, args).await?;
        }
        if thing.is_none() {
            thing = spring::make(self, kind, args).await?;
        }
        thing.ok_or_else(|| format!("ours has no {kind}").into())
    }

    /// One handle: what it is told, one after the other.
    async fn serve(self, mut told: mpsc::UnboundedReceiver<(String, String, Args)>) {
        let mut thing = None;
        while let Some((tag, method, args)) = told.recv().await {
            let begin = Instant::now();
            let result = match (&mut thing, method.as_str()) {
                (_, "new") => self.renew(&mut thing, args).await,
                (Some(thing), method) => thing.call(method, &args).await,
                (None, _) => Err("nothing was made".into()),
            };
            let us = begin.elapsed().as_micros() as u64;
            let tag: u64 = tag.parse().unwrap_or(0);
            say(&match result {
                Ok(value) => json!({"tag": tag, "ok": value, "us": us}),
                Err(error) => json!({"tag": tag, "error": error.to_string(), "us": us}),
            });
        }
    }

    async fn renew(&self, thing: &mut Option<Box<dyn Thing>>, mut args: Args) -> Result<Value, Failure> {
        let kind = args.text(0)?.to_owned();
        args.0.remove(0);
        *thing = Some(self.make(&kind, &args).await?);
        Ok(Value::Null)
    }
}

fn say(line: &Value) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let args = Args(std::env::args().skip(1).collect());
    let library = match args.text(0)? {
        "curator" => Library::Curator,
        "kazoo" => Library::Kazoo,
        other => return Err(format!("{other} is not a layout of ours").into()),
    };
    let client = Client::connect(args.text(1)?).session_timeout(args.within(2)?).await?;
    let session = client.connected().await?;
    say(&json!({"ready": session.0}));

    let world = World { client: client.clone(), library };
    let mut handles = HashMap::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let mut words = line.split_whitespace().map(str::to_owned);
        let (Some(tag), Some(handle), Some(method)) = (words.next(), words.next(), words.next()) else {
            return Err(format!("not a command: {line}").into());
        };
        let handle = handles.entry(handle).or_insert_with(|| {
            let (tell, told) = mpsc::unbounded_channel();
            tokio::spawn(world.clone().serve(told));
            tell
        });
        let _ = handle.send((tag, method, Args(words.collect())));
    }
    client.close().await?;
    Ok(())
}
