use super::policy::{Plan, Room, SLOWDOWN_MAX, Sizes, Usage};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const SIZES: Sizes =
    Sizes { table: 64 * MIB, value_segment: 256 * MIB, wal_segment: 64 * MIB, memtable: 64 * MIB };

/// A disk of 1,000 GiB with only values on it.
fn disk(live_gib: u64, garbage_gib: u64) -> Usage {
    Usage {
        free: (1000 - live_gib - garbage_gib) * GIB,
        value_log: (live_gib + garbage_gib) * GIB,
        garbage: garbage_gib * GIB,
        wal_segment: 64 * MIB,
        ..Usage::default()
    }
}

fn plan(usage: Usage) -> Plan {
    Plan::new(&usage, &SIZES)
}

#[test]
fn garbage_and_sweep_budgets_shrink_as_the_disk_fills() {
    // live, garbage: room, garbage allowed, copies allowed
    let rows = [
        (100, 20, Room::Ample, 299, 429),
        (400, 50, Room::Roomy, 199, 249),
        (700, 100, Room::Tight, 99, 49),
        (700, 250, Room::Tight, 49, 25),
        (850, 60, Room::Tight, 47, 45),
        (950, 20, Room::Tight, 29, 15),
        (990, 10, Room::Full, 15, 0),
    ];
    for (live, garbage, room, garbage_max, sweep_max) in rows {
        let plan = plan(disk(live, garbage));
        let found = (plan.room, plan.garbage_bytes_max / GIB, plan.sweep_bytes_max / GIB);
        assert_eq!(found, (room, garbage_max, sweep_max), "{live} live, {garbage} garbage");
    }
}

#[test]
fn writers_run_then_slow_down_then_wait_then_are_refused() {
    let sweeping = |garbage| Usage { unmoved: 40 * GIB, ahead_of_gc: 30 * GIB, ..disk(700, garbage) };
    let rows = [
        (sweeping(130), "run"),
        (sweeping(140), "slow down"),
        (Usage { ahead_of_gc: 0, ..sweeping(200) }, "run"),
        (Usage { ahead_of_gc: 0, ..sweeping(240) }, "slow down"),
        (sweeping(260), "wait"),
        (Usage { needed_for_gc: 250 * GIB, ..disk(700, 100) }, "run"),
        (Usage { needed_for_gc: 200 * GIB, ..disk(700, 100) }, "wait"),
        (Usage { wanted: 250 * GIB, ..disk(700, 100) }, "wait"),
        (Usage { free: 600 * MIB, ..disk(1000, 0) }, "wait"),
        (Usage { free: 500 * MIB, ..disk(1000, 0) }, "are refused"),
        (Usage { free: 500 * MIB, is_replica: true, ..disk(1000, 0) }, "run"),
        (Usage { free: u64::MAX, ..sweeping(260) }, "run"),
    ];
    for (usage, expected) in rows {
        let found = match plan(usage) {
            plan if plan.left_after(1).is_none() => "are refused",
            Plan { spare_bytes: 0, .. } => "wait",
            Plan { slowdown: 1.., .. } => "slow down",
            _ => "run",
        };
        assert_eq!(found, expected, "{usage:?}");
    }
}

#[test]
fn databases_that_share_a_disk_leave_one_margin_of_its_size() {
    // Each of four has 172 GiB of data, and as much garbage as the plan allows.
    let garbage_max = |garbage| {
        let own = Usage { free: (312 - 4 * garbage) * GIB, disk: 1000 * GIB, ..disk(172, garbage) };
        plan(own).garbage_bytes_max / GIB
    };
    let garbage = (0..78).find(|garbage| garbage_max(*garbage) <= *garbage).unwrap();
    assert_eq!(4 * (172 + garbage), 856);
}

#[test]
fn a_database_keeps_the_margin_that_the_garbage_of_others_has_entered() {
    // All four have overrun their working space, and 8 % of the disk is free.
    let own = Usage { free: 80 * GIB, disk: 1000 * GIB, ahead_of_gc: 4 * GIB, ..disk(180, 25) };
    let plan = plan(own);
    assert!(plan.slowdown == SLOWDOWN_MAX && plan.sweep_bytes_max < 5 * GIB, "{plan:?}");
}

