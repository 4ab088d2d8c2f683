//! The part of a region that holds values with an expiry time. A pass for expired values rereads only that
//! part.

use nokv_db::core::keys::prefix_end;

/// Bounds the keys at which GC has seen a value that will expire.
#[derive(Debug, Default, Clone)]
pub(crate) enum ExpiringKeys {
    #[default]
    Anywhere,
    Nowhere,
    /// The first and the last such key.
    Between(Vec<u8>, Vec<u8>),
}

impl ExpiringKeys {
    pub fn add(&mut self, key: &[u8]) {
        match self {
            Self::Nowhere => *self = Self::Between(key.to_vec(), key.to_vec()),
            Self::Between(first, _) if key < first.as_slice() => key.clone_into(first),
            Self::Between(_, last) if key > last.as_slice() => key.clone_into(last),
            Self::Anywhere | Self::Between(..) => {}
        }
    }

    /// Returns whether a scan from `key` starts within the bounds, and the higher key at which that changes.
    pub fn segment_at(&self, key: &[u8]) -> (bool, Option<Vec<u8>>) {
        match self {
            Self::Anywhere => (true, None),
            Self::Between(first, _) if key < first.as_slice() => (false, Some(first.clone())),
            Self::Between(_, last) if key <= last.as_slice() => (true, prefix_end(last)),
            Self::Nowhere | Self::Between(..) => (false, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_at_includes_the_first_and_the_last_added_key() {
        let mut keys = ExpiringKeys::Nowhere;
        [5, 3, 7, 4].into_iter().for_each(|key| keys.add(&[key]));
        let expected = [(false, Some(vec![3])), (true, Some(vec![8])), (true, Some(vec![8])), (false, None)];
        assert_eq!([1, 3, 7, 8].map(|key| keys.segment_at(&[key])), expected);
    }
}
