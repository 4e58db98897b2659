//! A coordination server that is compatible with Apache ZooKeeper's client protocol, server protocol and data files.
//!
//! Embed one [`Server`] or a whole [`Ensemble`] in a test or an application. Both run on their own threads, need no
//! async runtime, and stop when dropped. [`ServerConfig`](config::ServerConfig) holds every further setting,
//! including TLS and SASL; build it in code or load it from a `zoo.cfg`.
//!
//! ```
//! let server = zk_server::Server::builder().memory().start()?;
//! println!("connect to {}", server.connect_string());
//! # Ok::<(), zk_server::StartError>(())
//! ```
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `tls` | yes | TLS for clients and between servers |
//! | `http` | yes | the AdminServer, health checks and Prometheus metrics |
//! | `kerberos` | no | SASL/GSSAPI; needs the MIT Kerberos headers and libclang to build |

#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "some accessors serve only the HTTP ports"))]

mod activity;
#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod audit;
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod cli;
mod compat;
pub mod config;
mod format;
#[cfg(feature = "http")]
mod http;
mod logging;
#[doc(hidden)]
pub mod member;
#[doc(hidden)]
pub mod mutation;
mod net;
mod platform;
mod program;
#[doc(hidden)]
pub mod replica;
mod security;
mod server;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod storage;
mod supervisor;
mod tls;
#[doc(hidden)]
pub mod tree;
mod tree_file;
mod tree_stream;
#[doc(hidden)]
pub mod txn;
#[doc(hidden)]
pub mod watch;
#[doc(hidden)]
pub mod zab;

#[doc(inline)]
pub use admin::metrics::Metrics;
#[doc(inline)]
pub use member::{MemberStatus, Serving};
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use security::diagnostics;
pub use security::{SecurityError, exec_with_kerberos_environment};
pub use server::{Ensemble, EnsembleBuilder, ListenError, ReservedPort, Server, ServerBuilder, StartError};
#[doc(inline)]
pub use zab::PeerState;

// For the `zk-server` binary only: it changes the state of the whole process.
#[doc(hidden)]
pub use program::run_program;
