//! A database that shares its disk with other programs, checkpoints, readers and copies.

use nokv_core::vfs::{IoErrorKind, Vfs};
use nokv_db::{CfId, Options, TableWriter};
use nokv_harness::foreign::Report;
use nokv_testkit::{Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::{MemFs, Op, Rule};

use crate::hosts::Host;
use crate::life::{Disk, Life, Mix, Plan, key};

const MIB: u64 = 1 << 20;
const DATA_BYTES: u64 = 16 * MIB;
const PAGE_BYTES: u64 = 8000;
const PAGES: u64 = DATA_BYTES / PAGE_BYTES;

fn aged(disk_percent: u64) -> Life {
    let mut life =
        Life::loaded(Plan { disk_percent: Some(disk_percent), ..Plan::new(Mix::Pages, DATA_BYTES) });
    overwrite(&mut life, PAGES);
    life
}

fn overwrite(life: &mut Life, writes: u64) {
    (0..writes).for_each(|n| assert_eq!(life.overwrite().err(), None, "write {n}"));
}

fn free_bytes(fs: &impl Vfs) -> u64 {
    fs.free_space("db").unwrap()
}

fn remove_files(fs: &MemFs, dir: &str) {
    for entry in fs.list(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name);
        if entry.is_dir { remove_files(fs, &path) } else { fs.unlink(&path).unwrap() }
    }
}

/// The manual's rule: only at the reserve, and only if nothing is left to reclaim.
fn assert_refusal_is_predicted(life: &Life, garbage_is_kept: bool) {
    // A step, the memtables, the next open, and the WAL segment that the write may have needed.
    const RESERVE: u64 = (512 + 128 + 256 + 256) << 10;
    let free = free_bytes(&life.fs);
    assert!(free < RESERVE, "refused with {free} bytes free");
    let space = life.db().stats().engine.space;
    let garbage = space.value_log_bytes.saturating_sub(DATA_BYTES);
    assert!(garbage_is_kept || garbage < DATA_BYTES / 16, "refused with {garbage} bytes of garbage");
}

#[test]
fn writes_on_a_shared_disk_are_refused_only_as_the_space_policy_says() {
    let mut refusals = 0;
    for seed in 0..sampled(2, 8) {
        let mut rng = Rng::new(seed);
        let mut life = aged(60);
        let disk = life.fs.inner().clone();
        let capacity = DATA_BYTES * 100 / 60;
        for round in 0..12 {
            let checkpoint = format!("copy{round}");
            let has_checkpoint = rng.below(3) == 0;
            if has_checkpoint {
                life.db().checkpoint(&checkpoint).unwrap();
            }
            let rows = (rng.below(3) == 0).then(|| life.db().iter(Default::default()).unwrap());
            // Another program takes up to all but a little of the free space.
            disk.set_capacity(capacity.min(disk.used() + (MIB << rng.below(4))));
            life.pass_seconds(1).unwrap();
            if let Some(error) = (0..PAGES / 4).find_map(|_| life.overwrite().err()) {
                assert!(error.is_no_space(), "seed {seed}, round {round}: {error}");
                assert_refusal_is_predicted(&life, has_checkpoint || rows.is_some());
                refusals += 1;
            }
            drop(rows);
            if has_checkpoint {
                remove_files(&disk, &checkpoint);
            }
            disk.set_capacity(capacity);
            overwrite(&mut life, PAGES / 8);
        }
        life.assert_whole();
    }
    assert!(refusals > 0);
}

#[test]
fn writes_that_a_checkpoint_has_stopped_resume_when_it_is_deleted() {
    let mut life = aged(70);
    life.db().checkpoint("copy").unwrap();
    assert!((0..2 * PAGES).find_map(|_| life.overwrite().err()).unwrap().is_no_space());
    remove_files(life.fs.inner(), "copy");
    life.pass_seconds(1).unwrap();
    overwrite(&mut life, PAGES);
}

#[test]
fn overwrites_beside_a_checkpoint_take_about_their_own_size() {
    let mut life = aged(50);
    life.db().checkpoint("copy").unwrap();
    let before = free_bytes(&life.fs);
    overwrite(&mut life, before * 2 / 5 / PAGE_BYTES);
    assert!(free_bytes(&life.fs) > before / 2);
}

