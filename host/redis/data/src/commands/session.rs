//! The interface between a data command and its executor, apart from arguments, keys and the reply.

use super::{Answer, Reply};
use crate::cursors::Cursors;
use crate::encodings::Encodings;
use crate::eviction::Eviction;
use crate::rdb::Target;
use crate::resp::reply::Protocol;
use crate::steps::Rest;
use crate::store::effects::Listeners;

/// The settings that data commands depend on.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// `proto-max-bulk-len`.
    pub bulk_bytes_max: usize,
    /// The memory limit of one request.
    pub request_bytes_max: usize,
    /// `hll-sparse-max-bytes`.
    pub hll_sparse_bytes_max: usize,
    /// `stream-node-max-entries`.
    pub stream_node_entries: u64,
    /// The thresholds for `OBJECT ENCODING`.
    pub small: Encodings,
    /// `maxmemory` and its policy.
    pub eviction: Eviction,
    /// `nokv-rdb-target`.
    pub rdb_target: Target,
    /// How to apply the commands of a master.
    pub master: MasterRules,
}

/// What a replica must know to give its master's commands the effect that they had there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MasterRules {
    /// `nokv-skip-unsupported`: the master may have keys that are absent here.
    pub skips_keys: bool,
    /// The master deletes a document that `JSON.DEL` leaves empty, as Redis 8 does.
    pub deletes_empty_json: bool,
}

impl Settings {
    /// Builds the settings for a region leader, whose commands depend only on these three.
    pub fn for_leader(bulk_bytes_max: usize, hll_sparse_bytes_max: usize, stream_node_entries: u64) -> Self {
        let request_bytes_max = crate::budget::REQUEST_BYTES;
        let small = Encodings::default();
        let eviction = Eviction::default();
        let rdb_target = Target::default();
        Self {
            bulk_bytes_max,
            request_bytes_max,
            hll_sparse_bytes_max,
            stream_node_entries,
            small,
            eviction,
            rdb_target,
            master: MasterRules::default(),
        }
    }
}

/// The client state that commands read, and their outputs other than the reply.
#[derive(Debug)]
pub struct Session {
    /// The settings.
    pub settings: Settings,
    /// The client's version of the protocol.
    pub protocol: Protocol,
    /// The client is this server's master: limits do not apply to it.
    pub is_master: bool,
    /// Whether a script calls the command.
    pub in_script: bool,
    /// The client has subscriptions, which changes the reply to `PING`.
    pub is_subscribed: bool,
    /// Whether a large reply may be written incrementally, through `rest`.
    pub may_stream: bool,
    /// `maxmemory` is exceeded: the first write of a script without a shebang must not add data.
    pub lacks_room: bool,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// The database that `SELECT` chose.
    pub selected: Option<u8>,
    /// Set if the command blocked: it has no reply yet and must run again. Never set within a transaction.
    pub wait: Option<Wait>,
    /// The unwritten remainder of a reply that is written incrementally.
    pub rest: Option<Box<Rest>>,
}

// Commands run on worker threads, and their session comes back to the connection's thread.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Session>();
};

impl Session {
    /// Creates the session of an ordinary client, whose replies are not written incrementally.
    pub const fn new(settings: Settings, protocol: Protocol) -> Self {
        Self {
            settings,
            protocol,
            is_master: false,
            in_script: false,
            is_subscribed: false,
            may_stream: false,
            lacks_room: false,
            hits: 0,
            misses: 0,
            selected: None,
            wait: None,
            rest: None,
        }
    }
}

/// The condition on which a blocked command runs again, and its timeout.
#[derive(Debug)]
pub struct Wait {
    /// The arguments with which the command runs again.
    pub args: Vec<Vec<u8>>,
    /// The command runs again when one of these keys is written.
    pub keys: Vec<Vec<u8>>,
    /// The timeout; 0 for none.
    pub seconds: f64,
    /// The reply after the timeout.
    pub otherwise: Reply,
    /// The command waits for the key count to become known, not for a write.
    pub is_for_count: bool,
}

/// The services that a data command needs from its executor.
pub trait Host {
    /// The `SCAN` cursor cache. Requested only when a cursor has to be stored, ended or resumed.
    ///
    /// # Errors
    /// The host keeps no cursors.
    fn cursors(&self) -> Answer<&Cursors>;

    /// How many subscribers would get a message of `message_bytes` on this channel.
    ///
    /// # Errors
    /// The message must not be sent: its copies take too much memory, or a pattern is too expensive for its
    /// channel.
    fn subscribers(&self, to: Listeners, channel: &[u8], message_bytes: usize) -> Answer<usize>;

    /// Returns whether the ACL user running `args` may read all keys, which `SORT` with `BY` or `GET`
    /// requires.
    fn may_read_any_key(&self, args: &[&[u8]]) -> bool;
}
