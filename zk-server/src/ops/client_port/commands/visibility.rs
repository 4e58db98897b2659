//! What the administrative commands reveal to a client.
//!
//! The super user sees everything. Another client sees what `4lw.commands.whitelist` already offers it. Being on the
//! same machine grants nothing, because a loopback peer of the client port may be a proxy.

use zk_proto::Perms;

use super::Refusal;
use crate::config::FourLetterWord;
use crate::engine::auth::{ConnAuth, scheme};
use crate::engine::tree::{ROOT, Tree};
use crate::net::{AdminRequest, is_local_peer};
use crate::runtime::state::State;

/// A list of sessions has at most this many identities for each, of at most [`IDENTITY_CHARS_MAX`] characters.
const IDENTITIES_MAX: usize = 4;
const IDENTITY_CHARS_MAX: usize = 128;

fn may_use(state: &State, request: &AdminRequest, word: FourLetterWord) -> bool {
    let whitelist = &state.net.options.four_letter_whitelist;
    request.auth.is_super() || whitelist.allows(word, is_local_peer(request.remote.ip()))
}

/// Guards the commands that reveal sessions, their addresses and their counters.
pub(super) fn require_cons(state: &State, request: &AdminRequest) -> Result<(), Refusal> {
    let message = "sessions and their activity are shown only to the super user, unless the server has `cons` in \
                   4lw.commands.whitelist";
    if may_use(state, request, FourLetterWord::Cons) { Ok(()) } else { Err(Refusal::Denied(message.into())) }
}

/// Filters paths and identities for the sender of a command.
pub(super) struct Viewer<'a> {
    state: &'a State,
    auth: &'a ConnAuth,
    pub(super) sees_paths: bool,
}

impl<'a> Viewer<'a> {
    pub(super) fn new(state: &'a State, request: &'a AdminRequest) -> Self {
        let sees_paths =
            [FourLetterWord::Dump, FourLetterWord::Wchc].map(|word| may_use(state, request, word));
        Viewer { state, auth: &request.auth, sees_paths: sees_paths == [true; 2] }
    }

    /// The part of `path` that the viewer could find by listing children. An ellipsis replaces the rest.
    pub(super) fn path(&self, tree: &Tree, mut path: String) -> Option<String> {
        if !self.sees_paths || self.auth.is_super() {
            return self.sees_paths.then_some(path);
        }
        let (mut parent, mut visible) = (Some(ROOT), 1);
        for name in path.strip_prefix('/')?.split('/') {
            let listable = |node: &_| tree.permits(*node, Perms::READ, self.auth, &self.state.net.providers);
            let Some(node) = parent.filter(listable) else { break };
            (parent, visible) = (tree.child(node, name), visible + name.len() + 1);
        }
        if visible < path.len() {
            path.replace_range(visible.., "…");
        }
        Some(path)
    }

    /// A connection's identities as `scheme:user`, without its address and without password hashes.
    pub(super) fn identities(&self, of: &ConnAuth) -> Option<Vec<String>> {
        let added = of.identities().filter(|identity| identity.scheme != scheme::IP);
        let named = added.map(|identity| match identity.user() {
            "" => identity.scheme.to_string(),
            user => format!("{}:{user}", identity.scheme),
        });
        self.auth.is_super().then(|| named.collect())
    }

    /// Like [`Viewer::identities`], shortened for a list. An ellipsis marks each omission.
    pub(super) fn brief_identities(&self, of: &ConnAuth) -> Option<Vec<String>> {
        let mut identities = self.identities(of)?;
        if identities.len() > IDENTITIES_MAX {
            identities.splice(IDENTITIES_MAX.., ["…".to_owned()]);
        }
        for identity in &mut identities {
            if let Some((end, _)) = identity.char_indices().nth(IDENTITY_CHARS_MAX) {
                *identity = format!("{}…", &identity[..end]);
            }
        }
        Some(identities)
    }
}
