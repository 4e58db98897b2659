//! Decodes a request of either protocol, finds its method, and gives it its arguments.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use smol_str::SmolStr;

use super::policy::Running;
use super::refusal::{Cause, Refusal};
use super::service::{Invoked, Method, Service};
use crate::dubbo::frame::PROTOCOL_VERSION;
use crate::dubbo::hessian::{self, Decoder, Graph, Value};
use crate::dubbo::java::types::Type;
use crate::dubbo::triple::RequestWrapper;
use crate::grpc::deadline::COUNTDOWN;
use crate::grpc::java::JavaValue;
use crate::grpc::java::data::Data;
use crate::grpc::java::writer::{Form, Writer};

/// The JVM's limit.
const MAX_PARAMETERS: usize = 255;
const MAX_ATTACHMENTS: usize = 1000;
/// The attachments that address a call, which Java does not pass on to the method either.
pub(super) const ADDRESSING: [&str; 8] =
    ["path", "interface", "group", "version", "dubbo", "token", "timeout", COUNTDOWN];

/// A request as it has arrived.
pub(super) enum Message {
    Dubbo(Bytes),
    Triple { head: Box<Head>, wrapper: Bytes },
}

/// What a request says beside its arguments.
#[derive(Clone, Default)]
pub(super) struct Head {
    pub path: SmolStr,
    pub group: SmolStr,
    pub version: SmolStr,
    pub method: SmolStr,
    pub token: Option<SmolStr>,
    /// Without those that address the call.
    pub attachments: BTreeMap<String, String>,
    /// The attachments that are not a `String`.
    pub values: BTreeMap<String, JavaValue>,
    pub timeout: Option<Duration>,
    /// The time that is left for this call and for those that its method makes.
    pub countdown: Option<Duration>,
}

pub(super) struct Request {
    pub head: Head,
    pub service: usize,
    pub action: Action,
    pub takes_attachments: bool,
    /// That of its arguments.
    pub memory: usize,
    pub running: Option<Running>,
}

pub(super) enum Action {
    /// With the argument as a Hessian stream.
    Echo(Vec<u8>),
    Run {
        method: usize,
        invoked: Invoked,
        result: Form,
        is_generic: bool,
    },
}

struct Parsed {
    head: Head,
    descriptor: SmolStr,
    graph: Graph,
    arguments: Vec<Value>,
    /// The bytes of the first argument, if the method is `$echo`.
    first: Bytes,
    takes_attachments: bool,
}

impl Message {
    pub fn len(&self) -> usize {
        let (Message::Dubbo(body) | Message::Triple { wrapper: body, .. }) = self;
        body.len()
    }

    /// Takes about `memory` bytes at most. It has arrived on `port`.
    pub fn decode(&self, services: &[Service], port: u16, memory: usize) -> Result<Request, Refusal> {
        let (parsed, is_triple) = match self {
            Message::Dubbo(body) => (parse_dubbo(body, memory)?, false),
            Message::Triple { head, wrapper } => (parse_triple(head, wrapper.clone(), memory)?, true),
        };
        let Parsed { head, descriptor, mut graph, arguments, first, takes_attachments } = parsed;
        // On Triple, a consumer may omit the version 1.0.0.
        let has = |it: &Service, version: &str| {
            it.path() == head.path && it.group == head.group && it.version == version
        };
        let index = services.iter().position(|it| has(it, &head.version));
        let index = index.or_else(|| {
            services.iter().position(|it| is_triple && head.version.is_empty() && has(it, "1.0.0"))
        });
        let index = index.ok_or_else(|| {
            let why = format!(
                "Service not found: {:.200} with the group {:?} and the version {:?}",
                head.path,
                excerpt(&head.group),
                excerpt(&head.version)
            );
            Refusal(Cause::NoService, why)
        })?;
        let service = &services[index];
        let policy = service.policy(port);
        if let Some(why) = &policy.refusal {
            return Err(Refusal(Cause::NoService, format!("{} takes no calls, because {why}", service.key)));
        }
        let check_token = || policy.check_token(&service.key, head.token.as_deref());
        let action = match (&*head.method, &arguments[..]) {
            ("$echo", [_]) => Action::Echo(first.into()),
            ("$invoke" | "$invokeAsync", [name, types, values]) => {
                check_token()?;
                let result = match head.attachments.get("generic").map_or("", String::as_str) {
                    "" | "true" => Form::Generic,
                    "raw.return" => Form::Returned,
                    other => {
                        return Err(format!("generic={:?} is not supported; use true", excerpt(other)).into());
                    }
                };
                let (name, types): (String, Option<Vec<String>>) =
                    (graph.take(name, None)?, graph.take(types, None)?);
                let descriptor = types.as_deref().map(descriptor_of).transpose()?;
                let method = find_method(service, name.trim(), descriptor.as_deref(), descriptor.is_none())?;
                let count = service.methods[method].declared.parameters.types.len();
                let values = graph.at(values).items().map_or_else(
                    || vec![Value::Null; count],
                    |it| it.iter().take(count + 1).copied().collect(),
                );
                let invoked = convert_and_bind(service, &service.methods[method], &mut graph, &values)?;
                Action::Run { method, invoked, result, is_generic: true }
            }
            (name, _) => {
                check_token()?;
                let index = find_method(service, name, Some(&descriptor), is_triple)?;
                let method = &service.methods[index];
                check_count(method, &arguments)?;
                let invoked = method
                    .bind(&mut graph, &arguments)
                    .map_err(|why| format!("{}: {why}", method.declared.signature()))?;
                Action::Run { method: index, invoked, result: Form::Returned, is_generic: false }
            }
        };
        let running = if let Action::Run { method, .. } = action { policy.admit(method)? } else { None };
        Ok(Request { head, service: index, action, takes_attachments, memory: graph.taken, running })
    }
}

