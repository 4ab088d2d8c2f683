//! Runs forwarded commands where their keys are, by the code that runs them everywhere.
//!
//! Who may call it: a store of a cluster, with a [`Backend`] over the rows of one region.
//!
//! 1. Only commands run here that depend on nothing but keys, the time and the [`Batch`], and whose work is in proportion to the
//!    rows that they use.
//! 2. Each command commits to the backend by itself. One that the backend fails is declined and leaves nothing.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::formats::redis::SPACES;

use super::{Batch, Report};
use crate::commands::{Call, Entry, Flags};
use crate::config::Config;
use crate::resp::reply::Reply;
use crate::server::client::{Client, ClientRef};
use crate::server::state::State;
use crate::store::backend::Backend;
use crate::store::effects::Notice;
use crate::store::keyspace::Keyspace;

/// The replies of a batch that writes are stored. A read with a longer reply ends it, and comes again in a batch of reads.
const STORED_READ_BYTES_MAX: usize = 128;

/// Commands that run at a leader and can do with the rows of their keys.
const OF_KEYS: &str = "bitcount bitpos decr decrby del exists expiretime get getbit getdel getex getrange getset hlen incr \
    incrby incrbyfloat llen mget mset msetnx pexpiretime pfadd pttl rename renamenx scard set setnx strlen substr touch ttl type \
    unlink xlen zcard";
/// Those that also need rows of elements or expiries.
const OF_ELEMENTS: &str = "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin expire expireat geoadd geodist geohash \
    geopos hdel hexists hget hgetall hincrby hincrbyfloat hkeys hmget hmset hset hsetnx hstrlen hvals lindex linsert lmove lmpop \
    lpop lpos lpush lpushx lrange lrem lset ltrim persist pexpire pexpireat psetex rpop rpoplpush rpush rpushx sadd setex sismember \
    smembers smismember smove srem xack xadd xautoclaim xclaim xdel xpending xrange xread xreadgroup xrevrange xtrim zadd zcount \
    zincrby zlexcount zmpop zmscore zpopmax zpopmin zrange zrangebylex zrangebyscore zrank zrem zremrangebylex zremrangebyrank \
    zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscore";

/// What a region must hold for its leader to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The keys.
    Keys,
    /// Also their elements, or their rows in the order of expiry.
    Elements,
}

/// What the command of this name needs at a leader; `None` if it never runs there.
pub(crate) fn needs(name: &str) -> Option<Needs> {
    let is_in = |list: &str| list.split(' ').any(|word| word == name);
    is_in(OF_KEYS).then_some(Needs::Keys).or_else(|| is_in(OF_ELEMENTS).then_some(Needs::Elements))
}

/// What commands expect around them. No result depends on what it ran before.
pub struct Runner {
    state: State,
    client: ClientRef,
}

impl Runner {
    /// A new one.
    ///
    /// # Errors
    /// As [`State::new`].
    pub fn new() -> Result<Self, String> {
        let state = State::new(Config::default())?;
        let client = Client::new(0, String::new(), String::new(), state.common.clone());
        Ok(Self { state, client: Rc::new(RefCell::new(client)) })
    }

    /// Runs commands of a batch at the time `now`, for as long as `has_room` says so. New collections get one of `numbers`.
    pub fn run(
        &mut self,
        batch: &Batch,
        backend: Arc<dyn Backend>,
        (now, numbers): (u64, Range<u64>),
        has_room: impl Fn() -> bool,
    ) -> Report {
        self.state.config.hll_sparse_bytes_max = batch.hll_sparse_bytes_max;
        self.state.config.stream_node_entries = batch.stream_node_entries;
        self.client.borrow_mut().protocol = batch.protocol;
        let mut spaces = std::array::from_fn(|space| space as u8);
        spaces.swap(usize::from(batch.db) % SPACES, usize::from(batch.space) % SPACES);
        let mut keys = Keyspace::transient(backend, spaces, numbers);
        keys.effects().listened = batch.events;
        let (mut report, mut is_stored) = (Report::default(), false);
        for args in batch.commands.iter().take_while(|_| has_room()) {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            (self.state.counters.hits, self.state.counters.misses) = (0, 0);
            keys.begin(now);
            let entry = self.state.table.resolve(&args).ok().filter(|entry| entry.at_leader.is_some());
            let Some(reply) = entry.and_then(|entry| self.command(&mut keys, entry, &args, batch.db)) else {
                report.is_declined = true;
                break;
            };
            let mut written = Vec::new();
            reply.write(batch.protocol, &mut written);
            if entry.is_some_and(|entry| entry.command.flags.has(Flags::WRITE)) {
                is_stored = true;
            } else if is_stored && written.len() > STORED_READ_BYTES_MAX {
                break;
            }
            report.replies.push(written);
            report.hits += self.state.counters.hits;
            report.misses += self.state.counters.misses;
            report.expired += keys.effects().expired;
            report.events.extend(keys.effects().notices.drain(..).filter_map(|notice| match notice {
                Notice::Event(event) => Some((event.name.to_owned(), event.key)),
                Notice::Message { .. } => None,
            }));
        }
        report.first_expiry = Some(keys.next_due()).filter(|time| *time != u64::MAX);
        report
    }

    /// Runs and commits one command; `None` if it is declined.
    fn command(&mut self, keys: &mut Keyspace, entry: &Entry, args: &[&[u8]], db: u8) -> Option<Reply> {
        let (command, state, client) = (entry.command, &mut self.state, &self.client);
        keys.starts(command.flags.has(Flags::WRITE));
        let answer = (command.handler)(&mut Call {
            args,
            command,
            db,
            keys,
            state,
            client,
            in_exec: false,
            ready: None,
        });
        // Waiting is the server's job, and so is removing an expired key that a read met.
        let waits = client.borrow_mut().stop_waiting().is_some();
        if waits || !keys.take_met().is_empty() || keys.txn().backend().failure().is_some() {
            return None;
        }
        match answer {
            Ok(reply) => keys.commit_as_is().ok().map(|_| reply),
            Err(fail) => {
                keys.effects().clear();
                fail.is_of_command().then(|| Reply::Error(fail.line().into_owned().into()))
            }
        }
    }
}
