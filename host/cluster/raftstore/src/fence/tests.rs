//! The fence after sequences of readings.

use FenceMode::{Following, Open, Restoring, Syncing};

use super::*;

/// Each change is read five timestamps after its commit.
fn after(changes: &[(FenceMode, u64)]) -> Fence {
    changes.iter().fold(Fence::default(), |fence, &(mode, changed_at)| {
        next(fence, FenceReading { mode: mode.into(), changed_at, read_at: changed_at + 5 })
    })
}

fn readable(fence: &Fence) -> Vec<u64> {
    (0..=90).step_by(10).filter(|at| refuses_read(fence, *at).is_none()).collect()
}

#[test]
fn only_snapshots_with_partial_data_are_refused() {
    assert_eq!(readable(&after(&[(Following, 10), (Syncing, 30)])), [10, 20]);
    assert_eq!(readable(&after(&[(Syncing, 30), (Restoring, 50)])), [10, 20]);

    let twice = after(&[(Syncing, 20), (Following, 40), (Syncing, 60), (Open, 70)]);
    assert_eq!(readable(&twice), [0, 10, 40, 50, 70, 80, 90]);
    assert_eq!(refuses_read(&twice, 39), Some(Why::RolledBack(true)));
}

#[test]
fn the_oldest_periods_are_joined() {
    let thrice = [(Syncing, 20), (Open, 30), (Syncing, 40), (Open, 50), (Syncing, 70), (Open, 80)];
    assert_eq!(readable(&after(&thrice)), [0, 10, 50, 60, 80, 90]);
}

#[test]
fn a_write_must_begin_after_the_fence_has_opened() {
    assert_eq!(refuses_write(&after(&[(Following, 10)]), 5), Some(Why::Fenced(Following.into())));

    let opened = after(&[(Following, 10), (Open, 20)]);
    assert_eq!([19, 20].map(|start| refuses_write(&opened, start)), [Some(Why::RolledBack(true)), None]);
}

#[test]
fn a_reading_of_the_same_mode_changes_nothing() {
    assert_eq!(after(&[(Open, 10)]), Fence::default());
    assert_eq!(after(&[(Restoring, 10), (Restoring, 20)]), after(&[(Restoring, 10)]));
}

#[test]
fn without_a_tombstone_a_period_ends_at_the_reading() {
    let reading = FenceReading { mode: Open.into(), changed_at: 0, read_at: 50 };
    assert_eq!(readable(&next(after(&[(Restoring, 20)]), reading)), [0, 10, 50, 60, 70, 80, 90]);
}
