//! Co-location: collection elements and expiries are stored next to their Redis keys.

use std::time::Duration;

use nokv::cluster::backup::{Backups, export};
use nokv::cluster::{NodeOptions, Position, Span, space};
use nokv_client::{Bytes, put};
use nokv_proto::attached;
use nokv_proto::v1::Scan;
use nokv_proto::v1::request::Command;
use nokv_testkit::Rng;

use super::programs::{call, program};
use crate::fixture::{Redis, Server, World, key, until};

pub(super) fn numbers(count: usize) -> String {
    (0..count).map(|nth| format!(" {nth}")).collect()
}

/// An element that keeps its collection from being packed, also after it is removed.
pub(super) fn too_long() -> String {
    "x".repeat(3000)
}

fn family() -> Span {
    space::family_span(nokv::CfId::DEFAULT, b"", b"", None).expect("a family")
}

/// Runs commands, which `;` separates, one by one.
pub(super) trait RedisExt {
    /// Returns their replies, and how many ran at a leader.
    fn run(&mut self, commands: &str) -> (String, usize);

    /// Returns their replies. None may be an error.
    fn all(&mut self, commands: &str) -> String;

    fn assert_at_leaders(&mut self, commands: &str, replies: &str);
}

impl RedisExt for Redis {
    fn run(&mut self, commands: &str) -> (String, usize) {
        let count = |redis: &mut Self| -> usize {
            let info = redis.ask("INFO stats");
            info.lines()
                .find_map(|line| line.strip_prefix("commands_at_leaders:")?.parse().ok())
                .expect("a counter")
        };
        let before = count(self);
        (self.all(commands), count(self) - before)
    }

    fn all(&mut self, commands: &str) -> String {
        let replies: Vec<String> = commands.split(';').map(|command| self.ask(command)).collect();
        assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
        replies.join(" ")
    }

    #[track_caller]
    fn assert_at_leaders(&mut self, commands: &str, replies: &str) {
        // The server learns the regions.
        self.ask("DBSIZE");
        assert_eq!(self.run(commands), (replies.to_owned(), commands.split(';').count()));
    }
}

impl World {
    /// A server that has joined the message bus.
    pub(super) fn attaching_server(&self) -> Server {
        let server = self.server();
        let mut redis = server.connect();
        until("rows are attached", || {
            redis.all("XADD probe * f v");
            let row = self.rows().into_iter().find(|row| attached::split(row).is_some());
            redis.all("DEL probe");
            row
        });
        server
    }

    /// A server that has heard that it may pack collections.
    pub(super) fn packing_server(&self) -> Server {
        let server = self.attaching_server();
        let mut redis = server.connect();
        until("collections are packed", || {
            (redis.all("HSET probe b 1 a 1;HKEYS probe;DEL probe") == ":2 [b a] :1").then_some(())
        });
        server
    }

    fn keys(&self, span: Span) -> Vec<Bytes> {
        let (mut rest, mut keys) = (Some(Span { with_expired: true, ..span }), Vec::new());
        while let Some(span) = rest {
            let page = until("a page", || self.client.wait(self.client.cluster().scan(0, &span, 500)).ok());
            keys.extend(page.pairs.into_iter().map(|pair| pair.key));
            rest = page.rest;
        }
        keys
    }

    /// All rows but the counter of collections, and the settings and scripts that gateways share.
    pub(super) fn rows(&self) -> Vec<Bytes> {
        let all = self.keys(Span { start: key(""), ..Span::default() });
        let is_shared = |key: &Bytes| key.starts_with(b"\xcdshared") || key.starts_with(b"\xcescript/");
        all.into_iter().filter(|key| key[..] != *b"\xcdnext" && !is_shared(key)).collect()
    }

    /// Cuts a region in the middle of the rows of a key.
    pub(super) fn split_inside(&self, name: &str) {
        let end = attached::behind(&key(name)).into();
        let rows = self.keys(Span { start: key(name), end, with_attached: true, ..Span::default() });
        assert!(rows.len() > 3, "{rows:?}");
        until("a split", || {
            self.client.wait(self.client.cluster().split_at(rows[rows.len() / 2].clone())).ok()
        });
    }
}

