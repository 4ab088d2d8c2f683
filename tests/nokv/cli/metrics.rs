//! Metrics over HTTP, as monitors and hostile peers see them.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use nokv::core::engine::statistic::{Export, Label, Statistic};
use nokv::metrics::internal::render_statistics;
use nokv::metrics::{MetricsOptions, ServeError, serve, serve_with};
use nokv::stats::{BackupStatistics, RedisStatistics, Statistics};
use nokv::{Db, Options, StatsSnapshot};
use nokv_testkit::open_db;
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};
use serde_json::{Value as Json, json};

struct Answer {
    status: u16,
    head: String,
    body: String,
}

/// Sends `request` as it is.
fn send(at: SocketAddr, request: &[u8]) -> Option<Answer> {
    let mut stream = TcpStream::connect(at).ok()?;
    // A peer that refuses may close before it has read everything.
    let _ = stream.write_all(request);
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    let text = String::from_utf8(bytes).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(Answer { status, head: head.to_ascii_lowercase(), body: body.to_owned() })
}

fn get(at: SocketAddr, path: &str) -> Answer {
    send(at, format!("GET {path} HTTP/1.1\r\nHost: {at}\r\n\r\n").as_bytes()).expect("an answer")
}

fn database() -> (tempfile::TempDir, Db) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let db = Db::open(Options::new(dir.path())).expect("a database");
    (dir, db)
}

#[test]
fn prometheus_text_json_and_health_are_served() {
    let (_dir, db) = database();
    for i in 0..50u32 {
        db.set(i.to_be_bytes(), b"value").expect("a write");
    }
    db.get(b"nothing").expect("a read");
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    assert!(at.ip().is_loopback());

    let text = get(at, "/metrics");
    assert_eq!(text.status, 200);
    assert!(text.head.contains("content-type: text/plain; version=0.0.4"), "{}", text.head);
    for line in
        ["nokv_entries 50", "nokv_writes_total 50", "# TYPE nokv_writes_total counter", "nokv_healthy 1"]
    {
        assert!(text.body.lines().any(|l| l == line), "{line}\n{}", text.body);
    }
    assert_well_formed(&text.body);

    let vars = get(at, "/debug/vars");
    assert_eq!(vars.status, 200);
    assert!(vars.head.contains("content-type: application/json"), "{}", vars.head);
    let vars: Json = serde_json::from_str(&vars.body).expect("JSON");
    let stats: StatsSnapshot = serde_json::from_value(vars["NoKV.Stats"].clone()).expect("statistics");
    assert_eq!((stats.entries, stats.counter("writes")), (50, 50));
    assert_eq!(vars["NoKV.Process"]["pid"], std::process::id());
    assert_eq!(vars["NoKV.Health"]["writable"], true);

    assert_eq!(["/ready", "/live"].map(|path| get(at, path).status), [200; 2]);
    let health = get(at, "/health");
    let body: Json = serde_json::from_str(&health.body).expect("JSON");
    assert_eq!((health.status, &body["writable"], &body["cause"]), (200, &true.into(), &Json::Null));
}

/// Each line is a comment or a sample; each name has one HELP and TYPE before its samples.
fn assert_well_formed(text: &str) {
    let (mut types, mut described) = (BTreeSet::new(), BTreeSet::new());
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let name = rest.split(' ').next().expect("a name");
            assert!(types.insert(name.to_owned()), "{name} has two types");
            assert!(described.contains(name), "{name} has no HELP line");
        } else if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap_or((rest, ""));
            assert!(!help.trim().is_empty(), "{name} has an empty HELP line");
            assert!(described.insert(name), "{name} has two HELP lines");
        } else {
            let (series, value) = line.rsplit_once(' ').expect("a sample");
            value.parse::<f64>().unwrap_or_else(|e| panic!("{line}: {e}"));
            let name = series.split('{').next().expect("a name");
            let family = |suffix| name.strip_suffix(suffix).is_some_and(|name| types.contains(name));
            assert!(types.contains(name) || family("_sum") || family("_count"), "{line} has no type");
        }
    }
    assert!(types.len() > 100, "{} metrics", types.len());
}

