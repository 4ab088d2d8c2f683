//! A server that gets stale prepared results must behave like one that gets none.

use nokv_testkit::Rng;

use super::adopt::Rule;
use super::*;
use crate::executor::{Request, borrowed};
use crate::server::clients::client::ClientRef;
use crate::server::clock::Clock;
use crate::server::pipeline::{Apart, Pipeline};
use crate::server::prepare::Credit;
use crate::server::state::Server;
use crate::testing::{Bench, assert_sound, words};
use crate::tests::command_costs::check::{Fixture, Target, cases, definitions};

thread_local!(static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) });

impl Rule {
    pub(super) fn is_broken(self) -> bool {
        BROKEN.get() == Some(self)
    }
}

const CLIENTS: usize = 3;
/// Far enough ahead that only the test's clock expires keys.
const START_MS: u64 = 4_000_000_000_000;

/// `#` is a digit.
const READS: &str = "GET s#;GET s#;MGET s# s#;EXISTS s# h#;STRLEN s#;TYPE s#;PTTL s#;LCS s# s#;GET h#;HGETALL h#;\
    HGET h# f#;HLEN h#;LRANGE l# 0 -1;ZRANGE z# 0 -1 WITHSCORES;SINTER t# t#;TOUCH s#;OBJECT IDLETIME s#";
const WRITES: &str = "SET s# #;SET s# # PX 1#00;SET s# # NX;INCR s#;APPEND s# #;DEL s# h#;MSET s# # s# #;HSET h# f# #;\
    HPEXPIRE h# 1#00 FIELDS 1 f#;PEXPIRE l# 1#00;RPUSH l# #;LPOP l#;ZINCRBY z# 1 m#;SADD t# #;SREM t# #;RENAME s# s#";
const OTHERS: &str = "SELECT #;SELECT 0;SWAPDB 0 1;FLUSHDB;FLUSHALL;HELLO 2;HELLO 3;CLIENT TRACKING ON;CLIENT TRACKING OFF;\
    CLIENT NO-TOUCH ON;CLIENT NO-TOUCH OFF;CLIENT REPLY SKIP;MULTI;EXEC;EXEC;EXEC;WATCH s#;DBSIZE;\
    ACL SETUSER default -get;ACL SETUSER default resetkeys ~*0;ACL SETUSER default allkeys +@all;\
    CONFIG SET notify-keyspace-events EAm;CONFIG SET notify-keyspace-events EA";

fn encoded(command: &str) -> Vec<u8> {
    use crate::resp::reply::{Protocol, Reply};
    let mut bytes = Vec::new();
    Reply::Array(words(command).into_iter().map(Reply::Bulk).collect()).write(Protocol::V2, &mut bytes);
    bytes
}

/// A client, with the commands that it has sent and that have not run.
struct Connection {
    client: ClientRef,
    framer: Framer,
    lookahead: Lookahead,
    sent: Vec<String>,
}

struct World {
    server: Server,
    connections: Vec<Connection>,
    listener: ClientRef,
    preparer: Preparer,
    credit: Arc<Credit>,
}

impl World {
    fn new() -> Self {
        let mut bench = Bench::new();
        let listener = bench.listen("EA");
        let connect = |_| {
            let (framer, lookahead, sent) = Default::default();
            Connection { client: bench.connect(), framer, lookahead, sent }
        };
        let connections = (0..CLIENTS).map(connect).collect();
        let mut server = Server { clock: Clock::stopped_at(START_MS), ..bench.server };
        server.keys.set_packing(true);
        let backend = server.keys.txn().backend().nonblocking().expect("a backend");
        let (preparer, credit) = (Preparer::new(server.state.table, backend), Credit::of(&server.state));
        Self { server, connections, listener, preparer, credit }
    }

    fn pass(&mut self, ms: u64) {
        self.server.clock = Clock::stopped_at(self.server.clock.unix_ms() + ms);
    }

