//! The registries behind a channel: choosing a provider, and addressing a request to it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};
use http::request::Parts;
use http::{HeaderValue, Uri};
use tonic::Status;
use zk_client::MetricsSink;

use super::HashKey;
use super::balancers::Balancers;
use super::broadcast::{BROADCAST, Recipient};
use super::java::{Argument, Invocation, attachments};
use super::target::{Entry, Protocol, Target};
use crate::discovery::balance::{Call, Candidates};
use crate::discovery::{Instance, ServiceProvider};
use crate::dubbo::settings::Settings;
use crate::dubbo::{Directory, Url};

pub(super) const TAG: &str = "dubbo.tag";
pub(super) const FORCE_TAG: &str = "dubbo.force.tag";

pub(super) enum Source {
    Dubbo(Directory, Box<Balancers>),
    Discovery(ServiceProvider),
}

/// Tests a provider by its protocol and address.
pub(super) type Filter<'a> = &'a dyn Fn(Protocol, &str) -> bool;

/// `None` unless the request comes from a `JavaClient`.
pub(super) fn invocation(head: &Parts) -> Option<&Invocation> {
    head.extensions.get::<Arc<Invocation>>().map(Arc::as_ref)
}

/// A request's metadata, which is what Triple calls attachments.
pub(super) fn attachments(head: &Parts) -> Vec<(&str, &str)> {
    if let Some(call) = invocation(head) {
        return call
            .attachments
            .iter()
            .filter_map(|(name, it)| Some((&**name, it.text.as_deref()?)))
            .collect();
    }
    let headers = head.headers.iter();
    headers
        .filter_map(|(name, value)| Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?)))
        .collect()
}

/// The arguments that conditions see. Only a Java call has any.
pub(super) fn arguments(head: &Parts) -> Vec<&str> {
    invocation(head).iter().flat_map(|call| &call.arguments).map(Argument::text).collect()
}

/// The routing inputs of a request.
pub(super) fn call_of<'a>(
    head: &'a Parts,
    attachments: &'a [(&'a str, &'a str)],
    arguments: &'a [&'a str],
) -> Call<'a> {
    let from_path = || head.uri.path().rsplit('/').next().unwrap_or_default();
    Call::new(invocation(head).map_or_else(from_path, Invocation::method))
        .arguments(arguments)
        .attachments(attachments)
}

impl Source {
    /// Chooses among the routed providers whose address is `eligible`.
    pub fn pick(&self, call: Call<'_>, tls: bool, eligible: Filter<'_>) -> Option<Target> {
        match self {
            Source::Dubbo(directory, balancers) => {
                let provider = directory.pick_where(balancers.of(directory, &call), call, &|provider| {
                    Protocol::of(provider).is_some_and(|protocol| eligible(protocol, provider.address()))
                })?;
                Some(Target {
                    protocol: Protocol::of(&provider)?,
                    address: provider.address().to_owned(),
                    entry: Entry::Dubbo(provider),
                })
            }
            Source::Discovery(provider) => {
                let instance = provider.pick_where(
                    call,
                    Some(&|_, instance| {
                        address_of(instance, tls).is_some_and(|address| eligible(Protocol::Http2, &address))
                    }),
                )?;
                Some(Target {
                    protocol: Protocol::Http2,
                    address: address_of(&instance, tls)?,
                    entry: Entry::Discovery(instance),
                })
            }
        }
    }

    /// The addresses that some call could be sent to.
    pub fn addresses(&self, tls: bool) -> HashSet<(Protocol, String)> {
        match self {
            Source::Dubbo(directory, _) => directory.with_routed(Call::default(), |providers, _, _| {
                providers
                    .iter()
                    .filter_map(|provider| Some((Protocol::of(provider)?, provider.address().to_owned())))
                    .collect()
            }),
            Source::Discovery(provider) => provider
                .instances()
                .iter()
                .filter_map(|instance| Some((Protocol::Http2, address_of(instance, tls)?)))
                .collect(),
        }
    }

    pub fn consumer(&self) -> Option<&Url> {
        if let Source::Dubbo(directory, _) = self { Some(directory.consumer()) } else { None }
    }

    pub fn metrics(&self) -> Option<&dyn MetricsSink> {
        if let Source::Dubbo(directory, _) = self { directory.client().metrics() } else { None }
    }

    /// The key for consistent hashing.
    pub fn hash_key(&self, head: &Parts) -> Option<String> {
        match (self, invocation(head)) {
            (Source::Dubbo(directory, _), Some(call)) => {
                let settings = directory.settings(call.method());
                let indices = settings.as_ref().map_or(&[0][..], |settings| &settings.hash_arguments);
                Argument::hash_key(indices.iter().filter_map(|index| call.arguments.get(*index)))
            }
            _ => head.extensions.get::<HashKey>().map(|key| key.0.clone()).filter(|key| !key.is_empty()),
        }
    }

