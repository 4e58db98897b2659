//! The names of inbox entries: `<id>@<nonce>`, which tells the master that the job has changed.

use super::catalog::EntryKey;
use super::record::{Job, nonce, without_nonce};

/// Ends the name of an assignment whose master accepts one entry for several reports. That entry lists the nonces of the
/// further assignments after this separator.
pub(crate) const BATCHED: char = '+';
/// Precedes the `mzxid` of the finished record that the change has replaced or deleted.
const REPLACED: char = '~';

/// The entry for a change to `job`, given one without more than the job's ID.
pub(crate) fn entry_for_change(entry: String, job: &Job) -> String {
    match job.record.state.is_finished() {
        true => format!("{entry}{REPLACED}{:x}", job.stat.mzxid),
        false => entry,
    }
}

/// The finished job that the change of this entry has taken out of the catalog.
pub(crate) fn replaced(entry: &str) -> Option<EntryKey> {
    let (_, mzxid) = nonce(entry).split_once(REPLACED)?;
    Some(EntryKey { mzxid: i64::from_str_radix(mzxid, 16).ok()?, id: without_nonce(entry).to_owned() })
}

/// The nonces of the further assignments that an entry reports.
pub(crate) fn further_reports(entry: &str) -> impl Iterator<Item = &str> {
    nonce(entry).split(BATCHED).skip(1)
}