#[test]
fn an_empty_database_stays_writable_above_the_headroom_of_its_file_system() {
    let empty = Usage { needs_headroom: true, wal_segment: MIB / 8, next_wal_segment: 1, ..Usage::default() };
    let reserve_file = plan(Usage { free: GIB, ..empty }).reserve_file_bytes;
    let is_writable = |free| plan(Usage { free, ..empty }).left_after(1).is_some();
    assert!(is_writable(reserve_file) && !is_writable(MIB / 2));
}

/// Seeded usages whose fields range over all orders of magnitude.
fn usages() -> impl Iterator<Item = Usage> {
    let mut state = 1u64;
    let mut bytes = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 20) >> ((state >> 12) % 50)
    };
    (0..50_000).map(move |n| {
        let value_log = bytes();
        Usage {
            free: bytes(),
            disk: 0,
            tables: bytes(),
            value_log,
            garbage: bytes().min(value_log),
            memtables: bytes() % GIB,
            unsynced: bytes() % GIB,
            unflushed_values: bytes().min(value_log),
            needs_headroom: n % 3 == 0,
            reserve_file: bytes(),
            largest_file: bytes() % GIB,
            manifest: bytes() % MIB,
            wal_segment: bytes().min(SIZES.wal_segment),
            next_wal_segment: SIZES.wal_segment,
            held: bytes(),
            unmoved: bytes().min(value_log),
            ahead_of_gc: bytes(),
            wanted: bytes(),
            needed_for_gc: 0,
            host_reserve: bytes(),
            is_replica: n % 4 == 0,
        }
    })
}

#[test]
fn every_sweep_fits_beside_the_flushes() {
    for usage in usages() {
        let plan = plan(usage);
        let copies = plan.sweep_bytes_max.max(plan.victim_bytes_max);
        assert!(copies <= usage.free.saturating_sub(usage.memtables), "{usage:?}");
    }
}

#[test]
fn reclaiming_is_unpaced_and_writers_wait_before_any_is_refused() {
    for usage in usages() {
        let plan = plan(usage);
        assert!(plan.slowdown <= SLOWDOWN_MAX);
        match plan.spare_bytes {
            0 => assert_eq!((plan.room, plan.runway_bytes), (Room::Full, 0), "{usage:?}"),
            spare => assert!(plan.left_after(spare).is_some(), "{usage:?}"),
        }
    }
}

#[test]
fn allowed_garbage_and_its_sweep_take_at_most_half_of_a_large_leftover() {
    for usage in usages() {
        let plan = plan(usage);
        let leftover = usage.free + usage.garbage;
        if leftover > (usage.free + plan.stored_bytes) / 5 && usage.garbage <= plan.garbage_bytes_max {
            assert!(usage.garbage + plan.sweep_bytes_max <= leftover / 2, "{usage:?}");
        }
    }
}

#[test]
fn more_free_space_never_allows_less() {
    for usage in usages() {
        let less = plan(usage);
        let more = plan(Usage { free: usage.free * 2, ..usage });
        assert!(more.spare_bytes >= less.spare_bytes && more.room >= less.room, "{usage:?}");
        assert!(more.garbage_bytes_max >= less.garbage_bytes_max, "{usage:?}");
    }
}

#[test]
fn the_reserve_file_never_yields_what_it_would_take_back() {
    for usage in usages() {
        let plan = plan(usage);
        let Some(kept) = plan.reserve_file_bytes_beside(usage.wanted) else { continue };
        assert!(kept >= plan.floor_bytes / 8 * 7 && !plan.is_overdrawn, "{usage:?}");
    }
}

#[test]
fn the_free_space_that_an_error_asks_for_fits_the_victim() {
    for usage in usages() {
        let usage = Usage { held: 0, ..usage };
        let free = plan(usage).free_bytes_for_victim(usage.unmoved);
        assert!(plan(Usage { free, ..usage }).victim_bytes_max >= usage.unmoved, "{usage:?}");
    }
}