#[test]
fn rewriting_one_row_in_20_while_iterating_fits_the_margin() {
    let mut life = aged(70);
    for _ in 0..4 {
        let rows = life.db().iter(Default::default()).unwrap();
        overwrite(&mut life, PAGES / 20);
        drop(rows);
        overwrite(&mut life, PAGES / 3);
    }
}

#[test]
fn bad_sectors_on_a_tight_disk_cost_only_their_keys() {
    let mut life = Life::loaded(Plan { disk_percent: Some(60), ..Plan::new(Mix::Pages, DATA_BYTES) });
    life.fs.add_rule(
        Rule::new(Op::Read, IoErrorKind::Other).path("bucket-002/00001.vlog").bytes(0..65536).sticky(),
    );
    overwrite(&mut life, 2 * PAGES);
    assert!(life.db().health().writable && !life.engine().gc_refusals().is_empty());
    assert!((0..PAGES).filter(|n| life.db().get(key(*n)).is_err()).count() <= 33);
}

#[test]
fn garbage_yields_to_an_ingest() {
    let life = aged(40);
    let mut table = TableWriter::create_on(&life.fs, "new.sst", nokv_db::Compression::None).unwrap();
    (PAGES..PAGES + 300).for_each(|n| table.put(CfId::DEFAULT, key(n), page(n)).unwrap());
    table.finish().unwrap();
    life.fs.inner().set_capacity(life.fs.inner().used() + 2 * MIB);
    life.db().ingest(&["new.sst"], None).unwrap();
    assert_eq!(life.db().get(key(PAGES)).unwrap().unwrap(), page(PAGES));
}

#[test]
fn garbage_yields_to_a_checkpoint() {
    let life = aged(40);
    life.fs.inner().set_capacity(life.fs.inner().used() + 3 * MIB / 2);
    life.db().checkpoint("copy").unwrap();
}

#[test]
fn garbage_yields_to_a_copy_but_the_reserve_does_not() {
    let mut life = aged(60);
    let free = free_bytes(&life.fs);
    let admit = |bytes| life.db().admit_copy(bytes, &|| free_bytes(&life.fs), &|| false);
    admit(free).unwrap();
    assert!(free_bytes(&life.fs) > free + MIB / 2);
    assert!(admit(DATA_BYTES * 40 / 60).unwrap_err().is_no_space());
    assert!(life.db().health().writable);
    overwrite(&mut life, 100);
}

#[test]
fn a_copy_that_stops_waiting_for_space_leaves_the_database_writable() {
    let mut life = aged(60);
    let free = free_bytes(&life.fs);
    assert!(matches!(life.engine().admit_copy(free, 2 * free), Err(nokv_db::Error::Busy(_))));
    overwrite(&mut life, PAGES / 4);
    assert!(!life.engine().is_short_of_space());
}

#[test]
fn a_stalled_backup_keeps_at_most_its_limit_of_log_and_values() {
    const LIMIT: u64 = 8 * MIB;
    let mut life = Life::loaded(Plan::new(Mix::Pages, MIB));
    let since = life.db().published_seq();
    life.engine().retain_changes(since, LIMIT);
    overwrite(&mut life, 200);
    let changes = life.engine().read_changes(since, life.db().published_seq(), usize::MAX).unwrap();
    assert_eq!(changes.len(), 200);
    overwrite(&mut life, 4 * LIMIT / PAGE_BYTES);
    assert!(life.fs.inner().used() < LIMIT + 3 * MIB);
}

fn page(n: u64) -> Vec<u8> {
    Rng::new(n).bytes(PAGE_BYTES as usize)
}

const SEGMENT_PAGES: u64 = 1000;

/// All values are in one segment of nearly 8 MiB, which was sized for a larger disk. Every third is dead if
/// `has_garbage`.
fn with_one_segment(has_garbage: bool, free_bytes: u64) -> (MemFs, TestDb) {
    let options = Options {
        background_threads: false,
        value_log_bucket_count: 1,
        value_log_hot_bucket_count: 0,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    };
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options.clone()).unwrap();
    (0..SEGMENT_PAGES).for_each(|n| db.set(key(n), page(n)).unwrap());
    if has_garbage {
        (0..SEGMENT_PAGES).step_by(3).for_each(|n| db.del(key(n)).unwrap());
    }
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    let fs = fs.kill_clone();
    assert!(largest_segment(&fs) > SEGMENT_PAGES * PAGE_BYTES);
    fs.set_capacity(fs.used() + free_bytes);
    (fs.clone(), open_db(fs, options).unwrap())
}

