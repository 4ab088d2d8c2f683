//! Encrypted backups in a directory.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use nokv::cluster::backup::is_being_restored;
use nokv_client::put;

use super::points::{Following, timestamp};
use super::{World, key};
use crate::fixture::NOKV;

pub(super) const FLAG: &str = "--encryption-key";
/// The bytes of these keys are all 0x42 and all 0x43.
pub(super) const KEY: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
pub(super) const OTHER_KEY: &str =
    "AGE-SECRET-KEY-1GDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDPSST380Y";
const SECRET: &str = "a stored value";

impl World {
    pub(super) fn key_file(&self, name: &str, secret: &str) -> String {
        let path = self.path(name);
        fs::write(&path, format!("# for tests\n{secret}\n")).unwrap();
        path
    }

    /// Takes a full and an incremental backup, and stores changes after each.
    fn back_up_and_follow(&self, dir: &str, flags: &[&str]) {
        self.write(vec![put(key(1), SECRET), put(key(200), SECRET)]);
        let following = Following::start_with(Command::new(NOKV), self, dir, flags);
        self.write(vec![put(key(2), SECRET)]);
        assert_eq!(self.json(&[&["backup", dir], flags].concat())[0]["full"], false);
        self.write(vec![put(key(3), SECRET)]);
        following.stop();
    }
}

/// The content of each file of the backups in `dir`, by path.
fn files(dir: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = [dir.to_owned(), format!("{dir}/changes")].into_iter().flat_map(fs::read_dir).flatten();
    let paths =
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file() && !path.ends_with("LOCK"));
    paths.map(|path| (path.display().to_string(), fs::read(&path).unwrap())).collect()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn an_encrypted_backup_restores_to_a_point_in_time_and_holds_nothing_in_clear() {
    let source = World::for_copies(1);
    let (dir, right) = (source.path("backups"), source.key_file("right", KEY));
    source.back_up_and_follow(&dir, &[FLAG, &right]);
    let following = Following::start_with(Command::new(NOKV), &source, &dir, &[FLAG, &right]);
    let at = source.write(vec![put(key(4), SECRET)]);
    source.write(vec![put(key(4), "too late")]);
    following.stop();

    let stored = files(&dir);
    assert!(stored.len() >= 6, "{:?}", stored.keys());
    for (path, bytes) in &stored {
        assert!(bytes.starts_with(b"age-encryption.org/v1\n"), "{path}");
        assert!(!contains(bytes, SECRET) && !contains(bytes, "key-000"), "{path}");
    }
    let list = source.json(&["backups", &dir, "--verify", FLAG, &right]).remove(0);
    assert!(list["verified"] == 2 && list["periods"].as_array().unwrap().len() == 1, "{list}");
    let target = World::for_copies(1);
    let restored = target.json(&["restore", &dir, "--at", &at.to_string(), FLAG, &right]).remove(0);
    assert_eq!(timestamp(&restored["at"]["timestamp"]), at);
    assert!(target.content(0) == source.content(at) && target.content(0) != source.content(0));
}

#[test]
fn a_wrong_missing_or_needless_key_is_refused_and_changes_no_file() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let (dir, clear) = (source.path("backups"), source.path("clear"));
    let (right, wrong) = (source.key_file("right", KEY), source.key_file("wrong", OTHER_KEY));
    source.back_up_and_follow(&dir, &[FLAG, &right]);
    source.json(&["backup", &clear]);
    let before = (files(&dir), files(&clear));
    let cases: [(&[&str], &str); 3] = [
        (&[&dir], "is encrypted"),
        (&[&dir, FLAG, &wrong], "another key"),
        (&[&clear, FLAG, &right], "is not encrypted"),
    ];
    let commands: [&[&str]; 5] = [
        &["backup"],
        &["backup", "--full"],
        &["backup", "--follow"],
        &["backup", "--follow", "--full"],
        &["backups"],
    ];
    for (args, words) in cases {
        for command in commands {
            source.refuses(&[command, args].concat(), words);
        }
        target.refuses(&[&["restore"], args].concat(), words);
    }
    assert!(before == (files(&dir), files(&clear)) && target.content(0).is_empty());

    // After corruption, only a full backup with the key continues.
    fs::write(format!("{dir}/backup-000002.manifest"), "").unwrap();
    source.refuses(&["backup", &dir, "--full"], "is encrypted");
    assert_eq!(source.json(&["backup", &dir, "--full", FLAG, &right])[0]["number"], 3);
}

#[test]
fn a_changed_truncated_swapped_or_clear_file_fails_a_restore_before_it_writes() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let (dir, clear, right) = (source.path("backups"), source.path("clear"), source.key_file("right", KEY));
    source.back_up_and_follow(&clear, &[]);
    source.back_up_and_follow(&dir, &[FLAG, &right]);
    let (stored, in_clear) = (files(&dir), files(&clear));
    let restore = ["restore", &dir, "--at", "latest", FLAG, &right];
    // The restore reads only the newest of several files of changes.
    let newest = stored.keys().next_back().unwrap();
    for (path, good) in stored.iter().filter(|(path, _)| *path == newest || !path.contains("/changes/")) {
        let ending = path.rsplit('.').next().unwrap();
        let changed = |at: usize| {
            let mut bytes = good.clone();
            bytes[at] ^= 1;
            bytes
        };
        let mut cases = vec![changed(40), changed(good.len() - 20), good[..good.len() - 1].to_vec()];
        for others in [&stored, &in_clear] {
            let other = others.iter().find(|(other, _)| *other != path && other.ends_with(ending));
            cases.extend(other.map(|(_, bytes)| bytes.clone()));
        }
        // The first backup and the changes would stand in for the second backup.
        let is_second = path.contains("backup-000002");
        let hidden = stored.iter().filter(|(path, _)| is_second && path.contains("/changes/"));
        hidden.clone().for_each(|(path, _)| fs::remove_file(path).unwrap());
        for bytes in cases {
            fs::write(path, bytes).unwrap();
            target.refuses(&restore, "is corrupt");
            assert!(target.content(0).is_empty() && !is_being_restored(&target.client).unwrap(), "{path}");
        }
        hidden.chain([(path, good)]).for_each(|(path, good)| fs::write(path, good).unwrap());
    }
    target.json(&restore);
    assert!(target.content(0) == source.content(0));
}
