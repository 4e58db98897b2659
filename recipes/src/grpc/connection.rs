//! A connection to a provider in either protocol.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use http::request::Parts;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Endpoint;
use tower::BoxError;

use super::failure::{Attempt, not_served};
use super::http2::{self, Connector};
use super::replay::Replay;
use super::source::{Source, invocation};
use super::target::{Protocol, Target};
use super::{deadline, dubbo, unary};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A runtime, and a provider's protocol and address.
type Key = (runtime::Id, Protocol, String);
/// It is locked while the connection is opened.
type SharedTransport = Arc<tokio::sync::Mutex<Weak<Transport>>>;

/// The connections that channels share, because the services of an application are on one port.
static SHARED: LazyLock<Mutex<HashMap<Key, SharedTransport>>> = LazyLock::new(Mutex::default);

/// One channel's use of a connection.
#[derive(Clone)]
pub(super) struct Connection {
    transport: Arc<Transport>,
    is_overloaded: Arc<AtomicBool>,
}

struct Transport {
    wire: Wire,
    is_retired: AtomicBool,
}

enum Wire {
    Http2(http2::Connection),
    Dubbo(dubbo::Connection),
}

impl Transport {
    async fn open(connector: &Connector, endpoint: Endpoint, target: &Target) -> Result<Arc<Self>, BoxError> {
        let stream = TcpStream::connect(&target.address).await?;
        stream.set_nodelay(true)?;
        let wire = match target.protocol {
            Protocol::Http2 => Wire::Http2(connector.handshake(endpoint, stream).await?),
            Protocol::Dubbo => Wire::Dubbo(dubbo::Connection::handshake(stream, target.heartbeat()).await?),
        };
        Ok(Arc::new(Transport { wire, is_retired: false.into() }))
    }

    async fn share(
        connector: &Connector,
        endpoint: Endpoint,
        target: &Target,
    ) -> Result<Arc<Self>, BoxError> {
        let shared = {
            let mut all = SHARED.lock();
            if all.len() == all.capacity() {
                all.retain(|_, it| {
                    Arc::strong_count(it) > 1 || it.try_lock().is_ok_and(|it| it.strong_count() > 0)
                });
            }
            all.entry((Handle::current().id(), target.protocol, target.address.clone())).or_default().clone()
        };
        let mut shared = shared.lock().await;
        if let Some(transport) = shared.upgrade().filter(|it| it.is_open()) {
            drop(shared);
            if let Wire::Dubbo(connection) = &transport.wire {
                connection.confirm().await;
            }
            return Ok(transport);
        }
        Self::open(connector, endpoint, target).await.inspect(|opened| *shared = Arc::downgrade(opened))
    }

    fn is_open(&self) -> bool {
        !self.is_retired.load(Ordering::Relaxed)
            && match &self.wire {
                Wire::Http2(connection) => connection.is_open(),
                Wire::Dubbo(connection) => connection.is_open(),
            }
    }
}

impl Connection {
    /// Returns once the provider has replied. Only Java calls share connections with other channels, because
    /// streams could use up those that a server allows.
    pub async fn open(connector: &Connector, target: &Target, is_java: bool) -> Result<Self, BoxError> {
        let endpoint = connector.endpoint(&target.address)?;
        let limit = endpoint.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT);
        let open = async {
            match is_java && (target.protocol == Protocol::Dubbo || connector.is_default()) {
                true => Transport::share(connector, endpoint, target).await,
                false => Transport::open(connector, endpoint, target).await,
            }
        };
        let transport = timeout(limit, open).await.map_err(|_| format!("no reply within {limit:?}"))??;
        Ok(Connection { transport, is_overloaded: Arc::default() })
    }

    pub fn is_open(&self) -> bool {
        self.transport.is_open()
    }

    /// Makes the next call to its address open another.
    pub fn retire(&self) {
        self.transport.is_retired.store(true, Ordering::Relaxed);
    }

    /// Whether the provider has asked for no more calls, although it still serves them.
    pub fn is_read_only(&self) -> bool {
        matches!(&self.transport.wire, Wire::Dubbo(connection) if connection.is_read_only())
    }

    /// Whether the last attempt that ended was rejected or timed out.
    pub fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }

    pub fn set_overloaded(&self, is_overloaded: bool) {
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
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
        Ok(match &self.transport.wire {
            Wire::Http2(connection) => {
                let (call, mut head) = (invocation(head), head.clone());
                if let Some(call) = call {
                    if let Err(why) = call.attach(&mut head.headers) {
                        return Ok(Ok(not_served(Status::invalid_argument(why))));
                    }
                    // Triple replies in the serialization of a method's latest request, whoever has sent it. `$invoke` counts as another method.
                    let as_generic =
                        call.is_generic() || !(call.needs_direct_call || target.prefers_hessian());
                    body.set_content(call.for_triple(as_generic));
                    let path = format!("/{}", if as_generic { "$invoke" } else { call.method() });
                    let invalid = |_| Status::invalid_argument(format!("invalid method {:?}", call.method()));
                    (head.uri, head.method) = (path.try_into().map_err(invalid)?, http::Method::POST);
                    head.version = http::Version::HTTP_2;
                    let headers = [("te", "trailers"), ("content-type", "application/grpc")];
                    for (name, value) in
                        headers.into_iter().chain(as_generic.then_some(("generic", "raw.return")))
                    {
                        head.headers.insert(name, http::HeaderValue::from_static(value));
                    }
                }
                source.address_request(target, &mut head)?;
                // tonic enforces this header.
                deadline::propagate(limit, &mut head);
                match (connection.send(http::Request::from_parts(head, body.body())).await, call) {
                    (Ok(response), Some(call)) => unary::complete(response, call.reply_limit, limit).await,
                    (attempt, _) => attempt,
                }
            }
            Wire::Dubbo(connection) => match dubbo::request(source, target, head, limit) {
                Ok(request) => dubbo::attempt(connection, request, body, limit).await,
                Err(unfit) => Ok(not_served(unfit)),
            },
        })
    }
}
