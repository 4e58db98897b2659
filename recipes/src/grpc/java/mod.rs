//! Calls and serves plain Java interfaces with serde types.
//!
//! A call whose Java types are known is the request that Java's consumer sends. Any other can be Dubbo's generic invocation: the
//! provider converts untyped arguments to its own classes. In both cases it replies with the Hessian data that Java gets.

mod argument;
pub(super) mod attachments;
mod conversion;
mod data;
mod exchange;
mod fit;
mod invocation;
mod reply;
mod server;
mod signature;
mod telemetry;
#[cfg(test)]
mod tests;
mod value;
mod writer;

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

pub(super) use self::argument::Argument;
use self::exchange::Exchange;
pub(super) use self::invocation::Invocation;
pub use self::reply::{JavaError, JavaFields, JavaReply};
#[cfg(feature = "fuzzing")]
pub use self::server::fuzz_requests;
pub use self::server::{
    JavaContext, JavaException, JavaHandler, JavaServer, JavaServerError, JavaService, RunningJavaServer,
};
use self::signature::{Service, Signature};
pub use self::value::{JavaLink, JavaMap, JavaValue};
use super::Channel;
use crate::dubbo::frame::DEFAULT_PAYLOAD;
use crate::dubbo::java::declarations::Declarations;
use crate::dubbo::{Registry, Url};

/// A client remembers this many signatures.
const MAX_SIGNATURES: usize = 10_000;

/// A client of a Java interface that has no `.proto` file, over `dubbo://` or Triple. Cheap to clone. Its channel does the routing, failover and
/// deadlines. `zk generate` wraps it in a typed client. `docs/building/dubbo-java.md` has a complete example, and `docs/reference/java.md` the types.
///
/// ```no_run
/// # async fn example(directory: zk_recipes::dubbo::Directory) -> Result<(), zk_recipes::grpc::JavaError> {
/// use zk_recipes::grpc::{Channel, JavaClient};
///
/// #[derive(serde::Deserialize)]
/// struct Order {
///     id: i64,
/// }
///
/// let orders = JavaClient::new(Channel::dubbo(directory).build());
/// let order: Option<Order> = orders.call("find(long)", (42,)).await?;
/// let count: i32 = orders.call("count(java.lang.String,boolean)", ("ann", true)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct JavaClient {
    channel: Channel,
    declarations: Option<Arc<Declarations>>,
    /// Its key, for spans and metrics.
    service: Arc<str>,
    allows_generic: bool,
    reply_limit: usize,
    /// By their text. Each is for a number of arguments and the name of a result's type.
    signatures: Arc<RwLock<foldhash::HashMap<String, Vec<Known>>>>,
}

type Known = (usize, &'static str, Arc<Signature>);

/// A value with its Java type. With [declarations](JavaClient::declarations), it is needed only where Java declares `Object`.
/// Without, it is needed for the classes that Dubbo cannot fill from untyped data, such as records, `Instant` and `UUID`.
///
/// ```
/// let argument = zk_recipes::grpc::JavaObject::new("java.time.Instant", "2024-02-29T12:00:00Z");
/// ```
#[derive(Debug, Clone)]
pub struct JavaObject<'a, T> {
    class: &'a str,
    value: T,
}

impl<'a, T: Serialize> JavaObject<'a, T> {
    /// `value` is a struct with the class's fields, the text of a value class or enum, the milliseconds of a date, or
    /// `None` for null. `class` may also be a collection with type arguments, or an array.
    pub fn new(class: &'a str, value: T) -> Self {
        JavaObject { class, value }
    }
}

impl<T: Serialize> Serialize for JavaObject<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(2))?;
        map.serialize_entry(data::CLASS, self.class)?;
        map.serialize_entry(data::VALUE, &self.value)?;
        map.end()
    }
}

impl JavaClient {
    /// The channel must come from [`Channel::dubbo`].
    pub fn new(channel: Channel) -> Self {
        let signatures = Arc::default();
        let service = channel.0.pool.source().consumer().map(Url::service_key).unwrap_or_default().into();
        JavaClient {
            channel,
            service,
            declarations: None,
            allows_generic: false,
            reply_limit: DEFAULT_PAYLOAD,
            signatures,
        }
    }

    /// Subscribes to a service, and builds a channel with the default settings. `name` is the interface, with any parameters of
    /// the consumer's URL, as in `shop.Orders?application=web&group=eu&version=1.0`.
    pub async fn subscribe(registry: &Registry, name: &str) -> crate::Result<Self> {
        let consumer = format!("consumer://127.0.0.1/{name}").parse::<Url>();
        let consumer = consumer.map_err(|error| zk_client::Error::InvalidArgument(error.to_string()))?;
        Ok(JavaClient::new(Channel::dubbo(registry.subscribe(&consumer).await?).build()))
    }

    /// Makes the calls of a client without declarations generic invocations (`$invoke`), as a gateway's are. The provider then converts
    /// the arguments to its own types, and **can change a value without an error**: it truncates numbers, and ignores unknown fields.
    pub fn generic(self) -> Self {
        JavaClient { allows_generic: true, signatures: Arc::default(), ..self }
    }

    /// Sets the size of the largest reply; 8 MiB by default, as in Dubbo.
    pub fn reply_limit(mut self, bytes: usize) -> Self {
        self.reply_limit = bytes;
        self
    }

