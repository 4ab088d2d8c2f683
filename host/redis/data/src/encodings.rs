//! The limits by which `OBJECT ENCODING` names the encoding that Redis would have chosen.

/// Limits of the listpack encoding: `*-max-listpack-entries`, `*-max-listpack-value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Small {
    /// Maximum number of elements.
    pub count: u64,
    /// Maximum element length.
    pub bytes: u64,
}

/// The thresholds for `OBJECT ENCODING`. They do not affect how collections are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Encodings {
    /// Small hashes.
    pub hash: Small,
    /// Small sets.
    pub set: Small,
    /// Small sorted sets.
    pub zset: Small,
    /// Maximum members of an intset.
    pub intset: u64,
    /// Maximum elements of a listpack list. A negative value selects a byte limit, from 4 KiB (-1) to 64 KiB
    /// (-5).
    pub list: i64,
}

impl Default for Encodings {
    fn default() -> Self {
        let small = |count| Small { count, bytes: 64 };
        Self { hash: small(512), set: small(128), zset: small(128), intset: 512, list: -2 }
    }
}
