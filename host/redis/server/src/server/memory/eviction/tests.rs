use crate::testing::{Bench, events};

#[test]
fn eviction_keeps_data_below_maxmemory() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"] {
        let mut bench = Bench::new();
        let listener = bench.listen("Ee");
        bench.run(&format!("CONFIG SET maxmemory 20000 maxmemory-policy {policy}"));
        for n in 0..400 {
            assert_eq!(bench.run(&format!("SETEX key:{n} 1000 {}", "x".repeat(100))), "+OK");
            let size = bench.server.keys.size().expect("known bytes");
            assert!(size <= 20_000 + 150, "{policy}: {size}");
        }
        let evicted = bench.server.state.diagnostics.counters.keys.evicted;
        assert!(evicted > 200, "{policy}: {evicted}");
        assert_eq!(bench.run("DBSIZE"), format!(":{}", 400 - evicted));
        assert_eq!(events(&listener).split(", ").count() as u64, evicted);
        let info = bench.run("INFO");
        assert!(info.contains(&format!("evicted_keys:{evicted}\r\n")), "{info}");
        assert!(
            info.contains("maxmemory:20000\r\n") && info.contains(&format!("maxmemory_policy:{policy}\r\n"))
        );
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("a number");
        assert!(used.parse::<u64>().expect("a number") <= 20_150, "{used}");
    }
}

#[test]
fn scripts_add_data_only_below_maxmemory_or_with_allow_oom() {
    let mut bench = Bench::new();
    bench.run("CONFIG SET maxmemory 1");
    assert_eq!(bench.run("SET k 1"), "-OOM command not allowed when used memory > 'maxmemory'.");
    bench.run("CONFIG SET maxmemory 0");
    bench.run("SET k 12345678901234567890");
    bench.script(
        r##"
        > CONFIG SET maxmemory 10
        +OK
        > EVAL "return redis.pcall('set', KEYS[1], 1)" 1 x
        -OOM command not allowed when used memory > 'maxmemory'.
        > EVAL "return redis.call('exists', KEYS[1])" 1 x
        :0
        > EVAL "#!lua\x0areturn 1" 0
        -OOM command not allowed when used memory > 'maxmemory'.
        > EVAL "#!lua flags=no-writes\x0areturn 1" 0
        :1
        > EVAL "#!lua flags=allow-oom\x0areturn redis.call('set', KEYS[1], 1)" 1 x
        +OK
        > EVAL "redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 2)" 1 x
        +OK
        > CONFIG SET maxmemory 0
        +OK
        > EVAL "return redis.call('set', KEYS[1], 1)" 1 x
        +OK
        "##,
    );
}

#[test]
fn growing_writes_are_rejected_without_evictable_keys() {
    let mut bench = Bench::new();
    bench.run("SET k 12345678901234567890");
    bench.script(
        r#"
        > CONFIG SET maxmemory 10
        +OK
        > SET other 1
        -OOM command not allowed when used memory > 'maxmemory'.
        > GET k
        12345678901234567890
        > CONFIG SET maxmemory-policy volatile-lru
        +OK
        > LPUSH other 1
        -OOM command not allowed when used memory > 'maxmemory'.
        > MULTI
        +OK
        > SET other 1
        -OOM command not allowed when used memory > 'maxmemory'.
        > EXEC
        -EXECABORT Transaction discarded because of previous errors.
        > CONFIG SET maxmemory 0
        +OK
        > MULTI
        +OK
        > SET other 1
        +QUEUED
        "#,
    );
    let second = bench.connect();
    bench.run_as(&second, "CONFIG SET maxmemory 10");
    bench.script(
        r#"
        > EXEC
        -EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.
        > EXISTS other
        :0
        > DEL k
        :1
        > SET k 1
        +OK
        "#,
    );
}

#[test]
fn keys_track_idle_time_and_access_frequency() {
    let mut bench = Bench::new();
    bench.script(
        r#"
        > CONFIG SET maxmemory-policy allkeys-lru
        +OK
        > MSET a 1 b 2
        +OK
        "#,
    );
    bench.pass(20_000);
    bench.script(
        r#"
        > GET b
        2
        > TTL a
        :-1
        > OBJECT IDLETIME a
        :20
        > OBJECT IDLETIME b
        :0
        > CLIENT NO-TOUCH ON
        +OK
        > GET a
        1
        > OBJECT IDLETIME a
        :20
        > TOUCH a
        :1
        > OBJECT IDLETIME a
        :0
        > OBJECT FREQ a
        -ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.
        > RESTORE r 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" IDLETIME 1000
        +OK
        > OBJECT IDLETIME r
        :1000
        > CONFIG SET maxmemory-policy allkeys-lfu
        +OK
        > RESTORE r 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" FREQ 100 REPLACE
        +OK
        > OBJECT FREQ r
        :100
        > OBJECT IDLETIME r
        -ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.
        "#,
    );
}
