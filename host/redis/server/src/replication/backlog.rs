//! The part of the replication backlog that is in memory. `retention` decides how much is kept, and `spill`
//! has the rest.

use std::collections::VecDeque;

/// The unit in which the stream moves to the disk, and to a replica.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// The most recent bytes of the replication stream.
#[derive(Debug)]
pub struct Backlog {
    /// The stream's bytes. All chunks but the last are full.
    chunks: VecDeque<Vec<u8>>,
    /// The replication offset of the first chunk.
    base: u64,
    /// The offsets before the first byte that counts as kept, and after the last.
    start: u64,
    end: u64,
}

impl Backlog {
    /// Creates an empty backlog at `offset`.
    pub const fn new(offset: u64) -> Self {
        Self { chunks: VecDeque::new(), base: offset, start: offset, end: offset }
    }

    /// The size in bytes.
    pub fn len(&self) -> usize {
        (self.end - self.start) as usize
    }

    /// Returns whether the backlog is empty.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// The replication offset before the first byte.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Appends `bytes` and keeps the newest `max` bytes.
    pub fn push(&mut self, bytes: &[u8], max: usize) {
        self.append(bytes);
        self.drop_before(self.end.saturating_sub(max as u64));
    }

    /// Returns the bytes after `offset`, or `None` if it is outside the backlog.
    pub fn since(&self, offset: u64) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            match self.chunk_from(offset + bytes.len() as u64)? {
                [] => return Some(bytes),
                more => bytes.extend_from_slice(more),
            }
        }
    }

    /// As [`Backlog::since`], up to the end of a chunk.
    pub(super) fn chunk_from(&self, offset: u64) -> Option<&[u8]> {
        if !(self.start..=self.end).contains(&offset) {
            return None;
        }
        let at = (offset - self.base) as usize;
        Some(self.chunks.get(at / CHUNK_BYTES).map_or(&[], |chunk| &chunk[at % CHUNK_BYTES..]))
    }

    /// Appends `bytes`, and returns whether that began a new chunk.
    pub(super) fn append(&mut self, bytes: &[u8]) -> bool {
        self.end += bytes.len() as u64;
        let mut rest = bytes;
        if let Some(last) = self.chunks.back_mut() {
            let fitting = rest.len().min(CHUNK_BYTES - last.len());
            last.extend_from_slice(&rest[..fitting]);
            rest = &rest[fitting..];
        }
        for part in rest.chunks(CHUNK_BYTES) {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            chunk.extend_from_slice(part);
            self.chunks.push_back(chunk);
        }
        !rest.is_empty()
    }

    pub(super) fn drop_before(&mut self, offset: u64) {
        self.start = offset.clamp(self.start, self.end);
        while self.start - self.base >= CHUNK_BYTES as u64 {
            self.pop_chunk();
        }
    }

    /// Takes the oldest chunk with its offset, if it is full.
    pub(super) fn pop_chunk(&mut self) -> Option<(u64, Vec<u8>)> {
        if self.chunks.front()?.len() < CHUNK_BYTES {
            return None;
        }
        let offset = self.base;
        self.base += CHUNK_BYTES as u64;
        self.start = self.start.max(self.base);
        Some((offset, self.chunks.pop_front()?))
    }
}

#[cfg(test)]
mod tests {
    use super::{Backlog, CHUNK_BYTES};

    #[test]
    fn reads_across_chunks_return_what_was_pushed() {
        let mut rng = nokv_testkit::Rng::new(1);
        let mut backlog = Backlog::new(7);
        let mut stream = vec![0; 7];
        for bytes in [CHUNK_BYTES, 0, 1, CHUNK_BYTES - 1, 3 * CHUNK_BYTES + 5, 1000] {
            let bytes = rng.bytes(bytes);
            backlog.push(&bytes, 2 * CHUNK_BYTES);
            stream.extend(bytes);
            assert_eq!(backlog.len(), (stream.len() - 7).min(2 * CHUNK_BYTES));
            assert!(backlog.since(backlog.start()).as_deref() == stream.get(backlog.start() as usize..));
        }
    }

    #[test]
    fn backlog_keeps_the_newest_bytes() {
        let mut backlog = Backlog::new(100);
        assert_eq!((backlog.since(100), backlog.since(99), backlog.since(101)), (Some(vec![]), None, None));
        backlog.push(b"abc", 5);
        backlog.push(b"def", 5);
        assert_eq!((backlog.start(), backlog.len()), (101, 5));
        assert_eq!(backlog.since(101), Some(b"bcdef".to_vec()));
        assert_eq!((backlog.since(106), backlog.since(107), backlog.since(100)), (Some(vec![]), None, None));
        backlog.push(b"0123456789", 5);
        assert_eq!(backlog.since(111), Some(b"56789".to_vec()));
    }
}
