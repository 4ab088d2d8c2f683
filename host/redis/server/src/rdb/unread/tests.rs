use std::fs;
use std::sync::Arc;

use nokv_core::formats::redis::SYSTEM_STARTED;

use super::*;
use crate::rdb::known::Imported;
use crate::testing::Bench;

/// A dump of Redis that was taken at second 200.
const DUMP: &[u8] = b"REDIS0009\xfa\x05ctime\x03200\xfa\x08used-mem\x011\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0";

struct Place {
    dir: tempfile::TempDir,
    bench: Bench,
}

impl Place {
    /// Has these files, each modified at its second.
    fn with(files: &[(&str, u64)]) -> Self {
        let place = Self { dir: tempfile::tempdir().expect("a directory"), bench: Bench::new() };
        for (name, second) in files {
            let path = place.dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(&path, if name.ends_with(".rdb") { DUMP } else { name.as_bytes() }).expect("a file");
            let file = fs::File::options().write(true).open(path).expect("a file");
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(*second)).expect("a time");
        }
        place
    }

    fn backend(&mut self) -> Arc<dyn Backend> {
        self.bench.server.keys.txn().backend().clone()
    }

    /// What a start loads, or why it is refused. `old` is a `dir` that `--workdir` has overridden.
    fn start(&mut self, settings: &str) -> String {
        let mut config = Config::default();
        crate::conf_file::read(settings, &mut config).expect("settings");
        config.dir = self.dir.path().to_owned();
        config.overridden_dir = Some(config.dir.join("old"));
        match plan(&*self.backend(), &config) {
            Ok(start) => start.load.unwrap_or_default(),
            Err(fail) => fail.line().into_owned(),
        }
    }
}

#[test]
fn a_new_database_loads_the_newest_data_or_refuses() {
    const REFUSAL: &str = "start with --appendonly yes; to load the dump, move appendonly.aof away";
    for (files, settings, expected) in [
        (&[("dump.rdb", 200), ("appendonly.aof", 100)][..], "", "dump.rdb"),
        (&[("dump.rdb", 200), ("appendonly.aof", 300)], "", REFUSAL),
        (&[("dump.rdb", 200), ("appendonly.aof", 300)], "appendonly no", REFUSAL),
        (&[("dump.rdb", 200), ("appendonly.aof", 300)], "appendonly yes", "./appendonly.aof"),
        // A copy of the directory.
        (&[("dump.rdb", 901), ("appendonly.aof", 900)], "", REFUSAL),
        (&[("appendonly.aof", 300)], "", "./appendonly.aof"),
        (&[("appendonly.aof", 300)], "appendonly no", "to start empty, move appendonly.aof away"),
        (&[("aof/appendonly.aof.manifest", 1)], "appenddirname aof", "./aof/appendonly.aof.manifest"),
        (&[("old/dump.rdb", 200)], "", "dump.rdb"),
        (&[("old/dump.rdb", 200), ("dump.rdb", 200)], "", "and the others are loaded"),
    ] {
        let said = Place::with(files).start(settings);
        assert!(said.ends_with(expected), "{files:?} with {settings}: {said}");
    }
}

#[test]
fn a_database_with_data_starts_only_beside_files_that_it_knows() {
    for (name, input) in [
        ("dump.rdb", "dump.rdb"),
        ("old/dump.rdb", "old/dump.rdb"),
        ("appendonly.aof", "appendonly.aof"),
        ("appendonlydir/incr", "appendonlydir"),
    ] {
        let mut place = Place::with(&[(name, 1)]);
        assert_eq!(place.bench.run("SET own 1"), "+OK");
        assert!(place.start("appendonly yes").contains("has not read"), "{name}");
        Imported::of(&place.dir.path().join(input))
            .and_then(|files| files.record(&place.backend(), false))
            .expect("a record");
        assert_eq!(place.bench.run("FLUSHALL"), "+OK");
        assert_eq!(place.start("appendonly yes"), "", "{name}");
        fs::write(place.dir.path().join(name), "other data").expect("a file");
        assert!(place.start("").contains("has not read"), "{name}");
    }
}

#[test]
fn the_files_in_a_masters_directory_do_not_stop_its_successor() {
    let mut place = Place::with(&[("old/dump.rdb", 200)]);
    assert_eq!(place.start("replicaof master 1"), "");
    Known::update(&place.backend(), |known| known.has_followed = true).expect("a record");
    assert_eq!(place.start(""), "");
}

#[test]
fn append_only_files_that_an_earlier_release_has_loaded_are_accepted() {
    let mut place = Place::with(&[("dump.rdb", 200), ("appendonly.aof", 300)]);
    let backend = place.backend();
    let dump = fingerprint(&place.dir.path().join("dump.rdb")).expect("a file");
    let mut txn = crate::store::txn::Txn::new(backend.clone());
    txn.set(Table::System, SYSTEM_STARTED, dump.to_vec());
    assert!(txn.commit().is_ok());
    assert_eq!(place.start("appendonly yes"), "");
    assert!(place.start("").contains("appendonly.aof has data"), "it has loaded the older dump");

    Known::update(&backend, |known| known.add_read(&[])).expect("a record");
    assert_eq!(place.start("appendonly yes"), "", "an import before the first start changes nothing");
    Known::update(&backend, |known| known.is_incomplete = false).expect("a record");
    assert!(place.start("appendonly yes").contains("has not read"));
}
