//! Tests of [`Region`] at the leader of a simulated cluster.

use std::collections::BTreeMap;

use nokv_client::{Cluster, ClusterOptions, Net};
use nokv_db::core::formats::redis::Kind;
use nokv_raftstore::group::coprocessor::Evaluator;
use nokv_redis::internal::{Audience, Caller, Settings, Stop, Unit, UnitBatch, UnitReport, leader_runner};
use nokv_redis::resp::reply::Protocol;
use nokv_redis::store::changes::Put;
use nokv_redis::store::effects::Class;
use nokv_redis::store::keyspace::Keyspace;
use nokv_redis::types::zset;
use nokv_sim::{Clients, Rng, SimNet, World, WorldOptions};

use super::*;

type OnRegion = Box<dyn FnMut(&Region, u64) + Send>;

/// A coprocessor that runs the test's closure.
#[derive(Default)]
struct Closure(Mutex<Option<OnRegion>>);

impl std::fmt::Debug for Closure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Closure")
    }
}

impl Evaluator for Closure {
    fn run(&self, _: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let region = Region::new(rows, true);
        self.0.lock().as_mut()?(&region, start);
        Some((region.finish()?.0, Bytes::new()))
    }
}

struct Bench {
    clients: Clients,
    cluster: Cluster<SimNet>,
    closure: Arc<Closure>,
}

/// The cluster key of a Redis key. Keys from `z` on are in a second region.
fn key(name: &str) -> Bytes {
    key_of(Table::Keys(0), name.as_bytes()).expect("a key")
}

impl Bench {
    fn new(history_ms: u64) -> Self {
        let closure = Arc::<Closure>::default();
        let mut clients = Clients::new(World::new(WorldOptions {
            cuts: vec![key("z").to_vec()],
            evaluator: Some(closure.clone()),
            mem_table_bytes: 16 << 20,
            history_ms,
            ..WorldOptions::default()
        }));
        clients.run(15_000);
        let mut bench = Self { cluster: clients.client(ClusterOptions::default()), clients, closure };
        bench.wait(async |cluster| cluster.allow_attached().await).expect("co-located rows");
        bench
    }

    fn wait<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        work: impl FnOnce(Cluster<SimNet>) -> F,
    ) -> T {
        self.clients.wait(600_000, work(self.cluster.clone())).expect("an answer")
    }

    fn now(&mut self) -> u64 {
        self.wait(async |cluster| cluster.timestamps(1).await).expect("a timestamp")
    }

    /// Runs one request at the leader. `job` gets the request's start timestamp. The store declines a request
    /// that writes although `writes` is false.
    fn request<T: Send + 'static>(
        &mut self,
        writes: bool,
        mut job: impl FnMut(&Region, u64) -> T + Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let slot = result.clone();
        *self.closure.0.lock() = Some(Box::new(move |region, start| *slot.lock() = Some(job(region, start))));
        self.wait(async move |cluster| cluster.run_coprocessor(key("a"), Bytes::new(), writes, 1000).await)
            .expect("a reply");
        result.lock().take().expect("the request ran")
    }

    /// Runs commands in one request. Also returns whether the first command that is not done was postponed.
    fn batch(&mut self, writes: bool, commands: &[String]) -> (UnitReport, bool) {
        let unit = |command: &String| Unit {
            args: command.split(' ').map(|arg| Vec::from(arg).into()).collect(),
            ..Unit::default()
        };
        let caller = Caller {
            db: 0,
            spaces: std::array::from_fn(|space| space as u8),
            protocol: Protocol::V2,
            settings: Settings::for_leader(512 << 20, 3000, 100),
            events: Class::default(),
            user: None,
            code: Vec::new(),
            audience: Audience::default(),
        };
        let units = commands.iter().map(unit).collect();
        let batch = UnitBatch { caller, units, writes: true, reports_writes: false, reply_bytes_max: 0 };
        self.request(writes, move |region, start| {
            let time = (region.unix_ms().expect("a time"), start + 2..start + 1002);
            let mut runner = leader_runner();
            let mut keys = Keyspace::transient(Arc::new(region.clone()), Default::default(), 0..0);
            let report = runner.run_units(&batch, &mut keys, time, || region.has_budget());
            (report, region.is_postponed())
        })
    }

    /// Runs commands as a gateway does, and requires that none falls back. Returns the replies, without line
    /// ends, and the number of requests.
    fn run(&mut self, commands: &[String]) -> (Vec<String>, usize) {
        let (mut replies, mut requests) = (Vec::new(), 0);
        while replies.len() < commands.len() {
            let (report, is_postponed) = self.batch(true, &commands[replies.len()..]);
            let text = |reply: &Vec<u8>| String::from_utf8_lossy(reply).trim_end().replace("\r\n", " ");
            replies.extend(report.replies.iter().map(text));
            requests += 1;
            assert!(
                matches!(report.stop, Stop::Resend) || is_postponed,
                "{:.40} fell back",
                commands[replies.len()]
            );
            assert!(requests < 100);
        }
        (replies, requests)
    }

    fn ask(&mut self, command: &str) -> (String, usize) {
        let (mut replies, requests) = self.run(&[command.to_owned()]);
        (replies.remove(0), requests)
    }

    fn is_unchanged(&mut self, name: &'static str, since: u64) -> Option<bool> {
        self.request(false, move |region, _| region.is_unchanged(&watch(name, since)).ok())
    }

    /// Gives the sorted set `board` the members `m0` and so on, each with its number as its score.
    fn fill_board(&mut self, members: u64) {
        let add = |from| (from..from + 500).fold("ZADD board".to_owned(), |all, n| format!("{all} {n} m{n}"));
        self.run(&(0..members).step_by(500).map(add).collect::<Vec<_>>());
    }

    /// The cluster keys of the first `count` scores of `board`.
    fn score_rows(&mut self, count: u32) -> Vec<Bytes> {
        let [start, end] =
            [0, 1].map(|more| attached::key(&key("board"), attached::SCORE + more, &[]).into());
        let span = nokv_client::Span { start, end, with_attached: true, ..Default::default() };
        let at = self.now();
        let page =
            self.wait(async move |cluster| cluster.scan_stored(at, &span, count).await).expect("a page");
        page.pairs.into_iter().map(|pair| pair.key).collect()
    }
}

