//! Who may run `nokv backup` or `nokv checkpoint` to an address.

use nokv_db::origin::Origin;
use nokv_db::{Error, Options, Result, Vfs};
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::cases::{HOURLY, server, write};
use super::{Server, options, restore_to};
use crate::{Archive, SingleBase, take_checkpoint, take_single_base};

fn back_up(server: &Server, disk: &MemFs, store: &MemFs, origin: Origin) -> Result<SingleBase> {
    server.clock.advance_ms(1000);
    let db = open_db(disk.clone(), Options { clock: Some(server.clock.clone()), ..options() })?;
    let taken = take_single_base(&Archive::new(store.clone(), "backup"), &db, origin, HOURLY, &mut |_, _| {});
    db.close().and(taken)
}

/// Whether it went to a history that a restore does not take.
fn is_separate(taken: Result<SingleBase>) -> bool {
    taken.unwrap().rivalry.is_some_and(|rivalry| rivalry.own != crate::FIRST_HISTORY)
}

fn is_refused(taken: Result<SingleBase>) -> bool {
    matches!(taken, Err(Error::InvalidArgument(what)) if what.contains("holds a checkpoint"))
}

#[test]
fn a_copy_backs_up_in_a_separate_history_which_a_restore_takes_after_a_take_over() {
    let server = server(HOURLY);
    let (disk, store) = (server.disk.kill_clone(), MemFs::new());
    back_up(&server, &disk, &store, Origin::Original).unwrap();
    let snapshot = disk.kill_clone();
    let at = back_up(&server, &disk, &store, Origin::Original).unwrap().unix_ms;
    let restored = MemFs::new();
    restore_to(&restored, &store, at).unwrap().unwrap();

    let copies = [(Origin::Copy, disk.kill_clone()), (Origin::Original, snapshot), (Origin::Copy, restored)];
    for (origin, copy) in &copies {
        assert!(is_separate(back_up(&server, copy, &store, *origin)), "{origin:?}");
        back_up(&server, &copy.kill_clone(), &MemFs::new(), *origin).unwrap();
    }
    assert_eq!(Archive::new(store.clone(), "backup").catalog().unwrap().latest, Some(at));

    for origin in [Origin::Successor, Origin::Original] {
        assert_eq!(back_up(&server, &copies[2].1, &store, origin).unwrap().rivalry, None);
    }
    assert_eq!(Archive::new(store.clone(), "backup").survey().unwrap().histories().len(), 4);
    let rivalry = back_up(&server, &disk, &store, Origin::Original).unwrap().rivalry.unwrap();
    assert_eq!((&*rivalry.own, rivalry.chosen), (crate::FIRST_HISTORY, None));
}

#[test]
fn a_crash_at_any_call_leaves_the_address_to_its_database() {
    let server = server(HOURLY);
    let (disk, store) = (server.disk.kill_clone(), MemFs::new());
    let images = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    disk.sync_all();
    // The first backup draws the tenure, and the second replaces the stop.
    for hooked in [&disk, &store] {
        let (images, both) = (images.clone(), [disk.clone(), store.clone()]);
        hooked.set_call_hook(Box::new(move |_, call, _| {
            if call == "rename" || call == "sync_dir" {
                let mut images = images.lock().unwrap();
                let seed = images.len() as u64;
                images.push(
                    both.each_ref().map(|fs| fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random)),
                );
            }
        }));
    }
    (0..2).for_each(|_| _ = back_up(&server, &disk, &store, Origin::Original).unwrap());
    [&disk, &store].into_iter().for_each(MemFs::clear_call_hook);

    let images = std::mem::take(&mut *images.lock().unwrap());
    assert!(images.len() > 20, "{}", images.len());
    for [disk, store] in images {
        assert!(!is_separate(back_up(&server, &disk, &store, Origin::Original)));
    }
}

#[test]
fn a_database_keeps_each_of_its_addresses_and_its_copy_gets_none() {
    let server = server(HOURLY);
    let (disk, stores) =
        (server.disk.kill_clone(), [server.store.inner().kill_clone(), MemFs::new(), MemFs::new()]);
    for index in [0, 1, 0, 2, 1, 2] {
        assert!(!is_separate(back_up(&server, &disk, &stores[index], Origin::Original)));
    }

    let copy = disk.kill_clone();
    back_up(&server, &copy, &MemFs::new(), Origin::Copy).unwrap();
    assert!(stores.iter().all(|store| is_separate(back_up(&server, &copy, store, Origin::Original))));
    Server::start(disk, stores[0].clone(), server.now() + 1000, HOURLY).unwrap();
}

