//! When a chain continues, and when it must not.

use nokv_core::formats::redis::{FAMILY_EXPIRIES, FAMILY_SYSTEM, SYSTEM_LOAD, expiry_key};
use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile};
use nokv_db::{Error, Options, Vfs};
use nokv_testkit::open_db;
use nokv_vfs_mem::{MemFs, Rule};

use super::cases::{HOURLY, paths, restarted, server, write};
use super::{HOUR_MS, Server, content, files, options, renew};
use crate::files::write_file;
use crate::{Archive, Standing};

/// Also checks the latest moment.
fn chains(server: &Server) -> usize {
    let mut catalog = server.archive().catalog().unwrap();
    assert!(server.restore(catalog.latest.unwrap()).unwrap() == Some(content(&server.db)));
    catalog.plan.bases.dedup_by_key(|base| base.chain);
    catalog.plan.bases.len()
}

#[test]
fn a_restart_stores_the_moments_of_an_outage_without_a_base() {
    let (mut server, mut states) = (server(HOURLY), Vec::new());
    server.store.add_rule(Rule::any(IoErrorKind::Other).sticky());
    for _ in 0..10 {
        server.clock.advance_ms(1000);
        write(&server);
        server.db.compact().unwrap();
        assert!(server.writer.step().is_err());
        states.push((server.now(), content(&server.db)));
    }
    let server = restarted(&server);
    assert_eq!(paths(&server, ".base").len(), 1);
    assert!(server.store.bytes_read() < 5000 + (20 << 10), "descriptions, and the last change file");
    assert!(states.into_iter().all(|(at, state)| server.restore(at).unwrap() == Some(state)));
}

#[test]
fn a_restart_after_an_outage_uploads_each_renewed_value_once() {
    let (mut server, mut states) = (server(HOURLY), Vec::new());
    server.store.add_rule(Rule::any(IoErrorKind::Other).sticky());
    for turn in 0..30 {
        server.clock.advance_ms(1000);
        (10..20).for_each(|key| renew(&server.db, &[key], server.now() + HOUR_MS).unwrap());
        // A new value of a renewed key must still be uploaded.
        if turn % 10 == 5 {
            server.db.set([10], [turn; 3000]).unwrap();
        }
        assert!(server.writer.step().is_err());
        states.push((server.now(), content(&server.db)));
    }

    let server = restarted(&server);
    assert_eq!(paths(&server, ".base").len(), 1);
    assert!(server.writer.written_bytes() < 2 * 10 * 4000, "{}", server.writer.written_bytes());
    assert!(states.into_iter().all(|(at, state)| server.restore(at).unwrap() == Some(state)));
}

#[test]
fn an_open_without_the_backup_begins_a_chain_only_if_it_writes() {
    for (writes, is_killed) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut server = server(HOURLY);
        server.disk = server.disk.kill_clone();
        let db = open_db(server.disk.clone(), options()).unwrap();
        (0..writes).for_each(|_| db.set(b"offline", b"").unwrap());
        if is_killed {
            server.disk = server.disk.kill_clone();
        }
        db.close().unwrap();
        assert_eq!(server.disk.size("db/BACKUP-NOTES").is_ok(), writes == 0 || is_killed);
        assert_eq!(chains(&restarted(&server)), 1 + writes);
    }
}

#[test]
fn a_writer_notices_within_a_second_that_its_files_are_gone() {
    let mut server = server(HOURLY);
    let archive = Archive::new(server.store.clone(), "backup");
    files(server.store.inner(), "backup").iter().for_each(|path| server.store.unlink(path).unwrap());
    server.clock.advance_ms(1000);
    let error = server.claim.keep(&archive, &server.writer, &Standing::default()).unwrap_err();
    assert!(server.writer.has_lost_address(&error), "{error}");
}

#[test]
fn an_unmounted_destination_is_not_taken_for_a_new_one() {
    let server = server(HOURLY);
    let error = Server::start(server.disk.kill_clone(), MemFs::new(), server.now(), HOURLY).err();
    assert!(matches!(error, Some(Error::Io { op: crate::UNMOUNTED, .. })));
}

