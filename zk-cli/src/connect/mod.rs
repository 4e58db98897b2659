//! Connection options, and the runtime and session in which a command runs.

pub mod identity;
pub mod outage;
pub mod security;

use std::time::Duration;

use clap::Args;
use humantime::format_duration;
use zk_client::{Client, ConnectBuilder, ConnectString, ServerCode};

use self::outage::Outage;
use self::security::SecurityArgs;
use crate::error::{Context, Error, Exit, Result};
use crate::output::note;

const DEFAULT_ADDRESS: &str = "127.0.0.1:2181";
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of `jute.maxbuffer`.
const DEFAULT_MAX_REQUEST_BYTES: usize = 0xfffff;
/// How much larger than a request a reply may be, because a child listing can be.
const REPLY_ALLOWANCE_BYTES: usize = 63 << 20;
/// Time limit of what follows a command during an outage: explaining its error, and closing its session.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Options of every command that connects to an ensemble.
#[derive(Args, Clone)]
pub struct Common {
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Connect string, with an optional chroot: `host:port[,host:port...][/path]`. ZK_CONNECT sets the default.
    #[arg(long, value_name = "SERVERS", default_value = DEFAULT_ADDRESS)]
    pub connect: String,
    /// Fail if no server accepts the connection within this time.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_nonzero_timeout)]
    pub connect_timeout: Duration,
    /// Session timeout to request, such as `30s`. The server may adjust it. Default: 10s.
    #[arg(long, value_name = "TIME", value_parser = parse_nonzero_timeout)]
    pub session_timeout: Option<Duration>,
    /// Largest request to send, such as `8MiB`. It must not exceed the servers' `jute.maxbuffer`.
    #[arg(long, value_name = "SIZE", default_value_t = DEFAULT_MAX_REQUEST_BYTES, value_parser = parse_size)]
    pub max_request_bytes: usize,
    #[command(flatten)]
    pub security: SecurityArgs,
}

impl Common {
    /// A client builder with these options applied.
    pub fn builder(&self) -> Result<ConnectBuilder> {
        self.servers()?;
        let session_timeout = self.session_timeout.unwrap_or(DEFAULT_SESSION_TIMEOUT);
        let builder = Client::connect(&self.connect)
            .initial_connect_timeout(self.connect_timeout)
            .session_timeout(session_timeout)
            .max_request_bytes(self.max_request_bytes)
            .max_reply_bytes(self.max_request_bytes + 1 + REPLY_ALLOWANCE_BYTES);
        self.security.apply(builder)
    }

    /// The parsed connect string.
    pub fn servers(&self) -> Result<ConnectString> {
        let source = if self.is_address_from_env() { "ZK_CONNECT" } else { "--connect" };
        let servers: ConnectString = self.connect.parse().context(source)?;
        if servers.hosts.iter().any(|host| host.tls) && self.security.tls.tls().is_none() {
            return Err(format!("{source}: tcp+tls:// needs the trusted certificates; pass --tls-ca").into());
        }
        Ok(servers)
    }

    /// Opens a session, runs `command` and closes the session.
    pub fn run<T>(&self, command: impl AsyncFnOnce(&Client) -> Result<T>) -> Result<T> {
        block_on(async {
            let zk = Box::pin(self.open(self.builder()?)).await?;
            let reporter = outage::report(self, &zk);
            let result = match command(&zk).await {
                Err(error) => Err(Box::pin(self.explain(&zk, error)).await),
                done => done,
            };
            reporter.abort();
            close(zk).await;
            result
        })
    }

    /// Opens a session for a probe, which must not wait long for a server that has stalled.
    pub async fn open_within(&self, timeout: Duration) -> Result<Client> {
        match self.builder()?.close_timeout(timeout).initial_connect_timeout(timeout).await {
            Err(zk_client::Error::Connect { last, .. }) => {
                Err(sasl_unsupported(&last).unwrap_or_else(|| {
                    Error::new(Exit::Unavailable, format!("no session after {timeout:?}: {last}"))
                }))
            }
            opened => opened.context("no session"),
        }
    }

    /// Opens a session. If that takes long or fails, says why.
    pub async fn open(&self, builder: ConnectBuilder) -> Result<Client> {
        let timeout = format_duration(self.connect_timeout);
        let mut connecting = builder.into_future();
        let connected = tokio::select! {
            connected = &mut connecting => connected,
            outage = Outage::detect(self), if !self.json => {
                note(&format!("zk: waiting up to {timeout} for the ensemble: {}", outage.cause));
                connecting.await
            }
        };
        let Err(zk_client::Error::Connect { last, .. }) = connected else { return Ok(connected?) };
        if let Some(error) = sasl_unsupported(&last) {
            return Err(error);
        }
        let Outage { cause, next_step } = Outage::diagnose(self).await.unwrap_or_else(|| Outage {
            cause: last,
            next_step: "a server is running, so check the leader with `zk status`, and the server's log"
                .to_owned(),
        });
        Err(Error::new(Exit::Unavailable, format!("no session after {timeout}: {cause}"))
            .with_hint(next_step))
    }

