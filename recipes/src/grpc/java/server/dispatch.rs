//! Runs a request, whatever its protocol.
//!
//! A consumer repeats a call that is refused. So once a method has started, every failure is an exception.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tracing::Instrument;
use zk_client::Client;

use super::context::JavaContext;
use super::exception::{JavaException, runtime_exception};
use super::refusal::{Cause, Refusal};
use super::request::{Action, Message, Request};
use super::service::{Method, Service};
use super::share::{Limits, Permit, Resource, Share};
use crate::grpc::java::telemetry::Observed;
use crate::grpc::java::writer::Writer;
use crate::internal::task::panic_message;

/// A request that expands to more is decoded on a thread of its own, so that it does not delay others.
const INLINE_MEMORY: usize = 256 << 10;
/// One consumer can occupy only one of them.
const DECODING_THREADS: usize = 2;
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Server {
    client: Client,
    services: Arc<[Service]>,
    pub share: Arc<Share>,
    pub consumers: Mutex<HashMap<IpAddr, Weak<Share>>>,
    /// How long a connection may make no progress.
    pub idle: Duration,
    is_draining: watch::Receiver<bool>,
    decoding: Semaphore,
    last_warning: Mutex<Option<Instant>>,
}

impl Server {
    pub fn new(
        client: Client,
        services: Arc<[Service]>,
        limits: Limits,
        idle: Duration,
        is_draining: watch::Receiver<bool>,
    ) -> Self {
        Server {
            client,
            services,
            share: Share::root(limits),
            consumers: Mutex::default(),
            idle,
            is_draining,
            decoding: Semaphore::new(DECODING_THREADS),
            last_warning: Mutex::default(),
        }
    }

    pub async fn draining(&self) {
        let _ = self.is_draining.clone().wait_for(|is_draining| *is_draining).await;
    }

    /// Logs what a consumer can cause at will, at most once a second.
    pub fn warn(&self, message: fmt::Arguments<'_>) {
        let (now, mut last) = (Instant::now(), self.last_warning.lock());
        if last.is_none_or(|last| now >= last + WARNING_INTERVAL) {
            *last = Some(now);
            drop(last);
            tracing::warn!("dubbo: {}", message.to_string().escape_debug());
        }
    }
}

/// A consumer's connection.
pub(super) struct Link {
    pub server: Arc<Server>,
    pub share: Arc<Share>,
    /// The share of its IP address.
    pub consumer: Arc<Share>,
    pub address: SocketAddr,
    /// The one that it has connected to.
    pub port: u16,
}

/// What a method has returned or thrown.
pub(super) struct Answer<'a> {
    /// A Hessian stream.
    pub value: Vec<u8>,
    pub is_exception: bool,
    /// The declared class of the result.
    pub class: &'a str,
    /// `None` if the consumer takes none.
    pub attachments: Option<BTreeMap<String, String>>,
}

impl Link {
    pub fn take(&self, resource: Resource, amount: usize) -> Result<Permit, Refusal> {
        self.share.take(resource, amount).map_err(|why| Refusal(Cause::Busy, why))
    }

    /// Makes room for the body of a request.
    pub fn admit(&self, len: usize) -> Result<Permit, Refusal> {
        match self.share.limits.payload {
            payload if len > payload => Err(Refusal(
                Cause::TooLarge,
                format!("the request of {len} bytes exceeds the provider's payload of {payload}"),
            )),
            _ => self.take(Resource::Memory, len),
        }
    }

    pub fn report(&self, Refusal(_, why): &Refusal) {
        self.server.warn(format_args!("refused a call from {}: {why}", self.address));
        // The names in such a call are not the server's, so they must not become labels.
        if let Some(metrics) = self.server.client.metrics() {
            metrics.dubbo_call("provider", "", "", "failed", Duration::ZERO);
        }
    }

    async fn decode(&self, message: Message) -> Result<Request, Refusal> {
        let port = self.port;
        let decode = move |server: &Server, message: &Message, memory| {
            let decoded = catch_unwind(AssertUnwindSafe(|| message.decode(&server.services, port, memory)));
            decoded.unwrap_or_else(|panic| {
                Err(format!("reading an argument panicked: {}", panic_message(&*panic)).into())
            })
        };
        let memory = self.share.limits.memory / 8;
        if message.len() < INLINE_MEMORY / 4 {
            match decode(&self.server, &message, INLINE_MEMORY.min(memory)) {
                Err(Refusal(Cause::Invalid, _)) => {}
                decoded => return decoded,
            }
        }
        Box::pin(self.decode_apart(move |server| decode(server, &message, memory))).await
    }

