//! The write path: a command is evaluated at the leader, proposed, and applied by every replica.

pub(super) mod applied;
pub(super) mod apply;
pub(super) mod evaluate;
pub(super) mod leader_state;
pub(super) mod overlay;
pub(super) mod proposals;
pub(super) mod propose;
