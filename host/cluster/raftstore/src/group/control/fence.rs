//! The control region's record of the [fence](crate::fence).
//!
//! ```text
//! 00 "f"  -> FenceRecord
//! ```

use nokv_db::{Error, Result};
use nokv_proto::Message;
use nokv_proto::v1::{Fence, FenceReading, FenceRecord};

use super::{CONTROL_BYTE, put};
use crate::data::Data;
use crate::fence;

const FENCE: &[u8] = &[CONTROL_BYTE, b'f'];

fn load(data: &dyn Data) -> Result<FenceRecord> {
    let row = data.plain(FENCE)?.unwrap_or_default();
    FenceRecord::decode(&row[..]).map_err(|_| Error::corrupt("control region", 0, "the record of the fence"))
}

/// The fence that this replica has applied.
pub(crate) fn applied_fence(data: &dyn Data) -> Result<Fence> {
    Ok(load(data)?.fence.unwrap_or_default())
}

/// The record, as the leader knows it.
#[derive(Debug)]
pub(super) struct FenceKeeper {
    applied: FenceRecord,
    /// The last record that was proposed, until it is applied.
    proposed: Option<FenceRecord>,
}

impl FenceKeeper {
    pub fn new(data: &dyn Data) -> Result<Self> {
        Ok(Self { applied: load(data)?, proposed: None })
    }

    pub fn version(&self) -> u64 {
        self.applied.fence.map_or(0, |fence| fence.version)
    }

    /// Whether a reading has come with `shared_version` or a later one.
    pub const fn reflects(&self, shared_version: u64) -> bool {
        self.applied.shared_version >= shared_version
    }

    /// Appends to `ops` the write that records a reading, which was announced with `shared_version`.
    pub fn record(&mut self, reading: FenceReading, shared_version: u64, ops: &mut Vec<u8>) {
        let old = self.proposed.unwrap_or(self.applied);
        let mut new = FenceRecord { shared_version: old.shared_version.max(shared_version), ..old };
        // Announcements can overtake each other.
        if reading.read_at > old.read_at {
            new.fence = Some(fence::next(old.fence.unwrap_or_default(), reading));
            new.read_at = reading.read_at;
        }

        // Raft may have dropped the earlier proposal.
        if new != self.applied {
            put(ops, FENCE, &new.encode_to_vec());
            self.proposed = Some(new);
        }
    }

    /// Call after the control region has applied entries.
    pub fn applied(&mut self, data: &dyn Data) -> Result<()> {
        if self.proposed.is_some() {
            self.applied = load(data)?;
            self.proposed.take_if(|proposed| *proposed == self.applied);
        }
        Ok(())
    }
}
