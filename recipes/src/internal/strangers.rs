//! Sequential nodes in a lock's directory whose names belong to no known layout.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use zk_client::{Client, ServerCode};

use crate::error::{RecipeError, Result};
use crate::internal::paths::child;
use crate::internal::retry::reconnected;
use crate::sequence::Sequence;

/// How many of the newest are read. A directory may have a queue's worth of them.
const READ_MAX: usize = 8;

/// For how many directories a warning is remembered.
const WARNED_MAX: usize = 1000;
static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Fails with `MixedLayout` if one of these children of `dir` is ephemeral, because it is then probably the contender
/// of another library. Logs the others.
///
/// A name only counts if its number is below `next`. Others, such as timestamps, were not numbered by the server.
pub(crate) async fn check(client: &Client, dir: &str, names: Vec<String>, next: i32) -> Result<()> {
    let numbered = |name: String| Some((Sequence::at_end(&name)?.0, name));
    let mut names: Vec<_> =
        names.into_iter().filter_map(numbered).filter(|(number, _)| (0..next).contains(number)).collect();
    names.sort_unstable();
    for (_, name) in names.into_iter().rev().take(READ_MAX) {
        let is_ephemeral = loop {
            match client.exists(&child(dir, &name)).await {
                Ok(stat) => break stat.map(|stat| stat.ephemeral_owner != 0),
                Err(error) if error.code() == Some(ServerCode::NO_AUTH) => break Some(true),
                Err(error) => reconnected(client, error).await?,
            }
        };
        match is_ephemeral {
            Some(true) => return Err(RecipeError::MixedLayout { dir: dir.to_owned(), name }),
            Some(false) if is_first_warning(dir) => {
                tracing::warn!(
                    dir,
                    name,
                    "not waiting for a persistent sequential node of an unknown layout"
                );
            }
            _ => {}
        }
    }
    Ok(())
}

fn is_first_warning(dir: &str) -> bool {
    let mut warned = WARNED.lock();
    if warned.len() >= WARNED_MAX {
        warned.clear();
    }
    warned.insert(dir.to_owned())
}
