//! Async client for Apache ZooKeeper and compatible servers. In the repository, `docs/building/client.md` is
//! a guide, and `docs/reference/compatibility.md` lists the versions.
//!
//! ```no_run
//! use std::time::Duration;
//! use zk_client::{Client, Parents};
//!
//! # async fn run() -> zk_client::Result<()> {
//! let zk = Client::connect("zk1:2181,zk2:2181,zk3:2181/app").session_timeout(Duration::from_secs(15)).await?;
//!
//! // Operations are builders: await them, or send them.
//! let job = zk.create("/jobs/job-", "payload").ephemeral().sequential().parents(Parents::Container).await?;
//! let (data, stat, changed) = zk.get("/config").watched().await?;
//! zk.set("/config", "new").version(stat.version).await?;
//! let event = changed.fired().await;
//! # drop((job, data, event));
//!
//! // `send` enqueues at once: two requests in flight, in this order.
//! let (a, b) = (zk.set("/p", "1").send(), zk.get("/p").send());
//! let (stat, (data, _)) = tokio::try_join!(a, b)?;
//! # drop((stat, data));
//!
//! // A persistent watch is a stream.
//! let mut tree = zk.watch("/services").recursive().await?;
//! while let Some(event) = tree.next().await {
//!     println!("{:?} {}", event.kind, event.path);
//! }
//! zk.close().await
//! # }
//! ```
//!
//! # Guarantees
//!
//! **Ordering.** All handles of a session share one connection and one queue. Requests are sent in the order
//! in which they were enqueued: `send()` enqueues at the call, `.await` at the first poll. Replies arrive in
//! the same order. A watch event is delivered before the reply of any read that reflects the change.
//!
//! **No implicit retries.** When the connection is lost, its requests fail with [`Error::ConnectionLoss`],
//! whose [`Outcome`] says whether they may have been executed. Requests enqueued while disconnected wait for
//! a connection, up to the session timeout. Opt in to retries with [`Client::retry`],
//! [`idempotent()`](Create::idempotent) or [`protected()`](Create::protected). Background deletions
//! ([`Client::clean_up`]) are always retried.
//!
//! **Sessions.** The client sends heartbeats, reconnects indefinitely, and restores credentials and watches
//! on each connection. [`Client::states`] reports the state. An expired session is replaced unless
//! [`ConnectBuilder::on_expired`] says otherwise, so code that depends on one session uses a
//! [pinned](Client::pinned) handle. If the servers lose their data, the client starts a new session and
//! reports a [`HistoryReset`].
//!
//! **Cancellation.** A future dropped before its first poll has no effect. After that, a dropped read only
//! has its watch removed, and a dropped write may or may not be applied. [`OneShot::fired`], [`Watch::next`]
//! and [`SessionStates::changed`] are cancel safe.
//!
//! **Limits.** At most 1000 requests and about 8 MiB are in flight; further requests wait in order. A watch
//! stream buffers 32 MiB of events and yields [`EventKind::Resync`] on overflow.
//!
//! # Features
//!
//! * `serde`: JSON data (`Client::get_as`, `put_as`, `update`), a deserializable [`ClientConfig`] and a
//!   serializable [`SessionTicket`].
//! * `tls`: `Tls` and `ConnectBuilder::tls`, using rustls. The only feature that needs a C compiler.
//! * `sasl`: `Auth::sasl` (DIGEST-MD5).
//! * `kerberos`: `Auth::kerberos`. Links to the system's MIT Kerberos library.
//! * `metrics`: `MetricsFacade`, a [`MetricsSink`] for the `metrics` crate.
//! * `testing`: hooks that drop connections, expire sessions and pause recipes at named points.
//!
//! Implement [`Connector`] to use another transport.

#[cfg(any(feature = "tls", feature = "sasl"))]
mod blocking;
mod builder;
mod call;
mod client;
mod config;
mod driver;
mod ensemble;
mod error;
#[cfg(feature = "serde")]
#[doc(hidden)]
pub mod exact_json;
mod frames;
#[cfg(feature = "testing")]
mod gate;
mod hosts;
mod metrics;
mod ops;
mod platform;
mod resolver;
mod retry;
mod root;
#[cfg(feature = "sasl")]
mod sasl;
mod session;
mod settings;
mod shared;
mod state;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "tls")]
mod tls;
mod transport;
mod watch;

pub use builder::ConnectBuilder;
pub use call::{OpFuture, Pending};
pub use client::Client;
pub use config::{Acl, AclProvider, Auth, LeaseProof, OnExpired};
pub use error::{Error, HistoryReset, Outcome, Result, ServerCode, TlsError};
pub use hosts::{ConnectString, DEFAULT_PORT, Host, HostProvider, StaticHosts};
#[cfg(feature = "metrics")]
pub use metrics::MetricsFacade;
pub use metrics::MetricsSink;
pub use ops::{
    Children, Cleaned, Create, CreateOp, Created, Delete, Exists, Get, LastRequest, LeaseHold, Mode, Multi,
    MultiRead, MultiResult, Node, OneShot, Parents, ReadResult, Reconfig, Set, Watch, WatchBuilder,
};
pub use retry::RetryPolicy;
// For the `zk` program only.
#[cfg(feature = "sasl")]
#[doc(hidden)]
pub use sasl::NO_SASL_ON_SERVER;
pub use session::Cleanup;
pub use settings::ClientConfig;
pub use state::{SessionState, SessionStates, SessionTicket};
#[cfg(feature = "tls")]
pub use tls::Tls;
/// The version of rustls that [`ConnectBuilder::tls_config`] takes.
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;
pub use transport::{Connector, TcpConnector, Transport};
pub use watch::{Event, EventKind};
pub use zk_proto::{OpCode, Perms, SessionId, Stat};
