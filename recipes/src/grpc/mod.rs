//! A tonic channel that follows a registry. Needs the feature `tonic`.
//!
//! For each call, a [`Channel`] applies the routing rules and weights, and chooses among the providers that it can
//! reach. It repeats a call only if no provider can have processed it, unless the method is declared
//! [idempotent](ChannelBuilder::idempotent). `docs/building/tonic.md` builds a provider and a consumer step by step.
//!
//! ```no_run
//! # async fn example(zk: &zk_recipes::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use zk_recipes::{dubbo::Registry, grpc::Channel};
//!
//! let directory = Registry::new(zk).subscribe(&"consumer://10.0.0.2/shop.Cart?protocol=tri".parse()?).await?;
//! let channel = Channel::dubbo(directory).timeout(Duration::from_secs(3)).build();
//! // let cart = CartClient::new(channel);
//! # Ok(()) }
//! ```

// `call` decides on retries, `pool` chooses among reachable providers, and `replay` retains the request. A call runs
// in its caller's future. Routing happens before unreachable and tried providers are excluded, so a failure never
// widens a route. `throttle` limits retries, and `http2` and `dubbo` are
// the two transports. `java` writes arguments by their declared types, or as a generic invocation. Its server
// refuses only a call that has not started; any later failure is an exception, because consumers repeat refused
// calls. Each connection has a share of the server's limits, and the Rust types are checked against the declarations
// at the start.

mod balancers;
mod broadcast;
mod call;
mod connection;
mod deadline;
mod dubbo;
mod failure;
mod http2;
mod java;
mod pool;
mod replay;
mod response;
mod source;
mod target;
mod throttle;
mod unary;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Endpoint;

use self::http2::Connector;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use self::java::fuzz_requests;
pub use self::java::{
    JavaCall, JavaClient, JavaContext, JavaError, JavaException, JavaFields, JavaHandler, JavaLink, JavaMap,
    JavaObject, JavaReply, JavaServer, JavaServerError, JavaService, JavaValue, RunningJavaServer,
};
use self::pool::Pool;
use self::source::Source;
use self::throttle::RetryBudget;
use crate::discovery::ServiceProvider;
use crate::discovery::balance::LoadBalance;
use crate::dubbo::Directory;
/// A `byte[]` in generated code.
pub use bytes::Bytes;

/// A transport for tonic clients that spreads calls over the providers of one service. Cheap to clone; the
/// connections close when the last clone is dropped and its calls are over.
///
/// A call that finds no provider or loses its connection fails with `UNAVAILABLE`. One that runs out of time fails
/// with `DEADLINE_EXCEEDED`.
#[derive(Clone)]
pub struct Channel(Arc<Shared>);

struct Shared {
    pool: Pool,
    policy: Policy,
    budget: RetryBudget,
}

/// How calls wait and retry.
struct Policy {
    timeout: Option<Duration>,
    provider_wait: Duration,
    is_idempotent: Box<dyn Fn(&str) -> bool + Send + Sync>,
    is_unary: Box<dyn Fn(&str) -> bool + Send + Sync>,
    retries: Option<u32>,
    replay_limit: usize,
}

/// A request extension that sets the [key](crate::discovery::balance::Call::key) for
/// [`ConsistentHash`](crate::discovery::balance::ConsistentHash).
#[derive(Debug, Clone)]
pub struct HashKey(String);

impl HashKey {
    /// Calls with equal keys go to the same provider while it is reachable.
    pub fn new(key: impl Into<String>) -> Self {
        HashKey(key.into())
    }
}

impl Channel {
    /// Calls the `tri` and `grpc` providers of a Dubbo service, with the Triple headers for their group, version and token.
    /// A [`JavaClient`] also calls its `dubbo` providers, unless the channel uses TLS.
    /// The request metadata `dubbo.tag` and `dubbo.force.tag` override the consumer's parameters of those names.
    pub fn dubbo(directory: Directory) -> ChannelBuilder {
        ChannelBuilder::new(Source::Dubbo(directory, Box::default()), Duration::from_secs(10))
    }

    /// Calls the instances of a Curator or Spring Cloud service, with the provider's balancer and weights.
    pub fn discovery(provider: ServiceProvider) -> ChannelBuilder {
        // By default, grpc-java and grpc-go close a connection that pings more often.
        ChannelBuilder::new(Source::Discovery(provider), Duration::from_secs(5 * 60))
    }
}

impl Channel {
    /// Runs the call of a `JavaClient`, whose head has the invocation.
    fn invoke(
        &self,
        head: http::request::Parts,
        timeout: Option<std::time::Duration>,
    ) -> impl Future<Output = Result<http::Response<Body>, Status>> {
        call::run(&self.0, head, Body::empty(), timeout)
    }
}

