//! A hot key in the statistics.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::Count;

use super::declare::statistics;

#[cfg(feature = "serde")]
mod json;

statistics! {
    /// A frequently accessed key and its count.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct HotKeyStat {
        /// The key. In JSON, a key that is not UTF-8 appears in hexadecimal as `key_hex` instead.
        key: Vec<u8>,
        /// The key's access count, after the tracker's window, decay and rotation.
        count: i32 = Count.plain().essential(),
    }
}
