//! Reads PKCS#12 files, which are named `.p12`, `.pfx` and often `.jks`.

use p12_keystore::{Certificate, Pkcs12Archive};
use pkcs8::ObjectIdentifier;
use pkcs8::der::{AnyRef, Encode, Tag, TagNumber};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::elements;
use super::entries::{KeyEntry, SealedKey, Store};

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const SHROUDED_KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");
/// PBE-SHA1-3DES and PBE-SHA1-RC2-40.
const CIPHERS: [ObjectIdentifier; 2] = [
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.1.3"),
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.1.6"),
];

/// Parses and decrypts a PKCS#12 file.
pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    let Pkcs12Archive { keys, certs, .. } = Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default())
        .map_err(|error| {
        format!("the password is wrong, or the PKCS#12 file is corrupt or unsupported ({error})")
    })?;
    let der = |certificate: &Certificate| CertificateDer::from(certificate.as_der().to_vec());
    // Java marks trusted certificates; unmarked ones only complete a key's chain. Other tools mark none, so in a file
    // without keys every certificate is trusted.
    let trusted =
        certs.iter().filter(|bag| bag.trusted || keys.is_empty()).map(|bag| der(&bag.cert)).collect();
    let keys = keys.iter().map(|bag| {
        let id = bag.local_key_id.as_ref().map(|id| id.as_ref());
        // Some tools omit the key ID if there is only one key.
        let own =
            certs.iter().find(|cert| cert.local_key_id.as_deref() == id && (id.is_some() || !cert.trusted));
        let mut chain: Vec<&Certificate> = own.map(|own| &own.cert).into_iter().collect();
        while let Some(last) = chain.last()
            && let Some(issuer) = certs.iter().find(|cert| cert.cert.subject() == last.issuer())
            && !chain.contains(&&issuer.cert)
        {
            chain.push(&issuer.cert);
        }
        KeyEntry {
            key: SealedKey::Open(PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())),
            chain: chain.into_iter().map(der).collect(),
        }
    });
    Ok(Store { keys: keys.collect(), certificates: trusted })
}

/// Whether `bytes` are a PKCS#12 file with neither a key nor a certificate that is marked as trusted.
pub(super) fn is_empty_for_java(bytes: &[u8], password: Option<&str>) -> bool {
    Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default())
        .is_ok_and(|archive| archive.keys.is_empty() && !archive.certs.iter().any(|bag| bag.trusted))
}

/// Whether an encrypted PKCS#8 key uses a cipher of PKCS#12, as those for Apache's PEM reader usually do.
pub(super) fn uses_its_encryption(key: &[u8]) -> bool {
    let cipher = || -> Option<ObjectIdentifier> {
        let algorithm = elements(key)?.first()?.to_der().ok()?;
        elements(&algorithm)?.first()?.decode_as().ok()
    };
    cipher().is_some_and(|cipher| CIPHERS.contains(&cipher))
}

/// Decrypts such a key. The library offers these ciphers only for whole files, so the key is wrapped in one.
pub(super) fn decrypt_key(key: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, String> {
    let archive = wrap(key).ok().and_then(|file| Pkcs12Archive::from_pkcs12(&file, password).ok());
    let key = archive.and_then(|archive| Some(archive.keys.first()?.key.as_der().to_vec()));
    Ok(PrivateKeyDer::Pkcs8(key.ok_or("the password is wrong, or the private key is corrupt")?.into()))
}

/// Encodes a PKCS#12 file that contains only `key`, and no MAC.
fn wrap(key: &[u8]) -> pkcs8::der::Result<Vec<u8>> {
    let encode = |tag, content: &[u8]| AnyRef::new(tag, content)?.to_der();
    let typed = |kind: ObjectIdentifier, content: &[u8]| {
        let content = encode(Tag::ContextSpecific { constructed: true, number: TagNumber(0) }, content)?;
        encode(Tag::Sequence, &[kind.to_der()?, content].concat())
    };
    let list_of = |item: &[u8]| typed(DATA, &encode(Tag::OctetString, &encode(Tag::Sequence, item)?)?);
    let safes = list_of(&list_of(&typed(SHROUDED_KEY_BAG, key)?)?)?;
    encode(Tag::Sequence, &[3_u8.to_der()?, safes].concat())
}