fn excerpt(text: &str) -> String {
    format!("{text:.100}")
}

fn parse_dubbo(body: &Bytes, memory: usize) -> hessian::Result<Parsed> {
    let mut decoder = Decoder::with_memory(body, memory);
    decoder.keeps_zone_names = true;
    let mut text = || match decoder.read()? {
        Value::Null => Ok(SmolStr::default()),
        value => (decoder.graph.at(&value).as_str().map(SmolStr::new))
            .ok_or_else(|| "the request does not begin with five strings".to_owned()),
    };
    let (protocol, interface, version, method, descriptor) = (text()?, text()?, text()?, text()?, text()?);
    let (mut arguments, mut first) = (Vec::new(), Bytes::new());
    for index in 0..count_parameters(&descriptor)? {
        let before = decoder.rest();
        arguments.push(decoder.read()?);
        if index == 0 && method == "$echo" {
            first = body.slice_ref(&before[..before.len() - decoder.rest().len()]);
        }
    }
    let map = if decoder.is_finished() { Value::Null } else { decoder.read()? };
    let version = if version == "0.0.0" { SmolStr::default() } else { version };
    let mut head = Head { path: interface, version, method, ..Head::default() };
    read_attachments(&mut decoder.graph, &map, &mut head)?;
    Ok(Parsed {
        head,
        descriptor,
        graph: decoder.graph,
        arguments,
        first,
        takes_attachments: protocol == PROTOCOL_VERSION,
    })
}

fn read_attachments(graph: &mut Graph, map: &Value, head: &mut Head) -> hessian::Result<()> {
    let mut others = Vec::new();
    for (index, (name, value)) in graph.at(map).entries().enumerate() {
        let text = || value.as_str().map(SmolStr::new).or_else(|| value.to_text().map(Into::into));
        let millis = || text()?.parse().ok().map(Duration::from_millis);
        match name.as_str() {
            _ if index == MAX_ATTACHMENTS => {
                return Err(format!("the request has more than {MAX_ATTACHMENTS} attachments"));
            }
            Some("path") if value.as_str() != Some(&head.path) => head.path = text().unwrap_or_default(),
            Some("group") => head.group = text().unwrap_or_default(),
            Some("token") => head.token = text(),
            Some("timeout") => head.timeout = millis(),
            Some(COUNTDOWN) => head.countdown = millis(),
            Some(name) if !ADDRESSING.contains(&name) => {
                head.attachments.extend(value.to_text().map(|text| (name.to_owned(), text)));
                others.extend(
                    (!matches!(value.value, Value::String(_) | Value::Null))
                        .then(|| (name.to_owned(), value.value)),
                );
            }
            _ => {}
        }
    }
    for (name, value) in others {
        head.values.insert(name, graph.take(&value, None)?);
    }
    Ok(())
}

fn count_parameters(descriptor: &str) -> hessian::Result<usize> {
    let (mut rest, mut count) = (descriptor.as_bytes(), 0);
    while let Some(letter) = rest.split_off_first() {
        if *letter == b'L' {
            rest = rest.splitn(2, |byte| *byte == b';').nth(1).ok_or("the parameter types are invalid")?;
        }
        count += usize::from(*letter != b'[');
    }
    if count > MAX_PARAMETERS { Err(format!("the request has {count} arguments")) } else { Ok(count) }
}

