//! A restore is a two-phase commit. The user stages a backup on every volume, the operator commits it, and only then does a
//! member replace its data. A restore is named `CHECKSUM-ZXID-SIZE`, where SIZE is the number of members that it is for.

use super::state::{Key, State, Update};
use super::wait::Wait;
use super::{IDS, Id, Wanted};

/// The value of [`Key::Staged`] while the staged files change.
const INCOMPLETE: &str = "incomplete";

pub fn size_of(name: &str) -> Option<usize> {
    name.rsplit('-').next()?.parse().ok().filter(|size| IDS.contains(size))
}

/// Whether the restore that is staged on this member's volume has been committed.
pub fn is_committed(id: Id, staged: &str, state: &State) -> bool {
    !state.has(Key::Staged(id)) && state.get(Key::Committed) == Some(staged)
}

/// Prevents a commit. It must succeed before the staged files change.
pub fn withdraw(id: Id, state: &State) -> Option<Update> {
    state.update([(Key::Staged(id), Some(INCOMPLETE))])
}

/// Makes the state say what is staged on this member's volume.
pub fn announce(id: Id, staged: Option<&str>, state: &State) -> Option<Update> {
    let mut update = state.update([(Key::Staged(id), staged)])?;
    update.values.extend(staged.map(|name| (Key::Latest, Some(name.to_owned()))));
    Some(update)
}

/// The operator's next change of the state while a restore is staged. `claims` are the members that have a volume.
pub fn advance(state: &State, wanted: Wanted, claims: &[Id]) -> Result<Update, Wait> {
    assert!(state.is_restoring());
    let deleted = IDS.filter(|id| *id > wanted.replicas && !claims.contains(id));
    if let Some(update) = state.update(deleted.map(|id| (Key::Staged(id), None))) {
        return Ok(update);
    }
    let latest = state.get(Key::Latest);
    let size = latest.and_then(size_of).unwrap_or(wanted.replicas.max(1));
    let pending: Vec<_> =
        (1..=size).filter(|&id| latest.is_none() || state.get(Key::Staged(id)) != latest).collect();
    let is_empty = |id| state.has(Key::Empty(id)) && !state.has(Key::Staged(id));
    let claims: Vec<_> = claims.iter().copied().filter(|&id| id > size && !is_empty(id)).collect();
    if !pending.is_empty() || !claims.is_empty() {
        return Err(Wait::Staging { pending, claims });
    }
    // A restore brings its own membership.
    let outdated = IDS.flat_map(|id| [(Key::Staged(id), None), (Key::Legacy(id), None)]);
    let commit = state.update(outdated.chain([(Key::Committed, latest)]));
    commit.filter(|_| !wanted.maintenance).ok_or(Wait::EndOfMaintenance)
}