#[test]
fn a_failed_disk_shows_in_health_and_metrics() {
    let fs = FaultFs::new(MemFs::new());
    let db = open_db(fs.clone(), Options::new("db")).expect("a database");
    let server = serve(&db, "127.0.0.1:0").expect("a server");
    fs.add_rule(Rule::new(Op::Sync, nokv::core::vfs::IoErrorKind::Other).sticky());
    fs.add_rule(Rule::new(Op::Flush, nokv::core::vfs::IoErrorKind::Other).sticky());
    let sync = nokv::WriteOptions { sync: Some(true), ..nokv::WriteOptions::default() };
    let mut batch = nokv::WriteBatch::new();
    batch.put(nokv::CfId::DEFAULT, b"k", b"v").expect("a batch");
    db.write(batch, &sync).expect_err("the sync fails");
    let health = get(server.local_addr(), "/health");
    let body: Json = serde_json::from_str(&health.body).expect("JSON");
    assert_eq!((health.status, &body["writable"]), (503, &false.into()));
    assert!(body["cause"].is_string(), "{body}");
    assert!(get(server.local_addr(), "/metrics").body.contains("\nnokv_healthy 0\n"));
}

#[test]
fn a_full_disk_fails_health_but_not_readiness_until_space_returns() {
    let fs = MemFs::new();
    let options = Options { background_threads: false, ..Options::new("db") };
    let db = open_db(fs.clone(), options).expect("a database");
    let server = serve(&db, "127.0.0.1:0").expect("a server");
    let codes = || ["/health", "/ready", "/live"].map(|path| get(server.local_addr(), path).status);
    fs.set_capacity(fs.used());
    // Values that compress would all fit into the space that the database has reserved.
    let value = nokv_testkit::Rng::new(1).bytes(100_000);
    (0..1000u32).try_for_each(|n| db.set(n.to_be_bytes(), &value)).expect_err("the disk is full");
    let body: Json = serde_json::from_str(&get(server.local_addr(), "/health").body).expect("JSON");
    assert_eq!(
        (&body["writable"], &body["conditions"][0]["name"]),
        (&json!(false), &json!("writes_refused"))
    );
    assert_eq!(codes(), [503, 200, 200]);
    fs.set_capacity(u64::MAX);
    db.run_background_work().expect("there is space");
    assert_eq!(codes(), [200; 3]);
}

#[test]
fn a_database_that_is_read_only_by_choice_is_healthy() {
    let (dir, db) = database();
    db.close().expect("a clean close");
    let mut options = Options::new(dir.path());
    options.read_only = true;
    let db = Db::open(options).expect("a database");
    let server = serve(&db, "0").expect("a server");
    assert_eq!(get(server.local_addr(), "/health").status, 200);
}

#[test]
fn a_closed_database_is_503_and_a_dropped_guard_stops() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    db.close().expect("a clean close");
    for path in ["/metrics", "/debug/vars", "/health", "/ready", "/live"] {
        assert_eq!(get(at, path).status, 503, "{path}");
    }
    drop(server);
    assert!(TcpStream::connect(at).is_err(), "it listens without its guard");
}

#[test]
fn the_server_lets_go_of_the_database_when_its_guard_is_dropped() {
    let (dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    drop(db);
    // Still open: the server holds a handle.
    assert_eq!(get(server.local_addr(), "/health").status, 200);
    drop(server);
    Db::open(Options::new(dir.path())).expect("nobody holds it any more");
}

#[test]
fn unknown_paths_and_unsupported_methods_are_rejected() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    for path in ["/metric", "/metrics/", "/debug", "/../etc/passwd", "/health/x"] {
        assert_eq!(get(at, path).status, 404, "{path}");
    }
    assert!(get(at, "/").body.contains("/debug/vars"));
    for method in ["POST", "PUT", "DELETE", "OPTIONS"] {
        let request = format!("{method} /metrics HTTP/1.1\r\nHost: {at}\r\nContent-Length: 0\r\n\r\n");
        let answer = send(at, request.as_bytes()).expect("an answer");
        assert_eq!(answer.status, 405, "{method}");
        assert!(answer.head.contains("allow: get, head"), "{}", answer.head);
    }
    let head =
        send(at, format!("HEAD /metrics HTTP/1.1\r\nHost: {at}\r\n\r\n").as_bytes()).expect("an answer");
    assert_eq!((head.status, head.body.as_str()), (200, ""));
}

