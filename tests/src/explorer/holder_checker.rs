//! Safety checker for recipes that grant ownership: locks, leadership terms, semaphore leases and queue claims.
//!
//! The recipe explorer's models register every guard that an actor obtains. The [`HolderChecker`] verifies that:
//! - an exclusive holder never overlaps another holder;
//! - fencing tokens increase from one exclusive holder to the next;
//! - fenced writes commit in token order;
//! - no server expires the session of a holder whose lease is valid;
//! - a holder whose node is gone notices within the session timeout;
//! - no hold is lost while a quorum works and is reachable.
//!
//! The *operator* is the explorer's simulated administrator, who deletes nodes and expires sessions as faults.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::rc::{Rc, Weak};

use zk_client::{Error, MultiResult};
use zk_proto::{SessionId, Zxid};
use zk_recipes::{Held, LossReason};

use super::env::{Actor, Env};
use crate::sim::{Micros, SECOND};

/// A guard that an actor has obtained.
struct Holder {
    name: String,
    token: u64,
    path: String,
    mode: HoldMode,
    /// Calls the guard's `is_held`. Returns `None` once the guard has been dropped.
    is_held: Box<dyn Fn() -> Option<bool>>,
    /// When the checker first saw that the node was gone while the guard still reported ownership.
    node_missing_since: Option<Micros>,
    /// The session that owns the node, and a zxid at which it existed.
    owner: Option<(SessionId, Zxid)>,
}

/// Which other holders may coexist with a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldMode {
    /// No other holder.
    Exclusive,
    /// Other shared holders.
    Shared,
    /// Other holders, up to a total that the semaphore model checks. The value is this holder's number of
    /// permits.
    Permits(u32),
    /// Any holder. The guard was configured to ignore its lease (`OnSuspend::Never`), so only fencing protects
    /// it.
    Unleased,
}

/// Tracks and checks the holders of one resource.
#[derive(Default)]
pub struct HolderChecker {
    holders: RefCell<Vec<Holder>>,
    /// The largest fencing token granted so far, and the actor that received it.
    highest_token: RefCell<Option<(u64, String)>>,
    /// The token and the actor of each committed fenced write, by zxid.
    fenced_writes: RefCell<BTreeMap<i64, (u64, String)>>,
}

