//! Names for the values of generated messages that have a special meaning.

use crate::v1::refusal::Why;
use crate::v1::{FenceMode, Region};

impl Region {
    /// Returns whether this describes a replica with data. One that was created for a Raft message knows only
    /// its id until its snapshot arrives.
    pub const fn is_initialized(&self) -> bool {
        self.version > 0
    }
}

impl Why {
    /// The request may be repeated after `ms` milliseconds.
    pub const fn retry_after_ms(ms: u32) -> Self {
        Self::Busy(ms)
    }
}

impl FenceMode {
    /// Returns whether the data matches no state that it ever had, so that it must not be read.
    pub const fn is_partial(self) -> bool {
        matches!(self, Self::Syncing | Self::Restoring)
    }
}