#[test]
fn a_foreign_host_header_is_rejected_on_loopback() {
    let (_dir, db) = database();
    let request = b"GET /debug/vars HTTP/1.1\r\nHost: rebound.example\r\n\r\n";
    let server = serve(&db, "0").expect("a server");
    assert_eq!(send(server.local_addr(), request).expect("an answer").status, 403);
    let open = MetricsOptions { allow_remote: true };
    let server = serve_with(&db, "0", open).expect("a server");
    assert_eq!(send(server.local_addr(), request).expect("an answer").status, 200);
}

#[test]
fn non_loopback_addresses_require_an_opt_in() {
    let (_dir, db) = database();
    assert!(matches!(serve(&db, "0.0.0.0:0"), Err(ServeError::NotLoopback(_))));
    let server = serve_with(&db, "0.0.0.0:0", MetricsOptions { allow_remote: true }).expect("a server");
    let at = SocketAddr::from(([127, 0, 0, 1], server.local_addr().port()));
    assert_eq!(get(at, "/health").status, 200);
    assert!(matches!(serve(&db, &at.to_string()), Err(ServeError::Listen { .. })));
    assert!(matches!(serve(&db, "nowhere"), Err(ServeError::Address { .. })));
}

#[test]
fn the_server_survives_oversized_and_non_http_requests() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    let long = format!("GET /{} HTTP/1.1\r\nHost: {at}\r\n\r\n", "x".repeat(1 << 20));
    let wide = format!("GET /health HTTP/1.1\r\nHost: {at}\r\nX: {}\r\n\r\n", "y".repeat(1 << 20));
    let many = format!("GET /health HTTP/1.1\r\nHost: {at}\r\n{}\r\n", "A: b\r\n".repeat(1_000));
    for request in [
        long.as_bytes(),
        wide.as_bytes(),
        many.as_bytes(),
        b"\x16\x03\x01\x02",
        b"\r\n\r\n\r\n",
        b"GET\r\n\r\n",
    ] {
        if let Some(answer) = send_and_close(at, request) {
            assert!((400..=431).contains(&answer.status), "{}", answer.status);
        }
    }
    assert_eq!(get(at, "/health").status, 200);
}

/// As [`send`], and says that nothing more comes.
fn send_and_close(at: SocketAddr, request: &[u8]) -> Option<Answer> {
    let mut stream = TcpStream::connect(at).ok()?;
    let _ = stream.write_all(request);
    let _ = stream.shutdown(std::net::Shutdown::Write);
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(Answer { status, head: head.to_owned(), body: body.to_owned() })
}

#[test]
fn silent_connections_time_out() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    // More than are answered at once; each says nothing.
    let silent: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(at).expect("a connection")).collect();
    assert_eq!(get(at, "/health").status, 200);
    drop(silent);
}

#[test]
fn browsers_get_a_page_and_all_others_the_paths() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    let start = |accept: &str| {
        send(at, format!("GET / HTTP/1.1\r\nHost: {at}\r\n{accept}\r\n").as_bytes()).expect("an answer")
    };
    let page = start("Accept: text/html,application/xhtml+xml;q=0.9,*/*;q=0.8\r\n");
    assert_eq!(page.status, 200);
    assert!(page.body.starts_with("<!doctype html>"), "{}", page.body);
    for header in ["content-type: text/html", "cache-control: no-store", "vary: accept", "nosniff"] {
        assert!(page.head.contains(header), "{header}: {}", page.head);
    }
    let policy =
        page.head.lines().find(|line| line.starts_with("content-security-policy:")).expect("a policy");
    assert!(policy.contains("default-src 'none'") && policy.contains("script-src 'self';"), "{policy}");
    assert!(!policy.contains("unsafe") && !policy.contains('*'), "{policy}");
    // What curl, wget and scripts send.
    for accept in ["", "Accept: */*\r\n", "Accept: text/html;q=0, text/plain\r\n"] {
        let paths = start(accept);
        assert!(paths.head.contains("content-type: text/plain"), "{}", paths.head);
        assert!(paths.body.starts_with("/metrics "), "{}", paths.body);
    }
}

