//! The limits by which `OBJECT ENCODING` names the encoding that Redis would have chosen.

/// Up to where a collection is small: `*-max-listpack-entries`, `*-max-listpack-value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Small {
    /// Elements.
    pub count: u64,
    /// Bytes of each of them.
    pub bytes: u64,
}

/// What `OBJECT ENCODING` goes by. All collections are stored alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Encodings {
    /// Small hashes.
    pub hash: Small,
    /// Small sets.
    pub set: Small,
    /// Small sorted sets.
    pub zset: Small,
    /// Members of a set of whole numbers.
    pub intset: u64,
    /// Elements of a small list; negative: its bytes, by a step from 4 KiB (-1) to 64 KiB (-5).
    pub list: i64,
}

impl Default for Encodings {
    fn default() -> Self {
        let small = |count| Small { count, bytes: 64 };
        Self { hash: small(512), set: small(128), zset: small(128), intset: 512, list: -2 }
    }
}
