//! Damage to the manifest of a killed database, and its repair.

use nokv_db::core::vfs::{OpenMode, VfsFile};
use nokv_db::{CfId, Db, MemIndex, Version, Vfs, repair};
use nokv_testkit::AnyFs;

use super::run::Run;
use crate::small_db::files;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// The open refuses the damage or loses nothing, and so does the repair.
    pub(super) fn damage_manifest(&mut self) {
        // The loss of the last edit could undo a change of families, or the flush of unlogged writes.
        self.ingest().expect("ingest");
        if self.one_in(2) {
            self.large_transaction().expect("a large transaction");
        }
        if self.one_in(2) {
            // The last edit then releases a part of the log.
            (0..self.course.below(600)).for_each(|_| self.set());
            self.flush().expect("flush");
        }
        (0..self.course.below(8)).for_each(|_| self.set());
        let (kill, fs) = (self.setup.kill.expect("crash images"), self.setup.fs.clone());
        let intact = match self.one_in(2) {
            true => kill(&fs),
            false => self.capture_during(Self::maintain, move || kill(&fs)),
        };
        self.abandon(kill(&intact));
        let listed = self.open_read_only().expect("the intact files").manifest().tables().count();
        let (fs, dir) = (AnyFs::new(self.setup.fs.clone()), self.dir.clone());
        let has_leftovers = files(&fs, &dir).iter().filter(|path| path.ends_with(".sst")).count() > listed;
        let (is_lost, from_end) = (self.one_in(2), 20 + self.course.below(8));
        self.note(|_| format!("damaged manifest; lost: {is_lost}, leftover tables: {has_leftovers}"));
        for path in files(&fs, &dir).iter().filter(|path| path.contains("MANIFEST")) {
            if is_lost { fs.unlink(path).expect("unlink") } else { flip_bit(&fs, path, from_end) }
        }
        match self.open_read_only() {
            Ok(reader) => self.compare_copy(&reader),
            Err(error) if is_lost || error.is_corrupt() => {
                let plan = repair::plan(&fs, &dir).expect("a plan");
                self.note(|_| format!("{:?}", plan.steps));
                repair::apply(&fs, &dir, &plan).expect("repair");
                self.seen.count("repairs");
                let db = self.open_at(&dir, fs);
                if has_leftovers {
                    self.assert_has_all_values(&db);
                    self.setup.fs = intact;
                } else {
                    self.adopt_repaired(&db);
                }
            }
            Err(error) => panic!("open: {error}"),
        }
        self.open();
        self.compare_all();
    }

    /// Deleted keys may reappear from tables that a compaction had replaced, but no value is missing or old.
    fn assert_has_all_values(&self, db: &Db<AnyFs, I>) {
        for _ in 0..2 {
            for cf in self.model.families() {
                for (key, put) in self.model.scan(cf, &[], None, self.now()) {
                    let got = db.get_versioned_entry(cf, key, put.version).expect("get");
                    self.compare("after a repair", cf, key, got.as_ref(), Some(put));
                }
            }
            db.compact().expect("compact");
        }
    }

    /// Only the manifest knows the names of families, empty and dropped ones, and the seqs of compacted
    /// deletes.
    fn adopt_repaired(&mut self, db: &Db<AnyFs, I>) {
        self.made = db.cfs();
        for cf in self.model.families().into_iter().filter(|cf| self.made.iter().all(|made| made.1 != *cf)) {
            let is_empty =
                self.keys.iter().all(|key| self.model.get(cf, key, self.now(), Version::MAX).is_none());
            assert!(is_empty, "family {cf} is lost");
            self.model.drop_family(cf);
        }
        let known = self.model.families();
        for (name, _) in self.made.extract_if(.., |(_, cf)| !known.contains(cf)) {
            db.drop_cf(&name).expect("drop_cf");
        }
        self.made.retain(|(_, cf)| ![CfId::DEFAULT, CfId::LOCK, CfId::WRITE].contains(cf));
        self.model.restart_at(db.published_seq());
        self.commits.repaired = db.published_seq();
    }
}

fn flip_bit(fs: &AnyFs, path: &str, from_end: u64) {
    let (file, mut byte) = (fs.open(path, OpenMode::ReadWrite).expect("open"), [0]);
    if let Some(at) = file.size().expect("size").checked_sub(from_end) {
        file.read_exact_at(&mut byte, at).and_then(|()| file.write_at(&[byte[0] ^ 4], at)).expect("a write");
    }
}