#[test]
fn every_resource_of_the_page_is_served() {
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let at = server.local_addr();
    let request = format!("GET / HTTP/1.1\r\nHost: {at}\r\nAccept: text/html\r\n\r\n");
    let page = send(at, request.as_bytes()).expect("an answer").body;
    let quoted: BTreeSet<&str> = page
        .split('"')
        .filter(|part| part.ends_with(".js") || part.ends_with(".css") || part.ends_with(".svg"))
        .collect();
    assert_eq!(quoted, BTreeSet::from(["icon.svg", "page.css", "page.js"]));
    for (name, kind) in
        [("icon.svg", "image/svg+xml"), ("page.css", "text/css"), ("page.js", "text/javascript")]
    {
        let part = get(at, &format!("/{name}"));
        assert_eq!(part.status, 200, "{name}");
        assert!(part.head.contains(&format!("content-type: {kind}")), "{}", part.head);
    }
    let rebound = b"GET /page.js HTTP/1.1\r\nHost: rebound.example\r\n\r\n";
    assert_eq!(send(at, rebound).expect("an answer").status, 403);
}

/// A Redis server's counters and commands.
struct Front;

impl nokv::stats::RedisMetrics for Front {
    fn counts(&self) -> nokv::stats::RedisSnapshot {
        nokv::stats::RedisSnapshot { commands_total: 7, ..Default::default() }
    }

    fn commands(&self) -> nokv::stats::RedisCommands {
        let slow = nokv::stats::SlowCommand {
            command: "set".to_owned(),
            keys: vec![MARKUP.to_owned()],
            ..Default::default()
        };
        nokv::stats::RedisCommands { calls: 7, slow: vec![slow], ..Default::default() }
    }
}

/// A key that ends strings, scripts and elements.
const MARKUP: &str = "\"\\</script><img src=x>\r\n\u{0}\u{2028}";

#[test]
fn keys_of_any_form_arrive_unchanged_and_stand_in_json_only() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options { hot_ring_enabled: true, ..Options::new(dir.path()) };
    let db = Db::open(options).expect("a database");
    db.set(MARKUP.as_bytes(), b"value").expect("a write");
    db.get(MARKUP.as_bytes()).expect("a read");
    let server = serve(&db, "0").expect("a server");
    let vars = || -> Json {
        let answer = get(server.local_addr(), "/debug/vars");
        assert!(answer.head.contains("content-type: application/json"), "{}", answer.head);
        assert!(answer.head.contains("x-content-type-options: nosniff"), "{}", answer.head);
        serde_json::from_str(&answer.body).expect("JSON")
    };
    assert_eq!(vars()["NoKV.Stats"]["hot"]["read_keys"][0]["key"], MARKUP);
    assert_eq!(vars().get("NoKV.Redis"), None, "there is no Redis server");
    db.info().set_redis_metrics(std::sync::Arc::new(Front));
    let vars = vars();
    assert_eq!(vars["NoKV.Redis"]["slow"][0]["keys"], json!([MARKUP]));
    assert_eq!(
        (&vars["NoKV.Redis"]["calls"], &vars["NoKV.Stats"]["redis"]["commands_total"]),
        (&json!(7), &json!(7))
    );
    let alone = get(server.local_addr(), "/debug/vars?alone");
    let alone: Json = serde_json::from_str(&alone.body).expect("JSON");
    assert_eq!(alone.as_object().map(serde_json::Map::len), Some(3));
}

/// A snapshot in which every list and map has an element.
fn full() -> Json {
    let ring = json!({"nodes": 1});
    let hot = json!([{"key": "k", "count": 1}]);
    let partial = json!({
        "compaction": {"value_weight_suggested": 1.5},
        "value_log": {"heads": {"0": {}}},
        "wal": {"typed_record_reason": "x"},
        "hot": {"read_keys": hot, "read_ring": ring, "write_keys": hot, "write_ring": ring},
        "lsm": {"levels": [{}], "column_families": {"default": {}}},
        "transport": {"WatchdogReason": "x"},
        "redis": {"commands_per_operation": {"GET": 1}},
        "engine": {
            "counters": {"reads": 1}, "levels": [{}], "value_log_segments": [{}],
            "memory": {"consumers": {"memtables": {}}}, "latency": {"get": {}},
            "pins": {"list": [{}]}, "value_log_hot": {"keys": hot, "ring": ring},
        },
    });
    let full: StatsSnapshot = serde_json::from_value(partial).expect("statistics");
    serde_json::to_value(full).expect("JSON")
}