impl HolderChecker {
    /// Registers a guard that a recipe has just returned, which must still be held. If `increasing_tokens` is
    /// set, its token must exceed those of all earlier holders.
    pub fn add<G: Held + 'static>(
        &self,
        actor: &Actor,
        guard: &Rc<G>,
        mode: HoldMode,
        increasing_tokens: bool,
    ) {
        if !guard.is_held() {
            actor.violation(format!("the guard for {} was already lost when it was returned", guard.path()));
        }
        self.add_published(actor, guard, mode, increasing_tokens);
    }

    /// Like [`add`](Self::add), for a guard that a background task has published and may have lost since.
    pub fn add_published<G: Held + 'static>(
        &self,
        actor: &Actor,
        guard: &Rc<G>,
        mode: HoldMode,
        increasing_tokens: bool,
    ) {
        let weak: Weak<G> = Rc::downgrade(guard);
        let (token, path) = (guard.token().0, guard.path().to_owned());
        actor.env.note_if_session_expired(&path);
        actor.trace(|| format!("holds {path}, token {token:x}, held: {}", guard.is_held()));
        let name = actor.name();
        if increasing_tokens && guard.is_held() && !actor.env.operator_deleted(&path) {
            let mut highest = self.highest_token.borrow_mut();
            if let Some((before, owner)) = &*highest
                && *before >= token
            {
                actor.violation(format!(
                    "got token {token:x}, which is not greater than token {before:x} of {owner}"
                ));
            }
            *highest = Some((token, name.clone()));
        }
        if actor.env.plan.circumstances.is_survivable {
            let (env, name, lost) = (actor.env.clone(), name.clone(), guard.lost());
            tokio::task::spawn_local(async move {
                let reason = lost.await;
                if !matches!(reason, LossReason::Released | LossReason::Suspended) {
                    env.violation(format!("{name} lost its hold although a quorum was reachable: {reason}"));
                }
            });
        }
        let owner = actor.env.stat(&path).flatten().map(|stat| SessionId(stat.ephemeral_owner));
        let owner = owner.filter(|&owner| owner == actor.client().session_id() && owner != SessionId::NONE);
        let owner = owner.zip(actor.env.last_zxid());
        self.holders.borrow_mut().push(Holder {
            name,
            token,
            path,
            mode,
            is_held: Box::new(move || weak.upgrade().map(|guard| guard.is_held())),
            node_missing_since: None,
            owner,
        });
        if let Err(text) = self.check(&actor.env) {
            actor.env.violation(text);
        }
    }

    /// Writes to `path`, fenced by the guard, and checks the order of the commit. The write may be cancelled.
    pub async fn fenced_write<G: Held>(&self, actor: &Actor, guard: &G, path: &str) {
        let token = guard.token().0;
        let write = guard.fenced().set(path, format!("{token:x}"), None);
        match actor.maybe_cancel(write.into_future()).await {
            None => {}
            Some(Ok(results)) => match results.last() {
                Some(MultiResult::Set { stat }) => self.record_write(actor, token, stat.mzxid),
                other => actor.violation(format!("a fenced set returned {other:?}")),
            },
            Some(Err(Error::Closed)) => actor.violation("reported as closed while still in use".into()),
            Some(Err(error)) => actor.trace(|| format!("fenced write failed: {error}")),
        }
    }

    /// Records a committed fenced write, and checks that tokens never decrease in zxid order.
    fn record_write(&self, actor: &Actor, token: u64, mzxid: i64) {
        actor.trace(|| format!("wrote at {mzxid:x} with token {token:x}"));
        self.fenced_writes.borrow_mut().insert(mzxid, (token, actor.name()));
        let fenced = self.fenced_writes.borrow();
        let before = fenced.range(..mzxid).next_back();
        let after = fenced.range(mzxid + 1..).next();
        let out_of_order = before.filter(|(_, (before, _))| *before > token);
        if let Some((at, (other_token, owner))) =
            out_of_order.or(after.filter(|(_, (after, _))| *after < token))
        {
            actor.violation(format!(
                "fenced writes out of order: token {token:x} at zxid {mzxid:x}, token {other_token:x} of {owner} at {at:x}"
            ));
        }
    }

    /// The holders to which mutual exclusion applies. A holder whose node the operator deleted is exempt, because
    /// it cannot find out immediately.
    fn valid_holders<'a>(&self, holders: &'a [Holder], env: &Env) -> Vec<&'a Holder> {
        let valid_holders = |holder: &&Holder| {
            holder.mode != HoldMode::Unleased
                && (holder.is_held)() == Some(true)
                && !env.operator_deleted(&holder.path)
        };
        holders.iter().filter(valid_holders).collect()
    }

    /// The total number of permits held now, and a description of their holders.
    pub fn permits(&self, env: &Env) -> (u32, String) {
        let holders = self.holders.borrow();
        let held = self.valid_holders(&holders, env);
        let permits = |holder: &&Holder| match holder.mode {
            HoldMode::Permits(permits) => permits,
            _ => 1,
        };
        let names: Vec<String> = held
            .iter()
            .map(|holder| format!("{} {} {}", holder.name, permits(holder), holder.path))
            .collect();
        (held.iter().map(permits).sum(), names.join(", "))
    }

    /// Checks mutual exclusion, and that holders notice the loss of their node.
    ///
    /// # Errors
    /// Describes the violated invariant.
    pub fn check(&self, env: &Env) -> Result<(), String> {
        if self.holders.borrow().is_empty() {
            return Ok(());
        }
        self.holders.borrow_mut().retain(|holder| (holder.is_held)().is_some());
        {
            let holders = self.holders.borrow();
            let held = self.valid_holders(&holders, env);
            for (at, a) in held.iter().enumerate() {
                if a.owner.is_some_and(|(session, zxid)| has_timed_out(env, session, zxid)) {
                    return Err(format!(
                        "lease violated: the session of {} expired while it held {}",
                        a.name, a.path
                    ));
                }
                for b in &held[at + 1..] {
                    if a.mode == HoldMode::Exclusive || b.mode == HoldMode::Exclusive {
                        let describe = |h: &Holder| {
                            format!("{} ({:?}, {}, token {:x})", h.name, h.mode, h.path, h.token)
                        };
                        return Err(format!(
                            "mutual exclusion violated by {} and {}",
                            describe(a),
                            describe(b)
                        ));
                    }
                }
            }
        }
        // A holder without a node must notice within the session timeout, whatever faults it suffers.
        let grace = env.plan.session_timeout_ms * 1000 + 3 * SECOND;
        let now = env.now_us();
        for holder in self.holders.borrow_mut().iter_mut() {
            if holder.mode == HoldMode::Unleased
                || (holder.is_held)() != Some(true)
                || env.exists(&holder.path)
            {
                holder.node_missing_since = None;
                continue;
            }
            let since = *holder.node_missing_since.get_or_insert(now);
            if now > since + grace {
                return Err(format!(
                    "{} still reports holding {}, which has been gone for {} s",
                    holder.name,
                    holder.path,
                    (now - since) / SECOND
                ));
            }
        }
        Ok(())
    }
}

/// Whether a session that existed at `zxid` is gone, although the operator did not expire it.
fn has_timed_out(env: &Env, session: SessionId, zxid: Zxid) -> bool {
    env.sim.borrow().with_newest_tree(|tree| tree.has_session(session.0)) == Some(false)
        && env.last_zxid() >= Some(zxid)
        && !env.expired_sessions.borrow().contains(&session)
}
