//! Readers beside the writer: a follower of the log, and a read-only open.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};

use nokv_db::{Db, Error, MemIndex, Options, Vfs};
use nokv_testkit::AnyFs;
use nokv_vfs_mem::FaultFs;

use super::history::Read;
use super::run::Run;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// A follower that retains the log gets each of some writes, although they are flushed.
    pub(super) fn follow(&mut self) {
        self.note(|_| "follow".to_owned());
        self.db().retain_log(1 << 20).expect("retain_log");
        // An iterator keeps the files of collected values.
        let (since, _reader) = (self.model.seq(), self.db().iter(Default::default()).expect("iter"));
        (0..5).for_each(|_| self.set());
        self.flush().expect("flush");
        let changes = self.db().changes_since(since).expect("changes_since");
        assert!(changes.iter().map(|(seq, _)| seq.0).eq(since.0 + 1..=self.model.seq().0));
        for (seq, batch) in changes {
            let (op, at) = (batch.iter().next().expect("a write"), Read { seq, ..self.now() });
            let put = self.model.get(op.key.cf, op.key.user_key, at, op.version).expect("a value");
            assert_eq!((put.seq, &*put.value), (seq, op.value));
        }
    }

    /// The writer goes on while a read-only open waits in one of its calls. The reader gets a state that the
    /// database had.
    pub(super) fn read_beside(&mut self) {
        if self.db().options().background_threads {
            return;
        }
        self.flush().expect("flush");
        self.set();
        let (fs, left) = (FaultFs::new(self.setup.fs.clone()), AtomicU64::new(self.course.below(40)));
        let oldest = self.model.seq();
        self.note(|_| format!("a read-only open waits in call {left:?}"));
        let options = Options { read_only: true, ..self.db().options().clone() };
        let index = (self.setup.index)(&options);
        let reader = std::thread::scope(|scope| {
            let ((waits, waiting), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
            let resumed = Mutex::new(resumed);
            fs.observe(move |_, _| {
                if left.fetch_sub(1, Ordering::SeqCst) == 0 && waits.send(()).is_ok() {
                    _ = resumed.lock().expect("no panic").recv();
                }
            });
            let opening = scope.spawn(move || {
                let opened = Db::<AnyFs, I>::open_with(AnyFs::new(fs.clone()), index, options);
                fs.observe(|_, _| {});
                opened
            });
            for _ in 0..waiting.recv().map_or(0, |()| 1 + self.course.below(3)) {
                let work =
                    [Self::large_transaction, Self::ingest, Self::maintain][self.course.below(3) as usize];
                work(self).expect("a write beside a reader");
                self.set();
            }
            drop(resume);
            opening.join().expect("no panic").expect("a read-only open")
        });
        assert!((oldest..=self.model.seq()).contains(&reader.published_seq()), "{}", reader.published_seq());
        self.commits.assert_between_commits(reader.published_seq());
        let problems = reader.check_all().map_or_else(|error| vec![error], |report| report.problems);
        problems.iter().for_each(|error| assert_is_deleted(&self.setup.fs, error));
        if problems.is_empty() {
            self.seen.count("read-only opens");
            self.compare_copy(&reader);
        }
    }
}

/// A read-only database may fail only at a file that the writer has deleted.
pub(super) fn assert_is_deleted(fs: &impl Vfs, error: &Error) {
    let (Error::Io { file, .. } | Error::Corrupt { file, .. }) = error else { panic!("{error}") };
    assert!((file.ends_with(".sst") || file.ends_with(".vlog")) && fs.size(file).is_err(), "{error}");
}
