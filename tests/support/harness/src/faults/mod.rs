//! I/O fault injection: failing calls, full disks and syncs that lose data, at every call of every workload,
//! including recovery.
//!
//! No synced write may be lost, and nothing may panic. A full disk is a clean, recoverable error. Any other
//! failed write or sync closes the database to writes. Reads continue, and may fail but never return wrong
//! data. This is checked right after the fault, while unflushed data is still only in the WAL, and again at
//! the end.
//!
//! - `workloads` has the workloads; `outcomes` records the result of each write, and derives the allowed
//!   database contents.
//! - `calls` fails the Nth call, `space` fills the disk at the Nth call, and `syncs` fails the Nth sync in
//!   each way that operating systems do.

pub mod calls;
mod outcomes;
pub mod space;
pub mod syncs;
mod workloads;

use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_core::engine::Environment;
use nokv_core::error::Result;
use nokv_core::vfs::Vfs;
use nokv_testkit::{TestEngine, open_engine};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use crate::crash::drive::{DIR, environment, write};
use crate::crash::track::Content;
use crate::crash::verify::strangers;
use outcomes::{Outcomes, content};
use workloads::{Workload, op};

type Db = Arc<TestEngine>;

thread_local! {
    /// The clock of the engines that this thread opens.
    static CLOCK: Arc<ManualClock> = Arc::new(ManualClock::new(1_000_000));
}

/// Lets the errors end whose cause the engine cannot check. The wall clock stays, so that cases are
/// independent.
fn pass_quiet_time() {
    CLOCK.with(|clock| {
        clock.advance_ms(crate::health::QUIET_MS);
        clock.set_unix_ms(1_000_000);
    });
}

fn open<V: Vfs>(fs: &V, work: &Workload) -> Result<Db> {
    open_engine(
        fs.clone(),
        DIR,
        (work.options)(),
        Environment { clock: CLOCK.with(Arc::clone), ..environment() },
    )
}

/// Opens a disk that fails no more; what it shows must be right, and the check clean.
fn opens(
    fs: &MemFs,
    work: &Workload,
    outcomes: &Outcomes,
    name: &str,
    right: &dyn Fn(&Content) -> bool,
) -> (Db, Content) {
    let engine = open(fs, work).unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
    let found = content(&engine).unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
    assert!(
        right(&found),
        "{name}: no prefix, or what must be there is lost; {outcomes}{}",
        outcomes.difference(&found)
    );
    let report = engine.check(&mut |_| {}).unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
    assert!(report.is_clean(), "{name}: {:?}; {outcomes}", report.problems);
    (engine, found)
}

/// A death and a power cut at this moment.
fn survives(fs: &MemFs, work: &Workload, outcomes: &Outcomes) {
    opens(&fs.kill_clone(), work, outcomes, "killed at the fault", &|found| outcomes.has_all(found));
    let cut = fs.crash_clone(3, CrashMode::Posix, CrashImage::None);
    opens(&cut, work, outcomes, "power cut at the fault", &|found| outcomes.allows(found));
}

/// Reopens after a death and after power cuts: a prefix that holds what was synced, and the database works.
fn reopens(fs: &MemFs, work: &Workload, outcomes: &Outcomes, seed: u64) {
    let images = [
        ("killed", fs.kill_clone()),
        ("nothing", fs.crash_clone(1, CrashMode::Posix, CrashImage::None)),
        ("random", fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random)),
    ];
    for (name, image) in images {
        let right =
            |found: &Content| if name == "killed" { outcomes.has_all(found) } else { outcomes.allows(found) };
        let (engine, found) = opens(&image, work, outcomes, name, &right);
        goes_on(&image, work, outcomes, name, engine, found);
    }
}

/// Writes, closes, opens: all is there, and nothing that nobody names.
fn goes_on(fs: &MemFs, work: &Workload, outcomes: &Outcomes, name: &str, engine: Db, mut found: Content) {
    write(&engine, &[op(1)], true).unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
    op(1).apply(&mut found);
    engine.close().unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
    drop(engine);
    let (engine, _) = opens(fs, work, outcomes, &format!("{name}, again"), &|again| *again == found);
    assert!(engine.open_report().clean, "{name}: a clean close is not seen as one; {outcomes}");
    strangers(fs, DIR, &engine).unwrap_or_else(|e| panic!("{name}: {e}; {outcomes}"));
}
