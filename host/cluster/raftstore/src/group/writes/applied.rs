//! A replica's metadata as of its applied index.
//!
//! A change of the metadata is staged while its write batch is built. It takes effect only once the engine
//! has accepted the batch, so the batch can be rebuilt.

use nokv_proto::v1::PeerState;

use crate::group::raft::LogPosition;

pub(in crate::group) struct Applied {
    state: PeerState,
    staged: Option<PeerState>,
    position: LogPosition,
}

impl Applied {
    pub const fn new(state: PeerState, position: LogPosition) -> Self {
        Self { state, staged: None, position }
    }

    pub const fn state(&self) -> &PeerState {
        &self.state
    }

    pub const fn position(&self) -> LogPosition {
        self.position
    }

    pub const fn index(&self) -> u64 {
        self.position.index
    }

    /// The state that the replica will have once the engine has accepted the current batch.
    pub const fn staged(&self) -> Option<&PeerState> {
        self.staged.as_ref()
    }

    pub fn stage(&mut self, state: PeerState) {
        self.staged = Some(state);
    }

    pub fn discard_staged(&mut self) {
        self.staged = None;
    }

    /// Records that the engine has accepted the entries up to `last`.
    pub fn advance(&mut self, last: LogPosition) {
        debug_assert!(last.index > self.position.index, "the applied index must advance");
        if let Some(state) = self.staged.take() {
            self.state = state;
        }
        self.position = last;
    }
}
