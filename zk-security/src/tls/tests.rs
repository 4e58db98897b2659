//! Store formats, in-memory handshakes, and subject names compared with Java's.

mod name_constraints;
mod version_1;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ClientConnection, ProtocolVersion, ServerConfig, ServerConnection, SignatureScheme,
};
use zk_test_support::unhex;

use super::*;
use crate::Password;
use crate::tls_config::{CIPHER_SUITES, ClientAuth, StoreConfig, TlsConfig, TlsVersion};

const VECTORS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/tls");

fn store(path: impl Into<PathBuf>) -> Option<StoreConfig> {
    Some(StoreConfig { password: Some(Password::new("password")), ..StoreConfig::new(path) })
}

fn config(key_store: &Path, trust_store: &Path) -> TlsConfig {
    TlsConfig { key_store: store(key_store), trust_store: store(trust_store), ..TlsConfig::default() }
}

/// Loads two recorded stores. Their certificates have no SANs, so host names are not verified.
fn recorded(key_store: &str, trust_store: &str) -> Result<Credentials, TlsError> {
    let folder = Path::new(VECTORS);
    Credentials::load(&TlsConfig {
        verify_host: false,
        ..config(&folder.join(key_store), &folder.join(trust_store))
    })
}

/// The server's view of a connection.
#[derive(Debug)]
struct Negotiated {
    version: ProtocolVersion,
    subject: Option<String>,
}

fn handshake(server: &Credentials, client: &Credentials, host: &str) -> Result<Negotiated, String> {
    handshake_with_configs(&server.server(), client.client(), host)
}

/// Runs a handshake in memory. An error names the side that rejected it.
fn handshake_with_configs(
    server: &Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    host: &str,
) -> Result<Negotiated, String> {
    let host = ServerName::try_from(host.to_owned()).unwrap();
    let mut client = ClientConnection::new(client, host).unwrap();
    let mut server = ServerConnection::new(Arc::clone(server)).unwrap();
    for _ in 0..10 {
        let mut sent = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut sent).unwrap();
        }
        let mut sent = &sent[..];
        while !sent.is_empty() {
            server.read_tls(&mut sent).unwrap();
            server.process_new_packets().map_err(|error| format!("server: {error}"))?;
        }
        let mut sent = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut sent).unwrap();
        }
        let mut sent = &sent[..];
        while !sent.is_empty() {
            client.read_tls(&mut sent).unwrap();
            client.process_new_packets().map_err(|error| format!("client: {error}"))?;
        }
    }
    assert!(!server.is_handshaking() && !client.is_handshaking());
    let subject = server.peer_certificates().and_then(|chain| subject_name(chain.first()?));
    Ok(Negotiated { version: server.protocol_version().unwrap(), subject })
}

/// A CA for one test, and a temporary directory for its files.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: tempfile::TempDir,
    file: PathBuf,
}

impl Authority {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let file = folder.path().join("authority.pem");
        fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        Authority { issuer: Issuer::new(params, key), folder, file }
    }

    /// Writes a key store with a certificate for `host`. `change` can make the certificate invalid.
    fn sign(&self, host: &str, change: impl FnOnce(&mut CertificateParams)) -> PathBuf {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, host);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let file = self.folder.path().join(format!("{host}-{}.pem", fastrand::u64(..)));
        fs::write(&file, key.serialize_pem() + &certificate.pem()).unwrap();
        file
    }

    fn config(&self, host: &str) -> TlsConfig {
        config(&self.sign(host, |_| {}), &self.file)
    }
}

/// Servers set up as in Apache's guide trust each other, whichever tool wrote their stores.
#[test]
fn every_store_format_completes_a_handshake() {
    let other = recorded("zk2.jks", "truststore.jks").unwrap();
    for file in [
        "zk1.jks",
        "zk1-old.jks",
        "zk1.p12",
        "openssl.p12",
        "openssl-legacy.p12",
        "pkcs8.pem",
        "pkcs1.pem",
        "encrypted.pem",
        "encrypted-sha1.pem",
        "encrypted-pbes1.pem",
    ] {
        for trusted in ["truststore.jks", "truststore-old.jks", "openssl-trusted.p12", "trusted.pem"] {
            let this = recorded(file, trusted).unwrap_or_else(|error| panic!("{file}: {error}"));
            let seen = handshake(&this, &other, "zk1.example.org").unwrap_or_else(|e| panic!("{file}: {e}"));
            assert_eq!(seen.subject.as_deref(), Some("CN=zk2.example.org"));
            let seen = handshake(&other, &this, "zk2.example.org").unwrap_or_else(|e| panic!("{file}: {e}"));
            assert_eq!(seen.subject.as_deref(), Some("CN=zk1.example.org"));
        }
    }
}