#[test]
fn after_splits_commands_run_at_leaders_and_leave_no_rows() {
    let world = World::for_redis(1);
    ["m", "zz"].into_iter().for_each(|at| world.split(at));
    let server = world.packing_server();
    let mut redis = server.connect();
    let commands = "HSET @h f v;HGETALL @h;RPUSH @l a b c;LPOP @l;LRANGE @l 0 -1;SADD @e m;SMEMBERS @e;ZADD @z 2 b 1 a;\
        ZRANGE @z 0 -1;XADD @x 1-1 f v;XRANGE @x - +;SET @s 1 EX 999;SETEX @s 998 2;INCR @s;EXPIRE @h 999;PERSIST @s;\
        RENAME @l @k;RPOP @k;SET @z over;DEL @h @k @e @z @x @s";
    let replies = ":1 [f v] :3 a [b c] :1 [m] :2 [a b] 1-1 [[1-1 [f v]]] +OK +OK :3 :1 :1 +OK c +OK :6";
    for prefix in ["a", "n"] {
        redis.assert_at_leaders(&commands.replace('@', prefix), replies);
    }
    // A small collection follows its key.
    let long = too_long();
    for other in ["short", long.as_str()] {
        redis.all(&format!("ZADD a 1 x 0 {other};ZREM a {other};EXPIRE a 999;RENAME a n"));
        redis.assert_at_leaders("ZADD n 2 y;ZRANGE n 0 -1;DEL n", ":1 [x y] :1");
    }
    until("no row is left", || world.rows().is_empty().then_some(()));
    for end in [
        "DEL a b c",
        "MSET a 1 b 1;DEL a b c",
        "PEXPIRE a 1;PEXPIRE b 1;PEXPIRE c 1",
        "FLUSHDB",
        "MOVE a 2;FLUSHALL",
    ] {
        redis.all(&format!("ZADD a -1 {long}{};SADD b 1;EXPIRE a 999;SET c 1 EX 999", numbers(80)));
        until("hints", || {
            (world.rows().iter().filter(|row| attached::is_index_entry(row)).count() == 2).then_some(())
        });
        redis.all(end);
        until(end, || world.rows().is_empty().then_some(()));
    }
    // A collection that outgrows its row takes its expiry along.
    redis
        .assert_at_leaders(&format!("HSET a f v;EXPIRE a 999;HSET a g {};HLEN a", too_long()), ":1 :1 :1 :2");
    redis.all("PEXPIRE a 1");
    until("no row is left", || world.rows().is_empty().then_some(()));
    // A large one keeps its home, which it shares with the next collection of that key.
    redis.all(&format!("RPUSH a{};RENAME a n;RPUSH a new", numbers(1001)));
    assert_eq!(redis.run("LINDEX n -1;LPOP a;LINDEX n 0;PEXPIRE n 1"), ("1000 new 0 :1".to_owned(), 2));
    until("no row is left", || world.rows().is_empty().then_some(()));
}

#[test]
fn long_keys_long_members_and_builds_in_steps_work() {
    let world = World::for_redis(1);
    let server = world.attaching_server();
    let mut redis = server.connect();
    let (long, home) = ("x".repeat(65_500), "k".repeat(attached::HOME_BYTES_MAX));
    assert_eq!(
        redis.all(&format!("SADD {long} 1;EXPIRE {long} 999;SETEX {long} 999 v;DEL {long}")),
        ":1 :1 +OK :1"
    );
    let commands = format!(
        "ZADD z 0 a 0 y;ZSCORE z {long};ZLEXCOUNT z - [{long};ZADD z 0 {long};COPY z {home};ZRANK {home} y"
    );
    assert_eq!(redis.all(&commands), ":2 nil :1 :1 :1 :2");
    redis.all("EVAL \"for n = 1, 40 do redis.call('rpush', 'l', string.rep('v', 60000)) end\" 0;RPUSH l last;COPY l c");
    assert_eq!(redis.all(&format!("LINDEX c 40;DEL l c z {home}")), "last :4");
    let mark: String = attached::MARK.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    assert!(redis.ask(&format!("SET \"a{mark}e\" 1")).contains("cannot contain the bytes"));
    assert_eq!(redis.all(&format!("HSET h \"{mark}\" v;HVALS h;DEL h")), ":1 [v] :1");
    until("no row is left", || world.rows().is_empty().then_some(()));
}

