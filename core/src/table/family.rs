//! The options that one column family can override.

use alloc::collections::BTreeMap;

use nokv_formats::CfId;

use super::Compression;

/// The options of one column family. A field that is `None` follows the database's option of the same name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CfOptions {
    /// The codec of its data blocks and of its values in the value log.
    pub compression: Option<Compression>,
    /// The uncompressed size of its data blocks.
    pub block_bytes: Option<usize>,
    /// The size from which its values go to the value log. With 0, only those too large for the WAL do.
    pub value_threshold_bytes: Option<usize>,
}

/// The column families that have options of their own.
#[derive(Debug, Clone, Default)]
pub(crate) struct ByFamily(pub(crate) BTreeMap<CfId, CfOptions>);

impl ByFamily {
    pub(crate) fn of(&self, cf: CfId) -> CfOptions {
        self.0.get(&cf).copied().unwrap_or_default()
    }
}
