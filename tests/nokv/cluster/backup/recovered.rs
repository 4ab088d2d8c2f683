//! Backups from the directory of a stopped node: crashes of the command, and the rarer parts of its report.

use nokv::cluster::backup::{BackupError, Backups, Survivors};
use nokv_client::put;
use nokv_vfs_mem::MemFs;

use super::{World, crashes, interrupt, key, mutations};

impl World {
    fn stop_and_open(&mut self) -> Survivors {
        self.nodes.clear();
        Survivors::open(&[self.path("1")]).unwrap()
    }
}

#[test]
fn a_recovery_that_crashes_leaves_a_whole_backup_or_can_be_repeated() {
    let (mut world, fs) = (World::for_copies(1), MemFs::new());
    world.write(mutations(4));
    let (keys, survivors) = (world.content(0).len() as u64, world.stop_and_open());
    let on = |fs: &MemFs| Backups::on(fs.clone(), "recovered");
    let mut repeated = Vec::new();
    for image in
        crashes(&fs, || assert!(!on(&fs).recover(&survivors, &mut |_| {}).unwrap().losses.was_restoring))
    {
        let again = on(&image).recover(&survivors, &mut |_| {});
        assert!(matches!(again, Ok(_) | Err(BackupError::Occupied(_))), "{again:?}");
        assert_eq!(on(&image).verify(None, &mut |_| {}).unwrap().keys, keys);
        repeated.push(again.is_ok());
    }
    assert_eq!((repeated.first(), repeated.last()), (Some(&true), Some(&false)));
}

#[test]
fn an_unfinished_restore_is_reported() {
    let (source, mut target) = (World::for_copies(1), World::for_copies(1));
    let backups = Backups::on(MemFs::new(), "backups");
    source.write(mutations(4));
    backups.take(&source.client, &mut |_| {}).unwrap();
    interrupt(|progress| backups.restore(&target.client, None, progress));
    let recovery = Backups::on(MemFs::new(), "recovered").recover(&target.stop_and_open(), &mut |_| {});
    assert!(recovery.unwrap().losses.was_restoring);
}

#[test]
fn a_transaction_with_more_parts_than_its_status_record_lists_is_reported() {
    let mut world = World::for_copies(1);
    for n in [200, 300] {
        world.client.wait(world.client.cluster().split_at(key(n))).unwrap();
    }
    let write = |padding| {
        world
            .write((0..4).map(|n| put([&key(n * 100)[..], &vec![b'x'; padding]].concat(), "value")).collect())
    };
    write(1 << 10);
    write(40 << 10);
    world.nodes.clear();
    let report =
        crate::fixture::ok(&["cluster", "recover", &world.path("1"), "--backup", &world.path("out")]);
    let report = String::from_utf8(report).unwrap().replace(&"x".repeat(40 << 10), "...");
    for words in ["partial transactions: none", "to check): 1\n", "which wrote \"key-0000...\""] {
        assert!(report.contains(words), "{report}");
    }
}
