//! Thirty days of a server: writes, expiry, GC, erasures, crashes, rollbacks, clock steps, outages, prunes
//! and lost or damaged files. `NOKV_BACKUP_SEEDS` sets the number of runs, and `NOKV_BACKUP_FIRST` the first
//! seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_core::engine::ErasureStep;
use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile};
use nokv_db::{Compression, Expiry, Result, TableWriter, Vfs, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs, Op, Rule};

use super::{Content, DAY_MS, HOUR_MS, RANDOM_STATE, Server, content, files, random, renew, restore_to};
use crate::{Archive, Policy};

/// What the database held during a time. Spans overlap if the clock steps back, or if a crash may have undone
/// one.
#[derive(Clone)]
struct Span {
    from: u64,
    to: u64,
    /// Keys up to this expiry time may be gone.
    expired: u64,
    content: Content,
}

#[derive(Debug, Default)]
struct Costs {
    /// Those of the backup.
    requests: AtomicU64,
    bases: AtomicU64,
    /// The checks and prunes that were due: at each start, hour, clock step, or half of the retention period.
    rounds: AtomicU64,
    ticks: AtomicU64,
    written: AtomicU64,
    uploaded: AtomicU64,
    downloaded: AtomicU64,
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

struct Model {
    rng: Rng,
    policy: Policy,
    server: Server,
    spans: Vec<Span>,
    /// The time that has passed. Lasting steps of the clock count, either way.
    age_ms: u64,
    /// Times that the writer has called restorable, with `age_ms` then.
    promised: BTreeMap<u64, u64>,
    /// A snapshot of the disk, and the index of its span.
    copy: Option<(MemFs, usize)>,
    has_lost_files: bool,
    /// No write bypasses the log.
    logs_all: bool,
    costs: Arc<Costs>,
    seen: BTreeSet<&'static str>,
}

fn unexpired((seq, families): &Content, at: u64) -> Content {
    let mut families = families.clone();
    families.values_mut().for_each(|rows| rows.retain(|(_, _, expiry)| !(1..=at).contains(expiry)));
    (*seq, families)
}

impl Span {
    fn has(&self, content: &Content) -> bool {
        unexpired(&self.content, self.expired) == unexpired(content, self.expired)
    }
}

impl Model {
    fn write(&mut self) -> Result<()> {
        let (rng, Server { db, disk, .. }) = (&mut self.rng, &self.server);
        let (cf, name) = (db.cfs()[rng.index(db.cfs().len())].1, format!("family{}", rng.below(2)));
        match rng.below(60) {
            0 | 1 | 22 if self.logs_all => Ok(()),
            0 => {
                add(&self.costs.written, 70_000);
                db.transaction(|tx| (0..70).try_for_each(|key| tx.set(cf, [key], rng.bytes(1000))))
            }
            1 => {
                let path = format!("load{}", rng.below(u64::MAX));
                let mut table = TableWriter::create_seeded(disk, &path, Compression::None, Some(random()))?;
                (0..9).try_for_each(|key| table.put(cf, [key], rng.bytes(9)))?;
                table.finish().and_then(|_| db.ingest(&[&path], None)).map(drop)
            }
            2..6 if db.cf(&name).is_some() => db.drop_cf(&name),
            2..6 => db.create_cf(&name).map(drop),
            6..9 => {
                let mut batch = WriteBatch::new();
                batch.del_range(cf, ..[rng.below(99) as u8])?;
                db.write(batch, &WriteOptions::default()).map(drop)
            }
            9..12 => db.compact().and_then(|()| db.run_background_work()),
            12..14 => match db.run_value_log_gc(0.1) {
                Err(nokv_db::Error::NothingToCollect) => Ok(()),
                done => done.map(drop),
            },
            14..18 => {
                let expiry = Expiry::At(db.engine().now_ms() + rng.choose(&[2000, HOUR_MS, 3 * DAY_MS]));
                add(&self.costs.written, 3000);
                db.transaction(|tx| tx.set_with_ttl(cf, [rng.below(30) as u8], rng.bytes(3000), expiry))
            }
            18..22 => Ok(()),
            23..30 => (0..20)
                .step_by(3)
                .try_for_each(|key| renew(db, &[key], rng.choose(&[0, db.engine().now_ms() + DAY_MS]))),
            roll => {
                let mut batch = WriteBatch::new();
                for _ in 0..=rng.below(8) {
                    let (key, len) = ([rng.below(20) as u8], rng.choose(&[0, 9, 500, 9000]));
                    if len == 0 { batch.delete(cf, key)? } else { batch.put(cf, key, rng.bytes(len))? }
                }
                add(&self.costs.written, batch.bytes() as u64);
                db.write(batch, &WriteOptions { disable_wal: roll == 22, ..WriteOptions::default() })
                    .map(drop)
            }
        }
    }

