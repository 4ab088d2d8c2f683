//! The message types of the crate `raft`, without generated code.
//!
//! Who may call it: `raft` and NoKV's wrapper around it. The root manifest patches it in, because the
//! published crate runs `protoc` at build time, which not every machine has.
//!
//! 1. Names, field numbers and accessors match the published `eraftpb.proto`, so the wrapper compiles with
//!    either crate.
//! 2. Membership changes are stored in Raft logs, so their encoding must remain protobuf.
#![forbid(unsafe_code)]

mod change;
#[cfg(published_protobuf)]
mod codec;
pub mod eraftpb;

// Only `codec` needs it.
#[cfg(not(published_protobuf))]
use protobuf as _;

pub use change::{ConfChangeI, new_conf_change_single};

/// The types that users of `raft` import together.
pub mod prelude {
    pub use crate::eraftpb::*;
}

/// Whether two configurations have the same members, in any order.
#[must_use]
pub fn conf_state_eq(a: &eraftpb::ConfState, b: &eraftpb::ConfState) -> bool {
    let same = |a: &[u64], b: &[u64]| a.iter().all(|id| b.contains(id)) && b.iter().all(|id| a.contains(id));
    same(&a.voters, &b.voters)
        && same(&a.learners, &b.learners)
        && same(&a.voters_outgoing, &b.voters_outgoing)
        && same(&a.learners_next, &b.learners_next)
        && a.auto_leave == b.auto_leave
}
