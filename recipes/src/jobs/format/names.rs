//! The names of nodes: a job or a worker with a nonce, and the IDs of debounced jobs and of children.

/// The ID of a job, or the name of a node. Most need no allocation, and a clone never does.
pub(crate) type Name = smol_str::SmolStr;

pub(crate) const RUN: &str = ":run-";
pub(crate) const CHILD: &str = ":child-";

/// Returns the job ID or worker name in a node name of the form `<name>@<nonce>`.
pub(crate) fn without_nonce(node: &str) -> &str {
    node.rsplit_once('@').map_or(node, |(name, _)| name)
}

pub(crate) fn nonce(node: &str) -> &str {
    node.rsplit_once('@').map_or(node, |(_, nonce)| nonce)
}

/// The job in the name of an entry or a grant.
pub(crate) fn named_job(name: &str) -> Option<&str> {
    Some(without_nonce(name)).filter(|id| !id.is_empty())
}

/// The name under which a job with this ID was submitted, if it is debounced.
pub(crate) fn name_of(id: &str) -> Option<&str> {
    let is_nonce = |nonce: &str| nonce.len() == 12 && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    id.rsplit_once(RUN).filter(|(_, nonce)| is_nonce(nonce)).map(|(name, _)| name)
}

/// The ID of the job that has submitted this one, if it is a child. A job with that ID is its parent only if it is older.
pub(crate) fn parent_of(id: &str) -> Option<&str> {
    id.rmatch_indices(':').find(|(at, _)| id[*at..].starts_with(CHILD)).map(|(at, _)| &id[..at])
}
