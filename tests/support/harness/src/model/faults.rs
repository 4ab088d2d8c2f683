//! Crashes and I/O errors in the middle of operations. The history continues on what they leave.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_db::core::vfs::IoErrorKind;
use nokv_db::{Error, MemIndex, Result, Seq, Vfs};
use nokv_vfs_mem::{Op, Rule};

use super::choices::pick;
use super::run::{Mode, Run};

/// An episode ends after this many operations if its fault has not struck.
const EPISODE_OPS_MAX: usize = 12;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// An operation that changes files.
    pub(super) fn disk_operation(&mut self) -> Result<()> {
        match self.course.below(20) {
            0..8 => self.batch(),
            8..10 => self.large_transaction(),
            10..12 => self.ingest(),
            12 => self.erase(),
            13 => self.sync(),
            _ => self.maintain(),
        }
    }

    /// Runs `work` until a random call of the file system, and returns what `capture` returned just before
    /// that call.
    pub(super) fn capture_during<T: Clone + Send + Sync + 'static>(
        &mut self,
        work: fn(&mut Self) -> Result<()>,
        capture: impl Fn() -> T + Clone + Send + Sync + 'static,
    ) -> T {
        let (captured, reach) = (Arc::new(OnceLock::new()), pick(&mut self.course, &[10, 40, 200]));
        let (left, slot, early) =
            (AtomicU64::new(self.course.below(reach)), captured.clone(), capture.clone());
        self.faults.observe(move |op, _| {
            if !matches!(op, Op::Read | Op::Open | Op::Size) && left.fetch_sub(1, Ordering::SeqCst) == 0 {
                slot.get_or_init(&early);
            }
        });
        for _ in (0..EPISODE_OPS_MAX).take_while(|_| captured.get().is_none()) {
            work(self).expect("an operation without a fault");
        }
        self.faults.observe(|_, _| {});
        captured.get_or_init(capture).clone()
    }

    /// A function that returns the files after a kill or a power cut, and the seq up to which logged writes
    /// must survive.
    fn crash_image(&mut self) -> impl Fn() -> (V, Seq) + Clone + Send + Sync + use<V, I> {
        let (Mode::Stress { power_cut }, Some(kill)) = (&self.mode, self.setup.kill) else {
            panic!("no crash images")
        };
        let (power_cut, fs, synced) = (*power_cut, self.setup.fs.clone(), self.commits.synced.clone());
        let (is_kill, seed, acknowledged) = (self.one_in(4), self.course.next(), self.model.seq());
        self.note(|_| format!("a crash follows; only of the process: {is_kill}"));
        move || {
            let synced = Seq(synced.load(Ordering::SeqCst));
            if is_kill { (kill(&fs), synced.max(acknowledged)) } else { (power_cut(&fs, seed), synced) }
        }
    }

    pub(super) fn crash(&mut self) {
        let (capture, flushed) = (self.crash_image(), self.commits.flushed);
        let image = self.capture_during(Self::disk_operation, capture);
        self.commits.flushed = flushed;
        self.seen.count("crashes");
        self.recover(image);
    }

    /// A call fails. Either the database goes on with exactly the acknowledged writes, or it is read-only
    /// until a restart.
    pub(super) fn io_error(&mut self) {
        let kind = pick(&mut self.course, &[IoErrorKind::Other, IoErrorKind::NoSpace]);
        let calls = [
            Op::Create,
            Op::Write,
            Op::Write,
            Op::Allocate,
            Op::Sync,
            Op::Flush,
            Op::SyncDir,
            Op::Rename,
            Op::Unlink,
            Op::Open,
            Op::Read,
        ];
        let rule = Rule::new(pick(&mut self.course, &calls), kind).skip(self.course.below(8));
        let rule = rule.path(pick(&mut self.course, &["", "", "MANIFEST", "wal", "vlog", "tables"]));
        let rule = if self.one_in(3) { rule.short(self.course.below(300) as usize) } else { rule };
        self.note(|_| format!("{rule:?}"));
        let failures = self.faults.failures();
        self.faults.add_rule(rule);
        let result = (0..EPISODE_OPS_MAX).try_for_each(|_| match self.faults.failures() == failures {
            true => self.disk_operation(),
            false => Ok(()),
        });
        self.faults.clear();
        self.note(|_| format!("the fault ends with {result:?}"));
        if self.faults.failures() == failures {
            return result.expect("no call failed");
        }
        assert!(!matches!(result, Err(Error::Corrupt { .. })), "an I/O error is no corruption");
        self.seen.count("I/O errors");
        if self.commits.in_doubt.is_none() {
            self.compare_all();
        } else {
            assert!(self.db().health().cause.is_some(), "writes go on after an unknown outcome");
        }
        // A background thread may report its error at any later time.
        if self.db().health().cause.is_some() || self.db().options().background_threads {
            let image = self.crash_image()();
            self.recover(image);
        }
    }

    /// The files must hold whole commits in their order, without those that were neither logged nor flushed.
    fn recover(&mut self, (fs, mut durable): (V, Seq)) {
        self.abandon(fs);
        let reader = self.open_read_only().expect("a read-only open after a crash");
        let (last, flushed) = (reader.published_seq(), reader.manifest().flushed_seq);
        self.note(|_| format!("recovered {last}, flushed {flushed}, durable {durable}"));
        if last > self.model.seq() {
            let (changes, route) = self.commits.in_doubt.take().expect("a refused commit has appeared");
            self.record(last, changes, route);
        }
        assert!(flushed >= self.commits.flushed, "the flush up to {} is undone", self.commits.flushed);
        let lost = Vec::from_iter(self.commits.unlogged.iter().filter(|batch| *batch.start() > flushed));
        while let Some(batch) = lost.iter().find(|batch| batch.contains(&durable)) {
            durable = Seq(batch.start().0 - 1);
        }
        assert!(last >= durable, "durable writes are lost");
        self.commits.assert_between_commits(last);
        self.model.retain(|seq| seq <= last && !lost.iter().any(|batch| batch.contains(&seq)));
        self.model.rewind(last);
        self.compare_copy(&reader);
        self.open();
        self.compare_all();
    }
}