#[test]
fn a_pinned_certificate_is_trusted_until_it_expires() {
    let zk1 = recorded("zk1.jks", "truststore.jks").unwrap();
    // This one is marked as a CA, which is the default of `openssl req -x509`.
    let pinned = recorded("sec1.pem", "sec1.pem").unwrap();
    handshake(&pinned, &pinned, "host").unwrap();
    assert_eq!(
        handshake(&zk1, &pinned, "host").unwrap_err(),
        "client: invalid peer certificate: UnknownIssuer"
    );

    let file = Path::new(VECTORS).join("expired.p12");
    let expired = Credentials::load_unchecked(&config(&file, &file)).unwrap();
    let error = handshake(&expired, &expired, "host").unwrap_err();
    assert!(error.starts_with("client: invalid peer certificate: certificate expired"), "{error}");
    let error = recorded("expired.p12", "expired.p12").unwrap_err().to_string();
    assert!(error.contains("expired.p12: the certificate expired on"), "{error}");
}

/// `localhost` is the reverse DNS name of 127.0.0.1.
#[test]
fn cve_2026_24281_host_names_never_come_from_reverse_dns() {
    let credentials = Credentials::load(&Authority::new().config("localhost")).unwrap();
    handshake(&credentials, &credentials, "localhost").unwrap();
    assert!(handshake(&credentials, &credentials, "127.0.0.1").unwrap_err().contains("not valid for name"));
}

#[test]
fn a_missing_trust_store_does_not_disable_client_authentication() {
    let authority = Authority::new();
    let server = Credentials::load(&TlsConfig { trust_store: None, ..authority.config("zk1") }).unwrap();
    let client = Credentials::load(&authority.config("client")).unwrap();
    assert_eq!(
        handshake(&server, &client, "zk1").unwrap_err(),
        "server: invalid peer certificate: UnknownIssuer"
    );
}

#[test]
fn invalid_certificates_are_rejected() {
    let authority = Authority::new();
    let good = Credentials::load(&authority.config("zk1")).unwrap();
    assert_eq!(handshake(&good, &good, "zk1").unwrap().subject.as_deref(), Some("CN=zk1"));

    let error = handshake(&good, &good, "zk2").unwrap_err();
    assert!(
        error.contains("client: invalid peer certificate: certificate not valid for name \"zk2\""),
        "{error}"
    );
    let any_host = TlsConfig { verify_host: false, ..authority.config("zk1") };
    handshake(&good, &Credentials::load(&any_host).unwrap(), "zk2").unwrap();

    // The common name is not a host name.
    let unnamed = authority.sign("zk1", |params| params.subject_alt_names.clear());
    let unnamed = Credentials::load(&config(&unnamed, &authority.file)).unwrap();
    assert!(handshake(&unnamed, &good, "zk1").unwrap_err().contains("not valid for name"));

    let expired = authority.sign("zk1", |params| params.not_after = date_time_ymd(2020, 1, 1));
    let expired = Credentials::load_unchecked(&config(&expired, &authority.file)).unwrap();
    assert!(
        handshake(&expired, &good, "zk1")
            .unwrap_err()
            .starts_with("client: invalid peer certificate: certificate expired")
    );
    assert!(
        handshake(&good, &expired, "zk1")
            .unwrap_err()
            .starts_with("server: invalid peer certificate: certificate expired")
    );

    // Issued by a different CA with the same name.
    let untrusted = Authority::new();
    let untrusted = Credentials::load(&config(&untrusted.sign("zk1", |_| {}), &authority.file)).unwrap();
    assert!(
        handshake(&untrusted, &good, "zk1").unwrap_err().starts_with("client: invalid peer certificate: ")
    );
    assert!(
        handshake(&good, &untrusted, "zk1").unwrap_err().starts_with("server: invalid peer certificate: ")
    );
}