    /// Yields after each update of the providers or their rules.
    pub fn updates(&self) -> BoxStream<'static, ()> {
        match self {
            Source::Dubbo(directory, _) => stream::unfold(directory.clone(), |mut directory| async move {
                directory.changed().await.ok().map(|_| ((), directory))
            })
            .boxed(),
            Source::Discovery(provider) => stream::unfold(provider.cache(), |mut cache| async move {
                cache.changed().await.ok().map(|_| ((), cache))
            })
            .boxed(),
        }
    }

    /// Why a call has no candidate, whatever the state of the connections.
    pub fn why_empty(&self, call: Call<'_>) -> String {
        match self {
            Source::Dubbo(directory, _) => directory.with_routed(call, |providers, routed, _| {
                let service = directory.consumer().service_key();
                if providers.is_empty() {
                    directory.why_empty()
                } else if routed.is_empty() {
                    format!("tags or routing rules exclude every provider of {service}")
                } else {
                    let first = routed.original_index(0).and_then(|index| providers.get(index));
                    let protocol = first.map_or("", |provider| provider.url().protocol());
                    let hint = if protocol == "dubbo" { ", which only a JavaClient without TLS can call" } else { "" };
                    format!("no routed provider of {service} has the protocol tri or grpc; the first has {protocol}{hint}")
                }
            }),
            Source::Discovery(provider) if provider.instances().is_empty() => {
                "no instance is registered".into()
            }
            Source::Discovery(_) => "no instance is in service and has a port".into(),
        }
    }

    /// The settings for a call of this provider. Fails if the call cannot be made as they ask.
    pub fn settings(
        &self,
        target: &Target,
        method: &str,
        head: &Parts,
        tls: bool,
    ) -> Result<Option<Arc<Settings>>, Status> {
        let (Source::Dubbo(directory, balancers), Entry::Dubbo(provider)) = (self, &target.entry) else {
            return Ok(None);
        };
        let (own, first) = (provider.settings(method), directory.settings(method));
        let first = first.as_ref().unwrap_or(&own);
        let is_whole_broadcast = first.broadcast.is_some() && head.extensions.get::<Recipient>().is_none();
        let unknown_balancer = first.balance.as_ref().err().filter(|_| balancers.own.is_none());
        match own.refusal.as_ref().or(unknown_balancer).map(String::as_str).or(directory.refusal().as_deref())
        {
            Some(why) => Err(Status::failed_precondition(why)),
            None if is_whole_broadcast => Err(Status::failed_precondition(BROADCAST)),
            None if own.needs_tls && !tls => Err(Status::failed_precondition(
                "the parameter ssl-enabled=true is not supported without the channel's `tls`",
            )),
            None => Ok(Some(own)),
        }
    }

    /// The addresses that a broadcast goes to, and the percentage of them whose failure ends it. `None` for any other call.
    pub fn recipients(&self, head: &Parts) -> Option<(Vec<String>, usize)> {
        let (attachments, arguments) = (attachments(head), arguments(head));
        let call = call_of(head, &attachments, &arguments);
        let Source::Dubbo(directory, _) = self else { return None };
        let percent = directory.settings(call.method)?.broadcast?;
        directory.with_routed(call, |providers, routed, _| {
            let routed = (0..routed.len()).filter_map(|at| providers.get(routed.original_index(at)?));
            let addresses = routed.filter(|it| Protocol::of(it).is_some()).map(|it| it.address().to_owned());
            Some((Vec::from_iter(BTreeSet::from_iter(addresses)), percent))
        })
    }

    /// Adds what a Dubbo provider needs to find the service, which may be one of several on its port.
    pub fn address_request(&self, target: &Target, head: &mut Parts) -> Result<(), Status> {
        let is_java = invocation(head).is_some();
        let (Source::Dubbo(directory, _), Entry::Dubbo(provider)) = (self, &target.entry) else {
            return if is_java {
                Err(Status::failed_precondition("a JavaClient needs Channel::dubbo"))
            } else {
                Ok(())
            };
        };
        let token = target.token();
        let (url, consumer) = (provider.url(), directory.consumer());
        let invalid = |what: &str, value: &str| Status::internal(format!("invalid {what} {value:?}"));
        // The group and version are the provider's, because the consumer's may be a list or `*`. The caller's own
        // values for them are replaced: forwarded metadata would name another service.
        for (name, value, replace) in [
            ("tri-service-group", url.decoded("group"), true),
            ("tri-service-version", url.decoded("version"), true),
            ("tri-consumer-appname", consumer.decoded("application"), true),
            ("token", token.as_deref().map(Into::into), token.is_some()),
            (TAG, consumer.decoded(TAG), false),
            (FORCE_TAG, consumer.decoded(FORCE_TAG), false),
        ] {
            if replace {
                head.headers.remove(name);
            }
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid(name, &value))?;
                head.headers.entry(name).or_insert(value);
            }
        }
        let names = invocation(head)
            .into_iter()
            .flat_map(|call| &call.attachments)
            .map(|(header, it)| (header, &it.name));
        let names = names.filter(|(header, _)| token.is_none() || *header != "token");
        if let Some(value) = attachments::original_names(names.map(|(_, name)| &**name)) {
            head.headers.insert(attachments::NAMES, value);
        }
        let prefix = match url.path().rsplit_once('/') {
            _ if is_java => Some(url.path()),
            // A provider with a context path registers `<context>/<service>`.
            Some((context, service)) if head.uri.path().split('/').nth(1) == Some(service) => Some(context),
            _ => None,
        };
        if let Some(prefix) = prefix {
            let path = format!("/{prefix}{}", head.uri.path());
            head.uri = Uri::try_from(&path).map_err(|_| invalid("path", &path))?;
        }
        Ok(())
    }
}

fn address_of(instance: &Instance, tls: bool) -> Option<String> {
    let port = instance.ssl_port.filter(|_| tls).or(instance.port)?;
    Some(match &instance.address {
        host if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    })
}