#[test]
fn scans_hide_colocated_rows_and_copies_keep_them() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let (server, client) = (world.attaching_server(), &world.client);
    let begin = Position::after(client.wait(client.cluster().timestamps(1)).expect("a timestamp"));
    let fill = format!(
        "SET a 1 PXAT 9000000000000;HSET b f v g {long};HDEL b g;PEXPIREAT b 9000000000000;RENAME b h;ZADD z -1 {long}{}",
        numbers(40),
        long = too_long()
    );
    server.connect().all(&format!("{fill};SET z0 1;SELECT 3;RPUSH l p q"));
    world.split_inside("z");
    // A homed head must not read as one of the layout below cluster version 3.
    let head = client.wait(client.cluster().get(key("h"))).expect("a read").expect("a head");
    assert_eq!(head.meta, 0xd4);
    assert_eq!(server.connect().all("SCAN 0 TYPE hash"), "[0 [h]]");
    assert_eq!(world.keys(family()), ["a", "h", "z", "z0"].map(key));
    assert_eq!(world.keys(Span { reverse: true, ..family() }), ["z0", "z", "h", "a"].map(key));
    for (span, shows) in [(family(), false), (Span::default(), true)] {
        let mut feed = client.wait(client.cluster().changes_since(&span, begin.clone())).expect("a feed");
        let changes = client.wait(feed.next()).expect("changes");
        assert_eq!(changes.iter().any(|change| attached::split(&change.key).is_some()), shows);
    }
    // As a client below cluster version 3 scans: the keys of a family, and all rows for a backup.
    let old_scan = |end: &'static [u8]| {
        let scan = Command::Scan(Scan { start: key("z0"), end: end.into(), ..Scan::default() });
        format!("{:?}", call(&world, &key("z0"), &scan))
    };
    until("pairs", || old_scan(b"\x02").contains("Pairs").then_some(()));
    until("a refusal", || old_scan(b"").contains("would miss elements").then_some(()));

    let read =
        "HGETALL h;PEXPIRETIME h;ZRANGE z 36 99 BYSCORE;ZSCORE z 1;GET a;DBSIZE;SELECT 3;LRANGE l 0 -1";
    let (whole, part) =
        ("[f v] :9000000000000 [37 39] 0 1 :4 +OK [p q]", "[f v] :9000000000000 [37 39] 0 nil :3 +OK []");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (backups, target) = (Backups::new(&path("backups")), World::with(1, |options| options));
    backups.take(client, &mut |_| {}).expect("a backup");
    backups.restore(&target.client, None, &mut |_| {}).expect("a restore");
    assert_eq!(target.server().connect().all(read), whole);
    for (name, span, replies) in
        [("whole", Span::default(), whole), ("part", Span { start: key("h"), ..family() }, part)]
    {
        export(client, &span, path(name).as_ref(), &mut |_| {}).expect("an export");
        assert_eq!(Server::start("--workdir", &path(name)).connect().all(read), replies);
    }
}

#[test]
fn a_restore_to_a_point_in_time_has_the_collections_and_expiries_of_that_time() {
    let (world, dir) = (World::with(1, |options| options), tempfile::tempdir().expect("a directory"));
    let backups = Backups::new(&dir.path().display().to_string());
    let mut follower = backups.follow(&world.client, false, &mut |_| {}).expect("a follower");
    world.await_colocated();
    let server = world.attaching_server();
    let mut redis = server.connect();
    redis.all("HSET h f v g w;HDEL h g;PEXPIREAT h 8000000000000;PEXPIREAT h 9000000000000;ZADD z 1 a 2 b");
    redis.all(&format!("ZADD z 99 {}", too_long()));
    redis.all("ZADD z 3 a;SADD gone 1;DEL gone;SELECT 3;RPUSH l p q;SELECT 0");
    let at = follower.catch_up().expect("the changes");
    redis.all("DEL h;ZADD z 0 c;SET later 1");
    follower.catch_up().expect("the changes");

    let target = World::with(1, |options| options);
    backups.restore_at(&target.client, at, &mut |_| {}).expect("a restore");
    let read = "HGETALL h;PEXPIRETIME h;ZRANGE z 0 9 BYSCORE;DBSIZE;SELECT 3;LRANGE l 0 -1";
    assert_eq!(target.server().connect().all(read), "[f v] :9000000000000 [b a] :2 +OK [p q]");
    let fence = target.client.wait(target.client.cluster().get(attached::FENCE.into()));
    assert!(fence.expect("a read").is_some());
}