#[test]
fn no_moment_is_listed_while_a_dump_loads() {
    let mut server = server(HOURLY);
    let (before, cf) = (server.now(), server.db.create_cf(FAMILY_SYSTEM).unwrap());
    server.db.transaction(|tx| tx.set(cf, SYSTEM_LOAD, b"")).unwrap();
    for _ in 0..2 {
        write(&server);
        server = restarted(&server);
        assert_eq!(server.archive().catalog().unwrap().latest, Some(before));
    }
    server.db.transaction(|tx| tx.del(cf, SYSTEM_LOAD)).unwrap();
    server.run_after(1000);
    assert_eq!(chains(&server), 2);
}

#[test]
fn a_start_with_the_clock_ahead_keeps_all_stored_moments_and_invents_none_in_its_downtime() {
    let policy = crate::Policy { retention_ms: Some(5 * HOUR_MS), ..HOURLY };
    let mut old = server(policy);
    let first = old.now();
    (0..2).for_each(|_| old.run_after(HOUR_MS + 9));
    let (disk, store) = (old.disk.kill_clone(), old.store.inner().kill_clone());
    let mut server = Server::start(disk, store, old.now() + 8 * HOUR_MS, policy).unwrap();
    write(&server);
    server.run_after(1000);
    let (misdated, before) = (server.now(), content(&server.db));
    server.clock.set_unix_ms(old.now() + 200_000);
    write(&server);
    server.run_after(1000);
    assert!(server.restore(first).unwrap().is_some());
    assert_eq!(server.restore(server.now() + 10_000), Ok(None));
    assert!(server.restore(misdated).unwrap() == Some(before));
}

#[test]
fn a_restart_does_not_continue_a_damaged_last_file() {
    let server = server(HOURLY);
    let last = paths(&server, ".log").pop().unwrap();
    server.store.open(&last, OpenMode::ReadWrite).unwrap().set_len(9).unwrap();
    assert_eq!(chains(&restarted(&server)), 2);
}

#[test]
fn an_offline_compaction_ends_the_chain_only_if_a_redis_key_had_expired() {
    for (life_ms, expected) in [(HOUR_MS, 1), (2000, 2)] {
        let mut server = server(HOURLY);
        let cf = server.db.create_cf(FAMILY_EXPIRIES).unwrap();
        server.db.set_cf(cf, expiry_key(3, server.now() + life_ms, b"cart"), b"").unwrap();
        server.run_after(1000);
        server.clock.advance_ms(5000);
        server.disk = server.disk.kill_clone();
        let db =
            open_db(server.disk.clone(), Options { clock: Some(server.clock.clone()), ..options() }).unwrap();
        db.compact().and_then(|()| db.close()).unwrap();
        assert_eq!(chains(&restarted(&server)), expected);
    }
}

#[test]
fn a_writer_reverted_to_a_vm_snapshot_stops_and_keeps_the_later_backup() {
    // Its clock may show the pause, or go on where it was.
    for pause_ms in [50_000, 0] {
        let mut reverted = server(HOURLY);
        let mut undone = restarted(&reverted);
        for n in 0..45 {
            undone.db.set(b"order", [n]).unwrap();
            undone.run_after(1000);
        }
        for path in paths(&undone, ".log") {
            let (dir, name) = path.rsplit_once('/').unwrap();
            write_file(reverted.store.inner(), dir, name, &undone.store.inner().contents(&path).unwrap())
                .unwrap();
        }
        reverted.clock.advance_ms(pause_ms);
        let error = (0..if pause_ms > 0 { 1 } else { 31 }).find_map(|n| {
            reverted.db.set(b"other", [n]).unwrap();
            reverted.clock.advance_ms(1007);
            reverted.writer.step().err()
        });
        assert!(reverted.writer.has_lost_address(&error.unwrap()));
        assert!(reverted.restore_latest() == Some(content(&undone.db)));
    }
}
