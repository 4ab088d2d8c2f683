//! Pipelines are answered as single commands are, and share a commit.

use std::rc::Rc;

use nokv_db::Options;
use nokv_vfs_mem::MemFs;
use proptest::prelude::*;

use super::super::connection::{Connection, Progress};
use super::{Apart, Pipeline};
use crate::config::SyncPolicy;
use crate::server::background::syncer::Syncer;
use crate::server::clients::client::ClientRef;
use crate::server::state::Shared;
use crate::store::backend::Table;
use crate::testing::{Bench, database, database_with, keyspace_with, replies};

/// A server whose clients send several commands at once.
struct Pipes {
    shared: Rc<Shared>,
    client: ClientRef,
    _syncer: Syncer,
}

impl Pipes {
    fn new() -> Self {
        Self::on(Bench::new())
    }

    fn on(mut bench: Bench) -> Self {
        // As every turn of the clock does: nothing is due.
        bench.server.expire_due(1).expect("no keys");
        // The first commit carries the mark of the format.
        assert_eq!([bench.run("SET first 1"), bench.run("DEL first")], ["+OK", ":1"]);
        bench.server.state.diagnostics.counters.commands = 0;
        let backend = bench.server.keys.txn().backend().clone();
        let syncer = Syncer::start(backend, SyncPolicy::No).expect("a thread");
        let shared = Shared::new(bench.server, syncer.handle(), drop);
        Self { shared, client: bench.client, _syncer: syncer }
    }

    /// All lines arrive at once; gives the replies.
    fn send(&self, commands: &[&str]) -> String {
        let mut link = Connection::new(&self.shared, &self.client);
        link.input = commands.iter().flat_map(|line| [line, "\r\n"]).collect::<String>().into_bytes();
        while link.take_requests() == Progress::More {}
        replies(&self.client)
    }

    fn seq(&self) -> u64 {
        self.shared.server.borrow_mut().keys.txn().backend().seq()
    }

    /// Commands that ran, hits, misses, errors.
    fn counters(&self) -> [u64; 4] {
        counters(&self.shared.server.borrow())
    }
}

fn counters(server: &super::Server) -> [u64; 4] {
    let counters = &server.state.diagnostics.counters;
    [counters.commands, counters.keys.hits, counters.keys.misses, counters.errors]
}

/// The row of the key counts.
const ROWS_PER_COMMIT: u64 = 1;

#[test]
fn a_pipeline_is_one_commit() {
    let pipes = Pipes::new();
    let before = pipes.seq();
    assert_eq!(pipes.send(&["incr a"; 20]), (1..=20).map(|n| format!(":{n}")).collect::<Vec<_>>().join(" "));
    // One write is left of twenty.
    assert_eq!(pipes.seq(), before + 1 + ROWS_PER_COMMIT);
    assert_eq!(pipes.send(&["set a 1", "get a", "del a", "get a", "exists a"]), "+OK 1 :1 nil :0");
    assert_eq!(pipes.send(&["dbsize"]), ":0");
}

#[test]
fn a_pipeline_is_one_commit_beside_idle_clients() {
    for idle in
        ["blpop jobs 0", "xread block 0 streams log $", "subscribe news", "watch other", "client tracking on"]
    {
        let mut bench = Bench::new();
        let other = bench.connect();
        let pipes = Pipes::on(bench);
        let mut link = Connection::new(&pipes.shared, &other);
        link.input = format!("{idle}\r\n").into_bytes();
        link.take_requests();
        assert!(!replies(&other).starts_with('-'), "{idle}");
        let before = pipes.seq();
        pipes.send(&["incr a"; 20]);
        assert_eq!(pipes.seq(), before + 1 + ROWS_PER_COMMIT, "{idle}");
    }
}

#[test]
fn a_replica_batches_reads_unless_it_is_stale_and_refuses_writes() {
    let pipes = Pipes::new();
    let server = &mut *pipes.shared.server.borrow_mut();
    server.state.config.replicated.master = Some(("m".to_owned(), 1));
    for (serves_stale, command, joins) in [(true, "get", true), (true, "incr", false), (false, "get", false)]
    {
        server.state.config.replicated.serves_stale = serves_stale;
        let mut pipeline = Pipeline::default();
        assert_eq!(server.join(&mut pipeline, &pipes.client, &[command.as_bytes(), b"a"]).is_ok(), joins);
        assert!(server.commit(&mut pipeline, &pipes.client));
    }
}

