//! The encoded packets that wait for one learner.
//!
//! A backlog is kept in chunks. One buffer would be copied as it grows, and its former allocations would go on counting
//! for `ulimit`.

const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    chunks: Vec<Vec<u8>>,
    chunk_bytes: usize,
    /// The packets after the chunks.
    tail: Vec<u8>,
}

impl Outbox {
    pub(super) fn len(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    /// The buffer to append whole packets to.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        if self.tail.len() >= CHUNK_BYTES {
            self.end_chunk();
        }
        &mut self.tail
    }

    fn end_chunk(&mut self) {
        let mut chunk = std::mem::take(&mut self.tail);
        if chunk.capacity() > chunk.len() + chunk.len() / 4 {
            // An allocator need not shrink a buffer.
            chunk = chunk.clone();
        }
        self.chunk_bytes += chunk.len();
        self.chunks.push(chunk);
    }

    /// Appends the packets of another outbox, without copying many of them.
    pub(super) fn append(&mut self, later: Outbox) {
        if later.chunks.is_empty() {
            return self.tail().extend_from_slice(&later.tail);
        }
        self.end_chunk();
        self.chunks.extend(later.chunks);
        (self.chunk_bytes, self.tail) = (self.chunk_bytes + later.chunk_bytes, later.tail);
    }

    /// Removes all packets.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let Outbox { chunks, tail, .. } = std::mem::take(self);
        chunks.into_iter().chain([tail]).filter(|bytes| !bytes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_keeps_its_order_in_small_and_tight_chunks() {
        let packets: Vec<Vec<u8>> = (0..200).map(|number| vec![number; 1000 * usize::from(number)]).collect();
        let (mut outbox, mut held) = (Outbox::default(), Outbox::default());
        packets[..100].iter().for_each(|packet| outbox.tail().extend_from_slice(packet));
        packets[100..].iter().for_each(|packet| held.tail().extend_from_slice(packet));
        outbox.append(held);
        assert_eq!(outbox.len(), packets.concat().len());
        let chunks: Vec<Vec<u8>> = outbox.take().collect();
        assert!(chunks.concat() == packets.concat() && outbox.len() == 0);
        let is_tight =
            |chunk: &Vec<u8>| chunk.len() < 2 * CHUNK_BYTES && chunk.capacity() <= chunk.len() / 4 * 5;
        assert!(chunks.len() > 2 && chunks[..chunks.len() - 1].iter().all(is_tight));
    }
}
