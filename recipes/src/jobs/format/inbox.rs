//! The names of inbox entries: `<id>@<nonce>`, which tells the master that the job has changed.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::catalog::EntryKey;
use super::record::{Job, nonce, without_nonce};

/// Ends the name of an assignment whose master accepts one entry for several reports. That entry lists the nonces of the
/// further assignments after this separator.
pub(crate) const BATCHED: char = '+';
/// Precedes the `mzxid` of the finished record that the change has replaced or deleted.
const REPLACED: char = '~';
/// Precedes the ID of each further job that was submitted with the first.
const FURTHER: char = ',';
/// No further job is added to an entry of this length.
pub(crate) const MAX_ENTRY_BYTES: usize = 2048;

/// Makes the entry of a submission name a further job.
pub(crate) fn add_job(entry: &mut String, id: &str) {
    entry.push(FURTHER);
    for character in id.chars() {
        match character {
            '@' | '%' | BATCHED | REPLACED | FURTHER => {
                entry.push_str(&format!("%{:02X}", u32::from(character)))
            }
            _ => entry.push(character),
        }
    }
}

/// The IDs that an entry names.
pub(crate) fn jobs_of(entry: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let further = entry.rsplit_once('@').into_iter().flat_map(|(_, nonce)| nonce.split(FURTHER).skip(1));
    [without_nonce(entry).into()]
        .into_iter()
        .chain(further.map(|id| percent_decode_str(id).decode_utf8_lossy()))
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_jobs_may_have_any_id_and_mean_nothing_else() {
        let (ids, mut entry) = (["a@b,c", "d~1", "e+f", "%41,@", "é"], "a@b,c@12".to_owned());
        ids[1..].iter().for_each(|id| add_job(&mut entry, id));
        assert_eq!(jobs_of(&entry).collect::<Vec<_>>(), ids);
        assert_eq!((replaced(&entry), further_reports(&entry).count()), (None, 0));
    }
}