#[test]
fn a_killed_server_goes_on_at_once_after_a_single_backup() {
    let server = server(HOURLY);
    let (disk, store) = (server.disk.kill_clone(), server.store.inner().kill_clone());
    back_up(&server, &disk, &store, Origin::Original).unwrap();
    let mut server = Server::start(disk, store, server.now() + 1000, HOURLY).unwrap();
    server.run_after(1000);
    assert!(server.writer.is_continuous());
}

#[test]
fn an_older_snapshot_of_a_killed_server_hides_none_of_its_moments() {
    let mut server = server(HOURLY);
    let snapshot = server.disk.kill_clone();
    write(&server);
    server.run_after(1000);
    assert!(is_separate(back_up(&server, &snapshot, &server.store.inner().kill_clone(), Origin::Original)));
}

#[test]
fn copies_that_take_over_in_turn_share_a_history_without_changes() {
    let (server, store) = (server(HOURLY), MemFs::new());
    for _ in 0..3 {
        back_up(&server, &server.disk.kill_clone(), &store, Origin::Successor).unwrap();
    }
    assert_eq!(Archive::new(store, "backup").catalog().unwrap().plan.bases.len(), 3);
}

fn checkpoint(server: &Server, disk: &MemFs, store: &MemFs) -> Result<u64> {
    let db = open_db(disk.clone(), Options { clock: Some(server.clock.clone()), ..options() })?;
    let taken = take_checkpoint(&Archive::new(store.clone(), "backup"), &db, &mut |_, _| {});
    let taken = db.close().and(taken)?;
    taken.pruned.map(|_| taken.unix_ms)
}

#[test]
fn a_checkpoint_needs_an_unused_address_and_leaves_the_right_to_back_up() {
    let server = server(HOURLY);
    let (disk, backups, store) = (server.disk.kill_clone(), MemFs::new(), MemFs::new());
    let backed_up_at = back_up(&server, &disk, &backups, Origin::Original).unwrap().unix_ms;

    let stale = format!("backup/pieces/{:032}", 0);
    store.create_dir_all("backup/pieces").unwrap();
    store.create(&stale).unwrap();
    let at = checkpoint(&server, &disk, &store).unwrap();
    assert!(store.size(&stale).is_err());
    let expected = restore_to(&MemFs::new(), &backups, backed_up_at).unwrap().unwrap();
    assert!(restore_to(&MemFs::new(), &store, at).unwrap().unwrap() == expected);

    for (used, what) in [(&store, "there is a checkpoint already"), (&backups, "there are backups")] {
        assert!(checkpoint(&server, &disk, used).unwrap_err().to_string().contains(what));
    }
    assert!(is_refused(back_up(&server, &disk, &store, Origin::Original)));
    assert!(Server::start(disk.kill_clone(), store, server.now() + 1000, HOURLY).is_err());
    back_up(&server, &disk, &backups, Origin::Original).unwrap();
}

#[test]
fn a_crash_at_any_call_leaves_a_checkpoint_that_is_protected_or_can_be_repeated() {
    let server = server(HOURLY);
    let (disk, store) = (server.disk.kill_clone(), MemFs::new());
    let images = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let (taken, hooked) = (images.clone(), store.clone());
    store.set_call_hook(Box::new(move |_, call, _| {
        if call == "rename" || call == "sync_dir" {
            let kept = [CrashImage::None, CrashImage::All];
            taken.lock().unwrap().extend(kept.map(|kept| hooked.crash_clone(0, CrashMode::Posix, kept)));
        }
    }));
    let at = checkpoint(&server, &disk, &store).unwrap();
    store.clear_call_hook();
    let expected = restore_to(&MemFs::new(), &store, at).unwrap().unwrap();

    let images = std::mem::take(&mut *images.lock().unwrap());
    let has_base = |store: &MemFs| Archive::new(store.clone(), "backup").has_base().unwrap();
    let (finished, unfinished): (Vec<_>, Vec<_>) = images.into_iter().partition(has_base);
    assert!(!finished.is_empty() && !unfinished.is_empty());
    for store in &unfinished {
        assert_eq!(checkpoint(&server, &disk, store), Ok(at));
    }
    for store in finished.into_iter().chain(unfinished) {
        assert!(restore_to(&MemFs::new(), &store, at).unwrap().unwrap() == expected);
        assert!(is_refused(back_up(&server, &disk.kill_clone(), &store, Origin::Original)));
        assert!(Server::start(disk.kill_clone(), store, server.now() + 1000, HOURLY).is_err());
    }
}
