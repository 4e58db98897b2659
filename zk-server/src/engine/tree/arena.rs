//! Stores the nodes' names and data in large segments, and compacts them.
//!
//! With one allocation per node, the survivors of a deletion would keep the allocator's pages resident, and no limit on
//! the tree would bound the memory. Here, freed bytes stay below an eighth of the live ones, plus two segments.

/// Before each record: its owner and its length.
const HEADER_BYTES: usize = 8;

/// The owner of a freed record.
const FREED: u32 = u32::MAX;

/// A segment takes an eighth of the live bytes, within these bounds.
const SEGMENT_MIN: usize = 4 << 10;
const SEGMENT_MAX: usize = 4 << 20;

/// A larger record gets a segment of its own. Allocators return blocks of this size to the system one by one.
const SHARED_MAX: usize = SEGMENT_MAX / 8;

/// Bytes that compaction visits for each freed byte. At least a ninth of the emptiest segment is free, so this keeps up.
const VISITS_PER_FREED_BYTE: usize = 16;

/// Where a record is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Place {
    segment: u32,
    offset: u32,
}

#[derive(Debug, Default)]
struct Segment {
    /// Never reallocated.
    bytes: Vec<u8>,
    live: usize,
}

#[derive(Debug, Default)]
pub(super) struct Arena {
    segments: Vec<Segment>,
    /// Entries of `segments` that have no memory.
    unused: Vec<u32>,
    /// The segment that takes new records.
    head: Option<u32>,
    /// The next record to visit in the segment that is being emptied.
    compacting: Option<Place>,
    /// The bytes of all records, and of those that are not freed.
    used: usize,
    live: usize,
}

impl Arena {
    /// The bytes of all records, including the freed ones.
    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// The first `len` bytes of a record that has as many. Unlike [`Arena::get`], this reads none of its memory.
    #[inline]
    pub(super) fn prefix(&self, place: Place, len: usize) -> &[u8] {
        &self.segments[place.segment as usize].bytes[place.offset as usize + HEADER_BYTES..][..len]
    }

    #[inline]
    pub(super) fn get(&self, place: Place) -> &[u8] {
        let record = &self.segments[place.segment as usize].bytes[place.offset as usize..];
        &record[HEADER_BYTES..][..header(record).1]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, place: Place) -> &mut [u8] {
        let record = &mut self.segments[place.segment as usize].bytes[place.offset as usize..];
        let len = header(record).1;
        &mut record[HEADER_BYTES..][..len]
    }

    /// Stores the concatenation of `parts`.
    pub(super) fn insert(&mut self, owner: u32, parts: [&[u8]; 2]) -> Place {
        let len = parts[0].len() + parts[1].len();
        let size = HEADER_BYTES + len;
        let segment = self.segment_with_room(size);
        let Segment { bytes, live } = &mut self.segments[segment as usize];
        let offset = bytes.len() as u32;
        bytes.extend_from_slice([owner.to_ne_bytes(), (len as u32).to_ne_bytes()].as_flattened());
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        *live += size;
        (self.used, self.live) = (self.used + size, self.live + size);
        Place { segment, offset }
    }

    /// Frees a record. That may move others, whose owners and new places are passed to `moved`.
    pub(super) fn remove(&mut self, place: Place, mut moved: impl FnMut(u32, Place)) {
        let segment = &mut self.segments[place.segment as usize];
        let record = &mut segment.bytes[place.offset as usize..];
        let (owner, len) = header(record);
        assert_ne!(owner, FREED, "a record is freed twice");
        record[..4].copy_from_slice(&FREED.to_ne_bytes());
        let size = HEADER_BYTES + len;
        segment.live -= size;
        self.live -= size;
        if segment.live == 0 {
            self.release(place.segment);
        }
        let mut visits = size * VISITS_PER_FREED_BYTE;
        while visits > 0
            && let Some(next) = self.compacting.or_else(|| self.start_compacting())
        {
            visits = visits.saturating_sub(self.compact(next, visits, &mut moved));
        }
    }

    fn segment_with_room(&mut self, size: usize) -> u32 {
        if size > SHARED_MAX {
            return self.allocate(size);
        }
        let has_room = |head: &u32| {
            let bytes = &self.segments[*head as usize].bytes;
            bytes.len() + size <= bytes.capacity()
        };
        self.head.filter(has_room).unwrap_or_else(|| {
            let head = self.allocate((self.live / 8).max(8 * size).clamp(SEGMENT_MIN, SEGMENT_MAX));
            if let Some(old) = self.head.replace(head).filter(|old| self.segments[*old as usize].live == 0) {
                self.release(old);
            }
            head
        })
    }

    fn allocate(&mut self, capacity: usize) -> u32 {
        let segment = self.unused.pop().unwrap_or_else(|| {
            self.segments.push(Segment::default());
            self.segments.len() as u32 - 1
        });
        self.segments[segment as usize].bytes = Vec::with_capacity(capacity);
        segment
    }

