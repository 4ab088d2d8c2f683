use super::{BASE_BYTES_PER_SECOND as BASE, Backlog, Debt, Pacer, Priority};

const MIB: u64 = 1 << 20;
const MS: u64 = 1_000_000;

fn sweep(bytes: u64, runway_bytes: u64) -> Backlog {
    Backlog { sweep: Debt { bytes, runway_bytes }, ..Backlog::default() }
}

#[test]
fn pace_repays_each_debt_within_its_runway() {
    let with_flush = Backlog { flush: Debt { bytes: 8, runway_bytes: 4 }, ..sweep(300, 100) };
    let urgent = Backlog { is_urgent: true, ..sweep(300, 100) };
    for (backlog, write_rate, pace) in [
        (sweep(0, 0), MIB, Some(BASE)),
        (sweep(300, 100), MIB, Some(BASE + 3 * MIB)),
        (sweep(150, 50), MIB, Some(BASE + 3 * MIB)),
        (sweep(150, 10), MIB, Some(BASE + 15 * MIB)),
        (sweep(300, 100), 10 * MIB, Some(BASE + 30 * MIB)),
        (with_flush, MIB, Some(BASE + 5 * MIB)),
        (sweep(1, 0), MIB, None),
        (sweep(300, 100), 0, None),
        (urgent, MIB, None),
        (sweep(u64::MAX, 1), u64::MAX, None),
    ] {
        assert_eq!(backlog.pace(write_rate), pace, "{backlog:?} at {write_rate}");
    }
}

/// Writers add 1,000 bytes a millisecond, and there is no debt.
fn trickle(now_ns: u64) -> Backlog {
    Backlog { written_bytes: now_ns / 1000, ..Backlog::default() }
}

/// How long a job sleeps for `bytes`, while another has reported `merged_bytes` before it.
fn sleep_ms(priority: Priority, bytes: u64, merged_bytes: u64, backlog: impl Fn(u64) -> Backlog) -> u64 {
    const START_NS: u64 = 60_000 * MS;
    let mut pacer = Pacer::default();
    let mut now_ns = START_NS;
    pacer.report(Priority::Merge, merged_bytes, now_ns, &backlog(now_ns));
    let turn = pacer.report(priority, bytes, now_ns, &backlog(now_ns));
    while let Some(sleep_ns) = pacer.poll(turn, now_ns, &backlog(now_ns)) {
        now_ns += sleep_ns;
    }
    (now_ns - START_NS) / MS
}

#[test]
fn merges_share_the_pace_and_save_up_no_idle_time() {
    assert!((950..=1000).contains(&sleep_ms(Priority::Merge, BASE, 0, trickle)));
    assert!((2950..=3000).contains(&sleep_ms(Priority::Merge, BASE, 2 * BASE, trickle)));
}

#[test]
fn flush_does_not_wait_for_a_sleeping_merge() {
    assert!((950..=1001).contains(&sleep_ms(Priority::Flush, BASE, 100 * BASE, trickle)));
}

#[test]
fn sleep_ends_a_second_after_the_last_write() {
    assert_eq!(sleep_ms(Priority::Merge, 100 * BASE, 0, |_| trickle(60_000 * MS)), 1000);
}

#[test]
fn sleep_ends_at_the_next_poll_once_the_work_is_urgent() {
    let backlog = |now_ns| Backlog { is_urgent: now_ns > 60_015 * MS, ..trickle(now_ns) };
    assert_eq!(sleep_ms(Priority::Merge, 100 * BASE, 0, backlog), 20);
}

#[test]
fn pace_follows_a_burst_at_once_and_its_end_gradually() {
    let mut pacer = Pacer::default();
    let mut backlog = sweep(1, 1);
    let mut now_ns = 0;
    let rates = [1, 1, 10, 1, 1].map(|megabytes_per_second| {
        now_ns += 100 * MS;
        backlog.written_bytes += megabytes_per_second * 100_000;
        (pacer.pace(now_ns, &backlog).unwrap() - BASE) / 1000
    });
    assert_eq!(rates, [1000, 1000, 10_000, 9000, 8100]);
}