#[test]
fn reads_of_small_collections_and_xadd_share_the_commit() {
    let pipes = Pipes::new();
    pipes.send(&["hset h f v", "sadd s m", "rpush l e", "zadd z 1 m"]);
    let before = pipes.seq();
    let reads = ["hgetall h", "hkeys h", "hvals h", "smembers s", "lrange l 0 -1", "zrange z 0 -1"];
    let commands = [&["incr a", "xadd x 1-1 f v"][..], &reads, &["xadd x 2-1 f v", "incr a"]].concat();
    assert_eq!(pipes.send(&commands), ":1 1-1 [f v] [f] [v] [m] [e] [m] 2-1 :2");
    // The counter, the stream's head and its two entries.
    assert_eq!(pipes.seq(), before + 4 + ROWS_PER_COMMIT);
}

#[test]
fn failed_command_does_not_affect_the_rest_of_its_pipeline() {
    let pipes = Pipes::new();
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let got =
        pipes.send(&["set a 1", "incr a", "lpush a x", "get a", "get b", "rpush l x y", "incr l", "llen l"]);
    assert_eq!(got, format!("+OK :2 {wrong} 2 nil :2 {wrong} :2"));
    assert_eq!(pipes.counters(), [8, 2, 1, 2]);
    assert_eq!(pipes.send(&["set a 3", "*x"]), "+OK -ERR Protocol error: invalid multibulk length");
}

#[test]
fn concurrent_write_rolls_back_a_pipeline() {
    let db = database(&MemFs::new());
    let pipes = Pipes::on(Bench::on(keyspace_with(db.clone())));
    let mut server = pipes.shared.server.borrow_mut();
    let mut pipeline = Pipeline::default();
    for args in [[&b"set"[..], b"b", b"1"], [b"incrby", b"a", b"1"]] {
        assert_eq!(server.join(&mut pipeline, &pipes.client, &args), Ok(()));
    }
    db.set(b"a", b"5").expect("a write");
    assert!(!server.commit(&mut pipeline, &pipes.client));
    server.undo(&mut pipeline, &pipes.client);
    drop(server);
    assert_eq!(pipes.counters(), [0; 4]);
    assert_eq!(pipes.send(&["get b", "incr a"]), "nil :6");
}

fn scored(members: u32) -> String {
    (0..members).fold("zadd z".to_owned(), |fill, n| format!("{fill} {n} m{n}"))
}

#[test]
fn pops_of_a_sorted_set_share_a_commit() {
    let pipes = Pipes::new();
    assert_eq!(pipes.send(&[&scored(5)]), ":5");
    let before = pipes.seq();
    assert_eq!(pipes.send(&["zpopmin z", "zpopmax z", "zpopmin z"]), "[m0 0] [m4 4] [m1 1]");
    // Two deletes for each, and the head once.
    assert_eq!(pipes.seq(), before + 7 + ROWS_PER_COMMIT);
}

/// A pop of most members writes the others ahead, as a new collection.
#[test]
fn what_a_pop_wrote_ahead_is_undone_with_its_pipeline() {
    let options = Options { max_batch_bytes: 64 << 10, ..Options::new("db") };
    let pipes = Pipes::on(Bench::on(keyspace_with(database_with(&MemFs::new(), options))));
    assert_eq!(pipes.send(&[&scored(6_000)]), ":6000");
    let before = pipes.seq();
    let mut server = pipes.shared.server.borrow_mut();
    let mut pipeline = Pipeline::default();
    assert_eq!(server.join(&mut pipeline, &pipes.client, &[b"zpopmin", b"z", b"5000"]), Ok(()));
    assert!(server.keys.txn().backend().seq() > before, "nothing was written ahead");
    // Nothing joins after so large a reply, but the commit may fail.
    assert_eq!(server.join(&mut pipeline, &pipes.client, &[b"incr", b"z"]), Err(Apart::Alone));
    server.undo(&mut pipeline, &pipes.client);
    drop(server);
    assert_eq!(pipes.send(&["zcard z", "zpopmin z", "zpopmax z"]), ":6000 [m0 0] [m5999 5999]");
    let backend = pipes.shared.server.borrow_mut().keys.txn().backend().clone();
    let mut rows = backend.scan(Table::Scores, &[], None, false).expect("a scan");
    assert_eq!(std::iter::from_fn(|| rows.advance().expect("a row").then_some(())).count(), 5_998);
}

