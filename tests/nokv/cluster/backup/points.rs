//! Points in time: reads with `--at`, the stored change feed, and resumed backups.

use std::process::{Command, Stdio};

use nokv::cluster::backup::{BackupError, Backups};
use nokv::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_client::{delete, put, unix_ms};
use nokv_testkit::process::TestProcess;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};
use serde_json::Value as Json;

use super::{World, crashes, key, mutations};
use crate::fixture::{NOKV, nokv, ok};

/// `nokv cluster backup --follow`. It is killed when it is dropped.
pub(super) struct Following(TestProcess);

impl Following {
    /// Returns once the first changes are stored.
    pub(super) fn start(nokv: Command, world: &World, dir: &str) -> Self {
        Self::start_with(nokv, world, dir, &[])
    }

    pub(super) fn start_with(mut nokv: Command, world: &World, dir: &str, flags: &[&str]) -> Self {
        nokv.args([
            "cluster",
            "backup",
            dir,
            "--follow",
            "--interval",
            "100ms",
            "--pd-addr",
            &world.address(),
        ]);
        nokv.args(flags);
        let mut process = TestProcess::spawn(nokv.stdout(Stdio::piped()));
        let line = process.read_line();
        assert!(line.starts_with("backup "), "{line}");
        // A closed terminal must not end it.
        process.signal("HUP");
        Self(process)
    }

    pub(super) fn stop(self) {
        self.0.signal("TERM");
        assert_eq!(self.wait(), Some(0));
    }

    /// Returns the exit code.
    pub(super) fn wait(mut self) -> Option<i32> {
        self.0.wait().code()
    }
}

impl World {
    /// Writes transactions until a whole second has passed, and some more. Returns that second in Unix time.
    pub(super) fn write_across_a_second(&self) -> u64 {
        let wall_ms = |at| self.client.cluster().clock_offset().to_wall(unix_ms(at));
        let second = wall_ms(self.write(mutations(4))) / 1000 + 1;
        let mut seeds = 5..;
        while wall_ms(self.write(mutations(seeds.next().unwrap()))) <= second * 1000 {}
        self.write([mutations(4), vec![put(key(999), "too late")]].concat());
        second
    }

    /// What `nokv export` prints.
    pub(super) fn export(&self, flags: &[&str]) -> String {
        let out =
            ok(&[&["export", "--format", "tsv", "--accept-loss", "--pd-addr", &self.address()], flags]
                .concat());
        String::from_utf8(out).unwrap()
    }
}

pub(super) fn timestamp(json: &Json) -> u64 {
    json.as_str().unwrap().parse().unwrap()
}

#[track_caller]
fn fails(args: &[&str], words: &str) {
    let output = nokv(args);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && said.contains(words), "{args:?}: {said}");
}

#[test]
fn every_command_with_at_sees_the_earlier_state() {
    let world = World::for_copies(1);
    let (address, copy, dir) = (world.address(), world.path("copy"), world.path("backups"));
    let at = world.write(vec![put(key(1), "old"), put(key(200), "gone")]).to_string();
    world.write(vec![put(key(1), "new"), delete(key(200)), put(key(3), "later")]);
    let read = |args: &[&str]| String::from_utf8(ok(&[args, &["--pd-addr", &address]].concat())).unwrap();
    let old = "key-0001\told\nkey-0200\tgone\n";
    assert_eq!(read(&["get", "key-0001", "--at", &at]), "old\n");
    assert_eq!(read(&["get", "key-0001", "--at", "0s ago"]), "new\n");
    assert_eq!(nokv(&["get", "key-0003", "--at", &at, "--pd-addr", &address]).status.code(), Some(1));
    assert_eq!(read(&["scan", "--reverse", "--limit", "1", "--at", &at]), "key-0200\tgone\n");
    assert_eq!(read(&["scan", "--start", "key-0002", "--end", "key-0201", "--at", &at]), "key-0200\tgone\n");
    assert_eq!(read(&["scan", "--end", "key-0200", "--count", "--at", &at]), "1\n");
    assert_eq!(read(&["scan", "--keys-only", "--at", &at]), "key-0001\nkey-0200\n");
    assert_eq!(world.export(&["--at", &at]), old);
    assert_eq!(world.json(&["export", &copy, "--at", &at])[0]["timestamp"], at);
    assert_eq!(ok(&["scan", "--workdir", &copy]), old.as_bytes());
    assert_eq!(world.json(&["backup", &dir, "--at", &at])[0]["timestamp"], at);
    assert_eq!(world.json(&["backup", &dir])[0]["changes"], 3);
    world.refuses(&["backup", &dir, "--at", &at], "backup 2 holds the same or a later state");

    let target = World::for_copies(1);
    let before = target.now().to_string();
    target.json(&["restore", &dir, "--at", &at]);
    assert_eq!(target.export(&[]), old);
    fails(&["get", "key-0001", "--at", &before, "--pd-addr", &target.address()], "before its restore");
    fails(&["scan", "--at", "2999-01-01", "--pd-addr", &address], "2999-01-01T00:00:00Z is in the future");
    fails(&["scan", "--at", "5m ago", "--workdir", &copy], "only a running cluster keeps earlier states");
    world.refuses(&["export", "s3://bucket/copy"], "only to a local directory");
}