impl tower::Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    /// Always ready: a call waits in its own future, not in a queue.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (shared, (mut head, body)) = (self.0.clone(), request.into_parts());
        let context = JavaContext::current();
        Box::pin(async move {
            if let Some((context, consumer)) = context.zip(shared.pool.source().consumer()) {
                context.pass_on_to(&mut head.headers)?;
                context.countdown(consumer).map(|countdown| head.extensions.insert(countdown));
            }
            call::run(&shared, head, body, None).await
        })
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

/// Options of a [`Channel`].
#[must_use = "call build"]
pub struct ChannelBuilder {
    source: Source,
    connector: Connector,
    policy: Policy,
}

impl ChannelBuilder {
    fn new(source: Source, ping_interval: Duration) -> Self {
        let policy = Policy {
            timeout: None,
            provider_wait: Duration::from_secs(5),
            is_idempotent: Box::new(|_| false),
            is_unary: Box::new(|_| false),
            retries: None,
            replay_limit: 4 << 20,
        };
        ChannelBuilder { source, connector: Connector::new(ping_interval), policy }
    }

    /// Sets the load balancer. The default is the one that Dubbo's parameter `loadbalance` names, which is `random` if
    /// missing, or that of the [`ServiceProvider`].
    pub fn balancer(mut self, balancer: impl LoadBalance + 'static) -> Self {
        match &mut self.source {
            Source::Dubbo(_, balancers) => balancers.own = Some(Box::new(balancer)),
            Source::Discovery(provider) => provider.set_balancer(Box::new(balancer)),
        }
        self
    }

    /// Sets the deadline of calls that have none from [`tonic::Request::set_timeout`]. A deadline covers the wait for
    /// a provider, all attempts and the whole response stream. There is none by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.policy.timeout = Some(timeout);
        self
    }

    /// Declares the methods that do not stream, by their name in the `.proto` file. Dubbo's parameter `timeout` limits
    /// each attempt of such a call, except the last one of a call with a deadline. The calls of a [`JavaClient`] need no declaration.
    pub fn unary(mut self, is_unary: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.policy.is_unary = Box::new(is_unary);
        self
    }

    /// How long a call waits while no provider is registered or all are known to be unreachable; 5 s by default.
    /// With zero, it waits only for providers to which no connection attempt has failed yet.
    pub fn wait_for_provider(mut self, wait: Duration) -> Self {
        self.policy.provider_wait = wait;
        self
    }

    /// Declares the methods that may run more than once, by their name in the `.proto` file. Their calls are also
    /// retried if the connection fails before the response begins (for a [`JavaClient`], before it ends), if the
    /// provider replies only `UNAVAILABLE`, or if a Java provider lacks the service.
    pub fn idempotent(mut self, is_idempotent: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.policy.is_idempotent = Box::new(is_idempotent);
        self
    }

    /// How often an [idempotent](Self::idempotent) call is retried after it may have been processed. The default is
    /// Dubbo's parameter `retries`, or else 2. Retries to overloaded providers are also limited per channel.
    pub fn retries(mut self, retries: u32) -> Self {
        self.policy.retries = Some(retries);
        self
    }

    /// How many bytes of a request are retained for a retry until the response begins; 4 MiB by default. A call that
    /// has sent more continues, but is not retried.
    pub fn replay_limit(mut self, bytes: usize) -> Self {
        self.policy.replay_limit = bytes;
        self
    }

    /// Connects with TLS, to an instance's `ssl_port` if it has one. A certificate must be valid for the registered
    /// host unless `config` has a `domain_name`. Needs the feature `tls`.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: tonic::transport::ClientTlsConfig) -> Self {
        self.connector.tls = Some(config);
        self
    }

    /// Adjusts the endpoint of each new connection: its connect timeout (3 s by default), pings, windows and limits.
    /// [`Endpoint::timeout`] limits each attempt until the response headers. TCP options have no effect, and TLS must
    /// be set with `tls`.
    pub fn endpoint(mut self, adjust: impl Fn(Endpoint) -> Endpoint + Send + Sync + 'static) -> Self {
        self.connector.adjust = Some(Box::new(adjust));
        self
    }

    /// Creates the channel, which connects to a provider when a call first chooses it.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn build(self) -> Channel {
        Channel(Arc::new(Shared {
            pool: Pool::start(self.source, self.connector),
            policy: self.policy,
            budget: RetryBudget::new(),
        }))
    }
}

impl fmt::Debug for ChannelBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelBuilder").finish_non_exhaustive()
    }
}

/// An error with its causes, because tonic's own message is only "transport error".
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut messages: Vec<String> = causes(error).map(ToString::to_string).collect();
    messages.dedup();
    messages.join(": ")
}

fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}
