//! One replica's part in the party: it follows the stored plan, and replaces it when it knows better.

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
use crate::tasks::supervision::{Backoff, is_final};

/// The child that has the [`Plan`].
const PLAN: &str = "shards";

pub(super) struct Member<'a> {
    settings: &'a Shards,
    running: Running,
    session: Option<Session>,
    /// Whether its own shards have been stored. Doing that again after an expiry could undo a deployment.
    has_joined: bool,
}

/// What lasts as long as the replica's node in the party.
struct Session {
    node: Contender,
    party: Party,
    /// Its standing until `ready_at`.
    probation: Standing,
    ready_at: Instant,
    failed: Names,
}

impl<'a> Member<'a> {
    pub fn new(settings: &'a Shards, running: Running) -> Self {
        Member { settings, running, session: None, has_joined: false }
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
                absent.insert(Session {
                    node,
                    party,
                    probation: Standing::New,
                    ready_at,
                    failed: Names::new(),
                })
            }
        };
        loop {
            let (view, plan) = session.read().await?;
            let me = &session.node.name;
            self.running.follow(&session.node.client, &plan, me);
            self.has_joined |= plan.share(me).is_some();

            let is_ready = Instant::now() >= session.ready_at;
            let standing = Some(if is_ready { Standing::Ready } else { session.probation });
            let uses_own = plan.is_empty() || !self.has_joined && view.has_valid_items;
            let shards = view.items.as_ref().or(uses_own.then_some(shards));
            session.failed.retain(|shard| plan.share(me).is_some_and(|share| share.contains(shard)));
            let next = plan.next(&view.members, &Intent { me, standing, shards, failed: &session.failed });
            if next != plan {
                session.party.propose_assignment(&view, &next).await?;
                continue;
            }
            session.failed.clear();
            tokio::select! {
                biased;
                changed = session.party.wait_for(|now| *now != view) => drop(changed?),
                failed = self.running.ended() => session.pass_on(failed?, options.min_uptime),
                () = sleep_until(session.ready_at), if !is_ready => {}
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

    fn pass_on(&mut self, failed: Names, min_uptime: Duration) {
        if !failed.is_empty() {
            (self.failed, self.probation, self.ready_at) =
                (failed, Standing::Failing, deadline_after(min_uptime));
        }
    }

    async fn withdraw(&mut self) -> Result<()> {
        loop {
            let (view, plan) = self.read().await?;
            if plan.share(&self.node.name).is_none() {
                return Ok(());
            }
            let intent = Intent { me: &self.node.name, standing: None, shards: None, failed: &self.failed };
            self.party.propose_assignment(&view, &plan.next(&view.members, &intent)).await?;
        }
    }
}
