//! Answers the requests that a job's command makes with `zk job step` and its siblings.
//!
//! They come over a loopback connection, one JSON value on each line. Each attempt has a secret of its own.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use zk_recipes::jobs::{Attempt, Failure, JobError, MAX_DATA_BYTES};

use super::EXIT_PERMANENT;
use crate::commands::digest::random_secret;

/// Holds `<secret>@<address>`.
pub const VARIABLE: &str = "ZK_JOB_WORKER";
/// JSON takes up to six bytes for one.
const MAX_LINE_BYTES: u64 = 8 * MAX_DATA_BYTES as u64;
const MAX_SECRET_BYTES: u64 = 64;
/// How long a connection may take to name its attempt.
const SECRET_TIME: Duration = Duration::from_secs(30);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Follows the secret.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Checkpoint(Option<String>),
    Step(String),
    Sleep(String, Duration),
    Snooze(Duration),
    Event(String, Duration),
    /// With the name, the kind and the payloads.
    Children(String, Option<String>, Vec<String>),
    Join(String),
    Recorded(String),
    Begun(String),
}

#[derive(Serialize, Deserialize)]
pub enum Reply {
    /// Run the step, and send its output or its exit code. Closing the connection cuts it off.
    Run,
    Done(Vec<u8>),
    /// The wait has timed out, or the step has failed.
    Missing,
    /// A child has not succeeded.
    Unsuccessful(String),
    Error(String),
}

/// An attempt, and the failure with which a request has ended it.
type Entry = (Attempt, watch::Sender<Option<Failure>>);

pub struct Requests {
    address: SocketAddr,
    attempts: Mutex<HashMap<String, Entry>>,
}

/// Lets an attempt's command make requests, until it is dropped.
pub struct Access<'a> {
    requests: &'a Requests,
    secret: String,
    ending: watch::Receiver<Option<Failure>>,
}

impl Requests {
    pub async fn listen() -> io::Result<Arc<Self>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let requests = Arc::new(Requests { address: listener.local_addr()?, attempts: Mutex::default() });
        let shared = requests.clone();
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => drop(tokio::spawn(shared.clone().answer(BufReader::new(stream)))),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        Ok(requests)
    }

    fn attempts(&self) -> std::sync::MutexGuard<'_, HashMap<String, Entry>> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn admit(&self, attempt: &Attempt) -> Result<Access<'_>, Failure> {
        let (secret, (sender, ending)) =
            (random_secret().map_err(Failure::worker_fault)?, watch::channel(None));
        attempt.return_endings();
        self.attempts().insert(secret.clone(), (attempt.clone(), sender));
        Ok(Access { requests: self, secret, ending })
    }

    async fn answer(self: Arc<Self>, mut stream: BufReader<TcpStream>) -> io::Result<()> {
        let secret: String = timeout(SECRET_TIME, receive(&mut stream, MAX_SECRET_BYTES)).await??;
        let entry = self.attempts().get(&secret).cloned();
        let Some((attempt, ending)) = entry.filter(|(_, ending)| ending.borrow().is_none()) else {
            return send(&mut stream, Reply::Error(JobError::Superseded.to_string())).await;
        };
        let request = receive(&mut stream, MAX_LINE_BYTES).await?;
        match Box::pin(carry_out(request, &attempt, &mut stream)).await {
            Ok(reply) => send(&mut stream, reply).await,
            // Without a reply, the command cannot go on before it is stopped.
            Err(failure) => {
                ending.send_modify(|ending| *ending = ending.take().or(Some(failure)));
                ending.closed().await;
                Ok(())
            }
        }
    }
}

/// An error ends the attempt.
async fn carry_out(
    request: Request,
    attempt: &Attempt,
    stream: &mut BufReader<TcpStream>,
) -> Result<Reply, Failure> {
    let text = match request {
        Request::Checkpoint(None) => Some(attempt.raw_checkpoint().await?.unwrap_or_default()),
        Request::Checkpoint(Some(state)) => match attempt.save_raw_checkpoint(state).await {
            Err(error @ JobError::CheckpointTooLarge(_)) => return Err(Failure::permanent(error)),
            saved => saved.map(|()| Some(String::new()))?,
        },
        Request::Step(name) => {
            let (mut has_failed, is_killed) = (false, Notify::new());
            let run = async {
                let reply =
                    async { send(stream, Reply::Run).await.and(receive(stream, MAX_LINE_BYTES).await) };
                let Ok::<Result<String, u8>, _>(result) = reply.await else {
                    is_killed.notify_one();
                    return std::future::pending().await;
                };
                has_failed = result.is_err();
                result.map_err(|code| match code.into() {
                    EXIT_PERMANENT => Failure::permanent("a step has failed for good"),
                    code => format!("a step has exited with {code}").into(),
                })
            };
            let result = tokio::select! {
                result = attempt.raw_step(&name, run) => result,
                // It may have had its effect, so it is cut off rather than failed.
                () = is_killed.notified() => return Ok(Reply::Missing),
            };
            if has_failed { None } else { Some(result?) }
        }
        Request::Sleep(name, time) => attempt.sleep(&name, time).await.map(|()| Some(String::new()))?,
        Request::Snooze(time) => return Err(Failure::snooze(time)),
        Request::Event(name, timeout) => attempt.raw_event(&name, timeout).await?,
        Request::Children(name, kind, payloads) => {
            let children = attempt.raw_children(&name, payloads.into_iter().map(Into::into));
            let children = children.kind(kind.as_deref().unwrap_or(attempt.kind())).submit().await?;
            Some(children.ids().iter().flat_map(|id| [id, "\n"]).collect())
        }
        Request::Join(name) => {
            let children = attempt.submitted::<()>(&name).await?;
            let children = children
                .ok_or_else(|| Failure::permanent(format!("no children were submitted as {name:?}")))?;
            return Ok(match children.raw_results().await {
                Ok(results) => Reply::Done(results.concat()),
                Err(failure) if failure.is_permanent() => Reply::Unsuccessful(failure.message().to_owned()),
                Err(failure) => return Err(failure),
            });
        }
        Request::Recorded(name) => Some(attempt.raw_recorded(&name).await?.unwrap_or_default()),
        Request::Begun(name) => {
            Some(if attempt.has_begun(&name).await? { "yes\n" } else { "no\n" }.to_owned())
        }
    };
    Ok(text.map_or(Reply::Missing, |text| Reply::Done(text.into())))
}

impl Access<'_> {
    /// The value of [`VARIABLE`].
    pub fn variable(&self) -> String {
        format!("{}@{}", self.secret, self.requests.address)
    }

    /// Resolves when a request has ended the attempt.
    pub async fn ended(&self) {
        let _ = self.ending.clone().wait_for(Option::is_some).await;
    }

    pub fn ending(&self) -> Option<Failure> {
        self.ending.borrow().clone()
    }
}

impl Drop for Access<'_> {
    fn drop(&mut self) {
        self.requests.attempts().remove(&self.secret);
    }
}

async fn receive<T: DeserializeOwned>(stream: &mut BufReader<TcpStream>, limit: u64) -> io::Result<T> {
    let mut line = String::new();
    stream.take(limit).read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}

async fn send(stream: &mut BufReader<TcpStream>, reply: Reply) -> io::Result<()> {
    stream.write_all((serde_json::to_string(&reply)? + "\n").as_bytes()).await
}
