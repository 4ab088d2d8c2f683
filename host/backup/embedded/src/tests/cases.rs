//! Costs, limits and refusals, which the model does not check.

use std::sync::{Arc, Mutex};

use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile};
use nokv_db::{Error, Vfs};
use nokv_testkit::{Rng, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs, Rule};

use super::{DAY_MS, HOUR_MS, Server, content, files, options, renew, restore_to};
use crate::Policy;

pub(super) const HOURLY: Policy = Policy { base_interval_ms: HOUR_MS, retention_ms: None };

/// Overwrites 10 small and 10 large values, 50 KB in all.
pub(super) fn write(server: &Server) {
    let mut rng = Rng::new(server.db.published_seq().0);
    (0..20).for_each(|key| server.db.set([key], rng.bytes(if key < 10 { 1000 } else { 4000 })).unwrap());
}

/// It has a base and later changes.
pub(super) fn server(policy: Policy) -> Server {
    let mut server = Server::start(MemFs::new(), MemFs::new(), 1000 * DAY_MS, policy).unwrap();
    for _ in 0..3 {
        write(&server);
        server.run_after(1000);
    }
    server
}

pub(super) fn restarted(server: &Server) -> Server {
    let mut server =
        Server::start(server.disk.kill_clone(), server.store.inner().kill_clone(), server.now(), HOURLY)
            .unwrap();
    (0..2).for_each(|_| server.run_after(1500));
    server
}

fn damage(fs: &MemFs, path: &str) {
    fs.open(path, OpenMode::ReadWrite).unwrap().write_at(b"damage", 0).unwrap();
}

pub(super) fn paths(server: &Server, kind: &str) -> Vec<String> {
    let mut paths = files(server.store.inner(), "backup");
    paths.retain(|path| path.contains(kind));
    paths.sort();
    paths
}

#[test]
fn an_idle_hour_and_a_restart_upload_no_data_again() {
    let mut server = server(HOURLY);
    server.run_after(HOUR_MS);
    let (before, pieces) = (server.writer.written_bytes(), paths(&server, "pieces"));
    (0..=3600).for_each(|_| server.run_after(1000));
    assert!(server.writer.written_bytes() - before < 20_000);
    assert!(server.writer.restorable_ms() >= Some(server.now()));
    let server = restarted(&server);
    assert_eq!((paths(&server, "pieces"), paths(&server, ".base").len()), (pieces, 3));
    assert!(server.writer.written_bytes() < 2000);
}

#[test]
fn an_outage_leaves_a_gap_only_if_the_disk_needs_the_space() {
    for (disk_mib, periods) in [(100, 1), (6, 2)] {
        let mut server = server(HOURLY);
        server.disk.set_capacity(disk_mib << 20);
        server.store.add_rule(Rule::any(IoErrorKind::Other).sticky());
        let stored = server.writer.restorable_ms();
        for _ in 0..200 {
            write(&server);
            server.db.compact().and_then(|()| server.db.run_background_work()).unwrap();
            server.clock.advance_ms(1000);
            assert!(server.writer.step().is_err() && server.writer.restorable_ms() == stored);
        }
        server.store.clear();
        (0..2).for_each(|_| server.run_after(1500));
        assert_eq!(server.archive().catalog().unwrap().plan.periods().len(), periods);
        assert_eq!(server.restore_latest(), Some(content(&server.db)), "{disk_mib} MiB");
    }
}

