use super::*;

const NOW: u64 = 1_800_000_000_000;
const COUNTS: Noted = Noted::Counts { log_factor: 10, decay_minutes: 1 };

fn noting(noted: Noted) -> Uses {
    let mut uses = Uses::default();
    uses.note(noted, NOW);
    // Replaces the random seed.
    uses.chance = 0x9e37_79b9_7f4a_7c15;
    uses
}

#[test]
fn keys_grow_cold_with_time() {
    let mut uses = noting(Noted::Times);
    uses.touch(0, b"a", NOW);
    uses.touch(0, b"b", NOW + 5_000);
    let now = NOW + 9_000;
    assert_eq!([uses.idle_seconds(0, b"a", now), uses.idle_seconds(0, b"b", now)], [9, 4]);
    assert!(uses.coldness(0, b"a", now) > uses.coldness(0, b"b", now));
    assert!(uses.coldness(1, b"a", now) > uses.coldness(0, b"a", now), "an unknown key is the coldest");
    uses.set_idle(0, b"b", 1_000, now);
    assert_eq!(uses.idle_seconds(0, b"b", now), 1_000);
    assert_eq!(uses.counter_of(0, b"a", now), None);
}

#[test]
fn the_table_grows_with_the_keys_and_loses_none() {
    let mut uses = noting(Noted::Times);
    for n in 0..50_000u64 {
        uses.touch(0, &n.to_le_bytes(), NOW + n);
    }
    let known = (0..50_000u64).filter(|n| uses.coldness(0, &n.to_le_bytes(), NOW) != COLDEST).count();
    // Some sets are full before the others.
    assert!(known > 49_000, "{known}");
    assert_eq!(uses.slots.len(), 131_072);
}

#[test]
fn idle_times_stay_ordered_over_years() {
    let mut uses = noting(Noted::Times);
    let month = 30 * 86_400_000;
    uses.touch(0, b"old", NOW);
    for months in 1..60 {
        uses.touch(0, b"new", NOW + months * month);
    }
    let now = NOW + 59 * month;
    assert_eq!(uses.idle_seconds(0, b"new", now), 0);
    assert!(uses.idle_seconds(0, b"old", now) > 3 * month / 1000);
    assert!(uses.coldness(0, b"old", now) > uses.coldness(0, b"new", now));
}

#[test]
fn lfu_counters_grow_logarithmically_and_decay() {
    let mut uses = noting(COUNTS);
    let mut counts = Vec::new();
    for uses_of_key in [1, 100, 10_000] {
        let key = format!("k{uses_of_key}");
        (0..uses_of_key).for_each(|_| uses.touch(0, key.as_bytes(), NOW));
        counts.push(uses.counter_of(0, key.as_bytes(), NOW).unwrap_or(0));
    }
    assert_eq!(counts[0], COUNTER_NEW);
    assert!((8..16).contains(&counts[1]) && (35..65).contains(&counts[2]), "{counts:?}");
    assert!(uses.coldness(0, b"k100", NOW) > uses.coldness(0, b"k10000", NOW));
    assert_eq!(uses.counter_of(0, b"k10000", NOW + 3 * MINUTE_MS), Some(counts[2] - 3));
    assert_eq!(uses.counter_of(0, b"k10000", NOW + 300 * MINUTE_MS), Some(0));
    uses.note(Noted::Counts { log_factor: 10, decay_minutes: 0 }, NOW);
    assert_eq!(uses.counter_of(0, b"k10000", NOW + 300 * MINUTE_MS), Some(counts[2]));
    uses.note(Noted::Nothing, NOW);
    assert_eq!((uses.counter_of(0, b"k1", NOW), uses.slots.len()), (None, 0));
}
