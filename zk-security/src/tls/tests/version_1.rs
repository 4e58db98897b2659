//! Certificates of X.509 version 1, as `openssl x509 -req` writes them.

use pkcs8::der::asn1::BitStringRef;
use pkcs8::der::{AnyRef, Decode, Encode, Tagged};
use rcgen::{CertificateParams, DnType, KeyPair, SigningKey, date_time_ymd};
use rustls::pki_types::CertificateDer;

use super::super::certificate::elements;
use super::super::path::Roots;
use super::super::usage::Role;
use super::*;

/// The same certificate in version 1, signed by `signer`.
fn version_1(certificate: &[u8], signer: &KeyPair) -> Vec<u8> {
    let body = elements(certificate).unwrap()[0].to_der().unwrap();
    let mut fields = elements(&body).unwrap();
    // Removes the version and the extensions.
    fields.retain(|field| !field.tag().is_context_specific());
    let body = fields.to_der().unwrap();
    let signature = BitStringRef::from_bytes(&signer.sign(&body).unwrap()).unwrap().to_der().unwrap();
    let parts =
        Vec::from([AnyRef::from_der(&body).unwrap(), fields[1], AnyRef::from_der(&signature).unwrap()]);
    parts.to_der().unwrap()
}

impl Authority {
    /// Writes a key store with a version 1 certificate that names this CA as its issuer and is signed by
    /// `signer`. `change` can corrupt the encoded certificate.
    fn sign_v1(
        &self,
        signer: &KeyPair,
        change_params: impl FnOnce(&mut CertificateParams),
        change: impl FnOnce(&mut Vec<u8>),
    ) -> PathBuf {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "old");
        change_params(&mut params);
        let key = KeyPair::generate().unwrap();
        let mut certificate = version_1(params.signed_by(&key, &self.issuer).unwrap().der(), signer);
        change(&mut certificate);
        let file = self.folder.path().join(format!("old-{}.pem", fastrand::u64(..)));
        fs::write(&file, key.serialize_pem() + &pem("CERTIFICATE", &certificate)).unwrap();
        file
    }
}

/// Handshakes in both versions of TLS and both directions without host name verification.
fn handshake_results(trust_store: &Path, other: &Path, v1_store: &Path) -> Vec<Result<Negotiated, String>> {
    let mut results = Vec::new();
    for version in [TlsVersion::V1_2, TlsVersion::V1_3] {
        let validator =
            TlsConfig { versions: vec![version], verify_host: false, ..config(other, trust_store) };
        let validator = Credentials::load(&validator).unwrap();
        let v1_store = TlsConfig { verify_host: false, ..config(v1_store, trust_store) };
        let v1_store = Credentials::load_unchecked(&v1_store).unwrap();
        results.push(handshake(&validator, &v1_store, "zk1"));
        results.push(handshake(&v1_store, &validator, "zk1"));
    }
    results
}

#[test]
fn are_accepted_if_a_trusted_authority_has_signed_them() {
    let authority = Authority::new();
    let v1_store = authority.sign_v1(authority.issuer.key(), |_| {}, |_| {});
    let results = handshake_results(&authority.file, &authority.sign("zk1", |_| {}), &v1_store);
    let subjects: Vec<_> = results.into_iter().map(|outcome| outcome.unwrap().subject.unwrap()).collect();
    assert_eq!(subjects, ["CN=old", "CN=zk1", "CN=old", "CN=zk1"]);

    let folder = Path::new(VECTORS);
    let openssl_results = handshake_results(
        &folder.join("authority.pem"),
        &folder.join("version1.pem"),
        &folder.join("version1.pem"),
    );
    for outcome in openssl_results {
        assert_eq!(outcome.unwrap().subject.as_deref(), Some("CN=old.example.org"));
    }

    // It has no subject alternative names, so it is not valid for any host.
    let validator = Credentials::load(&authority.config("zk1")).unwrap();
    let v1_store = Credentials::load(&config(&v1_store, &authority.file)).unwrap();
    let error = handshake(&v1_store, &validator, "old").unwrap_err();
    assert!(error.starts_with("client: invalid peer certificate: certificate not valid for name"), "{error}");
}

#[test]
fn are_accepted_if_they_are_trusted_themselves() {
    let authority = Authority::new();
    let untrusted_key = KeyPair::generate().unwrap();
    let v1_store = authority.sign_v1(&untrusted_key, |_| {}, |_| {});
    for outcome in handshake_results(&v1_store, &v1_store, &v1_store) {
        assert_eq!(outcome.unwrap().subject.as_deref(), Some("CN=old"));
    }
    // Its common name is not a host name.
    let v1_store = Credentials::load(&config(&v1_store, &v1_store)).unwrap();
    let error = handshake(&v1_store, &v1_store, "old").unwrap_err();
    assert!(error.starts_with("client: invalid peer certificate: certificate not valid for name"), "{error}");
}

