//! Builds rustls configurations from key stores and trust stores, and reloads them when the files change.

mod build;
mod certificate;
mod constraints;
mod credentials;
mod ec_key;
mod entries;
mod error;
mod host;
mod jks;
mod name;
mod own;
mod p521_key;
mod path;
mod pkcs12;
mod rejection;
mod signatures;
mod spelling;
mod store;
#[cfg(test)]
mod tests;
mod usage;
mod verify;

pub use credentials::{ClientCredentials, Credentials};
pub use error::TlsError;
pub use host::HostNames;
pub use name::subject_name;
pub use rejection::describe_rejection;
pub use rustls;
pub use store::check_java_trust_store;
