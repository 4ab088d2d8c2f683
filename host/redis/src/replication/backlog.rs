//! The replication backlog, used for partial resyncs.

use std::collections::VecDeque;

/// A bounded buffer of the most recent bytes of the replication stream.
#[derive(Debug)]
pub struct Backlog {
    bytes: VecDeque<u8>,
    /// The replication offset after the last byte.
    end: u64,
}

impl Backlog {
    /// Creates an empty backlog at `offset`.
    pub const fn new(offset: u64) -> Self {
        Self { bytes: VecDeque::new(), end: offset }
    }

    /// The size in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the backlog is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The replication offset before the first byte.
    pub fn start(&self) -> u64 {
        self.end - self.bytes.len() as u64
    }

    /// Appends `bytes` and keeps the newest `max` bytes.
    pub fn push(&mut self, bytes: &[u8], max: usize) {
        self.end += bytes.len() as u64;
        let kept = &bytes[bytes.len().saturating_sub(max)..];
        let surplus = (self.bytes.len() + kept.len()).saturating_sub(max);
        self.bytes.drain(..surplus.min(self.bytes.len()));
        self.bytes.extend(kept);
    }

    /// Returns the bytes after `offset`, or `None` if it is outside the backlog.
    pub fn since(&self, offset: u64) -> Option<Vec<u8>> {
        let from = offset.checked_sub(self.start()).and_then(|from| usize::try_from(from).ok())?;
        (from <= self.bytes.len()).then(|| self.bytes.range(from..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::Backlog;

    #[test]
    fn the_last_bytes_are_kept() {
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