    fn note_state(&mut self) {
        let Server { db, timeline, .. } = &self.server;
        let (from, expired) = (self.server.now(), db.engine().now_ms());
        // Each sample takes a millisecond of its own.
        self.spans.push(Span { from, to: from + 50, expired, content: content(db) });
        timeline.sample(db);
    }

    /// The spans from `first` on may last until `to`.
    fn extend(&mut self, first: usize, to: u64) {
        self.spans[first..]
            .iter_mut()
            .for_each(|span| (span.to, span.expired) = (span.to.max(to), span.expired.max(to)));
    }

    fn pass(&mut self, ms: u64) {
        let round_ms = self.policy.retention_ms.map_or(HOUR_MS, |ms| HOUR_MS.min(ms / 2));
        add(&self.costs.rounds, u64::from(self.age_ms % round_ms + ms >= round_ms));
        self.server.clock.advance_ms(ms);
        self.age_ms += ms;
        self.extend(self.spans.len() - 1, self.server.now() - 1);
    }

    fn step_backup(&mut self) -> Result<bool> {
        let stepped = self.server.writer.step();
        self.seen.extend(self.server.writer.loss().map(|_| "loss"));
        // Only an erasure can take the files of a base.
        stepped.or_else(|error| if matches!(error, nokv_db::Error::Busy(_)) { Ok(true) } else { Err(error) })
    }

    /// Some writes, and some steps of the backup.
    fn tick(&mut self) -> Result<()> {
        let ms = 100 + self.rng.below(900);
        self.pass(ms);
        add(&self.costs.ticks, 1);
        (0..2).try_for_each(|_| self.write()).unwrap();
        self.note_state();
        let steps = (0..self.rng.choose(&[0, 3, 30, 200])).map(|_| self.step_backup());
        steps.take_while(|found_work| *found_work != Ok(false)).try_for_each(|step| step.map(drop))
    }

    fn begin_process(&mut self) {
        let costs = self.costs.clone();
        add(&costs.rounds, 1);
        self.server.store.observe(move |op, path| {
            let is_request = op == Op::Rename
                || (matches!(op, Op::Open | Op::List | Op::Unlink) && !path.ends_with(".tmp"));
            add(&costs.requests, u64::from(is_request));
            add(&costs.bases, u64::from(op == Op::Rename && path.contains(".base")));
        });
        self.note_state();
    }

    fn end_process(&self) {
        add(&self.costs.uploaded, self.server.store.bytes_written());
        add(&self.costs.downloaded, self.server.store.bytes_read());
    }

    fn restart(&mut self, disk: MemFs, store: MemFs) {
        self.pass(500);
        self.end_process();
        self.server = Server::start(disk, store, self.server.now(), self.policy).unwrap();
        self.begin_process();
    }

    /// Another state of the database continues the history. Without the record of the last writer, as up to release
    /// 0.6, it does not begin a separate one.
    fn restart_as_heir(&mut self, disk: MemFs, store: MemFs) {
        store.unlink("backup/WRITER").unwrap();
        self.restart(disk, store);
    }

