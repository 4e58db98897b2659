//! The state shared by the handles and the driver.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::{Acl, Config};
use crate::session::{CloseKind, Session};
use crate::state::{SessionState, SessionStates};

pub(crate) struct Shared {
    session: Mutex<Session>,
    states: watch::Receiver<SessionState>,
    pub(crate) config: Arc<Config>,
    pub(crate) random: Mutex<fastrand::Rng>,
    pub(crate) inherited_acls: Mutex<AclCache>,
    /// The driver's.
    pub(crate) runtime: tokio::runtime::Handle,
    /// Held during a periodic check.
    pub(crate) check_turn: tokio::sync::Mutex<()>,
    #[cfg(feature = "testing")]
    pub(crate) gates: crate::gate::Gates,
}

impl Shared {
    pub(crate) fn new(config: Config) -> Arc<Self> {
        let config = Arc::new(config);
        let (sender, states) = watch::channel(SessionState::Connecting);
        let random = config.seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed);
        Arc::new(Shared {
            session: Mutex::new(Session::new(config.clone(), sender)),
            states,
            config,
            random: Mutex::new(random),
            inherited_acls: Default::default(),
            runtime: tokio::runtime::Handle::current(),
            check_turn: Default::default(),
            #[cfg(feature = "testing")]
            gates: crate::gate::Gates::default(),
        })
    }

    /// Runs `f` under the session lock, and invokes the collected wakers after releasing it.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut Session) -> T) -> T {
        let mut session = self.session.lock();
        let result = f(&mut session);
        let wakers = std::mem::take(&mut session.wakers);
        let driver = session.driver.take_waker();
        drop(session);
        driver.into_iter().chain(wakers).for_each(Waker::wake);
        result
    }

    /// Like [`with`](Self::with), for the driver: does not wake the driver, and reuses the waker list.
    pub(crate) fn with_wakers<T>(&self, wakers: &mut Vec<Waker>, f: impl FnOnce(&mut Session) -> T) -> T {
        let mut session = self.session.lock();
        std::mem::swap(&mut session.wakers, wakers);
        let result = f(&mut session);
        std::mem::swap(&mut session.wakers, wakers);
        drop(session);
        wakers.drain(..).for_each(Waker::wake);
        result
    }

    pub(crate) fn states(&self) -> SessionStates {
        let mut receiver = self.states.clone();
        receiver.mark_unchanged();
        SessionStates::new(receiver)
    }
}

/// How long an inherited ACL is used before it is read again.
const ACL_MAX_AGE: Duration = Duration::from_secs(1);

/// The absolute path of a new node's parent, and that of the recipe which the node is beside.
pub(crate) type AclSource = (String, Option<Arc<str>>);

/// The ACLs for new nodes, since the start of one period of [`ACL_MAX_AGE`].
#[derive(Default)]
pub(crate) struct AclCache {
    since: Option<Instant>,
    generation: u64,
    acls: HashMap<AclSource, Vec<Acl>>,
}

impl AclCache {
    /// The ACL for `source`, or else the generation to pass to [`insert`](Self::insert).
    pub(crate) fn get(&mut self, source: &AclSource) -> Result<Vec<Acl>, u64> {
        if self.since.is_none_or(|since| since.elapsed() >= ACL_MAX_AGE) {
            self.clear();
        }
        self.acls.get(source).cloned().ok_or(self.generation)
    }

    /// Stores the result of a lookup, unless that began before the cache was last cleared.
    pub(crate) fn insert(&mut self, generation: u64, source: AclSource, acl: Vec<Acl>) {
        if generation == self.generation {
            self.acls.insert(source, acl);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self =
            AclCache { since: Some(Instant::now()), generation: self.generation + 1, acls: HashMap::new() };
    }
}

/// Keeps the session open: when the last one is dropped, the session is closed in the background.
pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
}

impl std::ops::Deref for Handle {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.with(|session| session.close(CloseKind::Close, Instant::now()));
    }
}
