//! A server with its backup, on simulated disks and with a simulated clock.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_core::engine::ReadMode;
use nokv_core::formats::KeyRef;
use nokv_db::origin::Origin;
use nokv_db::{CfId, Db, IterOptions, Options, Result, Vfs, WriteBatch};
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

use crate::{Archive, Claim, Outcome, Policy, RestoreError, Standing, Timeline, Writer};

mod bucket;
mod cases;
mod full;
mod histories;
mod hosts;
mod model;
mod owners;
mod process;
mod restarts;
mod single;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A key, the hash of its value, and its expiry time or 0.
type Row = (Vec<u8>, u64, u64);
/// The last seq, and the rows by name and id of their family.
type Content = (u64, BTreeMap<(String, u32), Vec<Row>>);

thread_local!(static RANDOM_STATE: Cell<u64> = const { Cell::new(1) });

/// Ids name and order the files of a backup, so a seeded test needs the same ones in each run.
pub(crate) fn random() -> u64 {
    let mut state = RANDOM_STATE.get();
    let drawn = nokv_core::splitmix::next(&mut state);
    RANDOM_STATE.set(state);
    drawn
}

fn content(db: &Db<AnyFs>) -> Content {
    let rows = |cf| db.iter(IterOptions { cf, ..IterOptions::default() }).unwrap().map(Result::unwrap);
    let hashed = |cf| {
        rows(cf)
            .map(|(key, value)| {
                (key.clone(), xxhash_rust::xxh3::xxh3_64(&value), db.expiry_of(cf, &key).unwrap().unwrap())
            })
            .collect()
    };
    (db.published_seq().0, db.cfs().into_iter().map(|(name, cf)| ((name, cf.0), hashed(cf))).collect())
}

/// Gives the key another expiry as a Redis server does, if it exists.
fn renew(db: &Db<AnyFs>, key: &[u8], expires_at: u64) -> Result<()> {
    if db.get(key)?.is_none() {
        return Ok(());
    }
    let reuse = db.engine().reuse_values();
    let mut batch = WriteBatch::new();
    reuse.set_expiry(&mut batch, ReadMode::Latest, KeyRef::new(CfId::DEFAULT, key), expires_at)?;
    db.write(batch, &Default::default()).map(drop)
}

fn options() -> Options {
    Options {
        background_threads: false,
        seed: Some(random()),
        clock: Some(Arc::new(ManualClock::new(1))),
        mem_table_bytes: 64 << 10,
        wal_segment_bytes: 256 << 10,
        value_log_segment_bytes: 64 << 10,
        value_threshold_bytes: 2000,
        ..Options::new("db")
    }
}

fn files(fs: &MemFs, dir: &str) -> Vec<String> {
    let of = |entry: nokv_core::vfs::DirEntry| match format!("{dir}/{}", entry.name) {
        path if entry.is_dir => files(fs, &path),
        path => vec![path],
    };
    fs.list(dir).unwrap_or_default().into_iter().flat_map(of).collect()
}

fn restore_to(disk: &MemFs, store: &MemFs, at: u64) -> Result<Option<Content>> {
    restore_from(&Archive::new(store.clone(), "backup"), disk, at)
}

fn restore_from(archive: &Archive<impl Vfs>, disk: &MemFs, at: u64) -> Result<Option<Content>> {
    let restored = archive.restore(
        &archive.catalog()?,
        at,
        (&AnyFs::new(disk.clone()), "db"),
        &options(),
        &mut |_, _| {},
    );
    let restored = restored.map_err(|error| match error {
        RestoreError::Occupied(what) => nokv_db::Error::InvalidArgument(what),
        RestoreError::Failed(error) => error,
    })?;
    Ok(restored.map(|_| {
        let db = open_db(disk.clone(), Options { read_only: true, ..options() }).unwrap();
        assert_eq!(db.check_all().unwrap().problems, []);
        content(&db)
    }))
}

struct Server {
    writer: Writer<FaultFs<MemFs>, AnyFs>,
    claim: Claim<AnyFs>,
    db: Db<AnyFs>,
    disk: MemFs,
    store: FaultFs<MemFs>,
    clock: Arc<ManualClock>,
    timeline: Timeline,
}

impl Server {
    fn start(disk: MemFs, store: MemFs, now_ms: u64, policy: Policy) -> Result<Self> {
        Self::start_in("db", Origin::Original, disk, store, now_ms, policy)
    }

    fn start_in(
        dir: &str,
        origin: Origin,
        disk: MemFs,
        store: MemFs,
        now_ms: u64,
        policy: Policy,
    ) -> Result<Self> {
        let (clock, store) = (Arc::new(ManualClock::new(now_ms)), FaultFs::new(store));
        let db =
            open_db(disk.clone(), Options { clock: Some(clock.clone()), work_dir: dir.into(), ..options() })?;
        let (archive, timeline) = (Archive::new(store.clone(), "backup"), Timeline::resume(&db)?);
        let mut claim = Claim::new(db.clone(), timeline.clone(), policy, 96 << 10, origin);
        let writer = match claim.poll(&archive, 0, &Standing { is_starting: true, ..Standing::default() })? {
            Outcome::Writer(writer) => *writer,
            Outcome::Wait(wait) => return Err(nokv_db::Error::InvalidArgument(format!("{wait:?}"))),
        };
        Ok(Self { writer, claim, db, disk, store, clock, timeline })
    }

    fn now(&self) -> u64 {
        self.db.engine().wall_ms()
    }

    fn archive(&self) -> Archive<MemFs> {
        Archive::new(self.store.inner().clone(), "backup")
    }

    fn restore(&self, at: u64) -> Result<Option<Content>> {
        restore_to(&MemFs::new(), self.store.inner(), at)
    }

    fn restore_latest(&self) -> Option<Content> {
        self.restore(self.archive().catalog().unwrap().latest?).unwrap()
    }

    /// Lets time pass, and does all work that is due then.
    fn run_after(&mut self, ms: u64) {
        self.clock.advance_ms(ms);
        while self.writer.step().unwrap() {}
    }
}
