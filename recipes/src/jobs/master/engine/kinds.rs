//! The numbers of the kinds that the master has seen in its term.

use std::collections::HashMap;

use foldhash::fast::FixedState;

use crate::jobs::format::names::Name;

/// The default stands for the jobs without a kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KindId(u32);

#[derive(Default)]
pub(super) struct Kinds {
    names: Vec<Name>,
    ids: HashMap<Name, KindId, FixedState>,
}

impl KindId {
    pub const NONE: KindId = KindId(0);
    pub const LAST: KindId = KindId(u32::MAX);
}

impl Kinds {
    pub fn id(&mut self, name: &Name) -> KindId {
        if name.is_empty() {
            return KindId::NONE;
        }
        *self.ids.entry(name.clone()).or_insert_with(|| {
            self.names.push(name.clone());
            KindId(self.names.len() as u32)
        })
    }

    pub fn name(&self, id: KindId) -> Name {
        id.0.checked_sub(1).map(|index| self.names[index as usize].clone()).unwrap_or_default()
    }
}
