//! Routes the console's JSON requests, and reports the state of the session and the ensemble.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use serde_json::{Value, json};
use zk_client::{Client, SessionState};

use super::access::{Access, User};
use super::activity::Activity;
use super::capacity::{Usage, usage};
use super::dubbo::{check, drain};
use super::edit;
use super::live::jobs::{self, JobChange};
use super::live::{OnDemand, attention, coordination, tree};
use super::member_ids::MemberIds;
use super::query::Query;
use crate::commands::doctor::survey::parse_metrics;
use crate::commands::ensemble::status::StatusArgs;
use crate::ensemble::config::{Membership, hosts};
use crate::ensemble::probe::four_letter;
use crate::error::{Error, Exit, Result};

/// Short, so that an unresponsive member does not freeze the plots.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Console {
    pub activity: Activity,
    zk: Client,
    live: OnDemand,
    /// The last sample of the ensemble, which tabs share.
    sample: tokio::sync::Mutex<Option<(Value, Instant)>>,
    status: StatusArgs,
    /// The last membership read, so that all members stay visible during an outage.
    membership: RefCell<Membership>,
    member_ids: MemberIds,
}

impl Console {
    pub fn new(zk: &Client, status: StatusArgs) -> Self {
        let (live, sample) = (OnDemand::new(zk), tokio::sync::Mutex::default());
        let activity = Activity::new(&status);
        let (membership, member_ids) = Default::default();
        Console { activity, zk: zk.clone(), live, sample, status, membership, member_ids }
    }

    /// Reports any result that an outage may have distorted as that outage, so that the page keeps its last data.
    pub async fn read(&self, route: &str, query: &Query) -> Result<Value> {
        let result = self.call("GET", route, query, Bytes::new()).await;
        // These have connections of their own, and name the members that are missing.
        let is_independent = matches!(route, "ensemble" | "activity" | "sessions" | "sessions/show");
        if self.is_connected() || (is_independent && result.is_ok()) { result } else { Err(disconnected()) }
    }

    pub async fn call(&self, method: &str, route: &str, query: &Query, body: Bytes) -> Result<Value> {
        let (zk, path) = (&self.zk, query.text("path"));
        let live = || self.live.get();
        match (method, route) {
            ("GET", "ensemble") => self.shared_sample(query).await,
            (_, "activity" | "sessions" | "sessions/show" | "sessions/close") => {
                Box::pin(self.activity.call(zk, method, route, query)).await
            }
            _ if !self.is_connected() => Err(disconnected()),
            ("GET", "coordination") => coordination::views(&*live().await?, path).await,
            ("GET", "attention") => attention::attention(&*live().await?).await,
            ("GET", "recipes") => coordination::list(&*live().await?, query).await,
            ("GET", "recipe") => coordination::recipe(&*live().await?, query).await,
            ("GET", "jobs") => jobs::list(&*live().await?, query).await,
            ("GET", "jobs/ids") => jobs::ids(&*live().await?, query).await,
            ("GET", "job") => jobs::job(&*live().await?, query).await,
            ("POST", "jobs/retry") => jobs::change(&*live().await?, query, &body, JobChange::Retry).await,
            ("POST", "jobs/cancel") => jobs::change(&*live().await?, query, &body, JobChange::Cancel).await,
            ("POST", "jobs/start") => jobs::change(&*live().await?, query, &body, JobChange::Start).await,
            ("POST", "job/event") => jobs::send_event(&*live().await?, query, &body).await,
            ("POST", "schedules/run") => jobs::run_schedule(&*live().await?, query).await,
            ("POST", "schedules/suspend") => jobs::set_suspended(&*live().await?, query, true).await,
            ("POST", "schedules/resume") => jobs::set_suspended(&*live().await?, query, false).await,
            ("POST", "jobs/pause") => jobs::set_paused(&*live().await?, query, true).await,
            ("POST", "jobs/resume") => jobs::set_paused(&*live().await?, query, false).await,
            ("GET", "providers/drain") => Box::pin(drain::preview(&live().await?.cache, query)).await,
            ("POST", "providers/drain") => drain::set_drained(&live().await?.cache, query, true).await,
            ("POST", "providers/restore") => drain::set_drained(&live().await?.cache, query, false).await,
            ("GET", "children") => tree::children(&*live().await?, query).await,
            ("GET", "search") => tree::search(&*live().await?, query).await,
            ("GET", "node") => tree::node(&*live().await?, path).await,
            ("GET", "acl") => tree::acl(&*live().await?, path).await,
            ("GET", "subtree") => edit::preview_delete(zk, query).await,
            (_, "node" | "acl" | "subtree") if method != "GET" => {
                let result = self.edit(method, route, query, body).await;
                // The reply may overtake the watch event, and the tab reloads at once.
                if let Ok(live) = live().await {
                    live.cache.invalidate_node(path);
                    live.nodes.forget(path);
                }
                result
            }
            _ => Err(format!("unknown request: {method} /api/{route}").into()),
        }
    }