    /// Both file systems lose power, or only the process dies, at a call of either.
    fn crash(&mut self, has_power: bool) {
        let (both, images) =
            ([self.server.disk.clone(), self.server.store.inner().clone()], Arc::new(OnceLock::new()));
        let (hooked, left) = (both[self.rng.index(2)].clone(), AtomicU64::new(self.rng.below(60)));
        let (seed, taken) = (self.rng.below(1000), images.clone());
        let image = move |fs: &MemFs| {
            if has_power {
                fs.kill_clone()
            } else {
                fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random)
            }
        };
        hooked.set_call_hook(Box::new(move |_, _, _| {
            if left.fetch_sub(1, Ordering::SeqCst) == 0 {
                taken.get_or_init(|| both.each_ref().map(image));
            }
        }));
        while images.get().is_none() {
            self.tick().unwrap();
        }
        hooked.clear_call_hook();
        let [disk, store] = images.get().unwrap().clone();
        // The last state may not be noted, and those of two seconds before it not synced.
        let unsynced = self
            .spans
            .iter()
            .rev()
            .skip(1)
            .take_while(|span| !has_power && span.from.abs_diff(self.server.now()) < 3000);
        self.extend(self.spans.len().saturating_sub(2 + unsynced.count()), self.server.now() + 499);
        self.restart(disk, store);
    }

    /// Returns a moment that has the present state.
    fn catch_up(&mut self) -> u64 {
        self.pass(100);
        self.note_state();
        self.server.writer.catch_up().unwrap();
        let at = self.server.archive().catalog().unwrap().latest.unwrap();
        assert!(self.spans.last().unwrap().has(&self.server.restore(at).unwrap().unwrap()));
        self.promised.insert(at, self.age_ms);
        at
    }

    fn assert_no_gap(&mut self, event: impl FnOnce(&mut Self)) {
        let chain = |model: &mut Self| {
            model.catch_up();
            model.server.archive().base_names().unwrap().pop().unwrap().chain
        };
        let before = chain(self);
        self.logs_all = true;
        event(self);
        self.logs_all = false;
        assert_eq!(chain(self), before);
    }

    fn erase(&mut self) {
        let db = self.server.db.clone();
        let mut erasure = db.engine().begin_erasure().unwrap();
        let mut waits = 0;
        loop {
            match db.erase_step(&mut erasure, &|| false).unwrap() {
                ErasureStep::Done => return self.rest(100),
                ErasureStep::Again => {}
                ErasureStep::Wait(why) => {
                    waits += 1;
                    assert!(waits < 40, "{why}");
                    self.write().and_then(|()| db.run_background_work()).unwrap();
                    self.rest(1000);
                }
            }
        }
    }

    /// The database is idle, and the backup does all that it can.
    fn rest(&mut self, ms: u64) {
        self.pass(ms);
        self.note_state();
        add(&self.costs.ticks, 1);
        while self.step_backup() == Ok(true) {}
    }

    fn step_clock(&mut self, ms: i64) {
        self.server.clock.set_unix_ms(self.server.now().wrapping_add_signed(ms));
        add(&self.costs.rounds, 1);
        self.note_state();
        (0..3).for_each(|_| self.tick().unwrap());
    }

    /// The operator takes the server back to its snapshot, and the state that it leaves is the next one.
    fn roll_back(&mut self) {
        let Some((disk, span)) = self.copy.replace((self.server.disk.kill_clone(), self.spans.len() - 1))
        else {
            return;
        };
        // If nothing was stored since, nobody can know that the copy is old.
        let (to, old) = (self.server.now() + 499, &mut self.spans[span]);
        old.to = old.to.max(to.min(old.from + 60_000));
        self.seen.insert("rollback");
        self.restart_as_heir(disk, self.server.store.inner().kill_clone());
    }

    fn lose_files(&mut self) {
        self.catch_up();
        let (store, one_in) = (self.server.store.inner().clone(), self.rng.choose(&[1, 3, 30]));
        let kind = self.rng.choose(&[".base", ".log", "pieces"]);
        for path in
            files(&store, "backup").iter().filter(|path| path.contains(kind) && self.rng.below(one_in) == 0)
        {
            store.unlink(path).and_then(|()| store.sync_dir(path.rsplit_once('/').unwrap().0)).unwrap();
        }
        (self.has_lost_files, self.promised) = (true, BTreeMap::new());
        self.pass(HOUR_MS);
        self.note_state();
        self.step_backup().unwrap();
        match self.server.writer.restorable_ms() {
            Some(at) => assert!(self.server.restore(at).unwrap().is_some()),
            None => assert!(self.server.writer.loss().is_some()),
        }
        self.rest(1000);
        assert_eq!(self.server.writer.loss(), None);
        self.catch_up();
    }