/// The owner of a pinned certificate cannot issue trusted certificates.
#[test]
fn only_a_ca_can_issue_trusted_certificates() {
    let authority = IsCa::Ca(BasicConstraints::Unconstrained);
    for (is_ca, usages) in [
        (IsCa::NoCa, vec![]),
        (IsCa::ExplicitNoCa, vec![KeyUsagePurpose::KeyCertSign]),
        (authority, vec![KeyUsagePurpose::DigitalSignature]),
    ] {
        let mut forger = Authority::new();
        let mut params = CertificateParams::new(["zk1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "zk1");
        (params.is_ca, params.key_usages) = (is_ca, usages);
        let key = KeyPair::generate().unwrap();
        fs::write(&forger.file, key.serialize_pem() + &params.self_signed(&key).unwrap().pem()).unwrap();
        forger.issuer = Issuer::new(params, key);
        let self_signed_ca = Credentials::load(&config(&forger.file, &forger.file)).unwrap();
        handshake(&self_signed_ca, &self_signed_ca, "zk1").unwrap();
        let forged = Credentials::load(&config(&forger.sign("zk1", |_| {}), &forger.file)).unwrap();
        assert_eq!(
            handshake(&forged, &self_signed_ca, "zk1").unwrap_err(),
            "client: invalid peer certificate: UnknownIssuer"
        );
        assert_eq!(
            handshake(&self_signed_ca, &forged, "zk1").unwrap_err(),
            "server: invalid peer certificate: UnknownIssuer"
        );
    }
}

#[test]
fn a_version_3_certificate_without_constraints_is_not_a_ca() {
    let plain = CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap();
    assert!(!certificate::is_ca(plain.der()));
    assert!(certificate::is_ca(&section(&Path::new(VECTORS).join("version1.pem"), "CERTIFICATE")));
}

#[test]
fn the_common_name_of_a_pinned_certificate_is_not_a_host_name() {
    let file = Path::new(VECTORS).join("pkcs8.pem");
    let pinned = Credentials::load(&config(&file, &file)).unwrap();
    assert!(handshake(&pinned, &pinned, "zk1.example.org").unwrap_err().contains("not valid for name"));
    let error = Credentials::load(&TlsConfig { require_own_san: true, ..config(&file, &file) }).unwrap_err();
    assert!(error.to_string().contains("no subject alternative name"), "{error}");
}

/// The private keys in a trust store are not decrypted.
#[test]
fn a_trust_store_with_encrypted_keys_loads_without_a_password() {
    let other = recorded("zk2.jks", "truststore.jks").unwrap();
    let vectors = Path::new(VECTORS);
    for file in ["zk1-old.jks", "encrypted.pem", "encrypted-pbes1.pem"] {
        let mut config = config(&vectors.join("zk2.jks"), &vectors.join(file));
        config.trust_store.as_mut().unwrap().password = None;
        let this = Credentials::load(&config).unwrap_or_else(|error| panic!("{file}: {error}"));
        let zk1 = recorded("zk1.jks", "truststore.jks").unwrap();
        handshake(&this, &zk1, "zk2.example.org").unwrap_or_else(|error| panic!("{file}: {error}"));
        assert!(handshake(&this, &other, "zk2.example.org").is_err());
    }
}

/// A client without a certificate.
#[derive(Debug)]
struct Anonymous;

impl ResolvesClientCert for Anonymous {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[test]
fn client_auth_modes() {
    let authority = Authority::new();
    let client = Credentials::load(&authority.config("client")).unwrap();
    for (client_auth, subject) in [
        (ClientAuth::None, None),
        (ClientAuth::Want, Some("CN=client")),
        (ClientAuth::Need, Some("CN=client")),
    ] {
        let server = Credentials::load(&TlsConfig { client_auth, ..authority.config("zk1") }).unwrap();
        assert_eq!(handshake(&server, &client, "zk1").unwrap().subject.as_deref(), subject);
        let mut anonymous = ClientConfig::clone(&client.client());
        anonymous.client_auth_cert_resolver = Arc::new(Anonymous);
        let seen = handshake_with_configs(&server.server(), Arc::new(anonymous), "zk1");
        match client_auth {
            ClientAuth::Need => assert_eq!(seen.unwrap_err(), "server: peer sent no certificates"),
            _ => assert_eq!(seen.unwrap().subject, None),
        }
    }
    // No trust store is needed if no certificate is requested.
    let config = TlsConfig { client_auth: ClientAuth::None, trust_store: None, ..authority.config("zk1") };
    handshake(&Credentials::load(&config).unwrap(), &client, "zk1").unwrap();
}

#[test]
fn versions_and_cipher_suites() {
    let authority = Authority::new();
    let both = Credentials::load(&authority.config("zk1")).unwrap();
    assert_eq!(handshake(&both, &both, "zk1").unwrap().version, ProtocolVersion::TLSv1_3);
    let only = |version| {
        Credentials::load(&TlsConfig { versions: vec![version], ..authority.config("zk1") }).unwrap()
    };
    let (old, new) = (only(TlsVersion::V1_2), only(TlsVersion::V1_3));
    assert_eq!(handshake(&both, &old, "zk1").unwrap().version, ProtocolVersion::TLSv1_2);
    assert_eq!(handshake(&old, &both, "zk1").unwrap().version, ProtocolVersion::TLSv1_2);
    assert!(handshake(&new, &old, "zk1").unwrap_err().starts_with("server: "));

    for suite in CIPHER_SUITES {
        let config = TlsConfig { cipher_suites: vec![suite.to_owned()], ..authority.config("zk1") };
        let version =
            if suite.contains("_WITH_") { ProtocolVersion::TLSv1_2 } else { ProtocolVersion::TLSv1_3 };
        let seen = Credentials::load(&config).map(|server| handshake(&server, &both, "zk1"));
        match seen.unwrap_or_else(|error| panic!("{suite}: {error}")) {
            Ok(seen) => assert_eq!(seen.version, version, "{suite}"),
            // RSA suites fail because the test key is not an RSA key.
            Err(error) => assert!(suite.contains("_RSA_"), "{suite}: {error}"),
        }
    }
}

/// Sends the ClientHello of a client that supports at most TLS 1.0.
#[test]
fn tls_1_0_is_refused() {
    let hello = [
        &[0x16, 3, 1, 0, 45, 1, 0, 0, 41, 3, 1][..],
        &[7; 32],
        // No session; TLS_RSA_WITH_AES_128_CBC_SHA; no compression.
        &[0, 0, 2, 0, 0x2f, 1, 0],
    ]
    .concat();
    let credentials = recorded("zk1.jks", "truststore.jks").unwrap();
    let mut server = ServerConnection::new(credentials.server()).unwrap();
    server.read_tls(&mut &hello[..]).unwrap();
    let error = server.process_new_packets().unwrap_err();
    assert!(matches!(error, rustls::Error::PeerIncompatible(_)), "{error:?}");
}

#[test]
fn store_errors_name_the_file_and_the_cause() {
    let authority = Authority::new();
    let folder = authority.folder.path();
    let good = authority.sign("zk1", |_| {});
    let write = |name: &str, content: &str| {
        fs::write(folder.join(name), content).unwrap();
        folder.join(name)
    };
    let text = fs::read_to_string(&good).unwrap();
    let (key, certificate) = text.split_at(text.find("-----BEGIN CERTIFICATE").unwrap());
    let other = fs::read_to_string(&authority.file).unwrap();
    let vectors = Path::new(VECTORS);
    for (key_store, trust_store, expected) in [
        (&folder.join("none"), &good, "cannot be read: "),
        (&write("empty", ""), &good, "not a PEM, PKCS#12 or JKS file"),
        (&write("key", key), &good, "no certificate found for the private key"),
        (&write("certificate", certificate), &good, "no private key found"),
        (&write("mixed", &(key.to_owned() + &other)), &good, "does not belong to the private key"),
        (&write("two", &(key.to_owned() + &text)), &good, "several private keys"),
        (&write("cut", &text[..text.len() - 30]), &good, "truncated or malformed"),
        (&vectors.join("encrypted-old.pem"), &good, "uses legacy encryption; convert it"),
        (&good, &write("key-only", key), "no certificate found"),
    ] {
        let error = Credentials::load(&config(key_store, trust_store)).unwrap_err().to_string();
        assert!(error.starts_with(&folder.display().to_string()) || error.contains("vectors"), "{error}");
        assert!(error.contains(expected), "{error}");
    }
    for file in ["zk1.jks", "zk1-old.jks", "openssl-legacy.p12", "encrypted.pem"] {
        let mut config = config(&vectors.join(file), &vectors.join("trusted.pem"));
        config.key_store.as_mut().unwrap().password = Some(Password::new("hunter2"));
        config.key_store.as_mut().unwrap().key_prefix = Some("ssl.keyStore");
        let error = Credentials::load(&config).unwrap_err().to_string();
        assert!(
            error.starts_with("ssl.keyStore.location=") && error.contains("password is wrong"),
            "{error}"
        );
        assert!(!format!("{error} {config:?}").contains("hunter2"), "{error}");
        // The password file takes precedence.
        config.key_store.as_mut().unwrap().password_path = Some(write("password", "password\n"));
        Credentials::load(&config).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// The key derivation parameters specify two billion iterations.
#[test]
fn keys_with_an_excessive_iteration_count_are_rejected() {
    let mut key = section(&Path::new(VECTORS).join("encrypted.pem"), "ENCRYPTED PRIVATE KEY");
    // Replaces an 8-byte salt and 2048 rounds with a 6-byte salt and 2^31 - 1 rounds, which keeps the length.
    let rounds = key.windows(4).position(|bytes| bytes == [2, 2, 8, 0]).unwrap();
    assert_eq!(key[rounds - 10..rounds - 8], [4, 8]);
    key[rounds - 9] = 6;
    key[rounds - 2..rounds + 4].copy_from_slice(&[2, 4, 0x7f, 0xff, 0xff, 0xff]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key.pem");
    let certificate = fs::read_to_string(format!("{VECTORS}/trusted.pem")).unwrap();
    fs::write(&file, pem("ENCRYPTED PRIVATE KEY", &key) + &certificate).unwrap();
    let error = Credentials::load(&config(&file, &file)).unwrap_err().to_string();
    assert!(error.contains("takes too long to decrypt"), "{error}");
}

fn pem(label: &str, der: &[u8]) -> String {
    pem::encode(&pem::Pem::new(label, der))
}

/// Returns the first PEM section with this label.
fn section(file: &Path, label: &str) -> Vec<u8> {
    let sections = pem::parse_many(fs::read(file).unwrap()).unwrap();
    sections.into_iter().find(|section| section.tag() == label).unwrap().into_contents()
}

#[test]
fn changed_files_take_effect() {
    let authority = Authority::new();
    let config = authority.config("zk1");
    let file = &config.key_store.as_ref().unwrap().path;
    let peer = Credentials::load(&authority.config("peer")).unwrap();
    let credentials = Credentials::load(&config).unwrap();
    let fixed = Credentials::load(&TlsConfig { reload: false, ..config.clone() }).unwrap();
    assert!(!credentials.reload_if_changed());
    let change = |content: &[u8]| fs::write(file, content).unwrap();

    let expired = authority.sign("zk1", |params| params.not_after = date_time_ymd(2020, 1, 1));
    for unusable in [b"half a fi".to_vec(), fs::read(expired).unwrap()] {
        change(&unusable);
        assert!(!credentials.reload_if_changed());
        handshake(&credentials, &peer, "zk1").unwrap();
    }

    change(&fs::read(authority.sign("zk9", |_| {})).unwrap());
    assert!(credentials.reload_if_changed() && !credentials.reload_if_changed());
    handshake(&credentials, &peer, "zk9").unwrap();
    assert!(!fixed.reload_if_changed());
    handshake(&fixed, &peer, "zk1").unwrap();
}

/// Each line of the vector file has a DER-encoded name and Java's string for it.
#[test]
fn subject_names_are_formatted_as_in_java() {
    let vectors = fs::read_to_string(format!("{VECTORS}/subjects.txt")).unwrap();
    let mut seen = 0;
    for line in vectors.lines().filter(|line| !line.starts_with('#')) {
        let (name, expected) = line.split_once(' ').unwrap();
        let name = unhex(name);
        let expected: String = serde_json::from_str(expected).unwrap();
        let (_, name) =
            <x509_parser::x509::X509Name<'_> as x509_parser::prelude::FromDer<'_, _>>::from_der(&name)
                .expect(line);
        assert_eq!(name::format_name(&name), Some(expected), "{line}");
        seen += 1;
    }
    assert!(seen > 30);
}

/// Any input either parses or returns an error.
#[test]
fn corrupt_stores_never_cause_a_panic() {
    let mut random = fastrand::Rng::with_seed(7);
    let files = ["zk1-old.jks", "truststore-old.jks", "openssl-trusted.p12", "pkcs8.pem"];
    for file in files {
        let good = fs::read(format!("{VECTORS}/{file}")).unwrap();
        for _ in 0..300 {
            let mut bytes = good.clone();
            bytes.truncate(random.usize(1..=good.len()));
            for _ in 0..random.usize(..4) {
                let at = random.usize(..bytes.len());
                bytes[at] = random.u8(..);
            }
            // Without the password, a JKS file is not checked first.
            for password in [None, Some("password")] {
                _ = super::jks::parse(&bytes, password);
            }
            _ = super::pkcs12::parse(&bytes, None);
            _ = entries::Store::parse(&bytes, None);
            _ = subject_name(&bytes);
        }
    }
}
