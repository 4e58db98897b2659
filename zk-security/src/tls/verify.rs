//! Verifies peer certificates against a trust store.
//!
//! A certificate is accepted if it chains to a CA in the store, or if it is pinned, that is, in the store itself. Apache's
//! guide relies on pinning: each server has a self-signed certificate and imports those of the others.
//!
//! The rules are Java's, not those of the web PKI, so that the certificates of an Apache ensemble keep working.

use std::collections::HashSet;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;

use super::certificate::{self, check_expiry, is_ca};
use super::entries::Store;
use super::error::TlsError;
use super::host::HostNames;
use super::path::Roots;
use super::rejection::rejected;
use super::signatures::{ALGORITHMS, check_key, is_tls12_signature};
use super::usage::{self, Role};
use crate::tls_config::{ClientAuth, TlsConfig};

/// Verifies both client and server certificates.
#[derive(Debug)]
pub(super) struct Verifier {
    pinned: HashSet<CertificateDer<'static>>,
    /// The CAs. A pinned peer certificate is not one, so its owner cannot issue further identities.
    roots: Roots,
    /// The subjects of all trusted certificates. A Java client presents a certificate only if its issuer is listed.
    subjects: Vec<DistinguishedName>,
    client_auth: ClientAuth,
    verify_host: bool,
}

impl Verifier {
    pub fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        let (mut trusted, mut subjects) = (Vec::new(), Vec::new());
        if let Some(store) = &config.trust_store {
            trusted = Store::load_certificates(store)?;
            let parsed = trusted.iter().filter_map(|der| certificate::parse(der));
            subjects = parsed.map(|certificate| certificate.subject().as_raw().to_vec().into()).collect();
            match trusted.len() - subjects.len() {
                0 => {}
                _ if subjects.is_empty() => {
                    return Err(TlsError::store(store, "all certificates are malformed"));
                }
                skipped => {
                    tracing::warn!(file = %store.path.display(), skipped, "skipped malformed trusted certificates")
                }
            }
        }
        Ok(Verifier {
            roots: Roots::new(&trusted),
            pinned: trusted.into_iter().collect(),
            subjects,
            client_auth: config.client_auth,
            verify_host: config.verify_host,
        })
    }

    /// Verifies everything but the host, and returns the parsed leaf.
    fn verify<'a>(
        &self,
        der: &'a CertificateDer<'a>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<X509Certificate<'a>, CertificateError> {
        let leaf = parse(der)?;
        self.verify_trust(der, &leaf, intermediates, role, now)?;
        self.verify_usage(der, &leaf, role)?;
        Ok(leaf)
    }

    /// Verifies that `leaf`, the parsed form of `der`, can be used in `role`. As in Java, a pinned certificate is trusted
    /// for every role.
    pub fn verify_usage(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        role: Role,
    ) -> Result<(), CertificateError> {
        check_key(leaf.public_key()).map_err(|key| rejected(format_args!("it has {key}")))?;
        if self.pinned.contains(der) { Ok(()) } else { usage::check(leaf, role) }
    }

    /// Verifies that `leaf`, the parsed form of `der`, is pinned or chains to a CA.
    pub fn verify_trust(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        if self.pinned.contains(der) {
            check_expiry(leaf, now)
        } else {
            self.roots.verify(der, intermediates, role, now)
        }
    }

    /// Whether this store may list only the other servers, so that it says nothing about what they trust: `own` is
    /// self-signed, and the store pins servers, but none with its subject.
    pub fn may_be_pinned_by_peers(&self, own: &[u8]) -> bool {
        let Some(own) = certificate::parse(own) else { return false };
        let subject = own.subject().as_raw();
        let is_server = |der: &CertificateDer<'_>| !is_ca(der) || !HostNames::from_der(der).all().is_empty();
        subject == own.issuer().as_raw()
            && self.subjects.iter().all(|trusted| trusted.as_ref() != subject)
            && self.pinned.iter().any(is_server)
    }
}

fn parse<'a>(der: &'a CertificateDer<'a>) -> Result<X509Certificate<'a>, CertificateError> {
    certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::None
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Need
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = self.verify(end_entity, intermediates, Role::Server, now)?;
        if self.verify_host {
            HostNames::of(&leaf).verify_server(host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// Verifies that a TLS 1.2 handshake was signed with the certificate's key.
fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if is_tls12_signature(parse(certificate)?.public_key(), message, signature) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Verifies that a TLS 1.3 handshake was signed with the certificate's key.
fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate)?;
    let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signature, &ALGORITHMS)
}