    async fn edit(&self, method: &str, route: &str, query: &Query, body: Bytes) -> Result<Value> {
        let (zk, path) = (&self.zk, query.text("path"));
        let version = || edit::expected_version(zk, query, |stat| stat.version);
        if route == "node" && method != "DELETE" && !query.flag("force") {
            check::check_data(path, &body)?;
            if method == "POST" {
                Box::pin(check::check_name(zk, path)).await?;
            }
        }
        match (method, route) {
            ("POST", "node") => edit::create(zk, path, body).await,
            ("PUT", "node") => {
                Ok(json!({ "version": zk.set(path, body).version(version().await?).await?.version }))
            }
            ("DELETE", "node") => {
                zk.delete(path).version(version().await?).await?;
                Ok(json!({ "path": path }))
            }
            ("PUT", "acl") => {
                edit::set_acl(zk, &self.status.common.security.credentials()?, query, &body).await
            }
            ("DELETE", "subtree") => edit::delete_subtree(zk, path, query.text("fingerprint")).await,
            _ => Err(format!("unknown request: {method} /api/{route}").into()),
        }
    }

    fn is_connected(&self) -> bool {
        self.zk.state().connected_session().is_some()
    }

    /// Whether the session has ended for good.
    pub fn is_rejected(&self) -> bool {
        matches!(self.zk.state(), SessionState::AuthFailed | SessionState::Closed)
    }

    pub fn session(&self, user: &User, access: &Access) -> Value {
        let connect = &self.status.common.connect;
        let (server, problem) = match self.zk.state() {
            SessionState::Connected { server, .. } => (Some(server), None),
            _ if self.is_rejected() => (
                None,
                Some(
                    "The server rejected the session. Check the credentials and restart `zk ui`.".to_owned(),
                ),
            ),
            _ => (None, Some(format!("No connection to ZooKeeper at {connect}. Reconnecting…"))),
        };
        json!({
            "server": server,
            "problem": problem,
            "write": user.may_write,
            "user": (!matches!(access, Access::Random { .. })).then_some(&user.name),
            "sign_out": matches!(access, Access::Tokens { .. }),
        })
    }

    async fn shared_sample(&self, query: &Query) -> Result<Value> {
        let max_age = Duration::from_millis(query.number("max_age_ms").unwrap_or(0));
        let mut last = self.sample.lock().await;
        if let Some((sample, _)) = last.as_ref().filter(|(_, time)| time.elapsed() < max_age) {
            return Ok(sample.clone());
        }
        let mut sample = self.ensemble().await?;
        sample["sampled_ms"] = jiff::Timestamp::now().as_millisecond().into();
        Ok(last.insert((sample, Instant::now())).0.clone())
    }

    async fn ensemble(&self) -> Result<Value> {
        let (mut read_ms, mut sync_ms) = (None, None);
        if self.is_connected() {
            sync_ms = timed(self.zk.sync("/")).await.map(|((), ms)| ms);
            if let Some(((config, _), ms)) = timed(self.zk.config()).await {
                self.membership.replace(Membership::parse(&config));
                read_ms = Some(ms);
            }
        }
        let membership = self.membership.borrow().clone();
        let mut status = json!(self.status.collect(&membership, PROBE_TIMEOUT).await?);
        status["latency_ms"] = json!({ "read": read_ms, "sync": sync_ms });
        let members = status["members"].as_array_mut().into_iter().flatten();
        let unnamed = members.filter(|member| member["id"].is_null() && !membership.members.is_empty());
        join_all(unnamed.map(async |member| {
            let address = member["address"].as_str().unwrap_or_default();
            if member["healthy"] == true {
                Box::pin(self.member_ids.check(&self.status.common, &membership, address, PROBE_TIMEOUT))
                    .await;
            }
            member["id"] = self.member_ids.get(address).into();
        }))
        .await;
        let members = status["members"].as_array_mut().into_iter().flatten();
        join_all(members.filter(|member| member["error"].is_null()).map(async |member| {
            member["usage"] = json!(self.usage(member["address"].as_str().unwrap_or_default()).await);
        }))
        .await;
        Ok(status)
    }

    async fn usage(&self, address: &str) -> Option<Vec<Usage>> {
        let tls = self.status.common.security.tls.tls().map(|tls| tls.to_rustls()).transpose().ok()?;
        let reply = four_letter(hosts(address).first()?, tls, "mntr", PROBE_TIMEOUT).await.ok()?;
        Some(usage(&parse_metrics(&reply)?))
    }
}

fn disconnected() -> Error {
    Error::new(Exit::Unavailable, "not connected to ZooKeeper")
}

/// The result of a successful request, and its latency in milliseconds.
async fn timed<T>(request: impl Future<Output = zk_client::Result<T>>) -> Option<(T, f64)> {
    let start = Instant::now();
    let value = tokio::time::timeout(PROBE_TIMEOUT, request).await.ok()?.ok()?;
    Some((value, start.elapsed().as_secs_f64() * 1e3))
}
