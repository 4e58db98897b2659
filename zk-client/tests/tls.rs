//! TLS tests against an embedded server behind a TLS-terminating proxy.

#[path = "tls/certs.rs"]
mod certs;
#[path = "tls/proxy.rs"]
mod proxy;

#[path = "tls/connections.rs"]
mod connections;
#[path = "tls/errors.rs"]
mod errors;
#[path = "tls/track_ensemble.rs"]
mod track_ensemble;
