//! The engine and its pacer in simulated time. One thread plays all parts: while a job sleeps or waits for
//! the disk, the writers and the more important jobs run inside its call.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use nokv_core::compact::PickOptions;
use nokv_core::engine::{EngineOptions, Environment, Lane, Member, Stall, Work};
use nokv_core::heat::Signals;
use nokv_core::pace::{Backlog, Pacer, Priority};
use nokv_db::{CfId, MemTableEngine, WriteBatch};
use nokv_harness::crash::drive::{environment, tiny};
use nokv_testkit::{Rng, TestEngine, open_engine};
use nokv_vfs_mem::MemFs;

use crate::life::key;

/// The pacer sees each byte as this many, so that a small database behaves like one of 200 MB.
const SCALE: u64 = 16;
const KEYS: u64 = 12_000;
const VALUE_BYTES: usize = 1000;
const WRITES_PER_SECOND: u64 = 250;
const DISK_BYTES_PER_SECOND: u64 = (400 << 20) / SCALE;
const SECOND_NS: u64 = 1_000_000_000;
const END_NS: u64 = 150 * SECOND_NS;

/// A job can interrupt only those after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Running {
    Flush,
    Compaction,
    Collection,
    Nothing,
}

#[derive(Debug, Default)]
struct Counts {
    bytes_by_second: Vec<u64>,
    debt_bytes_max: u64,
    level0_tables_max: usize,
    delayed_writes: u64,
}

impl Counts {
    fn bytes(&self) -> u64 {
        self.bytes_by_second.iter().sum()
    }

    fn peak_to_mean(&self) -> f64 {
        let peak = self.bytes_by_second.iter().max().unwrap();
        (peak * self.bytes_by_second.len() as u64) as f64 / self.bytes() as f64
    }
}

struct State {
    now_ns: u64,
    next_write_ns: u64,
    running: Running,
    pacer: Pacer,
    rng: Rng,
    counts: Counts,
}

struct Host {
    engine: OnceLock<Weak<TestEngine>>,
    is_paced: bool,
    /// The multiple of [`WRITES_PER_SECOND`] in each second.
    load: fn(u64) -> u64,
    state: Mutex<State>,
}

fn put(engine: &TestEngine, n: u64) {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key(n), [7; VALUE_BYTES]).unwrap();
    let mut member = Member { batch: &batch, disable_wal: true, outcome: None };
    engine.log(std::slice::from_mut(&mut member));
    engine.apply(&batch, &member.outcome.unwrap().unwrap());
}

impl Host {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn pass(&self, ns: u64) {
        let engine = self.engine.get().unwrap().upgrade().unwrap();
        self.write_for(&engine, ns);
        let interrupted = self.state().running;
        // At the end only flushes start, because compactions may follow each other for ever.
        let limit = || match self.state().now_ns {
            ..END_NS => interrupted,
            _ => interrupted.min(Running::Compaction),
        };
        while let Some((running, work)) = next_work(&engine, limit()) {
            self.state().running = running;
            engine.run_work(work).unwrap();
            self.state().running = interrupted;
        }
    }

    fn write_for(&self, engine: &TestEngine, ns: u64) {
        let state = &mut *self.state();
        state.now_ns += ns;
        while state.next_write_ns <= state.now_ns {
            let load = (self.load)(state.next_write_ns / SECOND_NS);
            state.next_write_ns += SECOND_NS / (WRITES_PER_SECOND * load);
            match engine.stall() {
                Stall::None => put(engine, state.rng.below(KEYS)),
                _ => state.counts.delayed_writes += 1,
            }
        }
        state.pacer.pace(state.now_ns, &scaled(engine.backlog()));
        let counts = &mut state.counts;
        counts.bytes_by_second.resize((state.now_ns / SECOND_NS + 1) as usize, 0);
        counts.debt_bytes_max = counts.debt_bytes_max.max(engine.backlog().debt_bytes());
        counts.level0_tables_max =
            counts.level0_tables_max.max(engine.view().tables.levels()[0].tables.len());
    }
}