    /// Replaces the general advice of an error by what these options and the session reveal.
    pub async fn explain(&self, zk: &Client, error: Error) -> Error {
        match error.code {
            Some(ServerCode::NO_AUTH) => {
                error.with_hint(self.security.denial_hint(&self.security.credentials().unwrap_or_default()))
            }
            Some(ServerCode::NO_NODE) if !zk.root().is_empty() => {
                match tokio::time::timeout(CLEANUP_TIMEOUT, zk.exists("/")).await {
                    Ok(Ok(None)) => error.with_hint(format!(
                        "the chroot {} does not exist; check the connect string, or run `zk create --parents /`",
                        zk.root()
                    )),
                    _ => error,
                }
            }
            None if error.is_connection_loss && self.max_request_bytes > DEFAULT_MAX_REQUEST_BYTES => {
                error.with_hint("a server closes the connection if a request exceeds its jute.maxbuffer")
            }
            _ => error,
        }
    }

    /// What to check when no server replies.
    pub fn address_hint(&self) -> String {
        if self.is_address_from_env() {
            "check that the servers are running, and that ZK_CONNECT names their client ports"
        } else if self.connect == DEFAULT_ADDRESS {
            "start a server with `zk-server dev`, or name one with --connect or ZK_CONNECT"
        } else {
            "check that the servers are running, and that --connect names their client ports"
        }
        .to_owned()
    }

    fn is_address_from_env(&self) -> bool {
        address_from_env().is_some_and(|address| address == self.connect)
    }
}

/// The authentication error, if the last connection attempt failed because the server has no SASL. The client retries
/// in that case, since another server may have it, and reports the cause only as text.
fn sasl_unsupported(last_attempt: &str) -> Option<Error> {
    last_attempt.contains(zk_client::NO_SASL_ON_SERVER).then(|| {
        Error::new(Exit::Denied, last_attempt)
            .with_hint("use digest:USER:PASSWORD, or configure SASL on the server")
    })
}

/// The value of `ZK_CONNECT`, unless it is blank.
pub fn address_from_env() -> Option<String> {
    let value = std::env::var_os("ZK_CONNECT")?;
    Some(value.to_string_lossy().trim().to_owned()).filter(|address| !address.is_empty())
}

/// Closes a session, without waiting out an outage. A session that cannot be closed expires.
pub async fn close(zk: Client) {
    let timeout = match zk.state().connected_session() {
        Some(_) => zk.session_timeout(),
        None => CLEANUP_TIMEOUT,
    };
    let _ = tokio::time::timeout(timeout, zk.close()).await;
}

/// Runs `future` on a new runtime. The session has a worker thread, so heartbeats continue while `future`
/// blocks on a file, a pipe or the terminal.
pub fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    // tokio panics if it cannot start its worker.
    let _ = std::thread::Builder::new().spawn(|| ()).context("cannot start a thread")?.join();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let result = runtime.block_on(future);
    // A pending DNS lookup or read of standard input must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Parses a duration of at most a year, which can be added to any instant without overflow.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(time) if time.as_secs() > 366 * 86_400 => Err("the maximum is one year".into()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Like [`parse_timeout`], for a limit that nothing could meet if it were zero.
pub fn parse_nonzero_timeout(text: &str) -> Result<Duration, String> {
    parse_timeout(text).and_then(at_least_one_millisecond)
}

/// The protocol counts in milliseconds, so a shorter time is zero.
pub fn at_least_one_millisecond(time: Duration) -> Result<Duration, String> {
    if time.as_millis() == 0 {
        Err("the minimum is 1ms; zero does not mean unlimited".into())
    } else {
        Ok(time)
    }
}

/// Parses a number of bytes, KiB, MiB or GiB.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = match unit.trim() {
        "" => Some(1),
        "K" | "KiB" => Some(1 << 10),
        "M" | "MiB" => Some(1 << 20),
        "G" | "GiB" => Some(1 << 30),
        _ => None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit?)
}

fn parse_size(text: &str) -> Result<usize, &'static str> {
    parse_bytes(text)
        .filter(|bytes| (1 << 10..=1 << 30).contains(bytes))
        .map(|bytes| bytes as usize)
        .ok_or("expected a size from 1KiB to 1024MiB, in bytes, KiB or MiB")
}
