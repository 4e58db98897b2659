//! Who holds what, and what must be true of all holders at any moment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::rc::{Rc, Weak};

use zk_client::{Error, MultiResult};
use zk_recipes::Held;

use super::stage::{Actor, Stage};
use crate::sim::{SECOND, Us};

struct Holder {
    name: String,
    token: u64,
    path: String,
    kind: Kind,
    /// `None` when the guard is gone.
    is_held: Box<dyn Fn() -> Option<bool>>,
    /// Since when there is no node for it.
    without_node: Option<Us>,
}

/// What a holder tolerates beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Nobody.
    Exclusive,
    /// Others that are shared.
    Shared,
    /// Others, up to a limit that the model knows; it holds so many permits.
    Permits(u32),
    /// Anybody: it was told to go on without a lease.
    Careless,
}

/// The holders of one thing.
#[derive(Default)]
pub struct Holders {
    list: RefCell<Vec<Holder>>,
    /// Largest token of an exclusive holder so far.
    newest: RefCell<Option<(u64, String)>>,
    /// Transactions that were written under a token.
    fenced: RefCell<BTreeMap<i64, (u64, String)>>,
    grants: RefCell<u64>,
}

impl Holders {
    /// Somebody has got it. `ordered`: tokens grow from holder to holder.
    pub fn add<G: Held + 'static>(&self, actor: &Actor, guard: &Rc<G>, kind: Kind, ordered: bool) {
        if !guard.is_held() {
            actor.violation(format!("{} was lost before it was handed out", guard.path()));
        }
        self.add_published(actor, guard, kind, ordered);
    }

    /// Like [`add`](Self::add), for a guard that a background task has published and may have lost since.
    pub fn add_published<G: Held + 'static>(&self, actor: &Actor, guard: &Rc<G>, kind: Kind, ordered: bool) {
        let weak: Weak<G> = Rc::downgrade(guard);
        let (token, path) = (guard.token().0, guard.path().to_owned());
        actor.stage.look_at(&path);
        *self.grants.borrow_mut() += 1;
        actor.tell(|| format!("holds {path}, token {token:x}, held: {}", guard.is_held()));
        let name = actor.name();
        if ordered && guard.is_held() && !actor.stage.meddled_with(&path) {
            let mut newest = self.newest.borrow_mut();
            if let Some((before, whose)) = &*newest
                && *before >= token
            {
                actor.violation(format!("got token {token:x} after {whose} had {before:x}"));
            }
            *newest = Some((token, name.clone()));
        }
        self.list.borrow_mut().push(Holder {
            name,
            token,
            path,
            kind,
            is_held: Box::new(move || weak.upgrade().map(|guard| guard.is_held())),
            without_node: None,
        });
        if let Err(text) = self.check(&actor.stage) {
            actor.stage.violation(text);
        }
    }

    /// Writes under the guard's protection. The write may be dropped half-way.
    pub async fn write<G: Held>(&self, actor: &Actor, guard: &G, path: &str) {
        let token = guard.token().0;
        let write = guard.fenced().set(path, format!("{token:x}"), None);
        match actor.fate().befall(write.into_future()).await {
            None => {}
            Some(Ok(results)) => match results.last() {
                Some(MultiResult::Set { stat }) => self.wrote(actor, token, stat.mzxid),
                other => actor.violation(format!("a fenced set gave {other:?}")),
            },
            Some(Err(Error::Closed)) => actor.violation("closed while in use".into()),
            Some(Err(error)) => actor.tell(|| format!("cannot write: {error}")),
        }
    }

    /// A write under a token was committed.
    fn wrote(&self, actor: &Actor, token: u64, mzxid: i64) {
        actor.tell(|| format!("wrote at {mzxid:x} with token {token:x}"));
        self.fenced.borrow_mut().insert(mzxid, (token, actor.name()));
        let fenced = self.fenced.borrow();
        let before = fenced.range(..mzxid).next_back();
        let after = fenced.range(mzxid + 1..).next();
        let wrong = before.filter(|(_, (before, _))| *before > token);
        if let Some((at, (newer, whose))) = wrong.or(after.filter(|(_, (after, _))| *after < token)) {
            actor.violation(format!(
                "a fenced write with token {token:x} at {mzxid:x}, and one of {whose} with {newer:x} at {at:x}"
            ));
        }
    }

    /// Who holds it now and has the right to.
    fn rightful<'a>(&self, list: &'a [Holder], stage: &Stage) -> Vec<&'a Holder> {
        let rightful = |holder: &&Holder| {
            holder.kind != Kind::Careless
                && (holder.is_held)() == Some(true)
                && !stage.meddled_with(&holder.path)
        };
        list.iter().filter(rightful).collect()
    }

    /// How many permits are held now, and by whom.
    pub fn permits(&self, stage: &Stage) -> (u32, String) {
        let list = self.list.borrow();
        let held = self.rightful(&list, stage);
        let permits = |holder: &&Holder| match holder.kind {
            Kind::Permits(permits) => permits,
            _ => 1,
        };
        let names: Vec<String> = held
            .iter()
            .map(|holder| format!("{} {} {}", holder.name, permits(holder), holder.path))
            .collect();
        (held.iter().map(permits).sum(), names.join(", "))
    }

    /// How often it was held.
    pub fn grants(&self) -> u64 {
        *self.grants.borrow()
    }

    /// Looks for what must not be.
    ///
    /// # Errors
    /// What must not be.
    pub fn check(&self, stage: &Stage) -> Result<(), String> {
        if self.list.borrow().is_empty() {
            return Ok(());
        }
        self.list.borrow_mut().retain(|holder| (holder.is_held)().is_some());
        {
            let list = self.list.borrow();
            let held = self.rightful(&list, stage);
            for (at, a) in held.iter().enumerate() {
                for b in &held[at + 1..] {
                    if a.kind == Kind::Exclusive || b.kind == Kind::Exclusive {
                        let show = |h: &Holder| {
                            format!("{} ({:?}, {}, token {:x})", h.name, h.kind, h.path, h.token)
                        };
                        return Err(format!("two holders at once: {} and {}", show(a), show(b)));
                    }
                }
            }
        }
        // Who has no node must notice within the session timeout, whatever was done to it.
        let grace = stage.plan.session_timeout_ms * 1000 + 3 * SECOND;
        let now = stage.now_us();
        for holder in self.list.borrow_mut().iter_mut() {
            if holder.kind == Kind::Careless || (holder.is_held)() != Some(true) || stage.exists(&holder.path)
            {
                holder.without_node = None;
                continue;
            }
            let since = *holder.without_node.get_or_insert(now);
            if now > since + grace {
                return Err(format!(
                    "{} believes to hold {}, which is gone for {} s",
                    holder.name,
                    holder.path,
                    (now - since) / SECOND
                ));
            }
        }
        Ok(())
    }
}
