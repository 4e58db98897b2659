//! An interface and the functions that implement it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zk_client::Client;

use super::exception::JavaException;
use super::policy::Policy;
use crate::dubbo::Url;
use crate::dubbo::hessian::{Checked, Graph, Result, Value};
use crate::dubbo::java::class;
use crate::dubbo::java::declarations::{Declarations, is_own_class};
use crate::dubbo::java::types::{Parser, Type};
use crate::grpc::java::data::Data;
use crate::grpc::java::fit::{self, Role};

/// A method that has its arguments, and runs when it is polled. The inner error is that of serializing its result.
pub(super) type Invoked = BoxFuture<'static, std::result::Result<Result<Data>, JavaException>>;
type Bind = Box<dyn Fn(&mut Graph, &[Value], &Checked) -> Result<Invoked> + Send + Sync>;

/// An async function that implements a Java method. It takes an `Arc` of the service's state and up to 16 arguments,
/// and returns `Result<R, JavaException>`.
///
/// The arguments implement `Deserialize`. `R` implements `Serialize` and also `Deserialize`, by which it is checked.
#[diagnostic::on_unimplemented(
    note = "a method is an `async fn(Arc<State>, arguments…) -> Result<R, JavaException>` whose future is `Send`",
    note = "the arguments are owned and implement `Deserialize`, and `R` implements both `Serialize` and `Deserialize`"
)]
pub trait JavaHandler<S, Arguments>: Send + Sync + 'static {
    #[doc(hidden)]
    fn erase(self, state: Arc<S>) -> Erased;
}

/// A [`JavaHandler`] without its types. It cannot be named outside this crate, which seals that trait.
pub struct Erased {
    parameters: Vec<fit::Check>,
    result: fit::Check,
    bind: Bind,
}

macro_rules! handlers {
    ($($argument:ident)*) => {
        impl<S, F, Fut, R, $($argument),*> JavaHandler<S, ($($argument,)*)> for F
        where
            S: Send + Sync + 'static,
            F: Fn(Arc<S>, $($argument),*) -> Fut + Send + Sync + 'static,
            Fut: Future<Output = std::result::Result<R, JavaException>> + Send + 'static,
            R: Serialize + DeserializeOwned,
            $($argument: DeserializeOwned + Send + 'static,)*
        {
            #[allow(non_snake_case, unused_mut, unused_variables, reason = "the macro names variables after types")]
            fn erase(self, state: Arc<S>) -> Erased {
                let function = Arc::new(self);
                let bind = move |graph: &mut Graph, values: &[Value], checked: &Checked| -> Result<Invoked> {
                    let mut values = values.iter().enumerate();
                    $(
                        let (index, value) = values.next().ok_or("an argument is missing")?;
                        let $argument: $argument = graph.take(value, Some(checked)).map_err(|why| format!("arguments[{index}]: {why}"))?;
                    )*
                    let (function, state) = (function.clone(), state.clone());
                    Ok(Box::pin(async move { function(state, $($argument),*).await.map(|result| Data::of(&result)) }))
                };
                Erased { parameters: vec![$(fit::check::<$argument>),*], result: fit::check::<R>, bind: Box::new(bind) }
            }
        }
        handlers!(@fewer $($argument)*);
    };
    (@fewer) => {};
    (@fewer $first:ident $($argument:ident)*) => { handlers!($($argument)*); };
}

handlers!(A1 A2 A3 A4 A5 A6 A7 A8 A9 A10 A11 A12 A13 A14 A15 A16);

/// A Java interface with an async function for each method, for a [`JavaServer`](super::JavaServer).
#[must_use = "add it to a JavaServer"]
pub struct JavaService<S> {
    state: Arc<S>,
    name: String,
    declarations: String,
    methods: Vec<(String, Erased)>,
    allowed: Vec<String>,
}

impl<S> JavaService<S> {
    /// `name` is the interface, with any parameters of its URL, as in `shop.Orders?group=eu&version=1.0&token=true`.
    /// `declarations` is what `javap -p` prints for the interface, and for the classes of its arguments, results and
    /// exceptions. Every method gets `state`.
    pub fn new(name: &str, declarations: &str, state: S) -> Self {
        JavaService {
            state: Arc::new(state),
            name: name.into(),
            declarations: declarations.into(),
            methods: Vec::new(),
            allowed: Vec::new(),
        }
    }

    /// Implements a method. An overloaded one needs its parameter types, as in `find(long)`. A method that returns
    /// `CompletableFuture<T>` is implemented like one that returns `T`.
    pub fn method<Arguments>(mut self, signature: &str, handler: impl JavaHandler<S, Arguments>) -> Self {
        self.methods.push((signature.to_owned(), handler.erase(self.state.clone())));
        self
    }

    /// Declares that all consumers allow the classes whose names begin with `prefix`, as in their `security/serialize.allowlist`.
    /// Such an exception then keeps its class. See [`JavaException::new`].
    pub fn consumers_allow(mut self, prefix: &str) -> Self {
        self.allowed.push(prefix.to_owned());
        self
    }

    pub(super) fn finish(self) -> Result<Service> {
        let name = self.name.split('?').next().unwrap_or_default();
        let service = Service::new(&self.name, &self.declarations, self.methods);
        let mut service = service.map_err(|why| format!("cannot serve {name}: {why}"))?;
        service.allowed.extend(self.allowed);
        Ok(service)
    }
}

impl<S> fmt::Debug for JavaService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JavaService").finish_non_exhaustive()
    }
}