/// The path and declaration of each statistic without parts. `[]` stands for the elements of a list in `values`,
/// and `*` for the keys of a map.
fn leaves(
    statistics: &'static [Statistic],
    values: &Json,
    prefix: &str,
) -> Vec<(String, &'static Statistic)> {
    let mut found = Vec::new();
    for statistic in statistics {
        let (each, value) = match (&values[statistic.name], statistic.label) {
            (Json::Array(items), _) => ("[]", &items[0]),
            (Json::Object(map), Label::Key(_)) => (".*", map.values().next().expect("an entry")),
            (value, _) => ("", value),
        };
        let path = format!("{prefix}{}{each}", statistic.name);
        match statistic.parts {
            [] => found.push((path, statistic)),
            parts => found.extend(leaves(parts, value, &format!("{path}."))),
        }
    }
    found
}

/// Statistics that are not exported, with the reason. A path also covers its parts.
const NOT_METRICS: &[(&str, &str)] = &[
    ("value_log.heads.*.Len", "always 0"),
    ("wal.typed_record_reason", "text; the warning is a metric"),
    ("transport.WatchdogReason", "text; its state is a metric"),
    ("hot.read_keys[]", "keys are data, not labels"),
    ("hot.write_keys[]", "keys are data, not labels"),
    ("engine.value_log_hot.keys[]", "keys are data, not labels"),
    ("engine.pins.list[]", "short-lived; their counts are metrics"),
    ("engine.stall.state", "text; nokv_write_throttle_active is a metric"),
];

#[test]
fn every_number_of_the_statistics_is_a_metric_or_says_why_not() {
    let mut plain = leaves(StatsSnapshot::STATISTICS, &full(), "");
    plain.retain(|(_, statistic)| statistic.export == Export::None);
    for (no, why) in NOT_METRICS {
        let before = plain.len();
        plain.retain(|(path, _)| !path.starts_with(no));
        assert!(plain.len() < before, "{no} ({why}) is not there");
    }
    assert!(plain.is_empty(), "neither a metric nor said why not: {plain:#?}");
}

/// The statistics that describe the current state, and so can decrease.
const CAN_FALL: &str = "
    entries engine.offline engine.seqs.published engine.seqs.durable engine.seqs.flushed write.queue_depth
    write.queue_entries write.queue_bytes write.throttle_active engine.stall.state engine.stall.delay_ns_per_kib
    engine.stall.debt_bytes engine.stall.debt_bytes_per_second engine.stall.level0_tables
    engine.stall.seconds_to_slowdown engine.stall.seconds_to_stop flush.pending flush.queue_length flush.active
    engine.memtables.bytes engine.memtables.entries compaction.backlog compaction.max_score
    compaction.value_weight_suggested lsm.levels[].level engine.levels[].level lsm.levels[].tables
    lsm.levels[].ingest_tables lsm.levels[].size_bytes lsm.levels[].ingest_size_bytes lsm.levels[].value_bytes
    lsm.levels[].ingest_value_bytes lsm.levels[].value_density lsm.levels[].ingest_value_density
    lsm.levels[].stale_bytes lsm.value_bytes_total lsm.value_density_max lsm.value_density_alert engine.levels[].entries
    engine.levels[].live_bytes engine.levels[].dead_bytes engine.levels[].expired_bytes engine.levels[].pinned_bytes
    engine.space.table_bytes engine.space.value_log_bytes engine.space.value_log_live_bytes engine.space.wal_bytes
    engine.space.live_bytes engine.space.space_amplification value_log.segments value_log.pending_deletes
    value_log.discard_queue value_log.heads.*.Fid value_log.heads.*.Offset value_log.heads.*.Len value_log.gc.gc_active
    value_log.gc.gc_scheduled value_log.gc.gc_parallelism engine.value_log_segments[].bucket
    engine.value_log_segments[].segment engine.value_log_segments[].head engine.value_log_segments[].size_bytes
    engine.value_log_segments[].live_bytes engine.value_log_segments[].expired_bytes
    engine.value_log_segments[].dead_bytes engine.value_log_segments[].pinned_bytes wal.active_segment wal.active_size
    wal.segment_count wal.record_counts.entries wal.record_counts.raft_entries wal.record_counts.raft_states
    wal.record_counts.raft_snapshots wal.record_counts.other wal.segments_with_raft_records wal.removable_raft_segments
    wal.typed_record_ratio wal.typed_record_warning wal.typed_record_reason raft.group_count raft.min_log_segment
    raft.max_log_segment raft.max_lag_segments raft.lagging_groups raft.lag_warning engine.cache.blocks
    engine.cache.bytes engine.cache.open_files engine.pins.snapshots engine.pins.iterators engine.pins.retired_tables
    engine.pins.retired_table_bytes engine.pins.list[].owner engine.pins.list[].seq engine.pins.list[].age_ms
    engine.pins.list[].bytes engine.memory.used_bytes engine.memory.consumers.*.used_bytes hot.read_ring.nodes
    hot.write_ring.nodes engine.value_log_hot.ring.nodes hot.read_ring.load_factor hot.write_ring.load_factor
    engine.value_log_hot.ring.load_factor redis.connections_active region.total region.new region.running
    region.removing region.tombstone region.other transport.WatchdogConsecutiveFails transport.BlockedPeers
    transport.WatchdogActive transport.WatchdogReason";