#[test]
fn collected_history_is_an_error_for_reads_and_a_gap_in_the_stored_changes() {
    let world = World::for_copies(1);
    let (backups, client) = (Backups::on(MemFs::new(), "backups"), &world.client);
    let first = world.write(vec![put(key(1), "one")]).to_string();
    let end = backups.follow(client, false, &mut |_| {}).unwrap().catch_up().unwrap();
    let lost = world.write(vec![delete(key(1))]);
    world.collect_garbage(&key(1));
    for at in [&first, "1970-01-01", "1h ago"] {
        fails(&["get", "key-0001", "--at", at, "--pd-addr", &world.address()], "is too old");
    }
    world.refuses(&["backup", &world.path("late"), "--at", &first], "is too old");

    let mut follower = backups.follow(client, false, &mut |_| {}).unwrap();
    assert!(follower.gap_since_unix_ms().is_some());
    world.write(vec![put(key(2), "two")]);
    let (second, last) = (follower.backup().timestamp, follower.catch_up().unwrap());
    let periods: Vec<_> = backups.periods().unwrap().iter().map(|period| (period.from, period.to)).collect();
    assert_eq!(periods, [(backups.get(Some(1)).unwrap().timestamp, end), (second, last)]);
    let target = World::for_copies(1);
    for at in [1, end + 1, lost, second - 1, last + 1] {
        let refused = backups.restore_at(&target.client, at, &mut |_| {});
        assert!(matches!(refused, Err(BackupError::NotCovered(_))), "{at}: {refused:?}");
    }
    backups.restore_at(&target.client, last, &mut |_| {}).unwrap();
    assert_eq!(target.content(0), world.content(0));
}

