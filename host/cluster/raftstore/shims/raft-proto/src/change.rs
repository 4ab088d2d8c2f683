//! Membership changes in both formats: `ConfChange` (v1) and `ConfChangeV2`.

use std::borrow::Cow;

use crate::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

/// A membership change in either format.
pub trait ConfChangeI {
    /// Converts the change to the v2 format.
    fn into_v2(self) -> ConfChangeV2;

    /// The change in the v2 format. Copies only a v1 change.
    fn as_v2(&self) -> Cow<'_, ConfChangeV2>;

    /// The change in the v1 format, if it is a v1 change.
    fn as_v1(&self) -> Option<&ConfChange>;
}

impl ConfChangeI for ConfChange {
    fn into_v2(self) -> ConfChangeV2 {
        let step = new_conf_change_single(self.node_id, self.get_change_type());
        ConfChangeV2 { changes: vec![step], context: self.context, ..ConfChangeV2::default() }
    }

    fn as_v2(&self) -> Cow<'_, ConfChangeV2> {
        Cow::Owned(self.clone().into_v2())
    }

    fn as_v1(&self) -> Option<&ConfChange> {
        Some(self)
    }
}

impl ConfChangeI for ConfChangeV2 {
    fn into_v2(self) -> ConfChangeV2 {
        self
    }

    fn as_v2(&self) -> Cow<'_, ConfChangeV2> {
        Cow::Borrowed(self)
    }

    fn as_v1(&self) -> Option<&ConfChange> {
        None
    }
}

impl ConfChangeV2 {
    /// `Some` if the change enters joint consensus; the value is true if `raft` leaves it automatically.
    #[must_use]
    pub fn enter_joint(&self) -> Option<bool> {
        match self.get_transition() {
            ConfChangeTransition::Auto if self.changes.len() <= 1 => None,
            ConfChangeTransition::Auto | ConfChangeTransition::Implicit => Some(true),
            ConfChangeTransition::Explicit => Some(false),
        }
    }

    /// Whether the change leaves joint consensus.
    #[must_use]
    pub fn leave_joint(&self) -> bool {
        self.get_transition() == ConfChangeTransition::Auto && self.changes.is_empty()
    }
}

/// Creates the change of a single member.
#[must_use]
pub fn new_conf_change_single(node_id: u64, kind: ConfChangeType) -> ConfChangeSingle {
    let mut step = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
    step.set_change_type(kind);
    step
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    #[test]
    fn a_change_has_the_bytes_of_protobuf() {
        let mut change = ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Explicit);
        change.changes = vec![
            new_conf_change_single(4, ConfChangeType::AddNode),
            new_conf_change_single(300, ConfChangeType::RemoveNode),
        ];
        // Field 1, varint 2; twice field 2 with a length: the first step has no kind, as 0 is left out.
        let bytes = [0x08, 2, 0x12, 2, 0x10, 4, 0x12, 5, 0x08, 1, 0x10, 0xac, 0x02];
        assert_eq!(change.encode_to_vec(), bytes);
        assert_eq!(ConfChangeV2::decode(&bytes[..]).unwrap(), change);
    }

    #[test]
    fn joint_consensus_is_entered_only_for_several_changes_or_on_request() {
        let change = |steps: u64, transition| {
            let mut change = ConfChangeV2::default();
            change.set_transition(transition);
            change.changes =
                (1..=steps).map(|id| new_conf_change_single(id, ConfChangeType::AddNode)).collect();
            change
        };
        assert_eq!(change(1, ConfChangeTransition::Auto).enter_joint(), None);
        assert_eq!(change(2, ConfChangeTransition::Auto).enter_joint(), Some(true));
        assert_eq!(change(1, ConfChangeTransition::Implicit).enter_joint(), Some(true));
        assert_eq!(change(1, ConfChangeTransition::Explicit).enter_joint(), Some(false));
        assert!(change(0, ConfChangeTransition::Auto).leave_joint());
        assert!(!change(1, ConfChangeTransition::Auto).leave_joint());
        assert!(!change(0, ConfChangeTransition::Explicit).leave_joint());
    }
}