    fn assert_costs(&self) {
        self.end_process();
        let Costs { requests, bases, rounds, ticks, written, uploaded, downloaded } = &*self.costs;
        let [requests, bases, rounds, ticks, written, uploaded, downloaded] =
            [requests, bases, rounds, ticks, written, uploaded, downloaded]
                .map(|count| count.load(Ordering::Relaxed));
        let (piece, costs) = (16 << 10, &self.costs);
        println!("{costs:?}");

        assert!(uploaded <= 4 * written + 500 * ticks + piece * bases, "{costs:?}");
        assert!(downloaded <= 2 * piece * (bases + rounds), "{costs:?}");
        assert!(requests <= 2 * (ticks + uploaded / piece) + 40 * (bases + rounds), "{costs:?}");
    }

    fn outage(&mut self) {
        let rules = [
            Rule::any(IoErrorKind::Other).sticky(),
            Rule::new(Op::Write, IoErrorKind::NoSpace).sticky(),
            Rule::new(Op::Rename, IoErrorKind::Other).afterwards(),
        ];
        self.server.store.add_rule(rules[self.rng.index(3)].clone().skip(self.rng.below(10)));
        for _ in 0..self.rng.below(12) {
            let has_failed = self.tick().is_err();
            self.seen.extend(has_failed.then_some("outage"));
        }
        self.server.store.clear();
    }

    /// Exactly the moments that a verification lists can be restored, each to the state of its time.
    fn assert_restores(&mut self, store: &MemFs) -> bool {
        let catalog = Archive::new(store.clone(), "backup").verify(&mut |_, _| {}).unwrap();
        let (plan, before) = (&catalog.plan, self.server.archive().catalog().unwrap().plan);
        let moments = before.periods().into_iter().flat_map(|period| {
            let (first, last) = period.into_inner();
            [first - 1, first, first + self.rng.below(last - first + 1), last, last + 1]
        });
        let moments = Vec::from_iter(moments.chain(before.bases.iter().map(|base| base.at)));
        for at in Vec::from_iter(moments.iter().copied().filter(|_| self.rng.index(moments.len()) < 8)) {
            let is_listed = plan.periods().iter().any(|period| period.contains(&at))
                || plan.base_times().any(|listed| listed == at);
            let restored = restore_to(&MemFs::new(), store, at);
            assert!(restored.is_ok() || !catalog.damage.is_empty(), "{restored:?}");
            let (error, restored) = (restored.as_ref().err().cloned(), restored.ok().flatten());
            assert_eq!(restored.is_some(), is_listed, "at {at}: {error:?}, with {:?}", catalog.damage);
            let mut spans = self.spans.iter().filter(|span| (span.from..=span.to).contains(&at));
            assert!(restored.is_none_or(|content| spans.any(|span| span.has(&content))), "at {at}");
        }
        catalog.damage.is_empty()
    }

    fn damage_a_copy(&mut self) {
        let store = self.server.store.inner().kill_clone();
        let kind = self.rng.choose(&[".base", ".log", "pieces"]);
        let paths = Vec::from_iter(files(&store, "backup").into_iter().filter(|path| path.contains(kind)));
        let Some(path) = paths.get(self.rng.index(paths.len().max(1))) else { return };
        let (file, bytes) = (store.open(path, OpenMode::ReadWrite).unwrap(), store.contents(path).unwrap());
        let at = self.rng.index(bytes.len().max(1));
        match self.rng.below(3) {
            0 if !bytes.is_empty() => file.write_at(&[!bytes[at]], at as u64).unwrap(),
            1 => file.set_len(at as u64).unwrap(),
            _ => store.unlink(path).unwrap(),
        }
        let is_whole = self.assert_restores(&store);
        self.seen.extend((!is_whole).then_some("damage"));
    }

    /// No crash and no prune takes a moment of the retention period.
    fn assert_promises(&mut self) {
        let catalog = self.server.archive().catalog().unwrap();
        assert!(self.has_lost_files || catalog.damage.is_empty(), "{:?}", catalog.damage);
        let repeated = catalog.plan.repeated();
        let is_lost =
            |at| catalog.plan.route(at).is_none() && repeated.iter().all(|(_, times)| !times.contains(&at));
        for (at, age_ms) in self.promised.iter().filter(|(at, _)| is_lost(**at)) {
            assert!(self.policy.retention_ms.is_some_and(|ms| self.age_ms - age_ms >= ms), "{at} is lost");
            self.seen.insert("prune");
        }
    }

