//! Days of a server on a store with random quirks: restarts, crashes, stale copies, prunes and restores.
//! `NOKV_BACKUP_SEEDS` sets the number of runs.

use std::sync::Arc;

use nokv_backup_embedded::{Archive, Claim, Outcome, Policy, Standing, Timeline, Writer, take_single_base};
use nokv_core::clock::ManualClock;
use nokv_db::origin::Origin;
use nokv_db::{Db, Options};
use nokv_testkit::{AnyFs, Rng, open_db, sampled};
use nokv_vfs_mem::MemFs;

use super::DIR;
use super::mock::{LARGE_BYTES, Mock, Quirk};
use crate::s3::Bucket;

const HOUR_MS: u64 = 3_600_000;
const POLICY: Policy = Policy { base_interval_ms: HOUR_MS, retention_ms: Some(3 * HOUR_MS) };
/// After this time a base is due.
const PAST_BASE_MS: u64 = HOUR_MS + 100;
/// A store has each of these for good, or never.
const LASTING: [Quirk; 9] = [
    Quirk::RefusesQuotedETag,
    Quirk::RefusesUnquotedETag,
    Quirk::RefusesConditions,
    Quirk::IgnoresConditions,
    Quirk::DeniesMissingObjects,
    Quirk::RefusesToDeleteMissingObjects,
    Quirk::RequiresChecksum,
    Quirk::ShortPages,
    Quirk::LosesResponses,
];

fn options(clock: &Arc<ManualClock>) -> Options {
    Options { background_threads: false, clock: Some(clock.clone()), ..Options::new("db") }
}

struct Server {
    disk: MemFs,
    db: Db<AnyFs>,
    archive: Archive<Bucket>,
    claim: Claim<AnyFs>,
    writer: Writer<Bucket, AnyFs>,
}

impl Server {
    /// `None` if it has to wait.
    fn start(disk: MemFs, bucket: Bucket, clock: &Arc<ManualClock>, policy: Policy) -> Option<Self> {
        Self::start_as(Origin::Original, disk, bucket, clock, policy).unwrap()
    }

    fn start_as(
        origin: Origin,
        disk: MemFs,
        bucket: Bucket,
        clock: &Arc<ManualClock>,
        policy: Policy,
    ) -> nokv_db::Result<Option<Self>> {
        let db = open_db(disk.clone(), options(clock))?;
        let archive = Archive::new(bucket, DIR);
        let mut claim = Claim::new(db.clone(), Timeline::resume(&db)?, policy, 16 << 20, origin);
        Ok(match claim.poll(&archive, 0, &Standing::default())? {
            Outcome::Writer(writer) => Some(Self { disk, db, archive, claim, writer: *writer }),
            Outcome::Wait(_) => None,
        })
    }
}

struct Life {
    rng: Rng,
    mock: Mock,
    clock: Arc<ManualClock>,
    server: Server,
    /// Each time, and the counter that was written then.
    moments: Vec<(u64, u64)>,
}

impl Life {
    fn begin(rng: Rng, quirks: &[Quirk]) -> Self {
        let (mock, clock) = (Mock::start(quirks), Arc::new(ManualClock::new(24_000 * HOUR_MS)));
        let server = Server::start(MemFs::new(), mock.connect(), &clock, POLICY).unwrap();
        let mut life = Self { rng, mock, clock, server, moments: Vec::new() };
        life.write_after(2000);
        life
    }

    fn write_after(&mut self, ms: u64) {
        let Server { db, archive, claim, writer, .. } = &mut self.server;
        self.clock.advance_ms(ms);
        let counter = self.moments.len() as u64;
        db.set(b"counter", counter.to_le_bytes()).unwrap();
        claim.keep(archive, writer, &Standing::default()).unwrap();
        while writer.step().unwrap() {}
        writer.catch_up().unwrap();
        assert!(writer.pruned().is_ok(), "{:?}", writer.pruned());
        self.moments.push((writer.restorable_ms().unwrap(), counter));
    }

    fn restart(mut self, is_clean: bool, policy: Policy, meanwhile: impl FnOnce(&Mock)) -> Self {
        let Server { disk, mut claim, writer, .. } = self.server;
        if is_clean {
            claim.release(writer).unwrap();
        }
        meanwhile(&self.mock);
        self.clock.advance_ms(1000);
        self.server = Server::start(disk.kill_clone(), self.mock.connect(), &self.clock, policy).unwrap();
        self
    }

    /// The last two moments are within any retention period of this test.
    fn assert_restores(&self) {
        let archive = Archive::new(self.mock.connect(), DIR);
        let catalog = archive.verify(&mut |_, _| {}).unwrap();
        assert_eq!(catalog.damage, []);
        for (at, counter) in self.moments.iter().rev().take(2) {
            let (disk, options) = (MemFs::new(), options(&self.clock));
            let target = AnyFs::new(disk.clone());
            archive.restore(&catalog, *at, (&target, "db"), &options, &mut |_, _| {}).unwrap().unwrap();
            let restored = open_db(disk, options).unwrap().get(b"counter").unwrap();
            assert_eq!(restored.as_deref(), Some(&counter.to_le_bytes()[..]));
        }
    }

    fn bases(&self) -> usize {
        self.mock.state.lock().objects.keys().filter(|key| key.ends_with(".base")).count()
    }