    /// Declares the service's interface and the classes of its arguments, as `javap -p` prints them. Each argument is then checked
    /// against its Java type, and sent as Java's consumer sends it, and exceptions have their fields. It may be called again to add more.
    ///
    /// ```
    /// # fn example(client: zk_recipes::grpc::JavaClient) -> Result<(), zk_recipes::grpc::JavaError> {
    /// let client = client.declarations(
    ///     "interface shop.Orders { void place(java.util.List<shop.Item>); }
    ///      class shop.Item { long id; java.time.Instant due; }",
    /// )?;
    /// # Ok(()) }
    /// ```
    pub fn declarations(mut self, text: &str) -> Result<Self, JavaError> {
        Arc::make_mut(self.declarations.get_or_insert_default()).add(text).map_err(JavaError::Request)?;
        Ok(JavaClient { signatures: Arc::default(), ..self })
    }

    /// Prepares a call, which starts when it is awaited. `arguments` is a tuple: `()`, `(a,)`, `(a, b)` and so on.
    /// `method` needs its parameter types, as in `add(long,java.util.Set<java.lang.Long>)`, if it is overloaded or the client has no
    /// [declarations](Self::declarations).
    ///
    /// Inside a method of a [`JavaService`], the call gets the attachments of the [current](JavaContext::current) one, as in Java.
    pub fn call<R: DeserializeOwned>(&self, method: &str, arguments: impl Serialize) -> JavaCall<R> {
        let (nothing, context) = (Declarations::default(), JavaContext::current());
        let call = invocation::arguments(&arguments).and_then(|arguments| {
            let signature = self.signature(method, arguments.len(), type_name::<R>(), fit::check::<R>)?;
            let declarations = self.declarations.as_deref().unwrap_or(&nothing);
            let mut call = Invocation::new(signature, declarations, arguments, self.reply_limit)?;
            for (name, value) in context.iter().flat_map(JavaContext::passed_on) {
                call.set_attachment(name, value);
            }
            Ok(call)
        });
        JavaCall {
            exchange: call.map(|call| Exchange {
                channel: self.channel.clone(),
                service: self.service.clone(),
                call,
                timeout: None,
                context,
            }),
            result: PhantomData,
        }
    }

    fn signature(
        &self,
        text: &str,
        count: usize,
        result: &'static str,
        check: fit::Check,
    ) -> Result<Arc<Signature>, String> {
        let find =
            |known: &Vec<Known>| Some(known.iter().find(|it| (it.0, it.1) == (count, result))?.2.clone());
        if let Some(signature) = self.signatures.read().get(text).and_then(find) {
            return Ok(signature);
        }
        let interface = &self.channel.0.pool.source().consumer().map(Url::interface).unwrap_or_default();
        let service = Service {
            interface,
            declarations: self.declarations.as_deref(),
            allows_generic: self.allows_generic,
        };
        let signature = Arc::new(Signature::new(&service, text, count, check)?);
        let mut signatures = self.signatures.write();
        if signatures.len() < MAX_SIGNATURES {
            signatures.entry(text.to_owned()).or_default().push((count, result, signature.clone()));
        }
        Ok(signature)
    }
}

/// A call from [`JavaClient::call`] that returns an `R`. Dropping its future cancels the call, which may still run.
#[must_use = "a call does nothing until it is awaited"]
pub struct JavaCall<R> {
    exchange: Result<Exchange, String>,
    result: PhantomData<fn() -> R>,
}

impl<R> JavaCall<R> {
    /// Sets the deadline of this call, instead of the channel's.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        if let Ok(exchange) = &mut self.exchange {
            exchange.timeout = Some(timeout.min(Duration::from_secs(u32::MAX.into())));
        }
        self
    }

    /// Adds an attachment, such as `dubbo.tag`. Routing rules and the provider's `RpcContext` see it. On Triple, it must
    /// be a valid header in Latin-1. The name keeps its case, but two names that differ only in case are one attachment.
    pub fn attachment(self, name: &str, value: &str) -> Self {
        self.attachment_value(name, value.into())
    }

    /// Like [`attachment`](Self::attachment), for any value. Triple carries bytes, and numbers and booleans as their text.
    pub fn attachment_value(mut self, name: &str, value: JavaValue) -> Self {
        match &mut self.exchange {
            Ok(_) if name.eq_ignore_ascii_case(super::deadline::HEADER) => {
                self.exchange = Err(format!("the attachment {name:?} is reserved; use `timeout`"));
            }
            Ok(exchange) => exchange.call.set_attachment(name, value),
            Err(_) => {}
        }
        self
    }

    /// Keeps an attachment of the current call from being passed on.
    pub fn without_attachment(mut self, name: &str) -> Self {
        if let Ok(exchange) = &mut self.exchange {
            exchange.call.attachments.remove(&name.to_ascii_lowercase());
        }
        self
    }

    /// Makes the call, and returns the reply's attachments too.
    pub async fn reply(self) -> Result<JavaReply<R>, JavaError>
    where
        R: DeserializeOwned,
    {
        self.exchange.map_err(JavaError::Request)?.run().await?.read()
    }
}

impl<R: DeserializeOwned> IntoFuture for JavaCall<R> {
    type Output = Result<R, JavaError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let exchange = self.exchange.map_err(JavaError::Request);
        Box::pin(async move { Ok(exchange?.run().await?.read::<R>()?.value) })
    }
}

impl<R> fmt::Debug for JavaCall<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JavaCall").finish_non_exhaustive()
    }
}