    fn step(&mut self) {
        let roll = self.rng.below(100);

        match roll {
            0..2 => self.crash(roll == 0),
            2..4 => self.outage(),
            4..6 => self.damage_a_copy(),
            6..9 => self.assert_promises(),
            9..14 => _ = self.catch_up(),
            // A restored copy goes on in its name.
            14 => {
                let (disk, store) = (MemFs::new(), self.server.store.inner().kill_clone());
                if self
                    .promised
                    .keys()
                    .last()
                    .is_some_and(|at| restore_to(&disk, &store, *at).unwrap().is_some())
                {
                    self.seen.insert("restored copy");
                    self.restart_as_heir(disk, store);
                }
            }
            15..18 => self.assert_no_gap(|model| (0..3).for_each(|_| model.crash(true))),
            18 => self.assert_no_gap(Self::erase),
            19 => {
                self.server.store.add_rule(Rule::any(IoErrorKind::Other).sticky());
                self.erase();
                self.server.store.clear();
                (0..2).for_each(|_| self.rest(5000));
            }
            20..23 => self.roll_back(),
            23 => self.lose_files(),
            24 => {
                let ms = self.rng.choose(&[-1, 1]) * self.rng.choose(&[HOUR_MS, 365 * DAY_MS]) as i64;
                self.step_clock(ms);
                self.step_clock(-ms);
                self.rest(1000);
            }
            25 => {
                let ms = self.rng.choose(&[-600_000_i64, -5000, 5000, 7_200_000]);
                self.age_ms += ms.unsigned_abs();
                // A small step ahead looks like a pause.
                self.extend(self.spans.len() - 1, self.server.now() + if ms == 5000 { 4999 } else { 0 });
                self.step_clock(ms);
            }
            26..29 => self.crash(false),
            29..33 => {
                assert!(self.assert_restores(&self.server.store.inner().clone()) || self.has_lost_files)
            }
            33..58 => {
                let ms = 100 + self.rng.below(DAY_MS);
                self.rest(ms);
            }
            _ => self.tick().unwrap(),
        }
    }
}

fn run(seed: u64, days: u64) -> Model {
    println!("seed {seed}");
    // The ids must not repeat the numbers of `rng`.
    RANDOM_STATE.set(seed + 3);
    let mut rng = Rng::new(seed);
    let policy = Policy {
        base_interval_ms: rng.choose(&[5000, HOUR_MS, DAY_MS, DAY_MS]),
        retention_ms: rng.choose(&[None, Some(20_000), Some(DAY_MS), Some(7 * DAY_MS)]),
    };
    let server = Server::start(MemFs::new(), MemFs::new(), 1000 * DAY_MS, policy).unwrap();
    let mut model = Model {
        rng,
        policy,
        server,
        spans: Vec::new(),
        age_ms: 0,
        promised: BTreeMap::new(),
        copy: None,
        has_lost_files: false,
        logs_all: false,
        costs: Arc::default(),
        seen: BTreeSet::new(),
    };
    model.begin_process();
    while model.age_ms < days * DAY_MS {
        model.step();
    }
    model.catch_up();
    model.assert_promises();
    model.assert_costs();
    model
}

#[test]
fn in_thirty_days_each_listed_moment_restores_to_its_state_and_costs_follow_the_writes() {
    let seeds = std::env::var("NOKV_BACKUP_SEEDS").map_or(sampled(1, 4), |count| count.parse().unwrap());
    let first = std::env::var("NOKV_BACKUP_FIRST").map_or(0, |seed| seed.parse().unwrap());
    let days = sampled(5, 30);
    let seen = BTreeSet::from_iter((first..first + seeds).flat_map(|seed| run(seed, days).seen));
    if seeds != 1 {
        assert_eq!(Vec::from_iter(seen), ["damage", "loss", "outage", "prune", "restored copy", "rollback"]);
    }
}

#[test]
fn two_runs_of_one_seed_store_the_same_files_at_the_same_cost() {
    let outcome = || {
        let model = run(1, sampled(2, 8));
        (files(model.server.store.inner(), "backup"), format!("{:?}", model.costs))
    };
    assert_eq!(outcome(), outcome());
}