fn parse_triple(head: &Head, bytes: Bytes, memory: usize) -> hessian::Result<Parsed> {
    let not_wrapped = |error| format!("the request is not a call of a plain Java interface: {error}");
    // An empty entry has two bytes, but would take many more.
    let (mut wrapper, mut rest) = (RequestWrapper::default(), bytes);
    while !rest.is_empty() {
        let (tag, wire_type) = prost::encoding::decode_key(&mut rest).map_err(not_wrapped)?;
        wrapper.merge_field(tag, wire_type, &mut rest, Default::default()).map_err(not_wrapped)?;
        if wrapper.arguments.len().max(wrapper.argument_types.len()) > MAX_PARAMETERS {
            return Err(format!("the request has more than {MAX_PARAMETERS} arguments"));
        }
    }
    if !["hessian4", "hessian2"].contains(&&*wrapper.serialization) {
        return Err(format!("the request is in {:?}, not in Hessian 2", excerpt(&wrapper.serialization)));
    }
    let first_stream = wrapper.arguments.first().map_or(&[][..], |stream| stream);
    let (mut decoder, mut arguments) = (Decoder::with_memory(first_stream, memory), Vec::new());
    decoder.keeps_zone_names = true;
    for stream in &wrapper.arguments {
        decoder.begin_stream(stream);
        arguments.push(decoder.read()?);
    }
    let (descriptor, first) = (
        descriptor_of(&wrapper.argument_types)?.into(),
        wrapper.arguments.first().cloned().unwrap_or_default(),
    );
    Ok(Parsed {
        head: head.clone(),
        descriptor,
        graph: decoder.graph,
        arguments,
        first,
        takes_attachments: true,
    })
}

/// Each name is as in source code, or from `Class.getName`.
fn descriptor_of(types: &[String]) -> hessian::Result<String> {
    let descriptor = |name: &String| match name.starts_with('[') {
        true => Ok(name.replace('.', "/")),
        false => Type::parse(name)
            .map(|it| it.descriptor())
            .map_err(|_| format!("{:?} is not a Java type", excerpt(name))),
    };
    types.iter().map(descriptor).collect()
}

/// With `by_name`, the types are needed only to choose an overload, and the name may begin in upper case, as Go's do.
fn find_method(
    service: &Service,
    name: &str,
    descriptor: Option<&str>,
    by_name: bool,
) -> Result<usize, Refusal> {
    let find = |name: &str| {
        let overloads = || service.methods.iter().enumerate().filter(|(_, it)| it.declared.name == name);
        let exact = overloads().find(|(_, it)| it.descriptors.iter().any(|own| Some(&**own) == descriptor));
        exact
            .or_else(|| overloads().next().filter(|_| by_name && overloads().count() == 1))
            .map(|(index, _)| index)
    };
    let in_lower_case = || {
        name.split_at_checked(1)
            .filter(|_| by_name)
            .and_then(|(first, rest)| find(&(first.to_lowercase() + rest)))
    };
    find(name).or_else(in_lower_case).ok_or_else(|| {
        let types = descriptor
            .map_or("that needs no parameter types".into(), |it| format!("with the parameters ({it:.500})"));
        Refusal(Cause::NoMethod, format!("{} has no method {:?} {types}", service.key, excerpt(name)))
    })
}

fn check_count(method: &Method, values: &[Value]) -> hessian::Result<()> {
    let count = method.declared.parameters.types.len();
    if values.len() == count {
        Ok(())
    } else {
        Err(format!("{} takes {count} arguments", method.declared.signature()))
    }
}

/// Gives the arguments their declared types first.
fn convert_and_bind(
    service: &Service,
    method: &Method,
    graph: &mut Graph,
    values: &[Value],
) -> hessian::Result<Invoked> {
    check_count(method, values)?;
    let mut convert = || {
        let mut writer = Writer::new(Some(&service.declarations), Form::Converted);
        writer.limit = graph.free_memory();
        for (index, (value, of)) in values.iter().zip(&method.declared.parameters.types).enumerate() {
            let written = graph
                .take::<JavaValue>(value, None)
                .and_then(|value| Data::of(&value))
                .and_then(|data| writer.write(&data, of));
            written.map_err(|why| format!("arguments[{index}]: {why}"))?;
        }
        let mut decoder = Decoder::with_memory(&writer.out.output, graph.free_memory());
        decoder.keeps_zone_names = true;
        let values = values.iter().map(|_| decoder.read()).collect::<hessian::Result<Vec<_>>>()?;
        method.bind(&mut decoder.graph, &values).inspect(|_| graph.taken = decoder.graph.taken)
    };
    convert().map_err(|why| format!("{}: {why}", method.declared.signature()))
}