fn watch(name: &str, since: u64) -> Unchanged {
    Unchanged { table: Table::Keys(0), key: name.into(), since }
}

fn set(name: &str) -> Changes {
    let mut changes = Changes::default();
    changes.put(Table::Keys(0), name.as_bytes(), Put { value: b"new".to_vec(), kind: 0, expires_at: 0 });
    changes
}

#[test]
fn watch_sees_values_tombstones_own_writes_and_the_safe_point() {
    let mut bench = Bench::new(5000);
    bench.run(&["MSET kept 1 changed 1 deleted 1".to_owned()]);
    let since = bench.now();
    bench.run(&["SET changed 1".to_owned(), "DEL deleted".to_owned()]);
    let answers =
        ["kept", "absent", "changed", "deleted", "zebra"].map(|name| bench.is_unchanged(name, since));
    assert_eq!(answers, [Some(true), Some(true), Some(false), Some(false), None]);
    bench.request(true, move |region, _| {
        let mut conditions = Conditions::NONE;
        conditions.push(Table::Keys(0), b"own", since);
        assert!(region.commit(&set("own"), &conditions).is_ok());
        region.begin();
        assert!(!region.is_unchanged(&watch("own", since)).expect("an answer"));
        assert!(matches!(region.commit(&set("kept"), &conditions), Err(CommitError::Conflict)));
        assert_eq!(region.failure(), None);
    });
    bench.clients.run(120_000);
    let answers = ["kept", "absent", "deleted"].map(|name| bench.is_unchanged(name, since));
    assert_eq!(answers, [Some(true), Some(false), Some(false)]);
}

#[test]
fn a_unit_with_a_failed_access_commits_nothing_and_the_next_unit_runs() {
    let mut bench = Bench::new(900_000);
    bench.request(true, |region, _| {
        assert!(region.get(Table::Keys(0), b"zebra").is_err());
        region.catch_up();
        assert!(region.commit(&set("a"), &Conditions::NONE).is_err());
        region.begin();
        let mut both = set("b");
        both.delete(Table::Keys(0), b"zebra");
        assert!(region.commit(&both, &Conditions::NONE).is_err());
        region.begin();
        assert!(region.commit(&set("c"), &Conditions::NONE).is_ok());
    });
    assert_eq!(bench.ask("MGET a b c").0, "*3 $-1 $-1 $3 new");
}

#[test]
fn a_collection_is_never_written_ahead() {
    let mut bench = Bench::new(900_000);
    bench.request(true, |region, start| {
        let mut keys =
            Keyspace::transient(Arc::new(region.clone()), Default::default(), start + 2..start + 3);
        keys.begin(0);
        let mut build = keys.build(0, b"a", Kind::Hash);
        assert!(build.element(&mut keys, b"1", vec![0; 600 << 10]).is_ok());
        assert!(build.element(&mut keys, b"2", vec![0; 600 << 10]).is_err());
        assert!(region.failure().is_some());
    });
    let start = key("a");
    let span = nokv_client::Span { start, end: key("b"), with_attached: true, ..Default::default() };
    let at = bench.now();
    assert_eq!(
        bench.wait(async move |cluster| cluster.scan_stored(at, &span, 0).await).expect("a page").pairs,
        []
    );
}

