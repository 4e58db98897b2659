//! A slab allocator with stable 32-bit indexes.

/// A vector that reuses free slots. Index assignment is deterministic.
#[derive(Debug)]
pub(super) struct Slab<T> {
    slots: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Slab { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Stores a value and returns its index.
    pub(super) fn insert(&mut self, value: T) -> u32 {
        match self.free.pop() {
            Some(id) => {
                self.slots[id as usize] = Some(value);
                id
            }
            None => {
                self.slots.push(Some(value));
                (self.slots.len() - 1) as u32
            }
        }
    }

    /// Removes a value. Removing the last one releases the slab's memory.
    pub(super) fn remove(&mut self, id: u32) -> T {
        let value = self.slots[id as usize].take().expect("index of an occupied slot");
        self.free.push(id);
        if self.free.len() == self.slots.len() {
            *self = Slab::default();
        }
        value
    }

    pub(super) fn get(&self, id: u32) -> &T {
        self.slots[id as usize].as_ref().expect("index of an occupied slot")
    }

    pub(super) fn get_mut(&mut self, id: u32) -> &mut T {
        self.slots[id as usize].as_mut().expect("index of an occupied slot")
    }

    /// The value at an index, unless that is free.
    pub(super) fn find(&self, id: u32) -> Option<&T> {
        self.slots.get(id as usize)?.as_ref()
    }

    /// The number of occupied and free slots.
    pub(super) fn capacity(&self) -> usize {
        self.slots.len()
    }

    /// All values in index order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.slots.iter().enumerate().filter_map(|(id, slot)| Some((id as u32, slot.as_ref()?)))
    }
}
