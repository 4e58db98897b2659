//! A connection to a provider in either protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::request::Parts;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tower::BoxError;

use super::failure::{Attempt, not_served};
use super::http2::{self, Connector};
use super::replay::Replay;
use super::source::{Source, invocation};
use super::target::{Protocol, Target};
use super::{deadline, dubbo, unary};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Connection {
    transport: Transport,
    is_overloaded: Arc<AtomicBool>,
}

#[derive(Clone)]
enum Transport {
    Http2(http2::Connection),
    Dubbo(Arc<dubbo::Connection>),
}

impl Connection {
    /// Returns once the provider has replied.
    pub async fn open(connector: &Connector, target: &Target) -> Result<Self, BoxError> {
        let endpoint = connector.endpoint(&target.address)?;
        let limit = endpoint.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT);
        let handshake = async {
            let stream = TcpStream::connect(&target.address).await?;
            stream.set_nodelay(true)?;
            Ok::<_, BoxError>(match target.protocol {
                Protocol::Http2 => Transport::Http2(connector.handshake(endpoint, stream).await?),
                Protocol::Dubbo => {
                    Transport::Dubbo(dubbo::Connection::handshake(stream, target.heartbeat()).await?.into())
                }
            })
        };
        let transport =
            timeout(limit, handshake).await.map_err(|_| format!("no reply within {limit:?}"))??;
        Ok(Connection { transport, is_overloaded: Arc::default() })
    }

    pub fn is_open(&self) -> bool {
        match &self.transport {
            Transport::Http2(connection) => connection.is_open(),
            Transport::Dubbo(connection) => connection.is_open(),
        }
    }

    /// Whether the provider has asked for no more calls, although it still serves them.
    pub fn is_read_only(&self) -> bool {
        matches!(&self.transport, Transport::Dubbo(connection) if connection.is_read_only())
    }

    /// Whether the last attempt that ended was rejected or timed out.
    pub fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }

    pub fn set_overloaded(&self, is_overloaded: bool) {
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
    }

    pub fn is_same(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.is_overloaded, &other.is_overloaded)
    }

    /// Makes one attempt, which ends at `limit`. Fails if the request cannot be addressed to this provider.
    pub async fn send(
        &self,
        source: &Source,
        target: &Target,
        head: &Parts,
        body: &Replay,
        limit: Option<Instant>,
    ) -> Result<Attempt, Status> {
        Ok(match &self.transport {
            Transport::Http2(connection) => {
                let (call, mut head) = (invocation(head), head.clone());
                if let Some(call) = call {
                    // Triple replies in the serialization of a method's latest request, whoever has sent it. `$invoke` counts as another method.
                    let as_generic = call.is_generic || !(call.needs_direct_call || target.prefers_hessian());
                    body.set_content(call.for_triple(as_generic));
                    if as_generic {
                        head.uri = http::Uri::from_static("/$invoke");
                        head.headers.insert("generic", http::HeaderValue::from_static("raw.return"));
                    }
                }
                source.address_request(target, &mut head)?;
                // tonic enforces this header.
                deadline::propagate(limit, &mut head.headers);
                match (connection.send(http::Request::from_parts(head, body.body())).await, call) {
                    (Ok(response), Some(call)) => unary::complete(response, call.reply_limit, limit).await,
                    (attempt, _) => attempt,
                }
            }
            Transport::Dubbo(connection) => match dubbo::request(source, target, head, limit) {
                Ok(request) => dubbo::attempt(connection, request, body, limit).await,
                Err(too_large) => Ok(not_served(too_large)),
            },
        })
    }
}