    /// A stale copy that was told to take over has a short retention period. It makes no room at the master's cost.
    fn meet_copy_while_full(&mut self) {
        let stale = self.server.disk.kill_clone();
        (0..2).for_each(|_| self.write_after(PAST_BASE_MS));
        self.mock.switch_on(Quirk::Full);
        let before = self.mock.state.lock().objects.clone();

        let short = Policy { retention_ms: Some(1000), ..POLICY };
        let started = Server::start_as(Origin::Successor, stale, self.mock.connect(), &self.clock, short);
        assert!(started.is_err_and(|error| error.is_no_space()));
        assert!(self.mock.state.lock().objects == before);
        self.mock.state.lock().quirks.remove(&Quirk::Full);
    }

    /// A copy backs up in a separate history, which the operator removes afterwards.
    fn meet_copy(mock: &Mock, origin: Origin, disk: MemFs, clock: &Arc<ManualClock>) {
        let started = Server::start_as(origin, disk, mock.connect(), clock, POLICY);
        let Server { archive, mut claim, mut writer, db, .. } = started.unwrap().unwrap();
        writer.catch_up().unwrap();
        let (name, now_ms) = (writer.history().to_owned(), db.engine().wall_ms());
        assert!(archive.survey().unwrap().chosen().is_none());
        assert!(archive.remove_history(&name, now_ms).is_err());

        claim.release(writer).unwrap();
        archive.remove_history(&name, now_ms).unwrap();
        assert!(mock.state.lock().objects.keys().all(|key| !key.contains(&name)));
    }

    fn meet_copy_while_down(self) -> Self {
        let (copy, clock) = (self.server.disk.kill_clone(), self.clock.clone());
        let is_clean = self.moments.len().is_multiple_of(2);
        self.restart(is_clean, POLICY, |mock| Self::meet_copy(mock, Origin::Copy, copy, &clock))
    }

    fn step(mut self) -> Self {
        match self.rng.below(13) {
            roll @ 0..3 => self = self.restart(roll == 0, POLICY, |_| {}),
            3 => {
                let stale = self.server.disk.kill_clone();
                self.write_after(2000);
                Self::meet_copy(&self.mock, Origin::Original, stale, &self.clock);
            }
            4 => {
                self.mock.switch_on(self.rng.choose(&[Quirk::SlowListing, Quirk::LostListing]));
                self.assert_restores();
            }
            5 => {
                self.mock.switch_on(Quirk::StalledUpload);
                self.server.db.set(b"large", self.rng.bytes(LARGE_BYTES + 1000)).unwrap();
                self.write_after(2000);
                self.server.db.del(b"large").and_then(|()| self.server.db.compact()).unwrap();
            }
            // The bucket is full, and the operator shortens the retention period.
            6 => {
                (0..3).for_each(|_| self.write_after(PAST_BASE_MS));
                let short = Policy { retention_ms: Some(HOUR_MS + HOUR_MS / 2), ..POLICY };
                self = self.restart(false, short, |mock| mock.switch_on(Quirk::Full));
                self.write_after(2000);
                self = self.restart(true, POLICY, |_| {});
            }
            7 => self.meet_copy_while_full(),
            8 => self = self.meet_copy_while_down(),
            _ => self.write_after(PAST_BASE_MS),
        }
        self.write_after(2000);
        self
    }
}

#[test]
fn a_backup_goes_on_and_restores_on_a_store_with_any_quirks() {
    let seeds = std::env::var("NOKV_BACKUP_SEEDS").map_or(sampled(1, 4), |count| count.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let quirks = Vec::from_iter(LASTING.into_iter().filter(|_| rng.below(3) == 0));
        println!("seed {seed}: {quirks:?}");
        let mut life = Life::begin(rng, &quirks);

        for _ in 0..15 {
            life = life.step();
        }
        life.assert_restores();
        assert!(life.bases() <= 6, "{} bases", life.bases());
        assert!(!life.mock.state.lock().stalled_uploads.contains(&true));
    }
}

#[test]
fn a_stale_copy_leaves_a_full_bucket_to_its_master() {
    let mut life = Life::begin(Rng::new(0), &[]);
    life.meet_copy_while_full();
    life.write_after(2000);
    life.assert_restores();
}

#[test]
fn a_prune_without_a_stored_lock_spares_the_pieces_of_an_unfinished_base() {
    let mut life = Life::begin(Rng::new(0), &[]);
    for _ in 0..2 {
        life.server.db.compact().unwrap();
        life.write_after(PAST_BASE_MS);
    }
    let pieces = || {
        let state = life.mock.state.lock();
        Vec::from_iter(state.objects.keys().filter(|key| key.contains("/pieces/")).cloned())
    };
    let before = pieces();
    let mut unfinished = before[0].clone();
    let digit = "one/pieces/".len();
    let other = if unfinished[digit..].starts_with('0') { "1" } else { "0" };
    unfinished.replace_range(digit..=digit, other);
    life.mock.state.lock().objects.insert(unfinished.clone(), vec![0]);

    life.clock.advance_ms(2000);
    let short = Policy { retention_ms: Some(1000), ..POLICY };
    let db = open_db(life.server.disk.kill_clone(), options(&life.clock)).unwrap();
    let mut claim = Claim::new(db.clone(), Timeline::resume(&db).unwrap(), short, 16 << 20, Origin::Original);
    let archive = Archive::new(life.mock.connect(), DIR);
    life.mock.switch_on(Quirk::StaysFull);
    assert!(claim.poll(&archive, 0, &Standing::default()).is_err_and(|error| error.is_no_space()));
    assert!(pieces().contains(&unfinished) && pieces().len() <= before.len());

    life.mock.state.lock().quirks.clear();
    take_single_base(&archive, &db, Origin::Original, short, &mut |_, _| {}).unwrap();
    assert!(!pieces().contains(&unfinished));
}