pub(super) struct Service {
    /// It has no address.
    url: Url,
    /// `group/interface:version`.
    pub key: String,
    pub group: String,
    pub version: String,
    /// By port. That of the port 0 holds for any other.
    policies: RwLock<BTreeMap<u16, Arc<Policy>>>,
    /// The beginnings of the names of the exceptions that consumers allow.
    pub allowed: Vec<String>,
    pub declarations: Declarations,
    pub methods: Vec<Method>,
}

pub(super) struct Method {
    pub declared: class::Method,
    /// Its own, and those of the methods that it overrides.
    pub descriptors: Vec<String>,
    bind: Bind,
    /// The structs in its arguments.
    checked: Checked,
}

impl Service {
    fn new(name: &str, text: &str, handlers: Vec<(String, Erased)>) -> Result<Self> {
        let url: Url =
            format!("service://host/{name}").parse().map_err(|error: crate::dubbo::UrlError| error.why)?;
        let own_path = url.decoded("path").map_or_else(|| url.path().to_owned(), String::from);
        let path = match url.decoded("contextpath").as_deref().map(|context| context.trim_matches('/')) {
            None | Some("") => own_path,
            Some(context) => format!("{context}/{own_path}"),
        };
        let url = url
            .clone()
            .with("interface", url.interface())
            .with_path(path)
            .without("path")
            .without("contextpath");
        let mut declarations = Declarations::default();
        declarations.add(text)?;
        let interface = url.interface();
        let is_missing = |it: &Type| {
            declarations.class(&it.name).is_none() && (it.name == *interface || is_own_class(&it.name))
        };
        if let Some(missing) = declarations.ancestors(&Type::named(&interface)).into_iter().find(is_missing) {
            return Err(format!("{} is not among the declarations", missing.name));
        }
        let declared = declarations.methods(&interface, |name| !name.is_empty());
        let (mut methods, mut unimplemented, mut errors) =
            (Vec::new(), BTreeSet::from_iter(0..declared.len()), Vec::new());
        for (signature, handler) in handlers {
            let method = find(&declared, &signature).and_then(|index| match unimplemented.remove(&index) {
                true => Method::new(&declarations, declared[index].clone(), handler),
                false => Err("it is implemented twice".into()),
            });
            match method {
                Ok(method) => methods.push(method),
                Err(why) => errors.push(format!("{signature}: {why}")),
            }
        }
        errors.extend(
            unimplemented.iter().map(|&index| format!("{} is not implemented", declared[index].signature())),
        );
        if !errors.is_empty() {
            return Err(errors.join("; "));
        }
        let (key, group, version) = (url.service_key(), url.group().into(), url.version().into());
        let allowed = Vec::from_iter(declarations.mentioned(&interface));
        let service = Service {
            url: url.clone(),
            key,
            group,
            version,
            policies: RwLock::default(),
            allowed,
            declarations,
            methods,
        };
        service.configure(&url);
        service.policy(0).refusal.clone().map_or(Ok(service), Err)
    }