    /// Frees a segment without live records. The head keeps its memory, for the next ones.
    fn release(&mut self, segment: u32) {
        let bytes = &mut self.segments[segment as usize].bytes;
        self.used -= bytes.len();
        self.compacting.take_if(|next| next.segment == segment);
        if self.head == Some(segment) {
            bytes.clear();
        } else {
            *bytes = Vec::new();
            self.unused.push(segment);
        }
    }

    /// Chooses the emptiest segment, if too much has been freed.
    fn start_compacting(&mut self) -> Option<Place> {
        let in_head = self.head.map_or(0, |head| self.segments[head as usize].freed());
        if self.used - self.live - in_head <= self.live / 8 {
            return None;
        }
        let sealed = (0..).zip(&self.segments).filter(|(index, _)| Some(*index) != self.head);
        let emptiness =
            |segment: &Segment| segment.freed() as u64 * 1024 / (segment.bytes.len() as u64).max(1);
        let (segment, _) = sealed.max_by_key(|(_, segment)| emptiness(segment))?;
        Some(*self.compacting.insert(Place { segment, offset: 0 }))
    }

    /// Moves the live records among about `visits` bytes from `next` on to the head. Returns the bytes visited.
    fn compact(&mut self, next: Place, visits: usize, moved: &mut impl FnMut(u32, Place)) -> usize {
        let mut bytes = std::mem::take(&mut self.segments[next.segment as usize].bytes);
        let (start, mut offset) = (next.offset as usize, next.offset as usize);
        while offset < bytes.len() && offset - start < visits {
            let record = &mut bytes[offset..];
            let (owner, len) = header(record);
            if owner != FREED {
                self.segments[next.segment as usize].live -= HEADER_BYTES + len;
                self.live -= HEADER_BYTES + len;
                moved(owner, self.insert(owner, [&record[HEADER_BYTES..][..len], &[]]));
                record[..4].copy_from_slice(&FREED.to_ne_bytes());
            }
            offset += HEADER_BYTES + len;
        }
        let segment = &mut self.segments[next.segment as usize];
        assert!(offset < bytes.len() || segment.live == 0, "a compacted segment has live records");
        segment.bytes = bytes;
        self.compacting = Some(Place { offset: offset as u32, ..next });
        if segment.live == 0 {
            self.release(next.segment);
        }
        offset - start
    }
}

impl Segment {
    fn freed(&self) -> usize {
        self.bytes.len() - self.live
    }
}

/// The owner and length of the record that `bytes` start with.
#[inline]
fn header(bytes: &[u8]) -> (u32, usize) {
    let (fields, _) = bytes[..HEADER_BYTES].as_chunks();
    (u32::from_ne_bytes(fields[0]), u32::from_ne_bytes(fields[1]) as usize)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// An arena, and the place and length of each owner's record, whose bytes are the owner's low byte.
    #[derive(Default)]
    struct Checked {
        arena: Arena,
        records: BTreeMap<u32, (Place, usize)>,
    }

    impl Checked {
        fn insert(&mut self, owner: u32, len: usize) {
            let bytes = vec![owner as u8; len];
            let (first, second) = bytes.split_at(len / 3);
            self.records.insert(owner, (self.arena.insert(owner, [first, second]), len));
        }

        fn remove(&mut self, owner: u32) {
            let Some((place, len)) = self.records.remove(&owner) else { return };
            assert!(self.arena.get(place) == vec![owner as u8; len], "record {owner} has changed");
            self.arena.remove(place, |owner, place| self.records.get_mut(&owner).unwrap().0 = place);
            let Arena { used, live, .. } = self.arena;
            assert!(used <= live + live / 8 + 2 * SEGMENT_MAX, "{used} bytes hold {live}");
        }

        fn empty(mut self) {
            while let Some((&owner, _)) = self.records.first_key_value() {
                self.remove(owner);
            }
            assert_eq!((self.arena.used, self.arena.live), (0, 0));
            assert!(self.arena.segments.iter().filter(|segment| segment.bytes.capacity() > 0).count() <= 1);
        }
    }

    #[test]
    fn survivors_of_deletions_keep_no_segment_alive() {
        let (mut checked, mut owners) = (Checked::default(), 0..);
        for len in [200, 800, 3200, 200_000, 600_000] {
            let added: Vec<u32> = owners.by_ref().take((40 << 20) / len).collect();
            added.iter().for_each(|owner| checked.insert(*owner, len));
            added.iter().filter(|owner| *owner % 10 != 0).for_each(|owner| checked.remove(*owner));
        }
        checked.empty();
    }

    #[test]
    fn an_empty_head_is_freed_when_a_record_does_not_fit_into_it() {
        let mut checked = Checked::default();
        for len in [100, 60_000, 500_000] {
            checked.insert(0, len);
            checked.remove(0);
        }
        checked.empty();
    }

    #[test]
    fn records_keep_their_content_through_random_changes() {
        let (mut checked, mut rng) = (Checked::default(), fastrand::Rng::with_seed(1));
        for _ in 0..100_000 {
            let (owner, bits) = (rng.u32(..2000), rng.u32(..14) + if rng.u8(..) == 0 { 7 } else { 0 });
            checked.remove(owner);
            if rng.u8(..4) > 0 {
                checked.insert(owner, rng.usize(..1 << bits));
            }
        }
        checked.empty();
    }
}
