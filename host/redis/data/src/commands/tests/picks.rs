//! Random picks are uniform however names are distributed: chi-square tests with a fixed seed.

use std::collections::BTreeMap;

use super::{open, run};
use crate::store::keyspace::Keyspace;
use crate::types::random;

/// Dense and sparse clusters, long common prefixes, and names that are prefixes of others.
fn skewed(n: usize) -> String {
    match n % 100 {
        0 => format!("~{n}"),
        1 => format!("a{}", "a".repeat(n / 100)),
        2..20 => format!("session:{:x}", nokv_core::splitmix::mix(n as u64)),
        _ => format!("user:profile:{n:012}"),
    }
}

fn commit(keys: &mut Keyspace) {
    keys.commit().unwrap();
    keys.begin(1_000);
}

fn for_each(keys: &mut Keyspace, command: &str, names: &[String]) {
    names.iter().for_each(|name| drop(run(keys, &command.replace('#', name), false)));
    commit(keys);
}

/// The last word of a reply.
fn pick(keys: &mut Keyspace, command: &str) -> String {
    run(keys, command, false).0.rsplit(' ').next().unwrap().to_owned()
}

/// Tests over 50 classes of neighbors, and over 50 classes of every fiftieth name.
#[track_caller]
fn assert_uniform(names: &[String], mut pick: impl FnMut() -> String) {
    const DRAWS: usize = 1500;
    /// Exceeded with a chance of 0.01 % at 49 degrees of freedom.
    const LIMIT: f64 = 95.0;
    let mut sorted: Vec<&String> = names.iter().collect();
    sorted.sort();
    let ranks: BTreeMap<&String, usize> = sorted.into_iter().zip(0..).collect();
    let mut counts = [[0.0; 50]; 2];
    for _ in 0..DRAWS {
        let rank = ranks[&pick()];
        counts[0][rank * 50 / names.len()] += 1.0;
        counts[1][rank % 50] += 1.0;
    }
    let expected = DRAWS as f64 / 50.0;
    let chi_squares = counts
        .map(|counts| counts.iter().map(|count: &f64| (count - expected).powi(2) / expected).sum::<f64>());
    assert!(chi_squares.iter().all(|chi_square| *chi_square < LIMIT), "{chi_squares:?}");
}

#[test]
fn random_keys_are_uniform_also_after_writes() {
    random::seed(1);
    let keys = &mut open();
    let mut names: Vec<String> = (0..3000).map(skewed).collect();
    for_each(keys, "set # v", &names[..100]);
    assert_uniform(&names[..100], || pick(keys, "randomkey"));
    for_each(keys, "set # v", &names[100..]);
    assert_uniform(&names, || pick(keys, "randomkey"));

    for_each(keys, "del #", &names.split_off(1000));
    // All of these lie between two fences.
    names.extend((0..2000).map(|n| format!("new:{n}")));
    for_each(keys, "set # v", &names[1000..]);
    assert_uniform(&names, || pick(keys, "randomkey"));
}

#[test]
fn random_keys_are_spread_over_tables_and_memtable_despite_old_versions() {
    random::seed(4);
    let db = crate::testing::database(&nokv_vfs_mem::MemFs::new());
    let keys = &mut crate::testing::keyspace_with(db.clone());
    let names: Vec<String> = (0..12_000).map(|n| format!("{}:{n:06}", ["a", "k", "k", "z"][n % 4])).collect();
    for part in [&names[..8000], &names[2000..4000], &names[2000..4000]] {
        for_each(keys, "set # v", part);
        db.flush().unwrap();
    }
    for_each(keys, "set # v", &names[7000..]);
    for_each(keys, "del #", &names[..2000]);
    assert_uniform(&names[2000..], || String::from_utf8(keys.sampled_key(0).unwrap().unwrap()).unwrap());
}

#[test]
fn random_keys_hardly_favor_large_values() {
    random::seed(5);
    let db = crate::testing::database(&nokv_vfs_mem::MemFs::new());
    let keys = &mut crate::testing::keyspace_with(db.clone());
    let names = |prefix: &str, count: usize| (0..count).map(|n| format!("{prefix}{n}")).collect::<Vec<_>>();
    for_each(keys, "set # v", &names("small", 1800));
    for_each(keys, &format!("set # {}", "v".repeat(3000)), &names("large", 200));
    db.flush().unwrap();
    let large = (0..500).filter(|_| keys.sampled_key(0).unwrap().unwrap().starts_with(b"large")).count();
    assert!((25..125).contains(&large), "a tenth of the keys got {large} of 500 draws");
}

#[test]
fn a_random_key_takes_few_rows() {
    random::seed(2);
    let keys = &mut open();
    for_each(keys, "set # v", &(0..10_000).map(skewed).collect::<Vec<_>>());
    pick(keys, "randomkey");
    // Such a transaction fails beyond 2,000 rows, and this one makes five picks.
    assert!(keys.set_blocking(false));
    for _ in 0..40 {
        keys.begin(1_000);
        (0..5).for_each(|_| assert!(run(keys, "randomkey", false).0.starts_with('$')));
    }
}

#[test]
fn random_members_are_uniform() {
    random::seed(3);
    let keys = &mut open();
    let names: Vec<String> = (0..1500).map(skewed).collect();
    for fill in ["sadd s #", "hset h # v", "zadd z 0 #"] {
        for_each(keys, fill, &names);
    }
    for command in ["srandmember s", "srandmember s -1", "hrandfield h", "hrandfield h 1", "zrandmember z"] {
        assert_uniform(&names, || pick(keys, command));
    }
    assert_uniform(&names, || {
        let member = pick(keys, "spop s");
        // Abandons the pop.
        keys.begin(1_000);
        member
    });
}