    /// Applies the parameters of one of its URLs to the calls on that port.
    pub fn configure(&self, url: &Url) {
        let (port, mut policies) = (url.port().unwrap_or(0), self.policies.write());
        let before = policies.get(&port).map(Arc::as_ref);
        let policy = Policy::new(url, self.methods.iter().map(|it| &*it.declared.name), before);
        if let Some(why) = policy.refusal.as_ref().filter(|_| port != 0) {
            tracing::error!(
                service = self.key,
                why,
                "dubbo: an override makes the provider refuse all calls"
            );
        }
        policies.insert(port, Arc::new(policy));
    }

    pub fn policy(&self, port: u16) -> Arc<Policy> {
        let policies = self.policies.read();
        policies.get(&port).unwrap_or_else(|| &policies[&0]).clone()
    }

    /// As in Java, the tokens `true` and `default` stand for a random one.
    pub fn draw_token(&mut self, client: &Client) {
        if self
            .url
            .decoded("token")
            .is_some_and(|token| ["true", "default"].contains(&&*token.to_lowercase()))
        {
            self.url = self.url.clone().with("token", client.guid());
            self.policies.get_mut().clear();
            self.configure(&self.url);
        }
    }

    pub fn path(&self) -> &str {
        self.url.path()
    }

    pub fn published_at(&self, address: &Url) -> Url {
        let methods = BTreeSet::from_iter(self.methods.iter().map(|it| &*it.declared.name));
        let url = self.url.parameters().fold(address.clone(), |url, (key, value)| url.with(key, value));
        url.with_path(self.path())
            .with("methods", Vec::from_iter(methods).join(","))
            .with("serialization", "hessian2")
            .with("prefer.serialization", "hessian2")
    }
}

/// The index of the method that a signature names.
fn find(declared: &[class::Method], signature: &str) -> Result<usize> {
    let mut parser = Parser(signature);
    let name = parser.name()?;
    let types = parser.accept("(").then(|| parser.parameters()).transpose()?;
    parser.end()?;
    let overloads = || declared.iter().enumerate().filter(|(_, it)| it.name == name);
    let mut named =
        overloads().filter(|(_, it)| types.as_ref().is_none_or(|types| it.parameters.is_named_by(types)));
    match (named.next(), named.next(), Vec::from_iter(overloads().map(|(_, it)| it.signature()))) {
        (Some((index, _)), None, _) => Ok(index),
        (.., choices) if choices.is_empty() => Err("the interface has no such method".into()),
        (.., choices) => Err(format!("write it as {}", choices.join(" or "))),
    }
}

impl Method {
    fn new(declarations: &Declarations, mut declared: class::Method, handler: Erased) -> Result<Self> {
        if let Some(class) =
            declared.throws.iter().find(|it| declarations.class(it).is_none() && is_own_class(it))
        {
            return Err(format!("its exception {class} is not among the declarations"));
        }
        let types = &declared.parameters.types;
        if types.len() != handler.parameters.len() {
            return Err(format!(
                "it has {} parameters in Java, but {} in Rust",
                types.len(),
                handler.parameters.len()
            ));
        }
        let mut checked = Checked::default();
        for (index, (check, java)) in handler.parameters.iter().zip(types).enumerate() {
            check(declarations, java, Role::Argument(index), &mut checked)?;
        }
        declared.result = declared.value_type();
        (handler.result)(declarations, &declared.result, Role::Result, &mut Checked::default())?;
        if declared.result.name == "void" {
            declared.result = Type::named("java.lang.Void");
        }
        let erased = [&declared.parameters.erased].into_iter().chain(&declared.overridden);
        let descriptors = erased.map(|types| types.iter().map(Type::descriptor).collect()).collect();
        Ok(Method { declared, descriptors, bind: handler.bind, checked })
    }

    /// Gives it its arguments.
    pub fn bind(&self, graph: &mut Graph, values: &[Value]) -> Result<Invoked> {
        (self.bind)(graph, values, &self.checked)
    }
}