#[test]
fn a_stream_counts_by_its_rows_and_a_backup_has_format_3() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let server = world.attaching_server();
    let mut redis = server.connect();
    redis.all("XADD a 1-1 f v;XDEL a 1-1");
    assert_eq!(world.rows(), [key("a")]);
    Backups::new(&dir.path().display().to_string()).take(&world.client, &mut |_| {}).expect("a backup");
    let manifest = std::fs::read_to_string(dir.path().join("backup-000001.manifest")).expect("a manifest");
    assert!(manifest.contains("\"format\":3"), "{manifest}");

    let has_rows = |name| {
        world.rows().iter().any(|row| attached::split(row).is_some_and(|(owner, _)| owner == key(name)))
    };
    redis.all("XGROUP CREATE a g 0");
    for nth in 0..15 {
        redis.all(&format!("XGROUP CREATECONSUMER a g {nth}{}", "c".repeat(20_000)));
    }
    // Only a transaction moves rows, and DBSIZE needs one.
    redis.all("MULTI;RENAME a b;DBSIZE;EXEC");
    assert!(has_rows("a") && !has_rows("b"));
    redis.all("XGROUP DESTROY b g;XADD b 2-1 f v;MULTI;RENAME b c;DBSIZE;EXEC");
    assert!(has_rows("c"));
}

#[test]
fn missing_and_stale_expiry_index_entries_are_harmless() {
    let world = World::with(1, |options| NodeOptions { history: Some(Duration::from_secs(3)), ..options });
    let (client, cluster) = (&world.client, world.client.cluster());
    world.split("m");
    let (survivor, doomed) = (world.server(), world.server());
    let (mut redis, mut watcher, mut events) = (survivor.connect(), survivor.connect(), survivor.connect());
    watcher.all("WATCH aw");
    redis.all("CONFIG SET notify-keyspace-events Ex;SET aw 1;DEL aw");
    events.ask("SUBSCRIBE __keyevent@0__:expired");
    // The test is a server that dies before it writes or deletes a hint.
    let program = program("set a 1 px 1\nsadd b x\npexpire b 1\nsadd c x", true);
    until("the program runs", || {
        client.wait(cluster.run_coprocessor(key("a"), program.clone(), true, 4)).expect("an answer")
    });
    client
        .wait(cluster.write(vec![put(attached::index_entry(b"\xcc\0\0\0\0\0\0\0\0\x09c"), "")]))
        .expect("a hint");
    until("the sweep reports it, and drops the keys", || {
        let regions = client.wait(cluster.overview()).ok()?.regions;
        regions
            .iter()
            .filter_map(|region| region.report.as_ref())
            .find(|report| report.expires_at == attached::OVERDUE)?;
        (world.keys(family()) == [key("c")]).then_some(())
    });
    drop(doomed);
    assert_eq!(
        [events.reply(), events.reply()],
        ["a", "b"].map(|key| format!("[message __keyevent@0__:expired {key}]"))
    );
    assert_eq!(redis.all("SMEMBERS c;DEL c"), "[x] :1");
    until("no row is left", || world.rows().is_empty().then_some(()));
    // The delete of the watched key is collected, too.
    until("a sweep", || world.nodes[0].db().get(key("aw")).expect("a read").is_none().then_some(()));
    assert_eq!(watcher.all("MULTI;SET d 1;EXEC"), "+OK +QUEUED nil");
}

