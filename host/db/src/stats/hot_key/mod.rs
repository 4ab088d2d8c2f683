//! A hot key in the statistics.

#[cfg(feature = "serde")]
mod json;

/// A frequently accessed key and its count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HotKeyStat {
    /// The key. In JSON, a key that is not UTF-8 appears in hexadecimal as `key_hex` instead.
    pub key: Vec<u8>,
    /// The key's access count, after the tracker's window, decay and rotation.
    pub count: i32,
}
