//! What a key store or trust store holds, in any format.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The content of a store.
#[derive(Default)]
pub(super) struct Store {
    /// Private keys, each with its certificate chain, leaf first.
    pub keys: Vec<KeyEntry>,
    /// Certificates without a key.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// A private key and its certificates.
pub(super) struct KeyEntry {
    pub key: SealedKey,
    pub chain: Vec<CertificateDer<'static>>,
}

/// A private key that may still be encrypted. Reading only the certificates of a store does not decrypt it.
pub(super) enum SealedKey {
    Open(PrivateKeyDer<'static>),
    /// PKCS#8, encrypted.
    Pkcs8(Vec<u8>),
    /// Encrypted with the JKS key protection algorithm.
    Jks {
        alias: String,
        key: Vec<u8>,
    },
}
