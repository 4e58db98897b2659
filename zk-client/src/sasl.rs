//! Runs a SASL exchange on each new connection, after the connect response and before any other request.

use std::io;

use bytes::Bytes;
use zk_proto::{ErrorCode, Reader, ReplyHeader, Request};
use zk_security::Password;
use zk_security::sasl::{CLIENTS, Initiator};

use crate::config::Auth;
use crate::frames::{Frames, round_trip};
use crate::transport::Transport;

/// DIGEST-MD5 needs two round trips, and Kerberos three.
const ROUND_TRIPS_MAX: i32 = 5;

/// A cause in `Error::Connect`, which has it only as text.
pub const NO_SASL_ON_SERVER: &str = "the server has no SASL configuration for these credentials";

/// The server rejected the credentials, so trying other servers is pointless.
#[derive(Debug, thiserror::Error)]
#[error("the server rejected the SASL credentials: wrong user name, password or ticket")]
pub(crate) struct Denied;

/// Authenticates a new connection to `host`. An error other than [`Denied`] concerns only this attempt.
pub(crate) async fn log_in(
    stream: &mut dyn Transport,
    frames: &mut Frames,
    auth: &Auth,
    host: &str,
) -> io::Result<()> {
    let text = String::from_utf8_lossy(&auth.token).into_owned();
    let started = if auth.is_kerberos() {
        let (initiator, host) =
            (Initiator::Kerberos { principal: None, service_principal: text }, host.to_owned());
        crate::blocking::run(move || initiator.start(CLIENTS, &host)).await?
    } else {
        let (user, password) = text.split_once(':').unwrap_or((&text, ""));
        Initiator::Digest { user: user.to_owned(), password: Password::new(password) }.start(CLIENTS, host)
    };
    let (mut exchange, mut token) = started.map_err(io::Error::other)?;
    for xid in 1..=ROUND_TRIPS_MAX {
        let reply = send_token(stream, frames, xid, &token).await?;
        match exchange.step(reply.as_deref().unwrap_or_default()) {
            Ok(Some(next)) => token = next,
            Ok(None) => return Ok(()),
            Err(error) if reply.is_some() => return Err(io::Error::other(error)),
            Err(_) if xid == 1 => {
                return Err(io::Error::other(NO_SASL_ON_SERVER));
            }
            // With `allowSaslFailedClients`, a failure is a success reply without a token.
            Err(_) => return Err(io::Error::other(Denied)),
        }
    }
    Err(io::Error::other("the SASL exchange did not complete"))
}

/// Sends a token and returns the server's, if any.
async fn send_token(
    stream: &mut dyn Transport,
    frames: &mut Frames,
    xid: i32,
    token: &[u8],
) -> io::Result<Option<Bytes>> {
    let (header, reply) = round_trip(stream, frames, xid, &Request::Sasl { token: Some(token) }).await?;
    match header.err {
        ErrorCode::OK => {
            let mut reader = Reader::new(&reply[ReplyHeader::WIRE_LEN..]);
            let token = reader.buffer().map_err(io::Error::other)?;
            Ok(token.map(|token| reply.slice_ref(token)))
        }
        ErrorCode::AUTH_FAILED | ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH => Err(io::Error::other(Denied)),
        code => Err(io::Error::other(format!("SASL: {code}"))),
    }
}