    async fn decode_apart(
        &self,
        decode: impl FnOnce(&Server) -> Result<Request, Refusal> + Send + 'static,
    ) -> Result<Request, Refusal> {
        let _turn = (self.consumer.decoding.lock().await, self.server.decoding.acquire().await);
        let server = self.server.clone();
        let decoded = tokio::task::spawn_blocking(move || decode(&server)).await;
        decoded.unwrap_or_else(|_| Err(Refusal(Cause::Busy, "the provider is shutting down".into())))
    }

    /// Runs the method to its end. `frame` makes the bytes that are sent, of which the first `header` are not payload.
    pub async fn answer<T>(
        &self,
        message: Message,
        header: usize,
        frame: impl Fn(Answer<'_>) -> (Vec<u8>, T),
    ) -> Result<(Bytes, T), Refusal> {
        let arrived = Instant::now();
        let Request { head, service, action, takes_attachments, memory, running } =
            self.decode(message).await?;
        let arguments = self.take(Resource::Memory, memory)?;
        let service = &self.server.services[service];
        let context = JavaContext::new(head, arrived, self.address);
        let method =
            if let Action::Run { method, .. } = action { Some(&service.methods[method]) } else { None };
        let (name, class) =
            method.map_or(("$echo", "java.lang.Object"), |it| (&it.declared.name, &it.declared.result.name));
        let traceparent = context.attachments().get("traceparent").map(String::as_str);
        let mut observed = Observed::serve(self.server.client.metrics(), &service.key, name, traceparent);
        let (value, is_exception) = match action {
            Action::Echo(value) => (value, false),
            Action::Run { method, invoked, result, is_generic } => {
                let running = AssertUnwindSafe(context.scope(invoked)).catch_unwind();
                let outcome = running.instrument(observed.span.clone()).await;
                // As in Java, an exception that the method declares is no fault.
                if let Ok(Err(thrown)) = &outcome
                    && service.methods[method].declared.throws.iter().all(|class| class != thrown.class())
                {
                    let error = thrown.to_string();
                    tracing::error!(
                        service = service.key,
                        method = name,
                        error,
                        "dubbo: a method has failed"
                    );
                }
                let outcome = outcome
                    .unwrap_or_else(|panic| Ok(Err(format!("it panicked: {}", panic_message(&*panic)))));
                let value = outcome.and_then(|data| {
                    let mut writer = Writer::new(Some(&service.declarations), result);
                    let written = data.and_then(|data| {
                        writer
                            .write(&data, &service.methods[method].declared.result)
                            .map_err(|why| format!("its result is invalid: {why}"))
                    });
                    written
                        .map(|()| writer.out.output)
                        .map_err(|why| self.failure(service, name, &why).into())
                });
                match value {
                    Ok(value) => (value, false),
                    Err(thrown) if is_generic => (thrown.encode_generic(), true),
                    Err(thrown) => (self.encode(service, &service.methods[method], &thrown), true),
                }
            }
        };
        drop((arguments, running));
        observed.outcome = if is_exception { "threw" } else { "returned" };
        let attachments = takes_attachments.then(|| context.take_reply_attachments());
        let (bytes, rest) = frame(Answer { value, is_exception, class, attachments });
        let sendable = match (bytes.len() - header, self.share.limits.payload) {
            (len, payload) if len > payload => {
                Err(format!("its reply of {len} bytes exceeds the provider's payload of {payload}"))
            }
            _ => self
                .share
                .take(Resource::Memory, bytes.capacity())
                .map(|room| room.until_sent(bytes))
                .map_err(|why| format!("its reply cannot be queued: {why}")),
        };
        Ok(sendable.map(|bytes| (bytes, rest)).unwrap_or_else(|why| {
            observed.outcome = "threw";
            let (value, attachments) = (
                runtime_exception(&self.failure(service, name, &why)),
                takes_attachments.then(BTreeMap::new),
            );
            let (bytes, rest) = frame(Answer { value, is_exception: true, class, attachments });
            (bytes.into(), rest)
        }))
    }

    /// Logs a fault of a method that has run, and returns the message for its caller.
    fn failure(&self, service: &Service, method: &str, why: &str) -> String {
        let message = format!("{}.{method} failed: {why}", service.key);
        self.server.warn(format_args!("{message}"));
        message
    }

    fn encode(&self, service: &Service, method: &Method, thrown: &JavaException) -> Vec<u8> {
        thrown.encode(&service.declarations, &method.declared.throws, &service.allowed).unwrap_or_else(
            |why| {
                self.failure(
                    service,
                    &method.declared.name,
                    &format!("{} is sent as a RuntimeException, because {why}", thrown.class()),
                );
                runtime_exception(&thrown.to_string())
            },
        )
    }
}