    /// The commands arrive in pieces of `piece_bytes`.
    fn send(&mut self, n: usize, commands: &[String], piece_bytes: usize, prepares: bool) {
        let Connection { client, framer, lookahead, sent } = &mut self.connections[n];
        lookahead.update_view(&self.server, client);
        sent.extend_from_slice(commands);
        for piece in Vec::from_iter(commands.iter().flat_map(|command| encoded(command))).chunks(piece_bytes)
        {
            let mut job = framer.feed(
                piece,
                lookahead.next_view().filter(|_| prepares),
                self.preparer.table,
                &self.credit,
            );
            while self.preparer.step(&mut job, self.server.clock.unix_ms(), &self.credit) != Progress::Done {}
            let mut input = job.finish();
            lookahead.take_from(&mut input);
            assert!(input.read(usize::MAX) == piece);
        }
    }

    /// Runs what a client has sent, as its connection would, and returns its output.
    fn answer(&mut self, n: usize) -> String {
        let (server, Connection { client, lookahead, sent, .. }) =
            (&mut self.server, &mut self.connections[n]);
        let (mut pipeline, mut joined) = (Pipeline::default(), Vec::new());
        let is_alone = sent.len() == 1;
        for command in sent.drain(..) {
            let (owned, prepared) = (words(&command), lookahead.seek(0));
            let args = borrowed(&owned);
            joined.push(owned.clone());
            let entry = server.state.table.resolve(&args).ok().filter(|entry| entry.is_plain && !is_alone);
            let request = entry.map(|entry| Request { prepared, ..Request::command(entry, &args) });
            match request
                .map_or(Err(Apart::Alone), |request| server.join_command(&mut pipeline, client, request))
            {
                Ok(()) => {}
                Err(Apart::Alone) => {
                    assert!(server.commit(&mut pipeline, client));
                    assert!(server.try_inline(client, None, &args, prepared, false).is_none());
                    while server.go_on(client) {}
                    joined.clear();
                }
                Err(Apart::Failed) => {
                    server.undo(&mut pipeline, client);
                    joined.drain(..).for_each(|args| server.request(client, &borrowed(&args)));
                }
            }
            lookahead.advance(encoded(&command).len());
        }
        assert!(server.commit(&mut pipeline, client));
        output(client)
    }

    fn ask(&mut self, command: &str) -> String {
        self.send(0, &[command.to_owned()], usize::MAX, false);
        self.answer(0)
    }

    /// What others can see of the commands so far.
    fn effects(&self) -> (String, [u64; 5]) {
        let counters = &self.server.state.diagnostics.counters;
        (
            output(&self.listener),
            [
                counters.commands,
                counters.keys.hits,
                counters.keys.misses,
                counters.errors,
                counters.keys.expired,
            ],
        )
    }
}

fn output(client: &ClientRef) -> String {
    std::mem::take(&mut client.borrow_mut().output.buffer).escape_ascii().to_string()
}

fn draw(rng: &mut Rng) -> String {
    let all = Vec::from_iter([READS, READS, READS, WRITES, WRITES, OTHERS][rng.index(6)].split(';'));
    all[rng.index(all.len())].chars().map(|c| if c == '#' { ['0', '1'][rng.index(2)] } else { c }).collect()
}

fn compare(seed: u64) -> Result<(), String> {
    let (rng, mut worlds) = (&mut Rng::new(seed), [(); 2].map(|()| World::new()));
    // Without active expiry, only the time shows that a result is stale.
    worlds.iter_mut().for_each(|world| world.server.state.config.active_expire = seed % 4 >= 2);
    for step in 0..2500 {
        let (n, number) = (rng.index(CLIENTS), 1 + rng.index(300));
        match rng.index(8) {
            // So low that it refuses most calls of LCS.
            0 if number < 100 => worlds
                .iter_mut()
                .for_each(|world| world.server.state.config.bulk_bytes_max = [6, 1 << 20][number % 2]),
            0 => worlds.iter_mut().for_each(|world| world.pass(3 * number as u64)),
            1..=4 => {
                let commands = Vec::from_iter((0..=rng.index(4)).map(|_| draw(rng)));
                worlds[0].send(n, &commands, number, true);
                worlds[1].send(n, &commands, usize::MAX, false);
            }
            _ => {
                let sent = worlds[0].connections[n].sent.clone();
                let [got, expected] = worlds.each_mut().map(|world| (world.answer(n), world.effects()));
                if got != expected {
                    return Err(format!(
                        "seed {seed}, step {step}: {sent:?} gives {got:?} instead of {expected:?}"
                    ));
                }
            }
        }
    }
    let totals = worlds[0].server.state.diagnostics.counters.totals;
    let (used, dropped) = (totals.prepared_reads_used, totals.prepared_reads_dropped);
    if BROKEN.get().is_none() {
        assert!(used > 50 && dropped > 20, "seed {seed}: {used} used, {dropped} dropped");
        assert_sound(&mut worlds[0].server.keys);
    }
    Ok(())
}

