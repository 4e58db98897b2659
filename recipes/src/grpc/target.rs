//! The provider of one attempt, and what it has published about itself.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status};

use super::failure::Attempt;
use super::response;
use crate::discovery::Picked;
use crate::discovery::balance::InFlight;
use crate::dubbo::{Provider, Url};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Protocol {
    Http2,
    Dubbo,
}

impl Protocol {
    pub fn of(provider: &Provider) -> Option<Self> {
        match provider.url().protocol() {
            "tri" | "grpc" => Some(Protocol::Http2),
            "dubbo" => Some(Protocol::Dubbo),
            _ => None,
        }
    }
}

#[derive(Clone)]
pub(super) struct Target {
    pub protocol: Protocol,
    pub address: String,
    pub entry: Entry,
}

#[derive(Clone)]
pub(super) enum Entry {
    Dubbo(Arc<Provider>),
    Discovery(Picked),
}

impl Target {
    pub fn url(&self) -> Option<&Url> {
        if let Entry::Dubbo(provider) = &self.entry { Some(provider.url()) } else { None }
    }

    pub fn heartbeat(&self) -> Option<Duration> {
        // Such a provider answers no heartbeat while a method runs, so it gets as long as in Java.
        let default = (self.url()?.get("dispatcher") == Some("direct")).then_some(60_000);
        self.url()?.number("heartbeat").or(default).filter(|&millis| millis > 0).map(Duration::from_millis)
    }

    /// Whether Java's consumers call it in Hessian.
    pub fn prefers_hessian(&self) -> bool {
        self.serializations().into_iter().flatten().next().is_none_or(|names| names.starts_with("hessian2"))
    }

    fn serializations(&self) -> [Option<Cow<'_, str>>; 2] {
        ["prefer.serialization", "serialization"].map(|key| self.url()?.decoded(key))
    }

    /// Adds a possible cause to an unspecific failure of a Java call, if the provider does not list Hessian. Most accept it all the same.
    pub fn explain(&self, attempt: &mut Attempt) {
        let remark = || {
            let listed = self.serializations();
            let first = listed
                .iter()
                .flatten()
                .next()
                .filter(|_| listed.iter().flatten().all(|names| !names.contains("hessian2")))?;
            Some(format!(
                " (the provider's serialization is {first}, and it may not accept this client's hessian2)"
            ))
        };
        match attempt {
            Err((_, cause)) => cause.extend(remark()),
            Ok(response)
                if matches!(
                    response::code(response.headers()),
                    Some(Code::Unknown | Code::Internal | Code::InvalidArgument)
                ) =>
            {
                if let Some((remark, status)) = remark().zip(Status::from_header_map(response.headers())) {
                    let _ = Status::new(status.code(), status.message().to_owned() + &remark)
                        .add_header(response.headers_mut());
                }
            }
            Ok(_) => {}
        }
    }

    /// Whether its `executes` limit has refused this very call, rather than one that it has made itself.
    pub fn is_own_limit(&self, message: &str, method: &str) -> bool {
        self.url().is_some_and(|url| {
            let provider = format!("{}://{}/{}?", url.protocol(), self.address, url.path());
            message
                .trim_start_matches("org.apache.dubbo.rpc.RpcException: ")
                .starts_with(&format!("Failed to invoke method {method} in provider {provider}"))
        })
    }

    /// The token that the provider has published.
    pub fn token(&self) -> Option<String> {
        self.url()?.decoded("token").filter(|token| !token.is_empty()).map(Into::into)
    }

    pub fn begin(&self) -> InFlight {
        match &self.entry {
            Entry::Dubbo(provider) => provider.begin(),
            Entry::Discovery(instance) => instance.begin(),
        }
    }
}
