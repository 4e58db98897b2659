//! What the calls of a provider's metadata service have in common, whatever their protocol.

use std::error::Error;

use super::hessian::Encoder;
use crate::discovery::Instance;

pub(super) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

pub(super) const INTERFACE: &str = "org.apache.dubbo.metadata.MetadataService";
pub(super) const MAX_REPLY_BYTES: usize = 8 << 20;

/// What a call to one instance needs.
pub(super) struct Request<'a> {
    pub instance: &'a Instance,
    pub revision: &'a str,
    pub address: String,
    pub token: Option<&'a str>,
}

impl Request<'_> {
    /// The revision in Hessian.
    pub fn argument(&self) -> bytes::Bytes {
        let mut encoder = Encoder::default();
        encoder.string(self.revision);
        encoder.output.into()
    }
}

/// The start of a provider's error message, which may include a stack trace.
pub(super) fn excerpt(message: &str) -> String {
    message.lines().next().unwrap_or_default().chars().take(500).collect()
}
