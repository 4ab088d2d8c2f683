//! The threaded form. Writers, maintenance and readers race in a column family of their own, and every state
//! that a snapshot, a read-only open, a checkpoint or a power cut shows keeps these invariants:
//!
//! 1. Transfers between accounts keep their sum.
//! 2. All rows have the same generation. Large transactions and ingests write them.
//! 3. The generation that a later plain write announces is not ahead of the rows.

use std::sync::atomic::{AtomicU8, Ordering};

use nokv_db::{CfId, Compression, Db, IterOptions, MemIndex, Options, Result, TableWriter, Vfs};
use nokv_testkit::AnyFs;

use super::run::{Mode, Run};
use crate::laws::index::Course;

const ACCOUNT: u8 = 0;
const ANNOUNCED: u8 = 1;
const ROW: u8 = 2;
const ROWS: u8 = 100;
const GENERATIONS: u8 = 6;

fn transfer<I: MemIndex>(db: &Db<AnyFs, I>, cf: CfId, mut course: Course) -> Result<()> {
    for _ in 0..100 {
        let amount = course.next() as u8;
        let moves = [amount, amount.wrapping_neg()].map(|by| ([ACCOUNT, course.below(6) as u8], by));
        let options = nokv_db::WriteOptions { sync: Some(amount < 16), ..Default::default() };
        db.transaction_with(&options, |tx| {
            moves.iter().try_for_each(|(account, by)| {
                let balance = tx.get(cf, account)?.map_or(0, |value| value[0]);
                tx.set(cf, account, vec![balance.wrapping_add(*by); 1 + 8 * usize::from(amount)])
            })
        })?;
    }
    Ok(())
}

fn write_generation<I: MemIndex>(
    db: &Db<AnyFs, I>,
    cf: CfId,
    generation: u8,
    (fs, path): (&impl Vfs, &str),
) -> Result<()> {
    let value = vec![generation; db.options().mem_table_bytes / 90];
    if generation.is_multiple_of(2) {
        db.transaction(|tx| (0..ROWS).try_for_each(|row| tx.set(cf, [ROW, row], &value)))?;
    } else {
        let mut table = TableWriter::create_on(fs, path, Compression::None)?;
        (0..ROWS).try_for_each(|row| table.put(cf, [ROW, row], &value[..50]))?;
        table.finish()?;
        db.ingest(&[path], None)?;
        fs.unlink(path).expect("unlink");
    }
    db.set_cf(cf, [ANNOUNCED], [generation])?;
    db.sync().map(drop)
}

/// `synced` is a generation that the state must have reached.
fn assert_invariants<I: MemIndex>(db: &Db<AnyFs, I>, cf: CfId, synced: u8) -> Result<()> {
    let (mut sum, mut announced, mut rows) = (0_u8, 0, Vec::new());
    for row in db.iter(IterOptions { cf, ..IterOptions::default() })? {
        let (key, value) = row?;
        match key[0] {
            ACCOUNT => sum = sum.wrapping_add(value[0]),
            ANNOUNCED => announced = value[0],
            _ => rows.push(value[0]),
        }
    }
    let generation = rows.first().copied().unwrap_or(0);
    assert_eq!(sum, 0, "a transfer is not whole");
    assert!(rows.is_empty() || rows == [generation; ROWS as usize], "mixed generations: {rows:?}");
    assert!(
        (synced..=generation).contains(&announced),
        "synced {synced}, announced {announced}, rows {generation}"
    );
    Ok(())
}

impl<V: Vfs, I: MemIndex> Run<V, I> {
    pub(super) fn race(&mut self) {
        let Mode::Stress { power_cut } = self.mode else { return };
        self.note(|_| "race".to_owned());
        let (db, fs, seed) = (&self.db().clone(), &self.setup.fs.clone(), self.course.next());
        let (cf, synced) = (db.create_cf("race").expect("create_cf"), &AtomicU8::new(0));
        let [load, copy] = ["load", "copy"].map(|name| format!("{}/{name}{seed}", self.setup.dir));
        let open = |fs: V, dir: &str| {
            let options = Options { work_dir: dir.into(), read_only: true, ..db.options().clone() };
            Db::<AnyFs, I>::open_with(AnyFs::new(fs), (self.setup.index)(&options), options)
                .expect("a read-only open")
        };
        std::thread::scope(|scope| {
            for thread in 0..2 {
                scope.spawn(move || transfer(db, cf, Course::new(seed ^ thread)).expect("a transfer"));
            }
            scope.spawn(|| {
                for generation in 1..=GENERATIONS {
                    write_generation(db, cf, generation, (fs, &load)).expect("a generation");
                    synced.store(generation, Ordering::SeqCst);
                }
            });
            scope.spawn(|| {
                db.compact()
                    .and_then(|()| db.checkpoint(&copy))
                    .and_then(|_| db.compact())
                    .expect("maintenance")
            });
            for round in 0..6 {
                let synced = synced.load(Ordering::SeqCst);
                assert_invariants(db, cf, synced).expect("a snapshot");
                assert_invariants(&open(power_cut(fs, seed ^ round), &self.dir), cf, synced)
                    .expect("a power cut");
                let read = assert_invariants(&open(fs.clone(), &self.dir), cf, synced);
                read.unwrap_or_else(|error| super::followers::assert_is_deleted(fs, &error));
            }
        });
        assert_invariants(&open(fs.clone(), &copy), cf, 0).expect("a checkpoint");
        assert_invariants(db, cf, GENERATIONS).and_then(|()| db.drop_cf("race")).expect("the end");
        self.remove_files(&copy);
        self.model.rewind(db.published_seq());
        self.seen.count("races");
        self.compare_all();
    }
}
