use std::fs;
use std::time::SystemTime;

use super::*;
use crate::rdb::known::Imported;
use crate::rdb::unread::plan;
use crate::testing::Bench;

struct Place {
    dir: tempfile::TempDir,
    bench: Bench,
}

impl Place {
    fn new(settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::new();
        crate::conf_file::read(settings, &mut bench.server.state.config).expect("settings");
        bench.server.state.config.dir = dir.path().to_owned();
        Self { dir, bench }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Lets the server finish its dumps, and returns the failure of the last.
    fn settle(&mut self) -> Option<String> {
        self.bench.server.look_at_saver();
        while self.bench.server.state.persistence.saver.is_busy() {
            self.bench.server.look_at_saver();
            std::thread::yield_now();
        }
        self.bench.server.state.persistence.saver.failure.clone()
    }

    fn save(&mut self) -> Option<String> {
        self.bench.run("BGSAVE");
        self.settle()
    }

    fn may_start(&mut self) -> bool {
        let server = &mut self.bench.server;
        plan(&**server.keys.txn().backend(), &server.state.config).is_ok()
    }

    fn record_import(&mut self, path: &Path, has_skipped: bool) {
        fs::write(path, "imported").expect("a file");
        let backend = self.bench.server.keys.txn().backend().clone();
        Imported::of(path).and_then(|files| files.record(&backend, has_skipped)).expect("a record");
    }
}

#[test]
fn a_save_point_writes_a_dump_only_after_a_change() {
    let mut place = Place::new("save 1 1");
    let saves_after_a_second = |place: &mut Place| {
        place.bench.server.state.persistence.saver.pretend_to_rest();
        assert_eq!(place.settle(), None);
        place.bench.server.state.persistence.saver.saves
    };
    assert_eq!(saves_after_a_second(&mut place), 0);
    place.bench.run("SET k new");
    assert_eq!([saves_after_a_second(&mut place), saves_after_a_second(&mut place)], [1, 1]);
    assert!(fs::read(place.path("dump.rdb")).expect("a dump").windows(3).any(|bytes| bytes == b"new"));

    // After a crash, the dump may lack the last writes.
    place.bench.server.adopt_dump().expect("a dump");
    assert_eq!(saves_after_a_second(&mut place), 2);

    // A replica whose full sync does not fit is empty, and its dump is all that is left.
    place.bench.run("SET k newer");
    place.bench.server.give_up_load(Path::new("missing"), "no space");
    assert_eq!((place.bench.run("DBSIZE"), saves_after_a_second(&mut place)), (":0".to_owned(), 2));
    assert!(place.bench.server.state.persistence.saver.is_current());
}

#[test]
fn a_dump_that_is_put_back_stops_the_start() {
    let mut place = Place::new("");
    let [dump, monday, tuesday] = ["dump.rdb", "monday", "tuesday"].map(|name| place.path(name));
    fs::write(place.path("ORIGIN"), "original").expect("a file");
    for archived in [&monday, &tuesday] {
        place.bench.run("INCR day");
        assert_eq!(place.save(), None);
        fs::hard_link(&dump, archived).expect("a link");
    }
    place.bench.run("FLUSHALL");
    assert!(place.may_start());

    // A copy of the last dump has another time. So has each file in a copy of the directory.
    let file = fs::File::options().write(true).open(&dump).expect("a dump");
    let written_at = file.metadata().and_then(|about| about.modified()).expect("a time");
    file.set_modified(SystemTime::now() + Duration::from_secs(60)).expect("a time");
    assert!(!place.may_start() && place.save().is_some());
    fs::rename(place.path("ORIGIN"), place.path("original")).expect("a rename");
    fs::copy(place.path("original"), place.path("ORIGIN")).expect("a copy");
    assert!(place.may_start());
    file.set_modified(written_at).expect("a time");

    fs::remove_file(&dump).expect("a removal");
    place.bench.server.look_at_dump(true);
    for archived in [&monday, &tuesday] {
        fs::rename(archived, &dump).expect("a rename");
        assert!(!place.may_start());
    }
}

#[test]
fn a_save_under_another_name_leaves_the_first_dump_known() {
    let mut place = Place::new("");
    for name in ["dump.rdb", "other.rdb", "dump.rdb"] {
        place.bench.server.state.config.dump_file = name.to_owned();
        assert!(place.may_start(), "{name}");
        place.bench.run("INCR k");
        assert_eq!(place.save(), None, "{name}");
    }
}

#[test]
fn a_save_replaces_only_a_dump_whose_data_the_database_has_had() {
    for (import, is_replaced) in [(None, false), (Some(true), false), (Some(false), true)] {
        let mut place = Place::new("");
        let dump = place.path("dump.rdb");
        fs::write(&dump, "imported").expect("a file");
        if let Some(has_skipped) = import {
            place.record_import(&dump, has_skipped);
            place.bench.server.adopt_dump().expect("a dump");
        }
        assert_eq!(place.save().is_none(), is_replaced, "{import:?}");
        assert_eq!(fs::read(&dump).expect("a dump") != b"imported", is_replaced, "{import:?}");
        assert_eq!(fs::read_dir(place.dir.path()).expect("a directory").count(), 1);
    }
}

#[test]
fn a_server_that_began_from_a_dump_has_the_points_of_redis_unless_it_has_its_own() {
    for (settings, expected) in [("", &points::OF_REDIS[..]), ("save \"\"", &[]), ("save 5 6", &[(5, 6)])] {
        let mut place = Place::new(settings);
        let backend = place.bench.server.keys.txn().backend().clone();
        Known::update(&backend, |known| known.began_from_dump = true).expect("a record");
        place.bench.server.adopt_dump().expect("no dump");
        assert_eq!(place.bench.server.state.config.save, expected, "{settings}");
    }
}

#[test]
fn the_status_is_not_ok_while_an_overridden_dir_keeps_its_old_dump() {
    let mut place = Place::new("save 60 1");
    let old = tempfile::tempdir().expect("a directory");
    place.bench.server.state.config.overridden_dir = Some(old.path().to_owned());
    place.record_import(&old.path().join("dump.rdb"), false);
    for status in ["err", "ok"] {
        assert_eq!(place.save(), None);
        assert!(place.bench.run("INFO persistence").contains(&format!("rdb_last_bgsave_status:{status}")));
        fs::write(old.path().join("dump.rdb"), "of a server that still runs").expect("a file");
    }
}
