//! A tree's digests at points of its history.

use zk_proto::jute::Writer;
use zk_proto::{Reader, Zxid};

/// The digest that a tree had after a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ZxidDigest {
    pub(crate) zxid: Zxid,
    pub(crate) digest: u64,
}

impl ZxidDigest {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_long(self.zxid.0);
        out.put_long(self.digest.cast_signed());
    }

    /// `None` if the input ends first.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(ZxidDigest { zxid: Zxid(reader.i64().ok()?), digest: reader.i64().ok()?.cast_unsigned() })
    }
}

/// What a voter tells the others about its tree, so that they can tell false digests from damage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DigestReport {
    pub(crate) current: ZxidDigest,
    /// The tree's own digests after each transaction of the latest period in which it differed from the recorded ones, oldest first.
    pub(crate) mismatches: Vec<ZxidDigest>,
}

impl DigestReport {
    /// Logs that end further apart than this cannot be compared.
    pub(crate) const MISMATCHES_MAX: usize = 1024;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.current.encode(out);
        out.put_len(self.mismatches.len());
        self.mismatches.iter().for_each(|digest| digest.encode(out));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (current, count) = (ZxidDigest::read(reader)?, usize::try_from(reader.i32().ok()?).ok()?);
        let mismatches = (0..count.min(Self::MISMATCHES_MAX)).map(|_| ZxidDigest::read(reader));
        Some(DigestReport { current, mismatches: mismatches.collect::<Option<_>>()? })
    }

    /// Whether one of the two trees has been through the current state of the other.
    pub(crate) fn agrees_with(&self, other: &DigestReport) -> bool {
        self.current == other.current
            || self.mismatches.contains(&other.current)
            || other.mismatches.contains(&self.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last pair of zxid and digest is the current one.
    fn report(digests: &[(i64, u64)]) -> DigestReport {
        let mut mismatches: Vec<_> =
            digests.iter().map(|&(zxid, digest)| ZxidDigest { zxid: Zxid(zxid), digest }).collect();
        DigestReport { current: mismatches.pop().unwrap(), mismatches }
    }

    #[test]
    fn the_state_of_the_shorter_history_decides() {
        let own = report(&[(3, 30), (4, 40), (6, 60)]);
        for (other, agrees) in [
            (&[(6, 60)][..], true),
            (&[(1, 10), (2, 20), (3, 30)], true),
            (&[(4, 40), (6, 60), (7, 70)], true),
            // That tree has matched the history again, and this one has not.
            (&[(3, 30), (4, 40), (9, 90)], false),
            (&[(3, 30), (4, 41)], false),
            (&[(1, 10), (2, 20)], false),
            (&[(7, 60)], false),
        ] {
            let other = report(other);
            assert_eq!([own.agrees_with(&other), other.agrees_with(&own)], [agrees; 2], "{other:?}");
        }
    }
}