#[test]
fn each_unit_has_the_whole_budget_and_one_that_spends_it_ends_the_request() {
    let mut bench = Bench::new(900_000);
    let exists = |count| (0..count).fold("EXISTS".to_owned(), |all, n| format!("{all} k{count}:{n}"));
    assert_eq!(bench.run(&[exists(1900), exists(15_000)]).1, 1);
    let too_large = exists(16_800);
    bench.request(false, move |region, _| {
        assert!(too_large.split(' ').any(|name| region.get(Table::Keys(0), name.as_bytes()).is_err()));
        assert!(!region.has_budget() && !region.is_postponed());
    });
}

#[test]
fn region_clock_follows_the_request_timestamp() {
    let mut bench = Bench::new(900_000);
    let (start, ms, us) =
        bench.request(false, |region, start| (start, region.snapshot_ms(), region.wall_us()));
    let wall_ms = bench.cluster.clock_offset().to_wall(nokv_client::unix_ms(start));
    assert_eq!((ms, us.map(|us| us / 1000)), (Some(nokv_client::unix_ms(start)), Some(wall_ms)));
}

#[test]
fn ranks_take_one_request_and_match_a_model_under_writes() {
    let (mut bench, mut rng) = (Bench::new(900_000), Rng::new(1));
    bench.fill_board(10_000);
    let mut scores: BTreeMap<String, u64> = (0..10_000).map(|n| (format!("m{n}"), n)).collect();
    let mut order: Vec<_> = (0..10_000).map(|n| (n, format!("m{n}"))).collect();
    let mut requests = Vec::new();
    for _ in 0..12 {
        let (mut commands, mut wanted) = (Vec::new(), Vec::new());
        for _ in 0..10 {
            let (member, by) = (format!("m{}", rng.below(10_000)), rng.below(3000));
            let score = scores.get_mut(&member).expect("a member");
            order.remove(order.binary_search(&(*score, member.clone())).expect("its score"));
            *score += by;
            let rank = order.binary_search(&(*score, member.clone())).expect_err("it was removed");
            order.insert(rank, (*score, member.clone()));
            let bulk = |text: &str| format!("${} {text}", text.len());
            let at = rng.below(10_000) as usize;
            for (command, reply) in [
                (format!("ZINCRBY board {by} {member}"), bulk(&score.to_string())),
                (format!("ZRANK board {member}"), format!(":{rank}")),
                (format!("ZREVRANK board {}", order[at].1), format!(":{}", 9999 - at)),
                (format!("ZRANGE board {at} {at}"), format!("*1 {}", bulk(&order[at].1))),
                (format!("ZREVRANGE board {0} {0}", 9999 - rank), format!("*1 {}", bulk(&member))),
            ] {
                commands.push(command);
                wanted.push(reply);
            }
        }
        let (replies, count) = bench.run(&commands);
        assert_eq!(replies, wanted);
        requests.push(count);
    }
    assert_eq!(requests, [3, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1]);
}

#[test]
fn ranks_include_the_changes_of_the_unit() {
    let mut bench = Bench::new(900_000);
    bench.fill_board(1000);
    bench.request(true, |region, start| {
        let mut keys = Keyspace::transient(Arc::new(region.clone()), Default::default(), start..start);
        keys.begin(0);
        let mut board = keys.collection_or_new(0, b"board", Kind::SortedSet).expect("the set");
        zset::set(&mut keys, &mut board, b"m900", Some(900.0), 499.5);
        zset::remove(&mut keys, &mut board, b"m501", 501.0);
        assert_eq!(zset::rank(&mut keys, &board, b"m500", 500.0).ok(), Some(501));
        for (rank, member) in [(499, "m499"), (500, "m900"), (501, "m500"), (502, "m502")] {
            for reverse in [false, true] {
                let mut cursor = keys.seek_rank(&board, Table::Scores, rank, reverse).expect("a cursor");
                assert!(cursor.advance().expect("a row") && cursor.key().ends_with(member.as_bytes()));
            }
        }
    });
}

