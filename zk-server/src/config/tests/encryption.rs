//! Tests of the TLS keys.

use super::*;
use zk_security::tls_config::{ClientAuth, TlsConfig, TlsVersion};

/// The settings that a secure port requires, placed from line 3.
const STORES: &str = "ssl.keyStore.location=/k.jks\nssl.trustStore.location=/t.pem\n";
const QUORUM_STORES: &str = "ssl.quorum.keyStore.location=/k\nssl.quorum.trustStore.location=/t\n";

#[test]
fn a_secure_client_port_needs_no_plaintext_port() {
    let config = raw(&format!("dataDir=/d\nsecureClientPort=2281\n{STORES}")).config();
    assert_eq!((config.client_port, config.secure_client_port), (None, Some(2281)));
    assert_eq!(client(&config).key_store.as_ref().unwrap().path, Path::new("/k.jks"));
    assert_eq!(client(&config).trust_store.as_ref().unwrap().path, Path::new("/t.pem"));
    assert_eq!(config.quorum_tls, None);
}

fn client(config: &ServerConfig) -> &TlsConfig {
    config.client_tls.as_ref().unwrap()
}

fn quorum(config: &ServerConfig) -> &TlsConfig {
    config.quorum_tls.as_ref().unwrap()
}

/// `lines`, followed by settings that enable TLS on both sides.
fn with_tls(lines: &str) -> Fixture {
    minimal(&format!("{lines}\nsecureClientPort=1\nsslQuorum=true\n{STORES}{QUORUM_STORES}"))
}

#[test]
fn settings_of_a_disabled_tls_side_do_not_prevent_startup() {
    assert_eq!(minimal("ssl.crl=true").config().client_tls, None);
}

