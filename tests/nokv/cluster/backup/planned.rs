//! Verifying, restoring and pruning agree, and a half-restored cluster serves no data.

use nokv::cluster::backup::Backups;
use nokv::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_client::put;
use nokv_vfs_mem::MemFs;

use super::{World, crashes, interrupt, key};

/// Backups 1 (full), 2, 3 (full) and 4, with a change file after each. Also returns the last timestamp.
fn history(world: &World) -> (MemFs, u64) {
    let (fs, mut end) = (MemFs::new(), 0);
    let backups = Backups::on(fs.clone(), "b");
    let mut follower = backups.follow(&world.client, false, &mut |_| {}).unwrap();
    for next in 2..=5 {
        world.write(vec![put(key(next), vec![7; 200_000])]);
        end = follower.catch_up().unwrap();
        if next < 5 {
            backups.take_at(&world.client, world.now(), next == 3, &mut |_| {}).unwrap();
        }
    }
    (fs, end)
}

#[test]
fn verify_reports_the_loss_of_any_change_file_in_the_middle() {
    let (fs, _) = history(&World::for_copies(1));
    for number in ["0000000002", "0000000003", "none"] {
        let fs = fs.kill_clone();
        let lost = fs.list("b/changes").unwrap().into_iter().find(|file| file.name.starts_with(number));
        lost.iter().for_each(|file| fs.unlink(&format!("b/changes/{}", file.name)).unwrap());
        assert_eq!(
            Backups::on(fs, "b").verify_all(&mut |_| {}).unwrap().damage.len(),
            usize::from(number != "none")
        );
    }
}

#[test]
fn a_restore_gives_all_that_is_stored_or_fails() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let (fs, end) = history(&source);
    let damaged = fs.kill_clone();
    let names = damaged.list("b/changes").unwrap().into_iter().map(|file| file.name);
    let last = names.filter(|name| name.starts_with('0')).max().unwrap();
    damaged.open(&format!("b/changes/{last}"), OpenMode::ReadWrite).unwrap().write_at(b"damage", 9).unwrap();
    assert!(Backups::on(damaged, "b").restore(&target.client, None, &mut |_| {}).is_err());
    assert!(target.content(0).is_empty());

    Backups::on(fs, "b").restore(&target.client, None, &mut |_| {}).unwrap();
    assert!(target.content(0) == source.content(end) && target.content(0).contains_key(&key(5)));
}

#[test]
fn an_older_backup_stands_in_for_a_damaged_one_and_is_not_pruned() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let (fs, end) = history(&source);
    let (whole, backups) = (Backups::on(fs.kill_clone(), "b"), Backups::on(fs.clone(), "b"));
    fs.open("b/backup-000003.000000.sst", OpenMode::ReadWrite).unwrap().write_at(b"damage", 9).unwrap();
    assert_eq!(backups.prune(u64::MAX, false, &mut |_| {}).unwrap().files, 0);
    let verified = backups.verify_all(&mut |_| {}).unwrap();
    assert_eq!((verified.damage.len(), verified.plan.route(end).unwrap().base), (1, 1));
    interrupt(|progress| backups.restore_at(&target.client, end, progress));
    // The second run keeps to the backup of the first, although the damage is gone.
    assert_eq!(whole.restore_at(&target.client, end, &mut |_| {}).unwrap().number, 2);
    assert!(target.content(0) == source.content(end));
}

#[test]
fn a_prune_does_what_its_dry_run_says_and_a_crash_in_it_damages_nothing() {
    let (fs, end) = history(&World::for_copies(1));
    let backups = Backups::on(fs.clone(), "b");
    let (planned, first) =
        (backups.prune(u64::MAX, true, &mut |_| {}).unwrap(), backups.get(Some(3)).unwrap().timestamp);
    assert_eq!(planned.bases, 2);
    for image in crashes(&fs, || assert_eq!(backups.prune(u64::MAX, false, &mut |_| {}).unwrap(), planned)) {
        let catalog = Backups::on(image, "b").verify_all(&mut |_| {}).unwrap();
        assert!(catalog.damage.is_empty(), "{:?}", catalog.damage);
        assert!(matches!(catalog.periods()[..], [period] if period.from <= first && period.to == end));
    }
}

#[cfg(feature = "redis")]
#[test]
fn gateways_answer_loading_until_a_restore_is_finished_or_abandoned() {
    let backups = Backups::on(history(&World::for_copies(1)).0, "b");
    for abandons in [false, true] {
        let target = World::for_redis(1);
        let earlier = target.server();
        earlier.connect().ask("SCRIPT LOAD return");
        interrupt(|progress| backups.restore(&target.client, None, progress));
        let later = crate::fixture::Server::with_settings("--cluster", &target.address(), &[]);
        for (gateway, command) in [(&earlier, "SET k v"), (&earlier, "GET k"), (&later, "GET k")] {
            let reply = gateway.connect().ask(command);
            assert!(reply.starts_with("-LOADING"), "{command}: {reply}");
        }
        for command in ["get key-0002", "scan", "set k v"] {
            target.refuses_records(command, "a restore into this cluster is not finished");
        }
        if abandons {
            assert_eq!(target.json(&["restore", "--abandon"])[0]["abandoned"], true);
        } else {
            backups.restore(&target.client, None, &mut |_| {}).unwrap();
        }
        for gateway in [&earlier, &later] {
            crate::fixture::wait_until("it serves", || gateway.connect().ask("STRLEN key-0002") == ":200000");
        }
    }
}
