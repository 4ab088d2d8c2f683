//! Names for the values of generated messages that have a special meaning.

use crate::v1::refusal::Why;
use crate::v1::{FenceMode, Mutation, MutationKind, Region};

impl Mutation {
    /// Returns whether committing this gives its key a new version.
    pub fn writes(&self) -> bool {
        matches!(self.kind(), MutationKind::Put | MutationKind::Delete)
    }

    /// Returns whether this is a [receipt](crate::receipt).
    pub fn is_receipt(&self) -> bool {
        self.kind() == MutationKind::Receipt
    }
}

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
