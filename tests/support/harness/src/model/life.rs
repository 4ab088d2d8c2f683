//! Operations on the database as a whole: flush, compaction, families, copies, reopening.

use nokv_db::{Db, Error, MemIndex, Options, Result, Vfs, repair};
use nokv_testkit::{AnyFs, ColdFs, MappedFs};
use nokv_vfs_mem::FaultFs;

use super::choices::{self, one_in, pick};
use super::commits::Commits;
use super::run::{Mode, Run};
use crate::small_db::files;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// Opens and checks a database under a new option set.
    pub(super) fn open_at(&mut self, dir: &str, fs: AnyFs) -> Db<AnyFs, I> {
        let options = choices::options(&mut self.options_course, dir, &self.clock);
        let maps_tables = options.seed.is_some_and(|seed| seed % 4 == 0);
        let fs = if maps_tables { AnyFs::new(MappedFs::new(fs)) } else { fs };
        let db = Db::<AnyFs, I>::open_with(fs, (self.setup.index)(&options), options).expect("open");
        let report = db.check_all().expect("check_all");
        assert!(report.is_clean(), "after opening: {report:#?}");
        db
    }

    pub(super) fn open(&mut self) {
        let fs = &self.setup.fs;
        (self.faults, self.cold) = (FaultFs::new(fs.clone()), ColdFs::new(fs.clone()));
        let fs = match self.mode {
            _ if one_in(&mut self.options_course, 5) => AnyFs::new(self.cold.clone()),
            Mode::Stress { .. } => AnyFs::new(self.faults.clone()),
            Mode::Plain | Mode::Compared => AnyFs::new(fs.clone()),
        };
        let db = self.open_at(&self.dir.clone(), fs);
        assert_eq!(db.published_seq(), self.model.seq(), "after opening: {:?}", db.open_report());
        self.options_text = format!("{:?}", db.options());
        (self.db, self.commits) =
            (Some(db), Commits { repaired: self.commits.repaired, ..Commits::default() });
        self.synced();
    }

    pub(super) fn open_read_only(&self) -> Result<Db<AnyFs, I>> {
        let options = Options {
            read_only: true,
            mem_table_bytes: 1 << 20,
            clock: Some(self.clock.clone()),
            ..Options::new(&self.dir)
        };
        Db::open_with(AnyFs::new(self.setup.fs.clone()), (self.setup.index)(&options), options)
    }

    /// Drops the database, and continues with the files in `image`.
    pub(super) fn abandon(&mut self, image: V) {
        self.pasts.clear();
        self.held.clear();
        self.seen.add(&self.db.take().expect("it is open"));
        self.setup.fs = image;
    }

    pub(super) fn remove_files(&self, dir: &str) {
        files(&self.setup.fs, dir).iter().for_each(|path| self.setup.fs.unlink(path).expect("unlink"));
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.note(|_| "flush".to_owned());
        self.db().flush().map(|()| self.flushed())
    }

    pub(super) fn sync(&mut self) -> Result<()> {
        self.note(|_| "sync".to_owned());
        assert_eq!([self.db().sync()?, self.db().durable_seq()], [self.model.seq(); 2]);
        self.synced();
        Ok(())
    }

    /// Work that changes files, but no data.
    pub(super) fn maintain(&mut self) -> Result<()> {
        let (roll, checks) = (self.course.below(16), std::cell::Cell::new(self.course.below(10)));
        self.note(|_| format!("maintenance {roll}"));
        match roll {
            0..4 => self.flush(),
            4..8 => self.collect(),
            8..10 => self.compact_range(),
            10 => self.reclaim_range(),
            11 => self.db().compact(),
            12 => self.db().compact_until(|| checks.replace(checks.get().saturating_sub(1)) == 0).map(drop),
            13 => self.db().wal_watchdog_step().map(drop),
            14 => self.db().run_background_work(),
            _ => self.db().wait_idle(),
        }
    }

    fn compact_range(&mut self) -> Result<()> {
        let cf = self.family();
        let (lower, upper) = (self.one_in(2).then(|| self.key()), self.one_in(2).then(|| self.key()));
        self.db().compact_range(cf, lower.as_deref(), upper.as_deref()).map(|()| self.flushed())
    }

    fn reclaim_range(&mut self) -> Result<()> {
        let cf = self.family();
        let lower = if self.one_in(2) { self.key() } else { Vec::new() };
        let upper = self.one_in(2).then(|| self.key());
        self.db().reclaim_range(cf, &lower, upper.as_deref(), self.model.seq())?;
        self.flushed();
        Ok(())
    }

    fn collect(&mut self) -> Result<()> {
        let ratio = pick(&mut self.course, &[0.01, 0.3, 0.7]);
        let report = match self.db().run_value_log_gc(ratio) {
            Err(Error::NothingToCollect | Error::GcRejected) => return Ok(()),
            report => report?,
        };
        let is_complete = report.segments > 0 && report.refused == 0;
        assert!(
            is_complete || self.faults.failures() > 0,
            "{report:?}: {:?}",
            self.db().health().value_log_refusals
        );
        Ok(())
    }

    pub(super) fn change_options(&mut self) {
        let (cf, options) = (self.family(), choices::family_options(&mut self.options_course));
        let kept_from = [0, self.now_ms(), u64::MAX, u64::MAX][self.options_course.below(4) as usize];
        self.note(|_| format!("family {cf} gets {options:?}; expired entries stay from {kept_from}"));
        self.db().set_cf_options(cf, options).expect("set_cf_options");
        self.db().engine().separate_at_flush(cf, if kept_from == 0 { usize::MAX } else { 10 });
        self.db().keep_expired_from(kept_from);
    }

    pub(super) fn create_family(&mut self) {
        let name = format!("f{}", self.course.below(4));
        self.note(|_| format!("create {name}"));
        let there = self.made.iter().any(|(n, _)| *n == name);
        match self.db().create_cf(&name) {
            Ok(cf) => {
                assert!(!there, "{name} was made twice");
                assert_eq!(self.db().cf(&name), Some(cf));
                assert_eq!(self.db().family(&name).map(|family| family.id()), Ok(cf));
                self.model.create(cf);
                self.made.push((name, cf));
            }
            Err(Error::InvalidArgument(_)) => assert!(there, "{name} was refused"),
            Err(error) => panic!("create_cf: {error}"),
        }
    }

    pub(super) fn drop_family(&mut self) {
        if self.made.is_empty() {
            return;
        }
        let at = self.course.below(self.made.len() as u64) as usize;
        let (name, cf) = self.made.swap_remove(at);
        self.note(|_| format!("drop {name}"));
        self.db().drop_cf(&name).expect("drop_cf");
        self.model.drop_family(cf);
        self.seen.count("families");
        assert_eq!(self.db().cf(&name), None);
        assert!(matches!(self.db().get_cf(cf, b"key"), Err(Error::UnknownFamily(_))));
        assert!(matches!(self.db().set_cf(cf, b"key", b""), Err(Error::UnknownFamily(_))));
    }

    /// Closes and opens again under other options.
    pub(super) fn reopen(&mut self) {
        self.pasts.clear();
        self.held.clear();
        let db = self.db.take().expect("it is open");
        self.seen.add(&db);
        self.seen.count("reopens");
        if self.course.below(4) == 0 {
            // The last handle closes.
            drop(db);
        } else {
            db.close().expect("close");
            assert!(db.is_closed());
            assert_eq!(db.get(b"key").map(|v| v.is_some()), Err(Error::Closed));
        }
        self.open();
        self.note(|_| "reopened".to_owned());
        assert!(self.db().open_report().clean, "{:?}", self.db().open_report());
        self.compare_all();
    }

    /// The death of the process: nothing that was acknowledged is lost.
    pub(super) fn kill(&mut self) {
        let Some(kill) = self.setup.kill else { return self.reopen() };
        if self.commits.first_unflushed().is_some() {
            self.flush().expect("flush");
        }
        self.abandon(kill(&self.setup.fs));
        self.seen.count("kills");
        self.open();
        self.note(|_| "killed".to_owned());
        self.compare_all();
    }

    /// A copy equals the original.
    pub(super) fn checkpoint(&mut self) {
        self.seen.count("checkpoints");
        let target = format!("{}/copy{}", self.setup.dir, self.number);
        self.note(|_| format!("checkpoint {target}"));
        let seq = self.db().checkpoint(&target).expect("checkpoint");
        self.flushed();
        assert_eq!(seq, self.model.seq());
        let copy = self.open_at(&target, AnyFs::new(self.setup.fs.clone()));
        assert_eq!(copy.published_seq(), seq);
        self.compare_copy(&copy);
        self.model.families().iter().for_each(|cf| copy.set_cf(*cf, b"only in the copy", b"x").expect("set"));
        copy.close().expect("close");
        assert_eq!(self.db().get(b"only in the copy").expect("get"), None);
        self.repair_copy(&target);
        self.remove_files(&target);
    }

    /// A closed copy loses its manifest, and still equals the original after a repair.
    fn repair_copy(&mut self, dir: &str) {
        let fs = AnyFs::new(self.setup.fs.clone());
        for entry in fs.list(dir).expect("list").iter().filter(|entry| entry.name.starts_with("MANIFEST")) {
            fs.unlink(&format!("{dir}/{}", entry.name)).expect("unlink");
        }
        repair::apply(&fs, dir, &repair::plan(&fs, dir).expect("a plan")).expect("repair");
        let copy = self.open_at(dir, fs);
        self.model.families().iter().for_each(|cf| copy.del_cf(*cf, b"only in the copy").expect("del"));
        self.compare_copy(&copy);
        copy.compact().expect("compact");
        self.compare_copy(&copy);
    }
}