/// `NOKV_PREPARED` sets the number of seeds.
#[test]
fn delayed_results_change_no_reply_message_or_counter() {
    let seeds = std::env::var("NOKV_PREPARED")
        .map_or(nokv_testkit::sampled(1, 8), |seeds| seeds.parse().expect("a number"));
    (1..=seeds).for_each(|seed| assert_eq!(compare(seed), Ok(())));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn the_comparison_fails_without_any_one_rule() {
    use Rule::*;
    for rule in [Database, Spaces, Protocol, Settings, Writes, OwnWrites, Expiry, MissEvents, Tracking] {
        BROKEN.set(Some(rule));
        assert!((1..=16).any(|seed| compare(seed).is_err()), "{rule:?}");
    }
}

impl Target for World {
    const NAME: &'static str = "standalone";
    const CONSTANT: [u64; 2] = [0; 2];

    fn open() -> Self {
        Self::new()
    }

    fn run(&mut self, command: &str) {
        let used = self.server.state.diagnostics.counters.totals.prepared_reads_used;
        self.send(0, &[command.to_owned()], usize::MAX, true);
        self.pass(1500);
        let reply = self.answer(0);
        if self.server.state.diagnostics.counters.totals.prepared_reads_used > used
            && !command.contains("RAND")
        {
            assert_eq!(reply, self.ask(command), "{command}");
        }
    }

    fn flush(&mut self) {}

    fn bytes(&self) -> [u64; 2] {
        [0; 2]
    }
}

#[test]
fn each_prepared_command_replies_as_it_does_later_without_preparation() {
    let (all, mut used) = (cases(), 0);
    for ((object, setup), size) in definitions().flat_map(|definition| [(definition, 10), (definition, 200)])
    {
        let mut fixture = Fixture { target: World::open(), size, unique: 100_000 };
        fixture.run(setup);
        for case in all.iter().filter(|case| case.objects.split(", ").any(|of| of == object)) {
            fixture.unique += 1;
            fixture.run(case.preparation);
            fixture.run(&case.command);
        }
        used += fixture.target.server.state.diagnostics.counters.totals.prepared_reads_used;
    }
    assert!(used > 150, "{used}");
}

#[test]
fn preparation_stops_at_the_credit_and_returns_all_of_it() {
    let mut world = World::new();
    world.server.state.config.clients_bytes_max = 16 << 20;
    world.server.state.resize_pool();
    let (room, value) = (world.credit.room(), "v".repeat(100_000));
    world.ask(&format!("SET k {value}"));
    (0..CLIENTS).for_each(|n| world.send(n, &vec!["GET k".to_owned(); 15], usize::MAX, true));
    (0..CLIENTS).for_each(|n| assert_eq!(world.answer(n).matches("$100000").count(), 15));
    assert_eq!(
        (world.server.state.diagnostics.counters.totals.prepared_reads_used as usize, world.credit.room()),
        (room / value.len(), room)
    );
}

#[test]
fn a_request_inside_a_value_is_not_taken_for_the_next_one() {
    let mut world = World::new();
    world.ask("MSET a 1 b 2");
    let inner = String::from_utf8(encoded("GET a")).expect("text");
    let set = format!("SET large '{}{inner}'", "x".repeat(2 << 20));
    let cut = encoded(&set).len() - inner.len() - 2;
    world.send(0, &[set], cut, true);
    world.send(0, &["GET b".to_owned()], usize::MAX, true);
    assert_eq!(
        (&world.answer(0)[..], world.server.state.diagnostics.counters.totals.prepared_reads_used),
        (r"+OK\r\n$1\r\n2\r\n", 1)
    );
}