#[test]
fn every_key_sets_its_field() {
    type Check = fn(&ServerConfig) -> bool;
    let cases: &[(&str, Check)] = &[
        ("secureClientPort=1\nsecureClientPortAddress=[::1]", |c| {
            c.secure_client_port_address.as_deref() == Some("::1")
        }),
        ("client.portUnification=true", |c| c.client_port_unification),
        ("client.certReload=false", |c| !client(c).reload && quorum(c).reload),
        ("sslQuorumReloadCertFiles=false", |c| client(c).reload && !quorum(c).reload),
        ("ssl.keyStore.password=x", |c| {
            client(c).key_store.as_ref().and_then(|s| s.password.as_ref())
                == Some(&zk_security::Password::new("x"))
        }),
        ("ssl.trustStore.passwordPath=/p\nssl.trustStore.type=jks", |c| {
            client(c).trust_store.as_ref().and_then(|s| s.password_path.as_deref()) == Some(Path::new("/p"))
        }),
        ("ssl.protocol=TLSv1.2", |c| client(c).versions == [TlsVersion::V1_2]),
        ("ssl.protocol=TLS", |c| client(c).versions == [TlsVersion::V1_2, TlsVersion::V1_3]),
        ("ssl.protocol=TLSv1.2\nssl.enabledProtocols=TLSv1.3", |c| client(c).versions == [TlsVersion::V1_3]),
        ("ssl.enabledProtocols=TLSv1.3, TLSv1.2", |c| client(c).versions.len() == 2),
        ("ssl.ciphersuites=TLS_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", |c| {
            client(c).cipher_suites == ["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]
        }),
        ("ssl.clientAuth=WANT", |c| client(c).client_auth == ClientAuth::Want),
        ("ssl.quorum.clientAuth=none", |c| {
            (client(c).client_auth, quorum(c).client_auth) == (ClientAuth::Need, ClientAuth::None)
        }),
        ("ssl.quorum.hostnameVerification=false", |c| client(c).verify_host && !quorum(c).verify_host),
        ("ssl.authProvider=x509\nX509AuthenticationProvider.superUser=CN=root", |c| {
            c.x509_super_user.as_deref() == Some("CN=root")
        }),
        ("authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider", |c| c.x509_in_acls),
        ("sslQuorum=true", |c| c.ssl_quorum && !c.port_unification),
        ("portUnification=true", |c| c.port_unification),
        ("ssl.clientHostnameVerification=false\nssl.quorum.crl=false\nssl.ocsp=false", |_| true),
    ];
    for (lines, check) in cases {
        let config = with_tls(lines).config();
        assert!(check(&config), "{lines}\n{config:#?}");
    }
}

#[test]
fn an_empty_value_equals_an_absent_key() {
    let lines = "ssl.keyStore.passwordPath=\nssl.clientAuth=";
    assert_eq!(with_tls(lines).config().client_tls, with_tls("").config().client_tls);
}

/// A `server.N` line with a secure client port, as Apache writes it since 3.10.
#[test]
fn a_server_line_sets_the_secure_client_port() {
    let fixture = |text: &str| raw(&format!("dataDir=/d\n{text}\n{STORES}")).my_id("1");
    let (config, _) =
        fixture("server.1=h:1:2;;localhost:2281").load().unwrap_or_else(|error| panic!("{error}"));
    let address = config.secure_client_port_address.as_deref();
    assert_eq!(
        (config.client_port, config.secure_client_port, address),
        (None, Some(2281), Some("localhost"))
    );
    fixture("server.1=h:1:2;2181;2281\nenforce.auth.enabled=true\nenforce.auth.schemes=x509").load().unwrap();
    let error = fixture("server.1=h:1:2;2181;2281\nsecureClientPort=2282").error();
    let expected = "zoo.cfg:3: secureClientPort=2282: this server's server.N line says 0.0.0.0:2281; make both equal or drop one";
    assert_eq!(error, expected);
}

/// No security setting is silently ignored.
#[test]
fn unsupported_or_incomplete_tls_settings_prevent_startup() {
    for (lines, expected) in [
        (
            "secureClientPort=2281",
            "zoo.cfg: `ssl.keyStore.location` is missing: TLS needs this server's private key",
        ),
        (
            "client.portUnification=true",
            "zoo.cfg: `ssl.trustStore.location` is missing: TLS needs the certificates",
        ),
        ("sslQuorum=true", "zoo.cfg: `ssl.quorum.keyStore.location` is missing"),
        ("portUnification=true\nssl.quorum.clientAuth=none", "`ssl.quorum.trustStore.location` is missing"),
        ("ssl.crl=true", "zoo.cfg:3: ssl.crl=true: revocation lists are not supported"),
        ("ssl.quorum.ocsp=true", "zoo.cfg:3: ssl.quorum.ocsp=true: OCSP is not supported"),
        ("ssl.clientHostnameVerification=true", "supported only between servers"),
        (
            "ssl.keyStore.location=/k.bcfks",
            "zoo.cfg:3: ssl.keyStore.location=/k.bcfks: BCFKS files are not supported",
        ),
        (
            "ssl.keyStore.location=/k\nssl.keyStore.type=BCFKS",
            "zoo.cfg:4: ssl.keyStore.type=BCFKS: BCFKS files",
        ),
        ("ssl.authProvider=mine", "zoo.cfg:3: ssl.authProvider=mine: only x509 is built in"),
        (
            "ssl.enabledProtocols=TLSv1,TLSv1.1",
            "zoo.cfg:3: ssl.enabledProtocols=TLSv1,TLSv1.1: expected TLSv1.2",
        ),
        (
            "ssl.ciphersuites=TLS_RSA_WITH_AES_128_CBC_SHA",
            "expected at least one of TLS_AES_256_GCM_SHA384, ",
        ),
        (
            "secureClientPortAddress=h",
            "zoo.cfg:3: secureClientPortAddress=h: it needs a secureClientPort; add one",
        ),
    ] {
        let error = minimal(&format!(
            "{lines}\n{}",
            if lines.starts_with("ssl.") { "secureClientPort=1\nsslQuorum=true" } else { "" }
        ))
        .error();
        assert!(error.contains(expected), "{lines}: {error}");
    }
}

#[test]
fn obsolete_protocols_and_cipher_suites_are_skipped_with_a_warning() {
    let suite = "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA";
    let lines = format!(
        "ssl.enabledProtocols=TLSv1,TLSv1.2\nssl.ciphersuites={suite},TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    );
    assert_eq!(
        with_tls(&lines).warnings(),
        [
            "zoo.cfg:3: `ssl.enabledProtocols=TLSv1` has no effect: only TLSv1.2 and TLSv1.3 are supported",
            &format!("zoo.cfg:4: `ssl.ciphersuites={suite}` has no effect: unsupported cipher suite"),
        ]
    );
}