#[test]
fn large_strings_are_chunked() {
    let world = World::for_redis(1);
    let server = world.packing_server();
    let mut redis = server.connect();
    assert_eq!(
        redis.all("SELECT 1;SETRANGE s 20000 x;SETRANGE s 2047 ab;APPEND s y"),
        "+OK :20001 :20001 :20002"
    );
    until("a head and the three written chunks are left", || (world.rows().len() == 4).then_some(()));
    assert_eq!(redis.all("EXPIRE s 999;RENAME s t;PERSIST t;TYPE t"), ":1 +OK :1 +string");
    assert_eq!(redis.all("GETRANGE t 2047 2048;GETRANGE t -2 -1;BITCOUNT t"), "ab xy :15");
    // More chunks than a command deletes by itself.
    let more = "z".repeat(40_000);
    assert_eq!(redis.all(&format!("APPEND t {more};APPEND t {more};COPY t u")), ":60002 :100002 :1");
    assert!(redis.all("GET t") == redis.all("GET u"));
    assert_eq!(redis.all("SET t short;GET t;DEL t u"), "+OK short :2");
    until("no row is left", || world.rows().is_empty().then_some(()));
}

#[test]
fn copies_of_packed_collections_are_whole() {
    assert_copies_are_whole("HSET h b 1 a 2", "HKEYS h", "[b a]");
}

#[test]
fn copies_of_chunked_strings_are_whole() {
    let write = "SELECT 1;SETRANGE s 20479 ab;RENAME s t";
    assert_copies_are_whole(write, "SELECT 1;GETRANGE t -2 -1", "+OK ab");
}

fn assert_copies_are_whole(write: &str, read: &str, replies: &str) {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (feed, backups) = (Backups::new(&path("feed")), Backups::new(&path("backups")));
    // The feed starts after the server's probe, which is packed.
    let server = world.packing_server();
    let mut follower = feed.follow(&world.client, false, &mut |_| {}).expect("a follower");
    server.connect().all(write);
    let at = follower.catch_up().expect("the changes");
    // The second backup only inherits the key.
    for _ in 0..2 {
        backups.take(&world.client, &mut |_| {}).expect("a backup");
    }

    let targets = [World::for_redis(1), World::for_redis(1)];
    backups.restore(&targets[0].client, None, &mut |_| {}).expect("a restore");
    feed.restore_at(&targets[1].client, at, &mut |_| {}).expect("a restore");
    for target in targets {
        assert_eq!(target.server().connect().all(read), replies);
    }

    export(&world.client, &Span::default(), path("export").as_ref(), &mut |_| {}).expect("an export");
    let exported = Server::start("--workdir", &path("export"));
    assert_eq!(exported.connect().all(read), replies);
    assert_eq!(exported.connect().all("HSET new b 1 a 2;HKEYS new"), ":2 [b a]");
}

#[test]
fn a_split_by_size_cuts_only_a_collection_that_is_too_large() {
    // Only the last collection exceeds 16 times this size.
    let world = World::with(1, |options| NodeOptions { split_bytes: Some(20_000), ..options });
    let (client, cluster, mut rng) = (&world.client, world.client.cluster(), Rng::new(1));
    for (name, count) in [("a", 480_u16), ("b", 240), ("c", 800)] {
        let rows = (0..count).map(|nth| {
            let value = rng.bytes(500);
            put(attached::key(&key(name), attached::ELEMENT, &nth.to_be_bytes()), value)
        });
        client.wait(cluster.write(rows.chain([put(key(name), "")]).collect())).expect("a write");
    }
    world.nodes[0].db().flush().expect("a flush");
    let cut = until("all regions are small", || {
        let regions = client.wait(cluster.status(&world.addresses[0])).ok()?.regions;
        let cut: Vec<_> =
            regions.iter().filter_map(|region| Some(attached::split(&region.start)?.0.to_vec())).collect();
        (!cut.is_empty() && regions.iter().any(|region| region.start > key("a") && region.start <= key("b")))
            .then_some(cut)
    });
    assert!(cut.iter().all(|owner| *owner == key("c")), "{cut:?}");
}
