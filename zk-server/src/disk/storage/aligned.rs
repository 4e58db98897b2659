//! Memory for direct I/O.
//!
//! The device reads straight from this memory, one physically contiguous segment at a time. A write from a huge page
//! is one segment; from the heap it can be one per 4 KiB, each pinned and transferred separately.

use std::ops::{Deref, DerefMut};

use parking_lot::Mutex;

use super::fs::BLOCK;
use crate::platform;

/// Size of a reserved buffer. One huge page holds two: for the log and for a snapshot.
pub(super) const BUFFER_MAX: usize = 1 << 20;

/// Reserved buffers that are not in use.
type Pool = Mutex<Vec<&'static mut [u8]>>;

static RESERVED: Pool = Mutex::new(Vec::new());

/// Reserves one huge page for the life of the process, if the system provides it.
pub(crate) fn reserve_write_buffers() {
    if let Some(page) = platform::allocate_huge_page() {
        RESERVED.lock().extend(page.as_chunks_mut::<BUFFER_MAX>().0.iter_mut().map(|buffer| &mut buffer[..]));
    }
}

/// A buffer whose address and length are multiples of [`BLOCK`]. Its initial content is unspecified.
#[derive(Debug)]
pub(super) enum AlignedBuffer {
    Reserved { memory: &'static mut [u8], pool: &'static Pool },
    Heap { memory: Vec<u8>, start: usize },
}

impl AlignedBuffer {
    /// A buffer of at least `len` bytes, which must be whole blocks and at most [`BUFFER_MAX`].
    pub(super) fn new(len: usize) -> Self {
        Self::from_pool(&RESERVED, len)
    }

    fn from_pool(pool: &'static Pool, len: usize) -> Self {
        debug_assert!(len <= BUFFER_MAX && len.is_multiple_of(BLOCK));
        if let Some(memory) = pool.lock().pop() {
            return AlignedBuffer::Reserved { memory, pool };
        }
        let mut memory = vec![0; len + BLOCK];
        // `align_offset` may decline to align; writes then fall back to buffered I/O.
        let start = memory.as_ptr().align_offset(BLOCK).min(BLOCK);
        memory.truncate(start + len);
        AlignedBuffer::Heap { memory, start }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            AlignedBuffer::Reserved { memory, .. } => memory,
            AlignedBuffer::Heap { memory, start } => &memory[*start..],
        }
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            AlignedBuffer::Reserved { memory, .. } => memory,
            AlignedBuffer::Heap { memory, start } => &mut memory[*start..],
        }
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        if let AlignedBuffer::Reserved { memory, pool } = self {
            pool.lock().push(std::mem::take(memory));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pooled_buffer_is_reused_and_the_heap_is_the_fallback() {
        static POOL: Pool = Mutex::new(Vec::new());
        POOL.lock().push(vec![0; BUFFER_MAX].leak());
        let reserved = AlignedBuffer::from_pool(&POOL, BLOCK);
        let heap = AlignedBuffer::from_pool(&POOL, BLOCK);
        assert_eq!((reserved.len(), heap.len(), heap.as_ptr().addr() % BLOCK), (BUFFER_MAX, BLOCK, 0));
        let memory = reserved.as_ptr_range();
        drop((reserved, heap));
        assert_eq!(AlignedBuffer::from_pool(&POOL, BLOCK).as_ptr_range(), memory);
    }
}
