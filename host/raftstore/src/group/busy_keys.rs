//! Finds a region's most requested keys in constant memory, with the Misra-Gries algorithm.
//!
//! A key that gets more than one in `SLOTS + 1` accesses is always found. Its count is too low by at most that share of
//! all accesses.

use nokv_proto::attached;

const SLOTS: usize = 16;
/// Longer keys are counted by their prefix of this length.
const KEY_BYTES_MAX: usize = 128;

/// The candidate keys with their counts. A slot with a count of 0 is free, and keeps its buffer.
#[derive(Debug, Default)]
pub(crate) struct BusyKeys(Vec<(Vec<u8>, u64)>);

impl BusyKeys {
    /// Counts one access. A row of a Redis collection counts for the collection's key.
    pub fn count(&mut self, key: &[u8]) {
        let key = attached::owner(key);
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if let Some((_, count)) = self.0.iter_mut().find(|(known, count)| *count > 0 && known == key) {
            *count += 1;
        } else if let Some((free, count)) = self.0.iter_mut().find(|(_, count)| *count == 0) {
            key.clone_into(free);
            *count = 1;
        } else if self.0.len() < SLOTS {
            self.0.push((key.to_vec(), 1));
        } else {
            self.0.iter_mut().for_each(|(_, count)| *count -= 1);
        }
    }

    /// Returns the keys that were counted more than once, and starts over.
    #[cfg(any(test, feature = "server"))]
    pub fn take(&mut self) -> impl Iterator<Item = (Vec<u8>, u64)> + use<> {
        std::mem::take(&mut self.0).into_iter().filter(|(_, count)| *count > 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_a_tenth_of_the_accesses_is_found_among_unique_keys() {
        let mut keys = BusyKeys::default();
        for n in 0..10_000_u32 {
            keys.count(&if n % 10 == 9 { vec![7; 1000] } else { n.to_be_bytes().to_vec() });
        }
        let found: Vec<_> = keys.take().collect();
        let [(key, count)] = &found[..] else { panic!("{found:?}") };
        assert_eq!(*key, [7; KEY_BYTES_MAX]);
        assert!((1000 - 10_000 / 17..=1000).contains(count), "{count}");
        assert_eq!(keys.take().count(), 0);
    }
}