#[test]
fn a_number_that_can_fall_is_no_counter() {
    let can_fall: BTreeSet<&str> = CAN_FALL.split_whitespace().collect();
    let mut wrong = leaves(StatsSnapshot::STATISTICS, &full(), "");
    wrong.retain(|(path, statistic)| {
        matches!(statistic.export, Export::Counter(_)) && can_fall.contains(&**path)
    });
    assert!(wrong.is_empty(), "counters that can fall: {wrong:#?}");
}

#[test]
fn a_full_snapshot_is_well_formed_text() {
    let mut text = String::new();
    render_statistics(&mut text, StatsSnapshot::STATISTICS, &full());
    assert_well_formed(&text);
    assert!(text.contains("nokv_hot_ring_keys{ring=\"value_log\"} 1\n"), "{text}");
    assert!(text.contains("nokv_redis_operation_commands_total{operation=\"GET\"} 1\n"), "{text}");
}

#[test]
fn every_metric_in_the_manual_exists() {
    let read = |path: &str| {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };
    let names_in = |text: &str| -> BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| word.starts_with("nokv_")).map(str::to_owned).collect()
    };
    let (_dir, db) = database();
    let server = serve(&db, "0").expect("a server");
    let mut text = get(server.local_addr(), "/metrics").body;
    render_statistics(&mut text, StatsSnapshot::STATISTICS, &full());
    let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let mut known = names_in(&samples.join("\n"));
    let of_redis = [RedisStatistics::STATISTICS, BackupStatistics::STATISTICS];
    known.extend(names_in(&format!("{of_redis:?}")));
    // Only nodes and servers export these, so their names are taken from the source. Crate names are not
    // metrics.
    for file in [
        "cli/src/commands/cluster/monitor/metrics.rs",
        "cli/src/commands/cluster/monitor/page.rs",
        "cli/src/commands/cluster/monitor/diagnostics.rs",
        "server/src/monitor/certificates.rs",
        "metrics/src/histogram.rs",
        "metrics/src/redis.rs",
        "metrics/src/verdict.rs",
    ] {
        known.extend(names_in(&read(file)));
    }
    let is_crate = |name: &str| ["nokv_raftstore", "nokv_client", "nokv_redis", "nokv_db"].contains(&name);
    // A name that ends in `_` is a prefix, as in `nokv_cluster_*`.
    let exists = |name: &str| known.iter().any(|k| k == name || name.ends_with('_') && k.starts_with(name));
    for page in ["docs/monitor.md", "docs/reference/metrics.md", "docs/reference/troubleshooting.md"] {
        let mentioned = names_in(&read(&format!("../{page}")));
        assert!(!mentioned.is_empty(), "{page} names no metric");
        let unknown: Vec<_> = mentioned.iter().filter(|name| !exists(name) && !is_crate(name)).collect();
        assert!(unknown.is_empty(), "{page} names metrics that do not exist: {unknown:#?}");
    }
}

#[test]
fn a_hot_key_outside_the_default_column_family_names_its_family() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options { hot_ring_enabled: true, hot_ring_window_slots: 0, ..Options::new(dir.path()) };
    let db = Db::open(options).expect("a database");
    db.set(b"k", b"v").expect("a write");
    db.set_cf(db.create_cf("users").expect("a family"), b"k", b"v").expect("a write");
    let server = serve(&db, "0").expect("a server");
    let vars: Json = serde_json::from_str(&get(server.local_addr(), "/debug/vars").body).expect("JSON");
    let expected = json!([{"key": "k", "count": 1}, {"key": "k", "count": 1, "cf": "users"}]);
    assert_eq!(vars["NoKV.Stats"]["hot"]["write_keys"], expected);
}
