use crate::eviction::Policy;
use crate::testing::Bench;

/// 200 keys in database 0 and 100 in database 3, all with an expiry but every tenth.
fn filled(policy: &str) -> Bench {
    let mut bench = Bench::new();
    bench.run(&format!("CONFIG SET maxmemory 1gb maxmemory-policy {policy}"));
    for n in 0..300 {
        bench.run(if n < 200 { "SELECT 0" } else { "SELECT 3" });
        let expiry = if n % 10 == 0 { String::new() } else { format!("EX {}", 1_000 + (n * 7) % 300) };
        assert_eq!(bench.run(&format!("SET key:{n:03} {} {expiry}", "x".repeat(60))), "+OK");
    }
    bench.run("SELECT 0");
    bench
}

fn evict(bench: &mut Bench, policy: Policy, limit: usize) -> usize {
    let now = bench.server.clock.unix_ms();
    let keys = &mut bench.server.keys;
    keys.begin(now);
    let gone = keys.evict(policy, 5, 0, limit).expect("a choice");
    keys.commit().expect("a commit");
    gone
}

fn left(bench: &mut Bench) -> usize {
    [0, 3]
        .map(|db| {
            bench.run(&format!("SELECT {db}"));
            bench.run("DBSIZE")[1..].parse::<usize>().expect("a number")
        })
        .iter()
        .sum()
}

#[test]
fn eviction_reaches_every_eligible_key() {
    for (name, policy) in Policy::NAMES {
        let mut bench = filled(name);
        let may_go = match policy {
            Policy::NoEviction => continue,
            policy if policy.is_volatile() => 270,
            _ => 300,
        };
        assert_eq!(evict(&mut bench, *policy, 100), 100, "{name}");
        assert_eq!(evict(&mut bench, *policy, 1_000), may_go - 100, "{name}");
        assert_eq!(left(&mut bench), 300 - may_go, "{name}");
        assert_eq!(evict(&mut bench, *policy, 1), 0, "{name}");
    }
}

#[test]
fn eviction_spares_used_keys() {
    for policy in [Policy::AllKeysLru, Policy::AllKeysLfu] {
        let mut bench = filled(policy.name());
        bench.pass(10_000);
        for _ in 0..20 {
            bench.run("MGET key:007 key:070 key:111");
        }
        assert_eq!(evict(&mut bench, policy, 240), 240);
        bench.run("SELECT 0");
        assert_eq!(bench.run("EXISTS key:007 key:070 key:111"), ":3", "{}", policy.name());
    }
}

#[test]
fn keys_closest_to_expiry_are_evicted_first() {
    let mut bench = filled("volatile-ttl");
    assert_eq!(evict(&mut bench, Policy::VolatileTtl, 27), 27);
    // Times are 1000 + 7 n mod 300; every tenth has none.
    for n in 0..200 {
        let is_there = n % 10 == 0 || (n * 7) % 300 >= 30;
        assert_eq!(bench.run(&format!("EXISTS key:{n:03}")), format!(":{}", i32::from(is_there)), "{n}");
    }
}

#[test]
fn the_lrm_policies_count_only_writes_as_uses() {
    let mut bench = Bench::new();
    for (policy, kept) in [("allkeys-lrm", "written"), ("allkeys-lru", "read")] {
        bench.run(&format!("CONFIG SET maxmemory 1gb maxmemory-policy {policy}"));
        assert_eq!(bench.run("CONFIG GET maxmemory-policy"), format!("[maxmemory-policy {policy}]"));
        for command in ["SET read 1", "SET written 1", "GET read"] {
            bench.run(command);
            bench.pass(10_000);
        }
        assert_eq!(evict(&mut bench, Policy::AllKeysLru, 1), 1);
        assert_eq!(bench.run("KEYS *"), format!("[{kept}]"));
    }
}

/// Keys of one name are often used alike, and stand side by side.
#[test]
fn eviction_spares_a_range_of_adjacent_hot_keys() {
    for policy in [Policy::AllKeysLru, Policy::AllKeysLfu] {
        let mut bench = Bench::new();
        bench.run(&format!("CONFIG SET maxmemory 1gb maxmemory-policy {}", policy.name()));
        let names =
            |name: &str, count: usize| -> String { (0..count).map(|n| format!(" {name}:{n} 1")).collect() };
        for (name, count) in [("a", 1_000), ("hot", 500), ("z", 1_000)] {
            assert_eq!(bench.run(&format!("MSET{}", names(name, count))), "+OK");
        }
        bench.pass(60_000);
        let hot: String = (0..500).map(|n| format!(" hot:{n}")).collect();
        (0..10).for_each(|_| drop(bench.run(&format!("MGET{hot}"))));
        bench.pass(10_000);
        assert_eq!(evict(&mut bench, policy, 1_500), 1_500);
        let left: usize = bench.run(&format!("EXISTS{hot}"))[1..].parse().expect("a number");
        assert!(left >= 475, "{}: {left} of 500", policy.name());
    }
}
