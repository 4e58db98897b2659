//! The table of interned, reference-counted ACLs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use zk_proto::Acl;

/// Slot of the list `world:anyone` with all permissions, which most nodes have and no table entry needs.
pub const OPEN: u32 = 0;

/// An ACL shared between nodes.
pub type AclList = Arc<[Acl<'static>]>;

/// The lists are allocated anew once a quarter of their size, plus this much, has been dropped.
const COMPACTION_BYTES: u64 = 4 << 20;

/// Lists by slot. Slots have no meaning outside the process.
#[derive(Debug)]
pub struct AclTable {
    open: AclList,
    lists: Vec<Option<(AclList, u32)>>,
    by_list: BTreeMap<Vec<u8>, u32>,
    free: Vec<u32>,
    bytes: u64,
    /// The size of the lists in a snapshot.
    encoded_bytes: u64,
    /// The [`size`] of all lists that were ever dropped.
    dropped_bytes: u64,
    /// Its value at the last compaction.
    compacted_at: u64,
}

impl Default for AclTable {
    fn default() -> Self {
        AclTable {
            open: Arc::new([Acl::open()]),
            lists: vec![None],
            by_list: BTreeMap::new(),
            free: Vec::new(),
            bytes: 0,
            encoded_bytes: 0,
            dropped_bytes: 0,
            compacted_at: 0,
        }
    }
}

impl AclTable {
    /// Interns an ACL and returns its slot. Drop the reference with [`AclTable::release`].
    pub fn acquire(&mut self, acl: &[Acl<'_>]) -> u32 {
        if is_open(acl) {
            return OPEN;
        }
        let key = key(acl);
        if let Some(&slot) = self.by_list.get(&key) {
            if let Some((_, count)) = &mut self.lists[slot as usize] {
                *count += 1;
            }
            return slot;
        }
        let list: AclList = acl.iter().cloned().map(Acl::into_owned).collect();
        let slot = match self.free.pop() {
            Some(slot) => {
                self.lists[slot as usize] = Some((list, 1));
                slot
            }
            None => {
                self.lists.push(Some((list, 1)));
                self.lists.len() as u32 - 1
            }
        };
        self.encoded_bytes += 8 + key.len() as u64;
        self.by_list.insert(key, slot);
        self.bytes += size(acl);
        slot
    }

    /// Whether [`AclTable::acquire`] would allocate nothing.
    pub(super) fn contains(&self, acl: &[Acl<'_>]) -> bool {
        is_open(acl) || self.by_list.contains_key(&key(acl))
    }

    /// The sum of the lists' [`size`].
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    pub(super) fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    /// Adds a reference to the slot.
    pub fn retain(&mut self, slot: u32) {
        if let Some(Some((_, count))) = self.lists.get_mut(slot as usize) {
            *count += 1;
        }
    }

    /// Drops a reference to the slot.
    pub fn release(&mut self, slot: u32) {
        if slot == OPEN {
            return;
        }
        let Some(Some((list, count))) = self.lists.get_mut(slot as usize) else { return };
        *count -= 1;
        if *count == 0 {
            let key = key(list);
            self.by_list.remove(&key);
            self.encoded_bytes -= 8 + key.len() as u64;
            self.bytes -= size(list);
            self.dropped_bytes += size(list);
            self.lists[slot as usize] = None;
            self.free.push(slot);
            if self.dropped_bytes - self.compacted_at > COMPACTION_BYTES + self.bytes / 4 {
                self.compact();
            }
        }
    }

    /// Frees all lists and allocates them again. The survivors of many deletions would otherwise keep the allocator's
    /// pages resident, and no limit on the tree would bound the memory.
    fn compact(&mut self) {
        self.compacted_at = self.dropped_bytes;
        self.by_list.clear();
        let mut text = String::with_capacity(self.encoded_bytes as usize);
        let mut save = |part: &Option<Cow<'_, str>>| {
            let start = text.len();
            text.push_str(part.as_deref()?);
            Some(start..text.len())
        };
        let (mut lists, mut entries) = (Vec::new(), Vec::new());
        for (slot, place) in self.lists.iter_mut().enumerate() {
            let Some((list, count)) = place.take() else { continue };
            entries.extend(list.iter().map(|acl| (acl.perms, save(&acl.scheme), save(&acl.id))));
            lists.push((slot, count, list.len()));
        }
        let load = |range: Option<Range<usize>>| Some(Cow::Owned(text[range?].to_owned()));
        let mut entries =
            entries.into_iter().map(|(perms, scheme, id)| Acl { perms, scheme: load(scheme), id: load(id) });
        for (slot, count, len) in lists {
            let list: AclList = entries.by_ref().take(len).collect();
            self.by_list.insert(key(&list), slot as u32);
            self.lists[slot] = Some((list, count));
        }
    }

    /// The list in a slot.
    pub fn get(&self, slot: u32) -> &AclList {
        match self.lists.get(slot as usize) {
            Some(Some((list, _))) => list,
            _ => &self.open,
        }
    }

    /// All lists but the open one, by slot.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &AclList)> {
        self.lists.iter().enumerate().filter_map(|(slot, e)| e.as_ref().map(|(list, _)| (slot as u32, list)))
    }
}

fn key(acl: &[Acl<'_>]) -> Vec<u8> {
    let mut key = Vec::new();
    Acl::encode_list(Some(acl), &mut key);
    key
}

/// An estimate of the memory of an interned list, which is stored twice.
pub(super) fn size(acl: &[Acl<'_>]) -> u64 {
    let entries = acl.iter().map(|entry| 128 + 2 * entry.id.as_deref().map_or(0, str::len) as u64);
    128 + entries.sum::<u64>()
}

/// Whether a list is exactly `world:anyone` with all permissions.
pub fn is_open(acl: &[Acl<'_>]) -> bool {
    matches!(acl, [one] if one.perms == zk_proto::Perms::ALL && one.is_world())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_survivors_of_many_deletions_are_allocated_anew_and_keep_their_slots_and_counts() {
        let list =
            |number: usize| [Acl::new(zk_proto::Perms::READ, "digest", format!("{number:01000}:hash"))];
        let mut table = AclTable::default();
        let slots: Vec<u32> = (0..5000).map(|number| table.acquire(&list(number))).collect();
        table.retain(slots[0]);
        let before = table.get(slots[0]).clone();
        slots[1..].iter().filter(|slot| *slot % 10 != 0).for_each(|slot| table.release(*slot));
        assert!(!Arc::ptr_eq(&before, table.get(slots[0])));
        for (number, slot) in slots.iter().enumerate().filter(|(_, slot)| *slot % 10 == 0) {
            assert_eq!(table.get(*slot)[..], list(number));
            assert_eq!(table.acquire(&list(number)), *slot);
        }
        for is_left in [true, false] {
            table.release(slots[0]);
            assert_eq!(table.contains(&list(0)), is_left);
        }
    }
}