fn largest_segment(fs: &MemFs) -> u64 {
    fs.list("db/vlog/bucket-000").unwrap().iter().map(|file| file.size).max().unwrap()
}

#[test]
fn a_large_segment_is_split_while_it_still_fits() {
    let (fs, db) = with_one_segment(false, 12 * MIB);
    for _ in 0..3 {
        db.engine().gc_tick().unwrap();
        db.run_background_work().unwrap();
    }
    assert!(largest_segment(&fs) < MIB);
    assert_eq!(db.engine().gc_stats().moved_bytes, SEGMENT_PAGES * PAGE_BYTES);
}

#[test]
fn a_refusal_for_a_segment_that_does_not_fit_says_how_many_bytes_to_free() {
    let (fs, db) = with_one_segment(true, 3 * MIB);
    let set = |n| db.set(key(SEGMENT_PAGES + n), page(n));
    let refusal = (0..SEGMENT_PAGES).find_map(|n| set(n).err()).unwrap().to_string();
    let missing: u64 = refusal.split(' ').find_map(|word| word.parse().ok()).expect(&refusal);
    assert!(missing < 6 * MIB, "{refusal}");
    fs.set_capacity(fs.used() + free_bytes(&fs) + missing);
    (0..3 * SEGMENT_PAGES).for_each(|n| set(n % 400).unwrap());
    assert!(largest_segment(&fs) < MIB);
}

#[test]
fn no_write_is_refused_when_another_program_takes_the_last_byte_while_gc_is_behind() {
    const DATA_BYTES: u64 = 10 * MIB;
    for seed in 0..sampled(1, 9) {
        let mix = [Mix::Strings, Mix::Sizes, Mix::Pages][seed as usize % 3];
        let report = [Report::True, Report::Unknown, Report::TooLarge][seed as usize / 3];
        let plan = Plan::new(mix, DATA_BYTES);
        let plan = Plan { host: Host::Bare, disk: Disk::Own(report), disk_percent: Some(60), ..plan };
        let (mut life, mut rng) = (Life::loaded(plan), Rng::new(seed));
        let disk = life.fs.inner().clone();
        overwrite(&mut life, plan.keys());

        for round in 0..8 {
            life.steps_per_second = Some(1 + rng.below(4) as usize);
            overwrite(&mut life, plan.keys() / 8 + rng.below(plan.keys() / 8));
            // With less garbage than this, the live data would fill what is left.
            disk.set_capacity(disk.used().max(DATA_BYTES / 3 * 4));
            let refusal = (0..plan.keys() / 16).find_map(|_| life.overwrite().err());
            assert_eq!(refusal, None, "{plan:?}, round {round}");
            disk.set_capacity(DATA_BYTES * 100 / 60);
        }
        life.assert_whole();
    }
}

#[test]
fn a_manual_collection_of_more_than_fits_the_disk_ends_and_leaves_it_writable() {
    for report in [Report::True, Report::Unknown] {
        let plan = Plan::new(Mix::Strings, DATA_BYTES / 2);
        let plan = Plan { disk: Disk::Own(report), disk_percent: Some(60), ..plan };
        let mut life = Life::loaded(plan);
        overwrite(&mut life, plan.keys() / 4);
        life.db().flush().unwrap();

        // A reader keeps the victims on the disk, so this one ends early.
        let rows = life.db().iter(Default::default()).unwrap();
        life.db().run_value_log_gc(0.01).unwrap();
        assert!(free_bytes(&life.fs) > 256 << 10, "{report:?}");
        drop(rows);
        overwrite(&mut life, plan.keys() / 4);
        life.db().flush().unwrap();

        life.db().run_value_log_gc(0.01).unwrap();
        let value_log_bytes = life.db().stats().engine.space.value_log_bytes;
        assert!(value_log_bytes < plan.data_bytes / 10 * 11, "{report:?}: {value_log_bytes}");
        overwrite(&mut life, plan.keys() / 4);
        life.assert_whole();
    }
}