#[test]
fn blocked_and_watching_clients_are_notified_between_pipelined_commands() {
    let pipes = Pipes::new();
    let waits = {
        let server = &mut *pipes.shared.server.borrow_mut();
        let id = server.state.clients.next_client();
        let common = server.state.clients.common.clone();
        let mut client =
            crate::server::clients::client::Client::new(id, String::new(), String::new(), common);
        client.user = server.state.access.acl.at_start();
        let client = ClientRef::new(client.into());
        server.state.clients.insert(&client);
        server.request(&client, &[b"blpop", b"q", b"0"]);
        client
    };
    assert_eq!(pipes.send(&["rpush q x", "lpop q", "rpush q y", "lpop q"]), ":1 nil :1 y");
    assert_eq!(replies(&waits), "[q x]");
    pipes.shared.server.borrow_mut().request(&waits, &[b"monitor"]);
    pipes.send(&["set a 1", "incr a"]);
    assert_eq!(replies(&waits).matches("\"a\"").count(), 2);
}

/// Commands of few keys and of all types, some of which fail and some of which join none.
fn command() -> impl Strategy<Value = String> {
    let key = prop::sample::select(vec!["a", "b", "c"]);
    let of = prop::sample::select(vec![
        "set K 1",
        "set K x",
        "setnx K 7",
        "set K 5 get",
        "get K",
        "incr K",
        "append K 1",
        "strlen K",
        "getdel K",
        "setex K 100 v",
        "persist K",
        "del K",
        "exists K",
        "type K",
        "mset K 1 b 2",
        "mget K a b",
        "rename K b",
        "lpush K x y",
        "rpush K z",
        "lpop K",
        "rpop K",
        "lpop K 2",
        "llen K",
        "lrange K 0 -1",
        "sadd K m n",
        "srem K m",
        "scard K",
        "sismember K n",
        "hset K f 1 g 2",
        "hdel K f",
        "hget K f",
        "hincrby K f 1",
        "hlen K",
        "zadd K 1 m 2 n",
        "zincrby K 1 m",
        "zscore K m",
        "zrank K n",
        "zrem K m",
        "zpopmin K",
        "zpopmax K 2",
        "zcard K",
        "dbsize",
        "nothing K",
        "set K",
        "select 1",
        "select 0",
        "multi",
        "exec",
        "discard",
        "watch K",
        "client reply skip",
    ]);
    (of, key).prop_map(|(of, key)| of.replace('K', key))
}

/// Commands, some of them in short transactions.
fn commands() -> impl Strategy<Value = Vec<String>> {
    let run =
        (prop::collection::vec(command(), 0..5), any::<bool>()).prop_map(|(commands, is_transaction)| {
            if is_transaction {
                [vec!["multi".into()], commands, vec!["exec".into()]].concat()
            } else {
                commands
            }
        });
    prop::collection::vec(run, 1..60).prop_map(|runs| runs.concat())
}

#[test]
fn transactions_of_a_pipeline_share_its_commit() {
    let pipes = Pipes::new();
    let before = pipes.seq();
    assert_eq!(
        pipes.send(&["multi", "incr a", "get a", "exec"].repeat(2)),
        "+OK +QUEUED +QUEUED [:1 1] +OK +QUEUED +QUEUED [:2 2]"
    );
    assert_eq!(pipes.seq(), before + 1 + ROWS_PER_COMMIT);
}

#[test]
fn queued_requests_get_the_limits_that_hold_after_auth_and_reset() {
    let (pipes, long) = (Pipes::new(), "exists a b c d e f g h i j");
    assert_eq!(
        pipes.send(&["config set requirepass p", "reset", "auth p", long, "reset", long]),
        "+OK +RESET +OK :0 +RESET -ERR Protocol error: unauthenticated multibulk length"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: nokv_testkit::sampled(20, 200), ..ProptestConfig::default() })]

    /// Whatever arrives together, replies, keys and counters are those of one command after another.
    #[test]
    fn pipeline_replies_equal_those_of_single_commands(sent in prop::collection::vec(commands(), 1..3)) {
        let (pipes, mut single) = (Pipes::new(), Bench::new());
        for commands in &sent {
            let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
            let one_by_one: Vec<String> = commands.iter().map(|command| single.run(command)).collect();
            let one_by_one: Vec<&str> = one_by_one.iter().map(String::as_str).filter(|reply| !reply.is_empty()).collect();
            prop_assert_eq!(pipes.send(&commands), one_by_one.join(" "));
            prop_assert_eq!(pipes.counters(), counters(&single.server));
        }
    }
}
