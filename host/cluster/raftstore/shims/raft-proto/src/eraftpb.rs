//! The Raft message types. Those that are encoded or measured carry protobuf field numbers. All have the
//! accessors that `raft` calls, under their protobuf 2 names.
#![allow(missing_docs, reason = "the names are those of eraftpb.proto, which explains them")]

use std::sync::LazyLock;

use bytes::Bytes;

/// Accessors of single fields: `get_x`, `set_x`, `mut_x` and `take_x` of protobuf 2.
macro_rules! accessors {
    ($message:ty { $($what:ident $name:ident = $field:ident: $type:ty;)* }) => {
        impl $message { $(accessors!(@$what $name $field $type);)* }
    };
    (@copy $name:ident $field:ident $type:ty) => { pub fn $name(&self) -> $type { self.$field } };
    (@view $name:ident $field:ident $type:ty) => { pub fn $name(&self) -> &$type { &self.$field } };
    (@set $name:ident $field:ident $type:ty) => { pub fn $name(&mut self, value: $type) { self.$field = value; } };
    (@edit $name:ident $field:ident $type:ty) => { pub fn $name(&mut self) -> &mut $type { &mut self.$field } };
    (@take $name:ident $field:ident $type:ty) => {
        pub fn $name(&mut self) -> $type { std::mem::take(&mut self.$field) }
    };
    // prost stores an enum as an integer and generates the setter. An unknown value reads as the first
    // variant.
    (@kind $name:ident $field:ident $type:ty) => { pub fn $name(&self) -> $type { self.$field() } };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum EntryType {
    EntryNormal = 0,
    EntryConfChange = 1,
    EntryConfChangeV2 = 2,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    #[prost(enumeration = "EntryType", tag = "1")]
    pub entry_type: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub context: Bytes,
}

accessors!(Entry {
    kind get_entry_type = entry_type: EntryType;
    copy get_term = term: u64;
    copy get_index = index: u64;
    view get_data = data: Bytes;
    take take_data = data: Bytes;
    take take_context = context: Bytes;
});

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ConfState {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub voters_outgoing: Vec<u64>,
    pub learners_next: Vec<u64>,
    pub auto_leave: bool,
}

accessors!(ConfState {
    view get_voters = voters: Vec<u64>;
    set set_voters = voters: Vec<u64>;
    view get_learners = learners: Vec<u64>;
    set set_learners = learners: Vec<u64>;
    view get_voters_outgoing = voters_outgoing: Vec<u64>;
    set set_voters_outgoing = voters_outgoing: Vec<u64>;
    view get_learners_next = learners_next: Vec<u64>;
    set set_learners_next = learners_next: Vec<u64>;
});

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SnapshotMetadata {
    pub conf_state: ConfState,
    pub index: u64,
    pub term: u64,
}

accessors!(SnapshotMetadata {
    view get_conf_state = conf_state: ConfState;
    set set_conf_state = conf_state: ConfState;
    take take_conf_state = conf_state: ConfState;
});

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Snapshot {
    pub data: Bytes,
    pub metadata: SnapshotMetadata,
}

accessors!(Snapshot {
    view get_metadata = metadata: SnapshotMetadata;
    set set_metadata = metadata: SnapshotMetadata;
    edit mut_metadata = metadata: SnapshotMetadata;
    take take_metadata = metadata: SnapshotMetadata;
});

impl Snapshot {
    /// Whether the snapshot is unset. No real snapshot has index 0.
    pub fn is_empty(&self) -> bool {
        self.metadata.index == 0
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(i32)]
pub enum MessageType {
    #[default]
    MsgHup = 0,
    MsgBeat = 1,
    MsgPropose = 2,
    MsgAppend = 3,
    MsgAppendResponse = 4,
    MsgRequestVote = 5,
    MsgRequestVoteResponse = 6,
    MsgSnapshot = 7,
    MsgHeartbeat = 8,
    MsgHeartbeatResponse = 9,
    MsgUnreachable = 10,
    MsgSnapStatus = 11,
    MsgCheckQuorum = 12,
    MsgTransferLeader = 13,
    MsgTimeoutNow = 14,
    MsgReadIndex = 15,
    MsgReadIndexResp = 16,
    MsgRequestPreVote = 17,
    MsgRequestPreVoteResponse = 18,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Message {
    pub msg_type: MessageType,
    pub to: u64,
    pub from: u64,
    pub term: u64,
    pub log_term: u64,
    pub index: u64,
    pub entries: Vec<Entry>,
    pub commit: u64,
    pub commit_term: u64,
    /// Boxed, because few messages have a snapshot and every message is moved many times.
    pub snapshot: Option<Box<Snapshot>>,
    pub request_snapshot: u64,
    pub reject: bool,
    pub reject_hint: u64,
    pub context: Bytes,
    pub deprecated_priority: u64,
    pub priority: i64,
}

accessors!(Message {
    copy get_msg_type = msg_type: MessageType;
    set set_msg_type = msg_type: MessageType;
    copy get_index = index: u64;
    set set_index = index: u64;
    set set_commit = commit: u64;
    set set_entries = entries: Vec<Entry>;
    edit mut_entries = entries: Vec<Entry>;
    take take_entries = entries: Vec<Entry>;
    take take_context = context: Bytes;
});

impl Message {
    pub fn get_snapshot(&self) -> &Snapshot {
        static NONE: LazyLock<Snapshot> = LazyLock::new(Snapshot::default);
        self.snapshot.as_deref().unwrap_or(&NONE)
    }

    pub fn set_snapshot(&mut self, value: Snapshot) {
        self.snapshot = Some(Box::new(value));
    }

    pub fn take_snapshot(&mut self) -> Snapshot {
        self.snapshot.take().map(|snapshot| *snapshot).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum ConfChangeTransition {
    Auto = 0,
    Implicit = 1,
    Explicit = 2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum ConfChangeType {
    AddNode = 0,
    RemoveNode = 1,
    AddLearnerNode = 2,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChange {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "ConfChangeType", tag = "2")]
    pub change_type: i32,
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
}

accessors!(ConfChange {
    kind get_change_type = change_type: ConfChangeType;
});

#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChangeSingle {
    #[prost(enumeration = "ConfChangeType", tag = "1")]
    pub change_type: i32,
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}

accessors!(ConfChangeSingle {
    kind get_change_type = change_type: ConfChangeType;
});

#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChangeV2 {
    #[prost(enumeration = "ConfChangeTransition", tag = "1")]
    pub transition: i32,
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ConfChangeSingle>,
    #[prost(bytes = "bytes", tag = "3")]
    pub context: Bytes,
}

accessors!(ConfChangeV2 {
    kind get_transition = transition: ConfChangeTransition;
    set set_changes = changes: Vec<ConfChangeSingle>;
});
