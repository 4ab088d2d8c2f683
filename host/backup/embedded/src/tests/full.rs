//! A destination without any free space.

use std::sync::{Arc, Mutex};

use nokv_db::origin::Origin;
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::cases::{HOURLY, paths, server, write};
use super::{HOUR_MS, Server, content, options};
use crate::{Archive, Policy, take_single_base};

const SHORT: Policy = Policy { retention_ms: Some(HOUR_MS), ..HOURLY };

/// It has several hourly bases with different data. The second value is a full copy of its destination.
fn server_and_full_store() -> (Server, MemFs) {
    let mut server = server(HOURLY);
    for _ in 0..5 {
        write(&server);
        server.db.compact().unwrap();
        server.run_after(HOUR_MS);
    }
    let store = filled(server.store.inner().kill_clone());
    (server, store)
}

fn filled(store: MemFs) -> MemFs {
    store.set_capacity(store.used());
    store
}

fn assert_goes_on(old: &Server, store: MemFs) {
    let mut server = Server::start(old.disk.kill_clone(), store, old.now(), SHORT).unwrap();
    server.db.set(b"later", b"").unwrap();
    server.run_after(1000);
    assert!(paths(&server, ".base").len() < paths(old, ".base").len());
    assert_eq!(server.archive().verify(&mut |_, _| {}).unwrap().damage, []);
    assert!(server.restore_latest() == Some(content(&server.db)));
}

#[test]
fn a_start_prunes_a_full_destination_and_goes_on_after_a_crash_at_any_call() {
    let (old, store) = server_and_full_store();
    let images = Arc::new(Mutex::new(Vec::new()));
    let (taken, watched) = (images.clone(), store.clone());
    store.sync_all();
    store.set_call_hook(Box::new(move |_, _, _| {
        let mut taken = taken.lock().unwrap();
        let image = watched.crash_clone(taken.len() as u64, CrashMode::Posix, CrashImage::Random);
        taken.push(image);
    }));
    drop(Server::start(old.disk.kill_clone(), store.clone(), old.now(), SHORT).unwrap());
    store.clear_call_hook();
    assert!(store.refusals() > 0);

    let capacity = old.store.inner().used();
    for image in std::mem::take(&mut *images.lock().unwrap()) {
        assert_eq!(Archive::new(image.clone(), "backup").catalog().unwrap().damage, []);
        image.set_capacity(capacity);
        assert_goes_on(&old, image);
    }
}

#[test]
fn a_start_without_a_retention_period_reports_a_full_destination_and_removes_nothing() {
    let (old, store) = server_and_full_store();
    let error = Server::start(old.disk.kill_clone(), store.clone(), old.now(), HOURLY).err().unwrap();
    assert!(error.is_no_space());
    assert_eq!(store.used(), old.store.inner().used());
}

#[test]
fn a_single_backup_prunes_a_full_destination_and_succeeds() {
    let (old, store) = server_and_full_store();
    let options = nokv_db::Options { clock: Some(old.clock.clone()), ..options() };
    let db = open_db(old.disk.kill_clone(), options).unwrap();
    old.clock.advance_ms(1000);
    let archive = Archive::new(store, "backup");
    let at = take_single_base(&archive, &db, Origin::Original, SHORT, &mut |_, _| {}).unwrap().unix_ms;
    assert_eq!(archive.catalog().unwrap().latest, Some(at));
}
