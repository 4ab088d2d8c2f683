//! A batch of units for the leader of a region, and its results.

use std::borrow::Borrow;

use nokv_core::Error;
use nokv_redis_data::commands::Wait;
use nokv_redis_data::unit::{Caller, Calls, SpaceKey, Unit};

use crate::fail::Fail;
use crate::store::effects::Listeners;

/// Units of one client, in order.
#[derive(Debug, Clone)]
pub struct UnitBatch<U = Unit> {
    /// The client.
    pub caller: Caller,
    /// The units.
    pub units: Vec<U>,
    /// The batch may write. Its report is then stored with its writes.
    pub writes: bool,
    /// Report the keys that transactions and scripts write, because clients may be blocked on them.
    pub reports_writes: bool,
    /// The limit on the total size of the replies, which the gateway has memory for; 0 for no limit.
    pub reply_bytes_max: usize,
}

impl<U: Borrow<Unit>> UnitBatch<U> {
    /// The number of collection ids that the region leader reserves for this batch: one per collection it may
    /// create.
    pub fn numbers(&self) -> u64 {
        /// Collection ids reserved per script. A script that creates more must run in a gateway transaction.
        const PER_SCRIPT: usize = 16;
        let commands: usize = self.units.iter().map(|unit| unit.borrow().commands().len().max(1)).sum();
        let calls_scripts = !self.caller.code.is_empty();
        (commands + if calls_scripts { PER_SCRIPT * self.units.len() } else { 0 }) as u64
            * u64::from(self.writes)
    }
}

/// Why the unit after the last reply has no reply.
#[derive(Debug, Default)]
pub enum Stop {
    /// The request was full, or the unit met a lock that is gone now. Send it again. Also used when every
    /// unit has a reply.
    #[default]
    Resend,
    /// The unit needs a row of another region, or exceeds the budget of a region leader.
    NeedsTransaction,
    /// The unit needs the state of the server that sent it.
    NeedsServer,
    /// The unit would bring the replies to this size, above [`UnitBatch::reply_bytes_max`].
    NeedsMemory(usize),
    /// The unit is a blocking command that found no data and must wait.
    Blocks(Wait),
}

/// A keyspace event or a published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// The name of the event, the database and the key.
    Event(String, u8, Vec<u8>),
    /// The kind of channel, the channel and the message.
    Message(Listeners, Vec<u8>, Vec<u8>),
}

/// The results and effects of a prefix of a batch.
#[derive(Debug, Default)]
pub struct UnitReport {
    /// The replies, as the client reads them. The other units had no effect.
    pub replies: Vec<Vec<u8>>,
    /// What to do with the next unit.
    pub stop: Stop,
    /// The database that a transaction has selected.
    pub selected: Option<u8>,
    /// Events and messages, in order.
    pub notifications: Vec<Notification>,
    /// Database and name of keys that transactions and scripts wrote, if clients can be blocked on them.
    pub written: Vec<(u8, Vec<u8>)>,
    /// Keys that reads found expired and that are not deleted yet.
    pub met: Vec<SpaceKey>,
    /// The earliest expiry that was set in each key space.
    pub expiries: Vec<(u8, u64)>,
    /// Commands inside transactions and scripts, by their full names.
    pub calls: Vec<(String, Calls)>,
    /// The error codes of those nested commands, each with its count.
    pub errors: Vec<(String, u64)>,
    /// Level and text of the lines of `redis.log`.
    pub logs: Vec<(u8, String)>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Keys that were deleted because they had expired.
    pub expired: u64,
    /// The number of hash fields that expired.
    pub expired_fields: u64,
}

impl UnitReport {
    /// Answers the next unit with an error of the store.
    pub fn fail_next(&mut self, error: Error) {
        self.replies.push(format!("-{}\r\n", Fail::from(error).line()).into_bytes());
        self.stop = Stop::Resend;
    }
}
