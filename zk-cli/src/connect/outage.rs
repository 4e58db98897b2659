//! Finds out why there is no session, by asking each server of the connect string for its role.

use std::time::Duration;

use futures::future::join_all;
use zk_client::{Client, SessionState};

use crate::connect::Common;
use crate::ensemble::config::hosts;
use crate::ensemble::probe::probe;
use crate::output::note;

/// An outage is reported after this long, which most elections do not take.
const REPORT_AFTER: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// No server of the connect string is serving.
pub struct Outage {
    /// What is wrong with each server.
    pub cause: String,
    pub next_step: String,
}

impl Outage {
    /// Returns `None` if a server is serving.
    pub async fn diagnose(common: &Common) -> Option<Self> {
        let tls = common.security.tls.tls().map(|tls| tls.to_rustls()).transpose().ok()?;
        let (hosts, timeout) = (hosts(&common.connect), PROBE_TIMEOUT.min(common.connect_timeout));
        let reports = join_all(hosts.iter().map(|host| probe(host, tls.clone(), timeout))).await;
        let problems = hosts.iter().zip(&reports).map(|(host, report)| report.problem(host));
        let cause = problems.collect::<Option<Vec<_>>>()?.join("; ");
        let next_step = match reports.iter().any(|report| report.error.is_none()) {
            true if reports.iter().all(|report| report.stays_out.is_some()) => {
                "check the whole ensemble with `zk status`".to_owned()
            }
            true => {
                "a majority of the members must be running and reach each other, and must not be full; check them with `zk status`"
                    .to_owned()
            }
            false => common.address_hint(),
        };
        Some(Outage { cause, next_step })
    }

    /// Returns once an outage has lasted long enough to be reported.
    pub async fn detect(common: &Common) -> Self {
        loop {
            tokio::time::sleep(REPORT_AFTER).await;
            if let Some(outage) = Outage::diagnose(common).await {
                return outage;
            }
        }
    }
}

/// Reports on standard error when a client's outage begins and ends, until the task is aborted.
pub fn report(common: &Common, zk: &Client) -> tokio::task::JoinHandle<()> {
    let (common, mut states) = (common.clone(), zk.states());
    let is_connected = |state: &SessionState| state.connected_session().is_some();
    // A stalled terminal must not stop the session's heartbeats, or the supervision of a command.
    let print = |text: String| tokio::task::spawn_blocking(move || note(&text));
    tokio::spawn(async move {
        while !common.json && states.wait_for(|state| !is_connected(state)).await.is_some() {
            let outage = tokio::select! {
                outage = Outage::detect(&common) => outage,
                connected = states.wait_for(is_connected) => if connected.is_some() { continue } else { return },
            };
            let _ = print(format!("zk: waiting for the ensemble: {}", outage.cause)).await;
            if states.wait_for(is_connected).await.is_some() {
                let _ = print("zk: the ensemble is available again".to_owned()).await;
            }
        }
    })
}