#[test]
fn an_index_follows_transactions_ignores_declined_requests_and_ends_with_the_leadership() {
    let mut bench = Bench::new(900_000);
    bench.fill_board(5000);
    assert_eq!(bench.ask("ZRANK board m4000"), (":4000".to_owned(), 2));
    bench.batch(false, &["ZREM board m0".to_owned()]);
    assert_eq!(bench.ask("ZRANK board m4000"), (":4000".to_owned(), 1));

    let rows = bench.score_rows(2);
    let both_regions = vec![nokv_client::delete(rows[0].clone()), nokv_client::delete(key("zebra"))];
    bench.wait(async |cluster| cluster.write(both_regions).await).expect("a commit");
    bench.clients.run(1000);
    assert_eq!(bench.ask("ZRANK board m4000"), (":3999".to_owned(), 1));

    // Another leader writes, and the first one returns.
    let region = bench.cluster.known_region(&key("a")).expect("a region").id;
    for store in [1, 2, 3, 1, 2, 3] {
        bench.wait(async move |cluster| cluster.move_leader(region, store).await).expect("an operator");
        bench.clients.run(5000);
        let before: i64 = bench.ask("ZRANK board m4000").0[1..].parse().expect("a rank");
        assert_eq!(before, 4000 - (5000 - bench.score_rows(0).len() as i64));
        bench.ask("ZPOPMIN board");
    }
}

#[test]
fn a_lock_stops_reads_scans_and_ranks_until_it_is_gone() {
    let mut bench = Bench::new(900_000);
    bench.fill_board(500);
    let commands = ["GET a", "ZRANK board m400", "ZRANGE board 0 0"].map(str::to_owned);
    assert_eq!(bench.run(&commands).1, 1);
    let row = bench.score_rows(1).remove(0);
    let cluster = bench.cluster.clone();
    bench.clients.spawn(async move {
        for _ in 0..40 {
            let keys = [key("zebra"), key("a"), row.clone()];
            cluster.write(keys.map(|key| nokv_client::put(key, "")).to_vec()).await.expect("a commit");
            cluster.net().sleep(3).await;
        }
    });
    let mut declined = [0; 3];
    while bench.clients.is_busy() && declined.contains(&0) {
        for (command, count) in commands.iter().zip(&mut declined) {
            *count +=
                u32::from(!matches!(bench.batch(false, std::slice::from_ref(command)).0.stop, Stop::Resend));
        }
    }
    assert!(!declined.contains(&0), "{declined:?}");
    bench.clients.run(10_000);
    assert_eq!(bench.run(&commands).1, 1);
}

#[test]
fn queues_stay_at_the_leader_however_many_tombstones_they_leave() {
    let mut bench = Bench::new(900_000);
    // An element that stays keeps each collection, and so its tombstones, alive.
    bench.run(&["ZADD limit 99999 stays", "ZADD ties 0 stays", "LPUSH active stays"].map(str::to_owned));
    for round in 0..10 {
        let ids = || (round * 500..round * 500 + 500).map(|n| format!("{n:05}"));
        let scored = |score: &dyn Fn(&str) -> String| {
            ids().map(|id| format!(" {} {id}", score(&id))).collect::<String>()
        };
        let mut commands = vec![
            format!("ZADD limit{}", scored(&str::to_owned)),
            format!("ZADD ties{}", scored(&|_| "0".to_owned())),
            format!("LPUSH active{} last", " job".repeat(500)),
        ];
        commands.extend(ids().take(250).map(|_| "XADD events MAXLEN ~ 100 * a b".to_owned()));
        commands.extend(
            ["ZPOPMIN ties 499", "ZPOPMIN ties", "ZREMRANGEBYSCORE limit -inf 9999"].map(str::to_owned),
        );
        commands.extend(["LREM active -500 job", "LRANGE active -2 -1", "ZCARD ties"].map(str::to_owned));
        let (replies, _) = bench.run(&commands);
        let last = format!("*2 $5 {:05} $1 0", round * 500 + 499);
        assert_eq!(replies[replies.len() - 5..], [&last, ":500", ":500", "*2 $4 last $5 stays", ":1"]);
    }
    // A new leader has no index, and more tombstones to read than one request may.
    let region = bench.cluster.known_region(&key("a")).expect("a region").id;
    let mut requests = Vec::new();
    for store in [1, 2] {
        bench.wait(async move |cluster| cluster.move_leader(region, store).await).expect("an operator");
        bench.clients.run(5000);
        requests = [0; 2].map(|_| bench.ask("ZRANGEBYSCORE limit -inf +inf")).to_vec();
    }
    assert!(requests.iter().all(|(reply, _)| reply == "*1 $5 stays") && requests[1].1 == 1, "{requests:?}");
    assert_eq!(bench.ask("DEL limit ties active events").0, ":4");
}
