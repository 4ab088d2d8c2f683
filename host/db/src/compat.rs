//! Former names of renamed public items, kept so that existing programs compile.

use std::sync::Arc;

use nokv_core::wal::LogOptions;

use crate::wal_tail::LogWatch;

impl LogWatch {
    /// Former name of [`LogWatch::attach_to`].
    #[deprecated(note = "renamed to `attach_to`")]
    pub fn told_by(self: &Arc<Self>, options: LogOptions) -> LogOptions {
        self.attach_to(options)
    }
}