fn next_work(engine: &TestEngine, interrupted: Running) -> Option<(Running, Work<nokv_db::BuiltinIndex>)> {
    if interrupted == Running::Flush {
        return None;
    }
    match engine.next_work_in(if interrupted == Running::Compaction { Lane::Flush } else { Lane::Compaction })
    {
        Some(work @ Work::Compact(_)) => Some((Running::Compaction, work)),
        Some(work) => Some((Running::Flush, work)),
        None if interrupted < Running::Nothing => None,
        None => Some((Running::Collection, engine.next_work_in(Lane::Collection)?)),
    }
}

/// The pace depends only on the ratios of debts and runways.
fn scaled(backlog: Backlog) -> Backlog {
    Backlog { written_bytes: backlog.written_bytes * SCALE, ..backlog }
}

impl Signals for Host {
    fn pace(&self, priority: Priority, bytes: u64, backlog: &dyn Fn() -> Backlog) -> bool {
        let is_loading = self.engine.get().is_none();
        if is_loading {
            return false;
        }
        self.pass(bytes * SECOND_NS / DISK_BYTES_PER_SECOND);
        *self.state().counts.bytes_by_second.last_mut().unwrap() += bytes;
        if !self.is_paced {
            return false;
        }
        let now_ns = self.state().now_ns;
        let turn = self.state().pacer.report(priority, bytes * SCALE, now_ns, &scaled(backlog()));
        loop {
            let now_ns = self.state().now_ns;
            let Some(sleep_ns) = self.state().pacer.poll(turn, now_ns, &scaled(backlog())) else {
                return true;
            };
            self.pass(sleep_ns);
        }
    }
}

fn simulate(separates: bool, is_paced: bool, load: fn(u64) -> u64) -> Counts {
    let state = State {
        now_ns: 0,
        next_write_ns: 0,
        running: Running::Nothing,
        pacer: Pacer::default(),
        rng: Rng::new(1),
        counts: Counts::default(),
    };
    let host = Arc::new(Host { engine: OnceLock::new(), is_paced, load, state: Mutex::new(state) });
    let options = EngineOptions {
        memtable_bytes: 512 << 10,
        table_bytes: 4 << 20,
        value_log_segment_bytes: 16 << 20,
        io_buffer_bytes: 16 << 10,
        pick: PickOptions { base_bytes: 8 << 20, ..PickOptions::default() },
        level0_slowdown_tables: 12,
        level0_stop_tables: 24,
        ..tiny(MemTableEngine::Skiplist)
    };
    let environment = Environment { signals: host.clone(), ..environment() };
    let engine = open_engine(MemFs::new(), "db", options, environment).unwrap();
    if separates {
        engine.separate_at_flush(CfId::DEFAULT, 512);
    }
    for n in 0..KEYS {
        put(&engine, n);
        engine.run_all_work().unwrap();
    }
    host.engine.set(Arc::downgrade(&engine)).unwrap();
    while host.state().now_ns < END_NS {
        host.pass(SECOND_NS / 100);
    }
    assert_eq!(engine.gc_stats().moved_bytes > 0, separates);
    let mut counts = std::mem::take(&mut host.state().counts);
    // To the pacer, the load was a burst at time 0.
    counts.bytes_by_second.drain(..5);
    counts
}

#[test]
fn steady_writes_cause_even_background_work_and_a_bounded_debt() {
    for separates in [true, false] {
        let [paced, unpaced] = [true, false].map(|is_paced| simulate(separates, is_paced, |_| 1));
        let peaks = [paced.peak_to_mean(), unpaced.peak_to_mean()];
        println!("busiest second to mean: {peaks:.1?}; bytes: {} and {}", paced.bytes(), unpaced.bytes());
        assert!(peaks[0] < 3.0 && peaks[1] > 6.0, "{peaks:?}: {paced:?}");
        assert!(paced.bytes().abs_diff(unpaced.bytes()) < unpaced.bytes() / 10);
        assert!(paced.debt_bytes_max < 2 * KEYS * VALUE_BYTES as u64, "{paced:?}");
        assert!(paced.level0_tables_max <= 8 && paced.delayed_writes == 0, "{paced:?}");
    }
}

#[test]
fn tenfold_bursts_delay_no_writer() {
    // The period shares no factor with those of the jobs, so bursts meet them at all stages.
    let bursts = |second| if second % 13 < 2 { 10 } else { 1 };
    for separates in [true, false] {
        assert_eq!(simulate(separates, true, bursts).delayed_writes, 0, "separation: {separates}");
    }
}
