//! One replica's part in the party: it follows the stored plan, and replaces it when it knows better.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::Shards;
use super::plan::{Intent, Names, Plan, Standing};
use super::running::Running;
use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::deadline::deadline_after;
use crate::internal::departure::briefly;
use crate::internal::retry::writable;
use crate::partitioner::{Party, View, join_party};
use crate::tasks::supervision::{Backoff, Probation, is_final};

/// The child that has the [`Plan`].
const PLAN: &str = "shards";

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Member<'a> {
    settings: &'a Shards,
    running: Running,
    session: Option<Session>,
    /// The zxid of its first node. If an expiry made it the newest replica, that could undo a deployment.
    started: Option<i64>,
}

/// What lasts as long as the replica's node in the party.
struct Session {
    node: Contender,
    party: Party,
    ready_at: Instant,
    /// When it stops counting as failing, or did.
    trusted_at: Instant,
    probation: Probation,
    failed: Names,
    /// When to propose again, after the servers have refused a plan.
    retry_at: Option<Instant>,
}

impl<'a> Member<'a> {
    pub fn new(settings: &'a Shards, running: Running) -> Self {
        Member { settings, running, session: None, started: None }
    }

    /// Takes part, in one session after another, until an error is final. Cancel safe.
    pub async fn participate(&mut self) -> RecipeError {
        let mut backoff = Backoff::new(&self.settings.options.backoff);
        loop {
            if let Err(error) = writable(&self.settings.client).await {
                return error;
            }
            let began = Instant::now();
            let Err(error) = self.serve().await;
            if is_final(&error) {
                return error;
            } else if error.is_session_expired() || matches!(error, RecipeError::NodeDeleted) {
                self.running.stop_all();
                self.session = None;
            } else {
                tracing::warn!(path = self.settings.path, %error, "failed to assign shards; retrying");
                sleep(backoff.after(began.elapsed())).await;
            }
        }
    }

    async fn serve(&mut self) -> Result<Infallible> {
        let Shards { client, path, shards, id, options } = self.settings;
        let session = match &mut self.session {
            Some(session) => session,
            absent => {
                let node = join_party(client, path, id, &client.guid()).await?;
                let (party, ready_at) =
                    (Party::new(&node.client, path, Some(PLAN)), deadline_after(options.min_uptime));
                let (probation, failed, retry_at) = Default::default();
                absent.insert(Session {
                    node,
                    party,
                    ready_at,
                    trusted_at: Instant::now(),
                    probation,
                    failed,
                    retry_at,
                })
            }
        };
        let started = *self.started.get_or_insert(session.node.czxid.unwrap_or_default());
        loop {
            let (view, plan) = session.read().await?;
            // Without a new plan, all replicas still agree on who takes over from those that have left.
            let interim = session.retry_at.map(|_| plan.next(&view.members, &Intent::default()));
            self.running.follow(&session.node.client, interim.as_ref().unwrap_or(&plan), &session.node.name);

            let now = Instant::now();
            let intent = Intent {
                me: &session.node.name,
                standing: Some(Standing {
                    started,
                    is_ready: now >= session.ready_at,
                    is_failing: now < session.trusted_at,
                }),
                stored: view.items.as_ref(),
                own: (view.has_valid_items || plan.is_empty()).then_some(shards),
                failed: Some(&session.failed),
            };
            let next = plan.next(&view.members, &intent);
            if next == plan {
                (session.failed, session.retry_at) = Default::default();
            } else if session.retry_at.is_none_or(|at| at <= now) {
                session.propose(&view, &plan, &next).await?;
                continue;
            }
            let timers = [session.ready_at, session.trusted_at].into_iter().chain(session.retry_at);
            let due = timers.filter(|at| *at > now).min();
            tokio::select! {
                biased;
                changed = session.party.wait_for(|now| *now != view) => drop(changed?),
                failed = self.running.failed() => session.pass_on(failed?, options.min_uptime),
                () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
            }
        }
    }

    /// Assigns the shards to others first, so that each successor is waiting when its task ends here.
    pub async fn leave(mut self) {
        if let Some(session) = &mut self.session {
            briefly(session.withdraw()).await;
        }
        self.running.stop_all();
        self.running.all_ended().await;
    }
}

impl Session {
    /// An invalid plan is empty, so that it is replaced.
    async fn read(&mut self) -> Result<(View, Plan)> {
        let view = self.party.wait_for(|_| true).await?;
        if !view.members.contains(&self.node.name) {
            return Err(RecipeError::NodeDeleted);
        }
        let plan = view.assignment();
        Ok((view, plan))
    }

    /// A refusal, as by a server that is short of space, must not keep the tasks from running.
    async fn propose(&mut self, view: &View, plan: &Plan, next: &Plan) -> Result<()> {
        let kept = BTreeSet::from_iter(next.shards());
        if let removed @ 1.. = plan.shards().filter(|shard| !kept.contains(shard)).count() {
            tracing::info!(
                replica = self.node.path,
                removed,
                "stopping the shards that are no longer listed"
            );
        }
        match self.party.propose_assignment(view, next).await {
            Err(error) if !error.is_session_expired() && !is_final(&error) => {
                tracing::warn!(replica = self.node.path, %error, "failed to store the assignment of shards; retrying");
                self.retry_at = Some(deadline_after(RETRY_INTERVAL));
                Ok(())
            }
            proposed => proposed,
        }
    }

    fn pass_on(&mut self, failed: Names, min_uptime: Duration) {
        if let Some(worked) = Instant::now().checked_duration_since(self.trusted_at) {
            self.probation.record(min_uptime, worked, true);
        }
        self.trusted_at = deadline_after(self.probation.length(min_uptime));
        self.failed.extend(failed);
    }

    async fn withdraw(&mut self) -> Result<()> {
        loop {
            let (view, plan) = self.read().await?;
            if plan.share(&self.node.name).is_none() {
                return Ok(());
            }
            let intent = Intent { me: &self.node.name, ..Intent::default() };
            self.party.propose_assignment(&view, &plan.next(&view.members, &intent)).await?;
        }
    }
}
