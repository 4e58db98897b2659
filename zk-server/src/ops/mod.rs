//! What operators ask of a running server.
//!
//! | module | purpose |
//! |---|---|
//! | `client_port` | four-letter words and administrative commands |
//! | `http_ports` | the AdminServer, health checks and metrics |
//! | `reports` | collects the data for both from the server |
//! | `format` | that data, as text, as JSON and for Prometheus |

pub(crate) mod client_port;
pub(crate) mod format;
#[cfg_attr(not(feature = "http"), path = "http_ports/disabled.rs")]
pub(crate) mod http_ports;
pub(crate) mod reports;
