//! The per-call choice of what a read sees and whether it may wait.

use crate::engine::Snapshot;
use crate::index::MemIndex;
use crate::read::ReadBudget;
use crate::sync::Arc;
use crate::vfs::Vfs;

/// What a read sees, and whether it may wait for the disk.
#[non_exhaustive]
pub enum ReadMode<'a, V: Vfs, I: MemIndex> {
    /// The latest state; the read may wait.
    Latest,
    /// The latest state; the read fails with [`crate::Error::WouldBlock`] instead of waiting or exceeding the
    /// budget.
    NonBlocking(&'a Arc<ReadBudget>),
    /// The state at a snapshot; the read may wait.
    At(&'a Snapshot<V, I>),
}

// A derive would require `I: Copy` and `V: Copy`.
impl<V: Vfs, I: MemIndex> Clone for ReadMode<'_, V, I> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V: Vfs, I: MemIndex> Copy for ReadMode<'_, V, I> {}

impl<'a, V: Vfs, I: MemIndex> ReadMode<'a, V, I> {
    #[inline]
    pub(in crate::engine) fn budget(self) -> Option<&'a ReadBudget> {
        match self {
            Self::NonBlocking(budget) => Some(budget),
            Self::Latest | Self::At(_) => None,
        }
    }
}