#[test]
fn a_restore_to_a_second_equals_the_snapshot_at_that_second() {
    let source = World::for_copies(3);
    let dir = source.path("backups");
    source.write((0..450).map(|n| put(key(n), "first")).collect());
    let killed = Following::start(Command::new(NOKV), &source, &dir);
    source.refuses(&["backup", &dir, "--follow"], "locked by another process");
    source.write(mutations(9));
    drop(killed);
    // No follower runs during this second. The next one must fetch its changes.
    let second = source.write_across_a_second().to_string();
    let following = Following::start(Command::new(NOKV), &source, &dir);
    source.json(&["backup", &dir]);
    source.write(mutations(14));
    following.stop();

    let list = source.json(&["backups", &dir, "--verify"]).remove(0);
    assert_eq!(list["periods"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(list["periods"][0]["from_timestamp"], list["backups"][0]["timestamp"]);
    let target = World::for_copies(1);
    target.refuses(&["restore", &dir, "--at", "1h ago"], "do not cover");
    let restored = target.json(&["restore", &dir, "--at", &second]).remove(0);
    assert!(restored["number"] == 1 && restored["at"]["changes"].as_u64() >= Some(10), "{restored}");
    assert!(target.content(0) == source.content(timestamp(&restored["at"]["timestamp"])));
    let date = restored["at"]["date"].as_str().unwrap();
    assert!(target.export(&[]) == source.export(&["--at", date]) && target.export(&[]) != source.export(&[]));

    let target = World::for_copies(1);
    assert_eq!(target.json(&["restore", &dir, "--at", "latest"])[0]["number"], 2);
    assert!(target.content(0) == source.content(0));
    target.refuses(&["backup", &dir, "--follow"], "another cluster");

    // Without the full backup, the incremental one is useless, and so are the changes.
    std::fs::remove_file(format!("{dir}/backup-000001.manifest")).unwrap();
    let listed = nokv(&["cluster", "backups", &dir]);
    let [out, notes] = [listed.stdout, listed.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(notes.contains("backup 2 cannot be restored") && !out.contains("restore --at"), "{out}{notes}");
}

#[cfg(unix)]
#[test]
fn a_follower_whose_directory_was_renamed_claims_no_moment() {
    let world = World::for_copies(1);
    let dir = world.path("backups");
    let backups = Backups::new(&dir);
    let mut follower = backups.follow(&world.client, false, &mut |_| {}).unwrap();
    follower.catch_up().unwrap();
    std::fs::rename(&dir, world.path("elsewhere")).unwrap();
    assert!(matches!(follower.catch_up(), Err(BackupError::Files(_))));
}

#[test]
fn a_crash_of_the_follower_loses_no_change_and_damage_is_found() {
    let (source, fs) = (World::for_copies(1), MemFs::new());
    let on = |fs: &MemFs| Backups::on(fs.clone(), "backups");
    let backups = on(&fs);
    let mut follower = backups.follow(&source.client, false, &mut |_| {}).unwrap();
    let durable = follower.catch_up().unwrap();
    let at = source.write(vec![put(key(1), "one"), put(key(200), "two")]);
    source.write(vec![delete(key(1))]);
    let mut ends = Vec::new();
    let images = crashes(&fs, || ends.push(follower.catch_up().unwrap()));
    for image in &images {
        let backups = on(image);
        let end = backups.periods().unwrap()[0].to;
        assert!(end == durable || end == ends[0], "{end}");
        ends.push(end);
        let end = backups.follow(&source.client, false, &mut |_| {}).unwrap().catch_up().unwrap();
        assert_eq!(backups.periods().unwrap().iter().map(|period| period.to).collect::<Vec<_>>(), [end]);
    }
    assert_eq!((ends[1], ends[ends.len() - 1]), (durable, ends[0]));

    let target = World::for_copies(1);
    let name = fs.list("backups/changes").unwrap().into_iter().find(|entry| entry.name.ends_with(".feed"));
    let path = format!("backups/changes/{}", name.unwrap().name);
    let file = fs.open(&path, OpenMode::ReadWrite).unwrap();
    for (offset, byte) in (0..).zip(fs.contents(&path).unwrap()) {
        file.write_at(&[byte ^ 4], offset).unwrap();
        let refused = backups.restore_at(&target.client, at, &mut |_| {});
        assert!(matches!(refused, Err(BackupError::Files(_))), "byte {offset}");
        file.write_at(&[byte], offset).unwrap();
    }
    on(&images[0]).restore_at(&target.client, at, &mut |_| {}).unwrap();
    assert_eq!(target.content(0), source.content(at));
}

#[test]
fn a_follower_continues_without_a_backup_and_after_a_corrupt_file() {
    let world = World::for_copies(1);
    let dir = world.path("backups");
    let backups = Backups::new(&dir);
    let follow = |is_full| {
        let mut follower = backups.follow(&world.client, is_full, &mut |_| {}).unwrap();
        world.write(mutations(4));
        (follower.backup().number, follower.gap_since_unix_ms().is_some(), follower.catch_up().unwrap())
    };
    world.write(mutations(9));
    let (_, _, first_end) = follow(false);
    // Another backup would fail on this table.
    let table = format!("{dir}/backup-000001.000000.sst");
    let intact = std::fs::read(&table).unwrap();
    std::fs::write(&table, "corrupt").unwrap();
    assert!(matches!(follow(false), (1, false, _)));
    std::fs::write(&table, intact).unwrap();

    let files = std::fs::read_dir(format!("{dir}/changes")).unwrap().map(|entry| entry.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|end| end == "feed")).max().unwrap();
    std::fs::write(&newest, "corrupt").unwrap();
    let target = World::for_copies(1);
    target.refuses(&["restore", &dir, "--at", "latest"], "checksum");
    assert!(matches!(follow(true), (2, true, _)));
    let listed = nokv(&["cluster", "backups", &dir, "--verify", "--json"]);
    let said = String::from_utf8_lossy(&listed.stderr);
    assert!(listed.status.code() == Some(2) && said.contains(newest.to_str().unwrap()), "{said}");
    let list: Json = serde_json::from_slice(&listed.stdout).unwrap();
    assert!(list["verified"] == 2 && list["periods"].as_array().unwrap().len() == 2, "{list}");
    assert_eq!(timestamp(&list["periods"][0]["to_timestamp"]), first_end - 1);
    target.json(&["restore", &dir, "--at", "latest"]);
    assert!(target.content(0) == world.content(0));
}

#[test]
fn a_transaction_that_spans_two_files_is_restored_whole_or_not_at_all() {
    let (source, target, fs) = (World::for_copies(1), World::for_copies(1), MemFs::new());
    let backups = Backups::on(fs.clone(), "backups");
    let mut follower = backups.follow(&source.client, false, &mut |_| {}).unwrap();
    let write = |fill| source.write((0..6).map(|n| put(key(n * 40), vec![fill; 1 << 20])).collect());
    let (first, second) = (write(1), write(2));
    follower.catch_up().unwrap();
    let mut names: Vec<String> =
        fs.list("backups/changes").unwrap().into_iter().map(|entry| entry.name).collect();
    names.retain(|name| name.ends_with(".feed"));
    let cut = fs.kill_clone();
    cut.unlink(&format!("backups/changes/{}", names.iter().max().unwrap())).unwrap();
    let cut = Backups::on(cut, "backups");
    assert_eq!(cut.periods().unwrap()[0].to, second - 1);
    assert!(matches!(cut.restore_at(&target.client, second, &mut |_| {}), Err(BackupError::NotCovered(_))));
    cut.restore_at(&target.client, second - 1, &mut |_| {}).unwrap();
    assert!(target.content(0) == source.content(first));

    let target = World::for_copies(1);
    super::interrupt(|progress| backups.restore_at(&target.client, second, progress));
    assert!(matches!(
        backups.restore_at(&target.client, first, &mut |_| {}),
        Err(BackupError::BeingRestored(_))
    ));
    backups.restore_at(&target.client, second, &mut |_| {}).unwrap();
    assert!(target.content(0) == source.content(second));
}

#[test]
fn an_interrupted_backup_keeps_its_full_tables_and_still_holds_the_latest_state() {
    let (source, fs) = (World::for_copies(1), MemFs::new());
    let on = |fs: &MemFs| Backups::on(fs.clone(), "backups");
    // A table is full after 64 of these.
    for n in (10..76).step_by(2) {
        source.write([n, n + 1].map(|n| put(key(n), vec![n as u8; 1 << 20])).into());
    }
    let stop = |keys| {
        if keys == 65 {
            std::panic::resume_unwind(Box::new(()));
        }
    };
    let interrupted = || on(&fs).take(&source.client, &mut { stop });
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(interrupted)).is_err());
    let (fs, first) =
        (fs.crash_clone(0, CrashMode::Posix, CrashImage::None), "backups/backup-000001.000000.sst");
    assert!(on(&fs).list().unwrap().is_empty());
    let (kept, damaged) = (fs.contents(first).unwrap(), fs.kill_clone());

    source.write(vec![put(key(1), "new"), put(key(11), "changed"), delete(key(12))]);
    let backup = on(&fs).take(&source.client, &mut |_| {}).unwrap();
    assert_eq!((backup.number, backup.since, backup.keys, backup.changes), (1, None, 66, 64 + 3 + 2));
    assert!(fs.contents(first).unwrap() == kept);
    source.write((13..75).map(|n| delete(key(n))).collect());
    assert_eq!(on(&fs).take(&source.client, &mut |_| {}).unwrap().changes, 62);
    let target = World::for_copies(1);
    on(&fs).restore(&target.client, None, &mut |_| {}).unwrap();
    assert!(target.content(0) == source.content(0));

    damaged.unlink(first).unwrap();
    assert_eq!(on(&damaged).take(&source.client, &mut |_| {}).unwrap().changes, 4);
}
