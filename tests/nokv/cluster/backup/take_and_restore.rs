//! Backups and restores.

use nokv::cluster::backup::{BackupError, Backups};
use nokv::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_client::{delete, put};
use nokv_vfs_mem::MemFs;

use super::{World, crashes, interrupt, key, mutations};

#[test]
fn a_backup_during_load_is_restored_into_another_size_and_equals_its_snapshot() {
    let source = World::for_copies(3);
    let dir = source.path("backups");
    source.write((0..1500).map(|n| put(key(n), n.to_string().repeat(250))).collect());
    let taken = std::thread::scope(|threads| {
        let backups = threads.spawn(|| {
            let full = source.json(&["backup", &dir]).remove(0);
            source.write([mutations(4), vec![delete(key(700))]].concat());
            [full, source.json(&["backup", &dir]).remove(0)]
        });
        for seed in (0..).take_while(|_| !backups.is_finished()) {
            source.write(mutations(seed));
        }
        backups.join().unwrap()
    });
    assert!(taken[0]["full"] == true && taken[1]["full"] == false, "{taken:?}");
    assert!((1..=116).contains(&taken[1]["changes"].as_u64().unwrap()), "{taken:?}");
    assert_eq!(source.json(&["backups", &dir, "--verify"])[0]["backups"].as_array().unwrap(), &taken);
    source.refuses(&["restore", &dir], "the cluster has data");
    source.refuses(&["restore", &dir, "--number", "3"], "no finished backup 3");

    for (number, other, nodes) in [(1, "2", 1), (2, "1", 5)] {
        let target = World::for_copies(nodes);
        interrupt(|progress| Backups::new(&dir).restore(&target.client, Some(number), progress));
        if nodes == 1 {
            target.refuses(&["status", "--wait"], "is not finished");
        }
        target.refuses(&["backup", &target.path("part")], "is not finished");
        target.refuses(&["restore", &dir, "--number", other], "is not finished");
        let restored = target.json(&["restore", &dir, "--number", &number.to_string()]).remove(0);
        assert_eq!(restored, taken[number as usize - 1]);
        let snapshot = source.content(restored["timestamp"].as_str().unwrap().parse().unwrap());
        assert!(snapshot.len() > 1400 && target.content(target.now()) == snapshot, "backup {number}");
        target.refuses(&["backup", &dir], "another cluster");
    }
}

#[test]
fn an_incremental_backup_needs_no_history() {
    let source = World::for_copies(1);
    let backups = Backups::on(MemFs::new(), "backups");
    source.write((0..10).map(|n| put(key(n), "old")).collect());
    backups.take(&source.client, &mut |_| {}).unwrap();
    source.write(vec![delete(key(0)), put(key(3), "new"), delete(key(5)), delete(key(9))]);
    source.collect_garbage(&key(9));
    let second = backups.take(&source.client, &mut |_| {}).unwrap();
    assert_eq!((second.number, second.keys, second.changes), (2, 7, 4));
    assert_eq!(backups.take(&source.client, &mut |_| {}).unwrap().bytes, 0);
    source.write(vec![put(key(5), "back")]);
    backups.take(&source.client, &mut |_| {}).unwrap();
    let target = World::for_copies(1);
    assert_eq!(backups.restore(&target.client, None, &mut |_| {}).unwrap().keys, 8);
    assert_eq!(target.content(0), source.content(0));
}

#[test]
fn neither_a_crash_nor_damage_is_taken_for_a_whole_backup() {
    let (source, fs) = (World::for_copies(1), MemFs::new());
    let on = |fs: &MemFs| Backups::on(fs.clone(), "all/backups");
    source.write(vec![put(key(1), "one")]);
    on(&fs).take(&source.client, &mut |_| {}).unwrap();
    source.write(vec![put(key(2), "two")]);
    let mut found = Vec::new();
    for image in crashes(&fs, || drop(on(&fs).take(&source.client, &mut |_| {}).unwrap())) {
        let newest = on(&image).verify(None, &mut |_| {}).unwrap();
        assert_eq!(newest.keys, newest.number);
        found.push(newest.number);
        on(&image).take(&source.client, &mut |_| {}).unwrap();
        assert_eq!(on(&image).verify(None, &mut |_| {}).unwrap().keys, 2);
    }
    assert_eq!((found.first(), found.last()), (Some(&1), Some(&2)));

    let is_refused = |fs: &MemFs| matches!(on(fs).verify(None, &mut |_| {}), Err(BackupError::Files(_)));
    let path = |name: &str| format!("all/backups/backup-00000{name}");
    for name in ["1.manifest", "1.000000.sst", "2.000000.sst"] {
        let image = fs.kill_clone();
        let file = image.open(&path(name), OpenMode::ReadWrite).unwrap();
        for (at, byte) in (0..).zip(fs.contents(&path(name)).unwrap()) {
            file.write_at(&[byte ^ 4], at).unwrap();
            assert!(is_refused(&image), "byte {at} of {name}");
            file.write_at(&[byte], at).unwrap();
        }
        image.unlink(&path(name)).unwrap();
        assert!(is_refused(&image), "without {name}");
        assert!(on(&image).take(&source.client, &mut |_| {}).is_err());
        on(&image).take_full(&source.client, &mut |_| {}).unwrap();
        assert_eq!(on(&image).verify(None, &mut |_| {}).unwrap().number, 3);
    }
}

/// The very bytes: they stand on disks.
#[test]
fn a_manifest_of_format_1_is_read_and_a_later_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let read = |format: u32| {
        let fields =
            r#""number":1,"cluster":7,"timestamp":9,"since":null,"keys":0,"changes":0,"bytes":0,"tables":[]"#;
        let json = format!("{{\"format\":{format},{fields}}}");
        let crc = nokv::core::formats::crc::crc32c(json.as_bytes());
        std::fs::write(dir.path().join("backup-000001.manifest"), format!("{json}\n{crc:08x}\n")).unwrap();
        Backups::new(dir.path().to_str().unwrap()).verify(None, &mut |_| {})
    };
    assert_eq!(read(1).map(|backup| (backup.cluster, backup.timestamp)).unwrap(), (7, 9));
    assert!(matches!(read(4), Err(BackupError::Files(nokv::Error::Unsupported { .. }))));
}

#[test]
fn a_restore_that_was_overtaken_writes_no_more() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let backups = Backups::on(MemFs::new(), "backups");
    source.write((0..5).map(|n| put(key(n), vec![7; 512 << 10])).collect());
    backups.take(&source.client, &mut |_| {}).unwrap();
    let mut live = None;
    let first = backups.restore(&target.client, None, &mut |keys| {
        assert_eq!(keys, 4, "the last key is still to come");
        backups.restore(&target.client, None, &mut |_| {}).unwrap();
        target.write(vec![put(key(4), "live")]);
        live = Some(target.content(0));
    });
    assert!(matches!(first, Err(BackupError::TakenOver)), "{first:?}");
    assert!(live == Some(target.content(0)));
}