#[test]
fn are_rejected_if_untrusted_or_outside_their_validity_period() {
    let authority = Authority::new();
    let own = authority.issuer.key();
    let untrusted_key = KeyPair::generate().unwrap();
    let flip_last_byte = |certificate: &mut Vec<u8>| *certificate.last_mut().unwrap() ^= 1;
    let other = authority.sign("zk1", |_| {});
    for (v1_store, expected) in [
        (authority.sign_v1(&untrusted_key, |_| {}, |_| {}), "UnknownIssuer"),
        (authority.sign_v1(own, |_| {}, flip_last_byte), "UnknownIssuer"),
        (authority.sign_v1(own, |p| p.not_after = date_time_ymd(2020, 1, 1), |_| {}), "certificate expired"),
        (
            authority.sign_v1(own, |p| p.not_before = date_time_ymd(2900, 1, 1), |_| {}),
            "certificate not valid yet",
        ),
    ] {
        let results = handshake_results(&authority.file, &other, &v1_store);
        for (outcome, validator) in results.into_iter().zip(["server", "client"].into_iter().cycle()) {
            let error = outcome.unwrap_err();
            let expected = format!("{validator}: invalid peer certificate: {expected}");
            assert!(error.starts_with(&expected), "{error} instead of {expected}");
        }
    }
}

/// Presents a certificate without having its private key.
#[derive(Debug)]
struct WrongKeyResolver(Arc<CertifiedKey>);

impl ResolvesClientCert for WrongKeyResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl rustls::server::ResolvesServerCert for WrongKeyResolver {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

#[test]
fn are_rejected_without_the_matching_private_key() {
    let authority = Authority::new();
    let v1_store = authority.sign_v1(authority.issuer.key(), |_| {}, |_| {});
    let certificate = section(&v1_store, "CERTIFICATE");
    let key = KeyPair::generate().unwrap();
    let file = authority.folder.path().join("wrong-key.pem");
    fs::write(&file, key.serialize_pem() + &pem("CERTIFICATE", &certificate)).unwrap();
    let error = Credentials::load(&config(&file, &authority.file)).unwrap_err().to_string();
    assert!(error.contains("the first certificate does not belong to the private key"), "{error}");

    let key =
        rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    let resolver =
        Arc::new(WrongKeyResolver(Arc::new(CertifiedKey::new(vec![certificate.into()], key.unwrap()))));
    for version in [TlsVersion::V1_2, TlsVersion::V1_3] {
        let validator = TlsConfig { versions: vec![version], verify_host: false, ..authority.config("zk1") };
        let validator = Credentials::load(&validator).unwrap();
        let mut client = ClientConfig::clone(&validator.client());
        client.client_auth_cert_resolver = Arc::clone(&resolver) as _;
        let error = handshake_with_configs(&validator.server(), Arc::new(client), "zk1").unwrap_err();
        assert_eq!(error, "server: invalid peer certificate: BadSignature");
        let mut server = ServerConfig::clone(&validator.server());
        server.cert_resolver = Arc::clone(&resolver) as _;
        let error = handshake_with_configs(&Arc::new(server), validator.client(), "zk1").unwrap_err();
        assert_eq!(error, "client: invalid peer certificate: BadSignature");
    }
}

/// Such a certificate cannot act as an intermediate CA.
#[test]
fn cannot_issue_certificates() {
    let authority = Authority::new();
    let file = authority.sign_v1(authority.issuer.key(), |_| {}, |_| {});
    let text = fs::read_to_string(&file).unwrap();
    let (key, v1_store) = text.split_at(text.find("-----BEGIN CERTIFICATE").unwrap());
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "old");
    let middle = Authority {
        issuer: Issuer::new(params, KeyPair::from_pem(key).unwrap()),
        folder: tempfile::tempdir().unwrap(),
        file: file.clone(),
    };
    let other = authority.sign("zk1", |_| {});
    let leaves = [middle.sign("leaf", |_| {}), middle.sign_v1(middle.issuer.key(), |_| {}, |_| {})];
    for leaf in leaves {
        let chain = fs::read_to_string(&leaf).unwrap() + v1_store;
        fs::write(&leaf, chain).unwrap();
        for outcome in handshake_results(&authority.file, &other, &leaf) {
            let error = outcome.unwrap_err();
            assert!(error.contains(": invalid peer certificate: "), "{error}");
        }
    }
}

/// Every truncation and every single-bit flip is rejected without a panic.
#[test]
fn are_rejected_after_any_corruption() {
    let authority = Authority::new();
    let good = authority.sign_v1(authority.issuer.key(), |_| {}, |_| {});
    let good = section(&good, "CERTIFICATE");
    let roots = Roots::new(&[CertificateDer::from(section(&authority.file, "CERTIFICATE"))]);
    let is_accepted = |certificate: &[u8]| {
        let now = rustls::pki_types::UnixTime::now();
        roots.verify(certificate, &[], Role::Client, now).is_ok()
    };
    assert!(is_accepted(&good));
    for at in 0..good.len() {
        assert!(!is_accepted(&good[..at]));
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            assert!(!is_accepted(&bad), "byte {at}, bit {bit}");
        }
    }
}
