//! The wait loop of the recipes: check the nodes, then check again after a watch event or a reconnect.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use zk_client::{Client, Event, OneShot, SessionState, SessionStates, Stat};

/// Fallback polling interval, because servers send no events for nodes that the client may not read.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The result of checking a recipe's nodes.
pub(crate) enum Check<T, W = OneShot> {
    /// The wait is over.
    Done(T),
    /// The state changed during the check.
    Again,
    /// Nothing to do until one of these fires.
    Wait(Vec<W>),
}

/// Evaluates `$look`, a future of `Result<Check<T>>`, until it is done. Survives connection losses.
macro_rules! check_until_done {
    ($client:expr, $look:expr) => {{
        let mut wakeup = $crate::internal::wakeup::Wakeup::new($client);
        loop {
            match $look.await {
                Ok($crate::internal::wakeup::Check::Done(done)) => break done,
                Ok($crate::internal::wakeup::Check::Again) => {}
                Ok($crate::internal::wakeup::Check::Wait(watches)) => drop(wakeup.any(watches).await),
                Err(error) => $crate::internal::retry::recover($client, error).await?,
            }
        }
    }};
}
pub(crate) use check_until_done;

/// Waits between checks. Create it before the first check, so that no reconnect is missed.
#[derive(Debug)]
pub(crate) struct Wakeup {
    states: SessionStates,
}

impl Wakeup {
    pub fn new(client: &Client) -> Self {
        Wakeup { states: client.states() }
    }

    /// Returns the event of the first watch to fire. Returns `None` after a reconnect, a session expiry,
    /// client termination or a minute; the next read reveals which. Cancel safe.
    pub async fn any(&mut self, mut watches: Vec<impl Future<Output = Event> + Unpin>) -> Option<Event> {
        let fired = poll_fn(|cx| {
            for watch in &mut watches {
                if let Poll::Ready(event) = Pin::new(watch).poll(cx) {
                    return Poll::Ready(event);
                }
            }
            Poll::Pending
        });
        tokio::select! {
            event = fired => Some(event),
            () = check_due(&mut self.states) => None,
            () = tokio::time::sleep(RECHECK_INTERVAL) => None,
        }
    }

    /// Like [`any`](Wakeup::any), for a borrowed watch.
    pub async fn one(&mut self, watch: impl Future) {
        tokio::select! {
            _ = watch => {}
            () = check_due(&mut self.states) => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
        }
    }
}

async fn check_due(states: &mut SessionStates) {
    loop {
        match states.changed().await {
            Some(SessionState::Suspended { .. } | SessionState::Expired { confirmed: false, .. }) => {}
            Some(SessionState::Connecting) => {}
            _ => return,
        }
    }
}

/// Lists and watches the children of `dir`. A missing directory is empty, has a zeroed `Stat`, and is watched for
/// its creation, so readers need no create permission.
pub(crate) async fn watch_children(
    client: &Client,
    dir: &str,
) -> zk_client::Result<(Vec<String>, Stat, OneShot)> {
    loop {
        match client.children(dir).watched().await {
            Err(error) if error.is_no_node() => {}
            listed => return listed,
        }
        if let (None, created) = client.exists(dir).watched().await? {
            return Ok((Vec::new(), Stat::default(), created));
        }
    }
}
