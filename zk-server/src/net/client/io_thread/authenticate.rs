//! Client authentication: auth packets, SASL exchanges and TLS client certificates.

use std::io;
use std::sync::atomic::Ordering;

use zk_proto::jute::Writer;
use zk_proto::{AuthPacket, ErrorCode, OpCode, Reader, Request, Zxid};

use crate::config::SanitizedText;
use crate::engine::auth::{AuthOutcome, scheme};
use crate::model::metrics::Counter;
use crate::net::client::IoThread;
use crate::net::client::batch::reply;
use crate::net::security::SaslOutcome;

impl IoThread<'_> {
    /// Handles an auth packet immediately. Its reply overtakes those of earlier requests.
    pub(super) fn on_auth(&mut self, slot: u32, xid: i32, body: &[u8]) {
        let Ok(Request::Auth(AuthPacket { scheme, auth: token, .. })) =
            Request::decode(OpCode::Auth, &mut Reader::new(body))
        else {
            self.close(slot, "undecodable auth packet");
            return;
        };
        let Some(conn) = self.slots.get(slot) else { return };
        let outcome = self.net.providers.authenticate(&conn.auth, scheme.as_deref(), token);
        if scheme.as_deref() == Some(scheme::ENSEMBLE) {
            self.recorder.count(match &outcome {
                AuthOutcome::Ok(_) if token.is_none_or(<[u8]>::is_empty) => Counter::EnsembleAuthSkip,
                AuthOutcome::Ok(_) => Counter::EnsembleAuthSuccess,
                AuthOutcome::Failed | AuthOutcome::Close => Counter::EnsembleAuthFail,
            });
        }
        let (code, close) = match outcome {
            AuthOutcome::Ok(auth) => {
                if auth != *conn.auth {
                    conn.set_auth(auth);
                }
                conn.admitted = self.net.providers.admits(&conn.auth);
                (ErrorCode::OK, false)
            }
            AuthOutcome::Failed => {
                self.auth_failed(
                    slot,
                    scheme.as_deref().unwrap_or_default(),
                    "unknown scheme or invalid credentials",
                );
                (ErrorCode::AUTH_FAILED, true)
            }
            AuthOutcome::Close => {
                self.close(slot, "ensemble name mismatch");
                return;
            }
        };
        self.reply_at_once(slot, |out| reply(out, xid, Zxid(0), code, |_| {}), close);
    }

    /// Handles a SASL packet immediately.
    pub(super) fn on_sasl(&mut self, slot: u32, xid: i32, body: &[u8]) {
        let Ok(Request::Sasl { token: Some(token) }) = Request::decode(OpCode::Sasl, &mut Reader::new(body))
        else {
            self.close(slot, "undecodable sasl packet");
            return;
        };
        let Some(conn) = self.slots.get(slot) else { return };
        let exchange = conn.sasl.take().map(|exchange| *exchange);
        let (code, token) = match self.net.authenticator.sasl_step(&conn.auth, exchange, token) {
            SaslOutcome::Challenge(exchange, token) => {
                conn.sasl = Some(Box::new(exchange));
                (ErrorCode::OK, Some(token))
            }
            SaslOutcome::Authenticated(auth, token) => {
                conn.admitted = self.net.providers.admits(&auth);
                conn.set_auth(auth);
                (ErrorCode::OK, token)
            }
            SaslOutcome::Failed { code, reason } => {
                self.auth_failed(slot, scheme::SASL, &reason);
                (code, None)
            }
        };
        let write =
            |out: &mut Vec<u8>| reply(out, xid, Zxid(0), code, |out| out.put_buffer(token.as_deref()));
        self.reply_at_once(slot, write, code != ErrorCode::OK);
    }

    /// Counts and logs a failed authentication.
    fn auth_failed(&mut self, slot: u32, scheme: &str, reason: &str) {
        if let Some(conn) = self.slots.get(slot)
            && let Some(suppressed) = self.faults.auth.allow(self.clock.ms)
        {
            let scheme = SanitizedText::new(scheme);
            tracing::warn!(remote = %conn.remote(), %scheme, reason, suppressed, "authentication failed");
        }
        self.net.auth_failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds the `x509` identity of a new connection, if it presented a certificate.
    pub(super) fn identify(&mut self, slot: u32) {
        let Some(conn) = self.slots.get(slot) else { return };
        let Some(subject) = conn.transport.peer_subject() else { return };
        let authenticator = &self.net.authenticator;
        let auth = match subject
            .and_then(|subject| authenticator.with_certificate(&conn.auth, subject).map_err(io::Error::other))
        {
            Ok(auth) => auth,
            Err(error) => return self.refuse_tls(slot, &error),
        };
        conn.admitted = self.net.providers.admits(&auth);
        conn.set_auth(auth);
    }

    /// Logs and closes a connection after a TLS handshake failure or protocol violation.
    pub(super) fn refuse_tls(&mut self, slot: u32, error: &io::Error) {
        self.recorder.count(Counter::UnsuccessfulHandshake);
        if let Some(conn) = self.slots.get(slot)
            && let Some(suppressed) = self.faults.tls.allow(self.clock.ms)
        {
            tracing::warn!(remote = %conn.remote(), %error, suppressed, "TLS connection failed");
        }
        self.close(slot, "TLS connection failed");
    }
}
