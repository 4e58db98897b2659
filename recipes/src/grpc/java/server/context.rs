//! What a method knows about its call.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::request::Head;
use crate::dubbo::Url;
use crate::grpc::deadline::Countdown;
use crate::grpc::java::JavaValue;
use crate::grpc::java::attachments::{NAMES, is_passed_on, original_names, to_header};

tokio::task_local! {
    static CURRENT: JavaContext;
}

/// The call that a [`JavaService`](super::JavaService) is serving, like Java's `RpcContext`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct JavaContext(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    attachments: BTreeMap<String, String>,
    /// The attachments that are not a `String`.
    values: BTreeMap<String, JavaValue>,
    deadline: Option<Instant>,
    /// Whether the deadline also applies to the calls that the method makes.
    counts_down: bool,
    consumer: SocketAddr,
    /// Those of the last call that the method has made, and its own.
    reply_attachments: Mutex<[BTreeMap<String, String>; 2]>,
}

impl JavaContext {
    pub(super) fn new(head: Head, arrived: Instant, consumer: SocketAddr) -> Self {
        let [timeout, countdown] = [head.timeout, head.countdown].map(|time| arrived.checked_add(time?));
        JavaContext(Arc::new(Inner {
            attachments: head.attachments,
            values: head.values,
            deadline: timeout.into_iter().chain(countdown).min(),
            counts_down: countdown.is_some(),
            consumer,
            reply_attachments: Mutex::default(),
        }))
    }

    /// The call that this task is serving. It is `None` in a unit test, and in a task that a method has spawned without [`scope`](Self::scope).
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Makes this the current call while `work` runs, so that a spawned task passes on its attachments too.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// An attachment of any type.
    pub fn attachment_value(&self, name: &str) -> Option<JavaValue> {
        self.0.values.get(name).cloned().or_else(|| Some(self.0.attachments.get(name)?.as_str().into()))
    }

    /// The attachments that are text, numbers or booleans. `remote.application` names the consumer.
    pub fn attachments(&self) -> &BTreeMap<String, String> {
        &self.0.attachments
    }

    /// Adds an attachment to the reply. Triple carries only names that are valid for headers, and text in Latin-1.
    pub fn attach(&self, name: &str, value: &str) {
        self.0.reply_attachments.lock()[1].insert(name.to_owned(), value.to_owned());
    }

    /// When the consumer stops waiting, if it has sent its timeout. As in Java, the method is not cancelled then, and its own calls
    /// end then only if the consumer has `enable-timeout-countdown`.
    pub fn deadline(&self) -> Option<Instant> {
        self.0.deadline
    }

    /// The other end of the connection.
    pub fn consumer(&self) -> SocketAddr {
        self.0.consumer
    }

    pub(super) fn take_reply_attachments(&self) -> BTreeMap<String, String> {
        let [mut all, mut own] = std::mem::take(&mut *self.0.reply_attachments.lock());
        all.append(&mut own);
        all
    }

    /// What limits the calls that the method makes as that consumer.
    pub(in crate::grpc) fn countdown(&self, consumer: &Url) -> Option<Countdown> {
        let applies = self.0.counts_down && consumer.flag("enable-timeout-countdown", true);
        self.0.deadline.filter(|_| applies).map(Countdown)
    }

    /// The attachments for the calls that the method makes.
    pub(in crate::grpc) fn passed_on(&self) -> impl Iterator<Item = (&str, JavaValue)> {
        let Inner { attachments, values, .. } = &*self.0;
        let names = attachments.keys().filter(|name| !values.contains_key(*name)).chain(values.keys());
        names
            .filter(|name| is_passed_on(name))
            .filter_map(|name| Some((&**name, self.attachment_value(name)?)))
    }

    /// Adds those to the metadata of a gRPC request, unless it has its own.
    pub(in crate::grpc) fn pass_on_to(&self, headers: &mut HeaderMap) -> Result<(), Status> {
        for (name, value) in self.passed_on() {
            if !headers.contains_key(name) {
                let (header, value) = to_header(name, &value).map_err(Status::invalid_argument)?;
                headers.entry(header).or_insert(value);
            }
        }
        if let Some(names) = original_names(self.passed_on().map(|(name, _)| name)) {
            headers.entry(NAMES).or_insert(names);
        }
        Ok(())
    }

    /// As in Java, the reply gets the attachments of the last reply that the method has received.
    pub(in crate::grpc) fn pass_back(&self, attachments: &BTreeMap<String, String>) {
        let foreign = attachments.iter().filter(|(name, _)| *name != "dubbo");
        self.0.reply_attachments.lock()[0] =
            foreign.map(|(name, value)| (name.clone(), value.clone())).collect();
    }
}
