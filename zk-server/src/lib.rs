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

// ARCHITECTURE.md describes these layers and their order.
mod compat;
pub mod config;
mod disk;
mod engine;
mod model;
mod net;
mod ops;
mod platform;
mod program;
mod runtime;
mod server;
#[doc(hidden)]
pub mod tools;

#[doc(hidden)]
pub use compat::*;
#[doc(inline)]
pub use engine::member::{MemberStatus, Serving};
#[doc(inline)]
pub use engine::zab::PeerState;
#[doc(inline)]
pub use model::metrics::Metrics;
pub use net::ListenError;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use net::security::diagnostics;
pub use net::security::{SecurityError, exec_with_kerberos_environment};
pub use server::{Ensemble, EnsembleBuilder, ReservedPort, Server, ServerBuilder, StartError};

// For the `zk` program only.
#[doc(hidden)]
pub use {net::listen_on_first, runtime::memory::memory_for_tree};

// For the `zk-server` binary only: it changes the state of the whole process.
#[doc(hidden)]
pub use program::{run_program, run_program_with_version};
