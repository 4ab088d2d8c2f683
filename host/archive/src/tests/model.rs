//! Random writes, crashes, outages, prunes and damage. `NOKV_BACKUP_SEEDS` sets the number of histories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile};
use nokv_db::{Compression, Result, TableWriter, Vfs, WriteBatch, WriteOptions};
use nokv_testkit::Rng;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs, Op, Rule};

use super::{Content, Server, content, files, restore_to};
use crate::{Archive, Policy};

struct Model {
    rng: Rng,
    policy: Policy,
    server: Server,
    /// What the database held from each time on.
    states: BTreeMap<u64, Content>,
    /// Times that the writer has called restorable.
    promised: BTreeSet<u64>,
    seen: BTreeSet<&'static str>,
}

impl Model {
    fn write(&mut self) -> Result<()> {
        let (rng, Server { db, disk, .. }) = (&mut self.rng, &self.server);
        let (cf, name) = (db.cfs()[rng.index(db.cfs().len())].1, format!("family{}", rng.below(2)));
        match rng.below(60) {
            0 => db.transaction(|tx| (0..70).try_for_each(|key| tx.set(cf, &[key], &rng.bytes(1000)))),
            1 => {
                let path = format!("load{}", rng.below(u64::MAX));
                let mut table = TableWriter::create_on(disk, &path, Compression::None)?;
                (0..9).try_for_each(|key| table.put(cf, &[key], &rng.bytes(9)))?;
                table.finish().and_then(|_| db.ingest(&[&path], None)).map(drop)
            }
            2..6 if db.cf(&name).is_some() => db.drop_cf(&name),
            2..6 => db.create_cf(&name).map(drop),
            6..9 => db.delete_range(cf, &[], &[rng.below(99) as u8]),
            9..12 => db.compact().and_then(|()| db.run_background_work()),
            12..22 => Ok(()),
            roll => {
                let mut batch = WriteBatch::new();
                for _ in 0..=rng.below(8) {
                    let (key, len) = ([rng.below(20) as u8], rng.choose(&[0, 9, 500, 9000]));
                    if len == 0 { batch.delete(cf, &key)? } else { batch.put(cf, &key, &rng.bytes(len))? }
                }
                db.write(batch, &WriteOptions { disable_wal: roll == 22, ..WriteOptions::default() })
                    .map(drop)
            }
        }
    }

    fn note_state(&mut self) {
        self.states.insert(self.server.now(), content(&self.server.db));
        self.server.timeline.sample(&self.server.db);
    }

    /// Some writes, and some steps of the backup.
    fn tick(&mut self) -> Result<()> {
        self.server.clock.advance_ms(100 + self.rng.below(900));
        (0..2).try_for_each(|_| self.write()).unwrap();
        self.note_state();
        let steps = (0..self.rng.choose(&[0, 3, 30, 200])).map(|_| self.server.writer.step());
        steps.take_while(|found_work| *found_work != Ok(false)).try_for_each(|step| step.map(drop))
    }

    fn restart(&mut self, disk: MemFs, store: MemFs) {
        self.server = Server::start(disk, store, self.server.now() + 500, self.policy).unwrap();
        self.note_state();
    }

    /// Both file systems lose power, or only the process dies, at a call of either.
    fn crash(&mut self) {
        let (both, images) =
            ([self.server.disk.clone(), self.server.store.inner().clone()], Arc::new(OnceLock::new()));
        let (hooked, left) = (both[self.rng.index(2)].clone(), AtomicU64::new(self.rng.below(60)));
        let (seed, taken) = (self.rng.below(1000), images.clone());
        let image = move |fs: &MemFs| {
            if seed < 250 {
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
        self.restart(disk, store);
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

    fn state_at(&self, at: u64) -> Option<&Content> {
        self.states.range(..=at).next_back().map(|(_, content)| content)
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
                || plan.bases.iter().any(|base| base.at == at && !base.is_damaged);
            let restored = restore_to(&MemFs::new(), store, at);
            assert!(restored.is_ok() || !catalog.damage.is_empty(), "{restored:?}");
            assert!(
                restored.ok().flatten().as_ref() == self.state_at(at).filter(|_| is_listed),
                "at {at}, listed: {is_listed}"
            );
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
        assert_eq!(catalog.damage, []);
        let cutoff = self.policy.retention_ms.map_or(0, |ms| self.server.now() - ms);
        for at in self.promised.iter().filter(|at| catalog.plan.route(**at).is_none()) {
            assert!(*at < cutoff, "{at} is lost");
            self.seen.insert("prune");
        }
    }

    fn step(&mut self) {
        match self.rng.below(60) {
            0..2 => self.crash(),
            2..4 => self.outage(),
            4..6 => self.damage_a_copy(),
            6..9 => self.assert_promises(),
            9..14 => {
                self.server.writer.catch_up().unwrap();
                let at = self.server.writer.restorable_ms().unwrap();
                assert!(self.server.restore(at).unwrap() == Some(content(&self.server.db)));
                self.promised.insert(at);
            }
            // The server continues on a restored copy.
            14 => {
                let (disk, store) = (MemFs::new(), self.server.store.inner().kill_clone());
                if self.promised.last().is_some_and(|at| restore_to(&disk, &store, *at).unwrap().is_some()) {
                    self.seen.insert("restored copy");
                    self.restart(disk, store);
                }
            }
            _ => self.tick().unwrap(),
        }
    }
}

#[test]
fn each_listed_moment_restores_to_the_state_of_its_time() {
    let mut seen = BTreeSet::new();
    for seed in 0..std::env::var("NOKV_BACKUP_SEEDS").map_or(8, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let policy = Policy {
            base_interval_ms: rng.choose(&[3000, 60_000]),
            retention_ms: rng.choose(&[None, Some(5000), Some(20_000)]),
        };
        let server = Server::start(MemFs::new(), MemFs::new(), 1_000_000, policy).unwrap();
        let mut model =
            Model { rng, policy, server, states: BTreeMap::new(), promised: BTreeSet::new(), seen };
        model.note_state();
        (0..100).for_each(|_| model.step());
        model.assert_promises();
        assert!(model.assert_restores(&model.server.store.inner().clone()));
        seen = model.seen;
    }
    assert_eq!(Vec::from_iter(seen), ["damage", "outage", "prune", "restored copy"]);
}