#[test]
fn a_restore_that_loses_power_at_any_call_never_opens_in_part_and_can_be_repeated() {
    let (server, disk, images) = (server(HOURLY), MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let (hooked, taken) = (disk.clone(), images.clone());
    disk.set_call_hook(Box::new(move |call, _, _| {
        taken.lock().unwrap().push(hooked.crash_clone(call, CrashMode::Posix, CrashImage::Random))
    }));
    let whole = restore_to(&disk, server.store.inner(), server.now()).unwrap();
    disk.clear_call_hook();
    assert!(whole == Some(content(&server.db)));
    for image in images.lock().unwrap().iter().filter(|image| files(image, "db").len() > 1) {
        let opened = open_db(image.kill_clone(), options()).map(|db| Some(content(&db)));
        assert!(opened.or_else(|_| restore_to(image, server.store.inner(), server.now())).unwrap() == whole);
    }
}

#[test]
fn another_database_and_a_second_writer_are_refused() {
    let server = server(HOURLY);
    let start = |disk| Server::start(disk, server.store.inner().clone(), server.now(), HOURLY).err();
    assert!(matches!(start(MemFs::new()), Some(Error::InvalidArgument(_))));
    assert!(
        matches!(start(server.disk.kill_clone()), Some(Error::Io { source, .. }) if source.kind == IoErrorKind::WouldBlock)
    );
}

#[test]
fn the_loss_of_any_file_but_the_newest_fails_the_listing_and_the_latest_restore() {
    let server = server(HOURLY);
    let mut paths = ["pieces", ".base", ".log"].map(|kind| paths(&server, kind)).concat();
    paths.pop();
    for path in paths {
        let store = server.store.inner().kill_clone();
        store.unlink(&path).unwrap();
        let catalog = crate::Archive::new(store, "backup").catalog().unwrap();
        assert_eq!((catalog.damage.len(), catalog.plan.route(catalog.latest.unwrap())), (1, None), "{path}");
    }
}

#[test]
fn a_prune_keeps_the_older_base_that_a_restore_needs_after_damage() {
    for is_damaged in [false, true] {
        let mut server = server(Policy { retention_ms: Some(HOUR_MS), ..HOURLY });
        let (old, first) = (paths(&server, "pieces"), paths(&server, ".base").remove(0));
        server.run_after(HOUR_MS);
        for path in paths(&server, "pieces").iter().filter(|path| is_damaged && !old.contains(path)) {
            damage(server.store.inner(), path);
        }
        let planned = server.archive().prunable(server.now() + 1000, 0).unwrap();
        server.run_after(HOUR_MS + 1000);
        assert_eq!(planned.bases, u64::from(!is_damaged));
        assert_eq!(paths(&server, ".base").contains(&first), is_damaged);
        assert_eq!(server.writer.pruned().is_err(), is_damaged);
        assert!(server.restore(server.now() - HOUR_MS).unwrap() == Some(content(&server.db)));
    }
}

#[test]
fn after_a_step_back_of_the_clock_the_latest_moment_has_the_latest_writes() {
    let mut server = server(HOURLY);
    server.clock.set_unix_ms(server.now() - HOUR_MS);
    for _ in 0..2 {
        write(&server);
        server.run_after(1500);
    }
    assert_eq!(server.archive().catalog().unwrap().latest, Some(server.now()));
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn a_new_base_replaces_the_damaged_pieces_that_it_needs() {
    let server = server(HOURLY);
    paths(&server, "pieces").iter().for_each(|path| damage(server.store.inner(), path));
    let mut server = restarted(&server);
    server.run_after(HOUR_MS);
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn a_corrupt_table_fails_the_base() {
    let mut server = server(HOURLY);
    server.db.flush().unwrap();
    files(&server.disk, "db/tables").iter().for_each(|path| damage(&server.disk, path));
    server.clock.advance_ms(HOUR_MS);
    assert!((0..99).find_map(|_| server.writer.step().err()).unwrap().is_corrupt());
    assert!(server.writer.base_failure().is_some() && paths(&server, ".base").len() == 1);
}

#[test]
fn a_corrupt_value_fails_the_base_but_a_torn_append_does_not() {
    for is_torn in [false, true] {
        let mut server = server(HOURLY);
        server.db.flush().unwrap();
        for path in files(&server.disk, "db/vlog") {
            let file = server.disk.open(&path, OpenMode::ReadWrite).unwrap();
            file.write_at(b"damage", file.size().unwrap() - if is_torn { 0 } else { 6 }).unwrap();
        }
        let taken = server.writer.upload_base(&mut |_, _| {});
        assert_eq!(
            taken.map(drop).map_err(|error| error.is_corrupt()),
            if is_torn { Ok(()) } else { Err(true) }
        );
    }
}

#[test]
fn a_lost_base_is_replaced_in_the_running_chain_and_reported_in_an_earlier_one() {
    let mut server = server(HOURLY);
    for _ in 0..2 {
        server.disk.unlink("db/BACKUP-NOTES").unwrap();
        server = restarted(&server);
        write(&server);
        server.run_after(1000);
    }
    paths(&server, ".base")[1..].iter().for_each(|path| server.store.unlink(path).unwrap());
    server.run_after(HOUR_MS);
    let catalog = server.archive().catalog().unwrap();
    assert_eq!(catalog.damage.len(), 1);
    assert!(server.restore(catalog.latest.unwrap()).unwrap() == Some(content(&server.db)));
}

#[test]
fn a_failed_upload_loses_no_moment_before_a_large_transaction() {
    let mut server = server(HOURLY);
    server.clock.advance_ms(500);
    server.db.set(b"before", b"").unwrap();
    server.timeline.sample(&server.db);
    let (at, before) = (server.now(), content(&server.db));
    server
        .db
        .transaction(|tx| (0..99).try_for_each(|key| tx.set(nokv_db::CfId::DEFAULT, [key], [key; 1000])))
        .unwrap();
    server.clock.advance_ms(1000);
    server.store.add_rule(Rule::new(nokv_vfs_mem::Op::Write, IoErrorKind::Other));
    assert!(server.writer.step().is_err());
    server.run_after(1000);
    assert!(server.restore(at).unwrap() == Some(before));
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn a_clock_that_is_a_year_off_for_five_seconds_removes_no_moment_and_stops_no_prune() {
    for sign in [1, -1] {
        let mut server = server(Policy { base_interval_ms: DAY_MS, retention_ms: Some(5 * DAY_MS) });
        let first = server.now();
        (0..4).for_each(|_| server.run_after(DAY_MS));
        for sign in [sign, -sign] {
            server.clock.set_unix_ms(server.now().wrapping_add_signed(sign * 365 * DAY_MS as i64));
            (0..5).for_each(|_| server.run_after(1000));
        }
        let plan = server.archive().catalog().unwrap().plan;
        assert!(plan.route(first).is_some());
        assert_eq!(plan.base_times().filter(|at| at.abs_diff(first) > 300 * DAY_MS).count(), 1);
        assert_eq!(plan.latest(), Some(server.now()));
        (0..3).for_each(|_| server.run_after(DAY_MS));
        assert_eq!(server.restore(first), Ok(None));
    }
}

#[test]
fn a_restore_after_two_hours_of_writes_reads_about_a_thousand_files_at_most() {
    let mut server = server(Policy { base_interval_ms: DAY_MS, ..HOURLY });
    for second in 0..7200_u32 {
        server.db.set(b"key", second.to_le_bytes()).unwrap();
        server.run_after(1000);
    }
    let plan = server.archive().catalog().unwrap().plan;
    let longest = (0..720).map(|ago| plan.route(server.now() - ago * 10_000).unwrap().changes.len()).max();
    assert!(longest < Some(1200), "{longest:?}");
}

#[test]
fn new_expiries_upload_no_values_even_if_a_restart_repeats_the_upload() {
    let mut server = server(HOURLY);
    let expiry = server.now() + DAY_MS;
    let renew_all = |server: &Server| {
        (0..200).for_each(|n| renew(&server.db, &[10 + n % 10], expiry + u64::from(n)).unwrap())
    };
    let before = server.store.bytes_written();
    renew_all(&server);
    server.run_after(1000);
    assert!(server.store.bytes_written() - before < 200 * 40);
    write(&server);
    server.run_after(1000);
    renew_all(&server);
    server.store.add_rule(Rule::any(IoErrorKind::Other).sticky());
    server.clock.advance_ms(1000);
    assert!(server.writer.step().is_err());
    let server = restarted(&server);
    assert!(server.store.bytes_written() < 200 * 40);
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn a_backlog_larger_than_a_base_is_replaced_by_a_new_base() {
    let mut server = server(HOURLY);
    let before = server.store.bytes_written();
    for _ in 0..60 {
        server.clock.advance_ms(1000);
        write(&server);
        server.timeline.sample(&server.db);
    }
    server.db.compact().unwrap();
    // Each upload takes twelve seconds.
    for _ in 0..20 {
        server.clock.advance_ms(12_000);
        server.writer.step().unwrap();
    }
    assert!(server.store.bytes_written() - before < 5 * 50_000);
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn pruning_advances_the_oldest_restorable_time() {
    let mut server = server(Policy { retention_ms: Some(2 * HOUR_MS), ..HOURLY });
    let first = server.writer.oldest_ms().unwrap();
    for _ in 0..5 {
        write(&server);
        server.run_after(HOUR_MS + 9);
        let oldest = server.writer.oldest_ms().unwrap();
        assert!(server.restore(oldest).unwrap().is_some() && server.restore(oldest - 1).unwrap().is_none());
    }
    assert!(server.writer.oldest_ms() > Some(first));
}
