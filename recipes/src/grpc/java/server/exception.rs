//! The exceptions that a method throws.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;

use serde::Serialize;

use crate::dubbo::hessian::{Encoder, Result};
use crate::dubbo::java::declarations::{Declarations, is_throwable};
use crate::dubbo::java::types::Type;
use crate::grpc::java::data::Data;
use crate::grpc::java::writer::{Form, Writer};

const RUNTIME_EXCEPTION: &str = "java.lang.RuntimeException";
const GENERIC_EXCEPTION: &str = "com.alibaba.dubbo.rpc.service.GenericException";
/// The exceptions of `java.lang` that Dubbo's consumers allow by default.
const ALLOWED: [&str; 17] = [
    "Exception",
    "IllegalAccessException",
    "IllegalArgumentException",
    "IllegalMonitorStateException",
    "IllegalStateException",
    "IllegalThreadStateException",
    "IndexOutOfBoundsException",
    "InstantiationException",
    "InterruptedException",
    "NegativeArraySizeException",
    "NoSuchFieldException",
    "NoSuchMethodException",
    "NullPointerException",
    "NumberFormatException",
    "RuntimeException",
    "SecurityException",
    "StringIndexOutOfBoundsException",
];
/// A longer message is cut.
const MAX_MESSAGE_CHARS: usize = 65_000;

/// What a method of a [`JavaService`](super::JavaService) throws. `?` turns any other error into a `RuntimeException`
/// with its message.
///
/// ```
/// let sold_out = zk_recipes::grpc::JavaException::new("shop.SoldOutException", "no tea").field("code", 409);
/// ```
#[derive(Debug, Clone)]
pub struct JavaException {
    class: String,
    message: Option<String>,
    fields: Vec<(String, Result<Data>)>,
}

impl JavaException {
    /// `class` must be one that consumers allow, because they repeat a call whose exception they cannot read. Any other is sent as a
    /// `RuntimeException` that names it. By default, they allow the classes that the interface mentions, as in
    /// `throws`, and most exceptions of `java.lang`. [`consumers_allow`](super::JavaService::consumers_allow) adds others.
    pub fn new(class: &str, message: impl fmt::Display) -> Self {
        JavaException { class: class.to_owned(), message: Some(message.to_string()), fields: Vec::new() }
    }

    /// The exception that a struct stands for, as the generated ones do. The struct is renamed to its class, and has the message in the
    /// field `detailMessage`.
    pub fn of(exception: &impl Serialize) -> Self {
        let (class, fields) = match Data::of(exception) {
            Ok(Data::Struct(Some(class), fields)) => (class, fields),
            Ok(other) => return format!("{} names no class of exception", other.describe()).into(),
            Err(why) => return why.into(),
        };
        let mut thrown = JavaException::new(class, "");
        for (name, value) in fields {
            match name.as_str().unwrap_or_default() {
                "detailMessage" => thrown.message = value.to_text(),
                name => thrown.fields.push((name.to_owned(), Ok(value))),
            }
        }
        thrown
    }

    /// Sets a field of a declared class.
    #[must_use]
    pub fn field(mut self, name: &str, value: impl Serialize) -> Self {
        self.fields.push((name.to_owned(), Data::of(&value)));
        self
    }

    /// The full name of its class.
    pub fn class(&self) -> &str {
        &self.class
    }

    /// Its message.
    pub fn message(&self) -> &str {
        self.message.as_deref().unwrap_or_default()
    }

    /// A Hessian stream. Fails if a consumer could not read it.
    pub(super) fn encode(
        &self,
        declarations: &Declarations,
        throws: &[String],
        allowed: &[String],
    ) -> Result<Vec<u8>> {
        let is_known = |class: &str| {
            throws.iter().any(|it| it == class)
                || class.strip_prefix("java.lang.").is_some_and(|it| ALLOWED.contains(&it))
        };
        let ancestors = declarations.ancestors(&Type::named(&self.class));
        let is_declared = declarations.class(&self.class).is_some_and(|class| !class.is_abstract)
            && ancestors[1..].iter().any(|it| is_throwable(&it.name));
        if !is_known(&self.class) && !is_declared {
            return Err("it is not declared as an exception".into());
        } else if !is_known(&self.class) && !allowed.iter().any(|prefix| self.class.starts_with(prefix)) {
            return Err("consumers do not allow it by default; see JavaService::consumers_allow".into());
        }
        let (declared, mut fields) = (declarations.bean(&Type::named(&self.class)), Vec::new());
        for (name, value) in &self.fields {
            let of = declared.field(name).and_then(Option::as_ref);
            fields.push((
                Cow::Borrowed(&**name),
                value.as_ref()?,
                of.ok_or_else(|| format!("it has no declared field {name:?}"))?,
            ));
        }
        let (message, text) =
            (self.message.as_deref().map_or(Data::Null, excerpt), Type::named("java.lang.String"));
        let (no_frames, frames) =
            (Data::List(Vec::new()), Type::named("java.lang.StackTraceElement").array());
        fields
            .extend([("detailMessage".into(), &message, &text), ("stackTrace".into(), &no_frames, &frames)]);
        let mut writer = Writer::new(Some(declarations), Form::Exact);
        writer.object(&self.class, fields).map(|()| writer.out.output)
    }

    /// What the caller of `$invoke` gets, who need not have the class.
    pub(super) fn encode_generic(&self) -> Vec<u8> {
        let message = format!("{:.MAX_MESSAGE_CHARS$}", self.message());
        let fields = [("exceptionClass", &*self.class), ("exceptionMessage", &message)];
        with_text_fields(GENERIC_EXCEPTION, &format!("{}: {message}", self.class), &fields)
    }
}

fn excerpt(message: &str) -> Data {
    Data::Text(format!("{message:.MAX_MESSAGE_CHARS$}").into())
}

fn with_text_fields(class: &str, message: &str, fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Encoder::default();
    out.begin_object(
        class,
        &Vec::from_iter(fields.iter().map(|it| it.0).chain(["detailMessage", "stackTrace"])),
    );
    fields.iter().map(|it| it.1).chain([message]).for_each(|text| out.string(text));
    out.begin_list(Some("[java.lang.StackTraceElement"), 0);
    out.output
}

/// A `RuntimeException`, which every consumer can read.
pub(super) fn runtime_exception(message: &str) -> Vec<u8> {
    with_text_fields(RUNTIME_EXCEPTION, &format!("{message:.MAX_MESSAGE_CHARS$}"), &[])
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for JavaException {
    fn from(error: E) -> Self {
        JavaException::new(RUNTIME_EXCEPTION, crate::grpc::describe(&*error.into()))
    }
}

impl fmt::Display for JavaException {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.class, self.message())
    }
}
