//! Reads JKS, Java's legacy key store format.
//!
//! ```text
//! file:               feedfeed, version, count, entries, SHA-1 of (password, "Mighty Aphrodite", preceding bytes)
//! key entry:          1, alias, time, encrypted key, count, certificates
//! certificate entry:  2, alias, time, certificate
//! ```

use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha1::{Digest, Sha1};

use super::certificate::elements;
use super::entries::{KeyEntry, SealedKey, Store};

const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const DIGEST: usize = 20;
/// Sun's proprietary key protection algorithm.
const PROTECTION: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");

/// Whether `bytes` start with the JKS magic number.
pub(super) fn is_jks(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

/// Parses a JKS file. As in Java, the integrity check is skipped if there is no password.
pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    let (body, digest) = bytes.split_at_checked(bytes.len().saturating_sub(DIGEST)).ok_or(CORRUPT)?;
    if let Some(password) = password {
        let hash =
            Sha1::new().chain_update(utf16(password)).chain_update("Mighty Aphrodite").chain_update(body);
        if hash.finalize()[..] != *digest {
            return Err("the password is wrong, or the file is corrupt".into());
        }
    }
    entries(body)
}

/// Encodes a password as UTF-16BE, which is what Java hashes.
fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

const CORRUPT: &str = "the file is corrupt";

fn entries(body: &[u8]) -> Result<Store, String> {
    let mut input = Input(body);
    let mut store = Store::default();
    input.take(MAGIC.len()).ok_or(CORRUPT)?;
    let version = input.u32().filter(|version| matches!(version, 1 | 2)).ok_or(CORRUPT)?;
    for _ in 0..input.u32().ok_or(CORRUPT)? {
        let kind = input.u32().ok_or(CORRUPT)?;
        let alias = input.text().ok_or(CORRUPT)?;
        input.take(8).ok_or(CORRUPT)?;
        match kind {
            1 => {
                let key = input.bytes().ok_or(CORRUPT)?;
                let mut chain = Vec::new();
                for _ in 0..input.u32().ok_or(CORRUPT)? {
                    chain.push(input.certificate(version).ok_or(CORRUPT)?);
                }
                let alias = String::from_utf8_lossy(alias).into_owned();
                store.keys.push(KeyEntry { key: SealedKey::Jks { alias, key: key.to_vec() }, chain });
            }
            2 => store.certificates.push(input.certificate(version).ok_or(CORRUPT)?),
            _ => return Err("unsupported entry type; keep only private keys and certificates".into()),
        }
    }
    if input.0.is_empty() { Ok(store) } else { Err(CORRUPT.into()) }
}

/// Decrypts the private key of an entry.
pub(super) fn open(
    alias: &str,
    key: &[u8],
    password: Option<&str>,
) -> Result<PrivateKeyDer<'static>, String> {
    let password = password.ok_or_else(|| format!("the key `{alias}` needs a password"))?;
    let key = decrypt(key, &utf16(password))
        .ok_or_else(|| format!("the password of the key `{alias}` differs from the store password"))?;
    Ok(PrivateKeyDer::Pkcs8(key.into()))
}

/// A protected key consists of a salt, the key XORed with a SHA-1 chain, and a checksum.
fn decrypt(protected: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let [algorithm, content] = elements(protected)?[..] else { return None };
    if algorithm.decode_as::<AlgorithmIdentifierRef<'_>>().ok()?.oid != PROTECTION {
        return None;
    }
    let content = content.value();
    let (salt, content) = content.split_at_checked(DIGEST)?;
    let (hidden, check) = content.split_at_checked(content.len().checked_sub(DIGEST)?)?;
    let mut mask = salt.to_vec();
    let mut key = Vec::with_capacity(hidden.len());
    for block in hidden.chunks(DIGEST) {
        mask = Sha1::new().chain_update(password).chain_update(&mask).finalize().to_vec();
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    let hash = Sha1::new().chain_update(password).chain_update(&key).finalize();
    (hash[..] == *check).then_some(key)
}

/// The unread input. Lengths are checked against it before anything is allocated.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4)?.try_into().ok().map(u32::from_be_bytes)
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.take(2)?.try_into().ok().map(u16::from_be_bytes)?;
        self.take(length.into())
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.take(usize::try_from(length).ok()?)
    }

    fn certificate(&mut self, version: u32) -> Option<CertificateDer<'static>> {
        if version == 2 {
            // Always X.509.
            self.text()?;
        }
        self.bytes().map(|der| der.to_vec().into())
    }
}
