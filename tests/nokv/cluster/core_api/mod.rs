//! `CoreApi` behaves the same on a directory and on a cluster.

mod program;

use std::time::{Duration, Instant};

use nokv::cluster::{ClusterOptions, space};
use nokv::{
    BoxedIter, CfId, CoreApi, Db, Entry, ErrorKind, Expiry, IterOptions, Options, Result, Seq, StatsSnapshot,
    Version, WriteBatch,
};
use nokv_sim::history::serializable::{self, check, state_of};

use crate::fixture::{Setup, World};

const CF: CfId = CfId::DEFAULT;

/// Runs `test` on one node whose regions divide the keys of these tests.
fn on_cluster(test: impl FnOnce(&dyn CoreApi)) {
    // A loaded machine must not expire locks.
    let options = ClusterOptions { deadline_ms: 60_000, lock_ms: 60_000, ..ClusterOptions::default() };
    let world = World::start(Setup { client: options, ..Setup::new(1) }, |node| node);
    let client = &world.client;
    for key in ["c", "r20", "r40", "room/b", "waiting/"] {
        client.wait(client.cluster().split_at(space::cluster_key(CF, key.as_bytes()).unwrap())).unwrap();
    }
    test(client);
    world.client.close();
}

fn on_both(test: impl Fn(&dyn CoreApi)) {
    let dir = tempfile::tempdir().unwrap();
    test(&Db::open(Options::new(dir.path())).unwrap());
    on_cluster(test);
}

fn keys(iter: impl Iterator<Item = Result<(Vec<u8>, nokv::Value)>>) -> String {
    iter.map(|pair| String::from_utf8(pair.unwrap().0).unwrap()).collect()
}

#[test]
fn the_manuals_program_runs_on_a_directory_and_on_a_cluster() {
    let manual = include_str!("../../../../docs/reference/library-api.md");
    let (_, program) = include_str!("program.rs").split_once("\n\n").unwrap();
    assert!(manual.contains(program), "the manual has another program");
    on_both(|db| program::run_hotel(db).unwrap());
}

#[test]
fn random_transactions_from_several_threads_are_serializable_on_a_cluster() {
    on_cluster(|db| {
        let work = |seed| {
            let mut client = serializable::Client::new(db, seed, false);
            (0..100).for_each(|_| client.step().unwrap());
            (client.commits, client.conflicts)
        };
        let (commits, conflicts): (Vec<_>, Vec<_>) = std::thread::scope(|scope| {
            [1, 2, 3]
                .map(|seed| scope.spawn(move || work(seed)))
                .into_iter()
                .map(|t| t.join().unwrap())
                .unzip()
        });
        let (commits, conflicts) = (commits.concat(), conflicts.iter().sum::<u64>());
        println!("{} commits, {conflicts} conflicts", commits.len());
        assert!(commits.len() > 50 && conflicts > 5);
        check(commits, &state_of(db).unwrap()).unwrap();
    });
}

#[test]
fn a_transaction_sees_its_writes_and_conflicts_only_where_it_has_read() {
    on_both(|db| {
        for (reverse, count, seen, written, conflicts) in [
            (false, 2, "bc", "a", true),
            (false, 2, "bc", "cc", false),
            (false, 9, "bcf", "z", true),
            (true, 1, "f", "z", true),
            (true, 1, "f", "e", false),
        ] {
            ["b", "d", "f"].iter().for_each(|key| db.set(key.as_bytes(), b"").unwrap());
            let mut tx = db.begin().unwrap();
            tx.set(CF, b"c", b"own").unwrap();
            tx.del(CF, b"d").unwrap();
            assert_eq!(tx.get(CF, b"c").unwrap().unwrap(), b"own");
            assert_eq!(
                keys(tx.iter(IterOptions { reverse, ..Default::default() }).unwrap().take(count)),
                seen
            );
            db.set(written.as_bytes(), b"").unwrap();
            let kind = tx.commit().err().map(|error| error.kind());
            assert_eq!(kind, conflicts.then_some(ErrorKind::Conflict), "{written} after {seen}");
            assert_eq!(db.get(b"c").unwrap().is_none(), conflicts);
            [written, "c"].iter().for_each(|key| db.del(key.as_bytes()).unwrap());
        }
    });
}

#[test]
fn a_transaction_must_commit_before_what_it_read_expires() {
    on_both(|db| {
        // A loaded machine may miss the key's short life.
        let transactions = (0..8).find_map(|attempt| {
            db.set_with_ttl(b"k", b"", Expiry::In(Duration::from_millis(200 << attempt))).unwrap();
            let (mut getter, scanner) = (db.begin().unwrap(), db.begin().unwrap());
            let is_seen = getter.get(CF, b"k").unwrap().is_some();
            (is_seen && keys(scanner.iter(IterOptions::default()).unwrap()) == "k")
                .then_some([getter, scanner])
        });
        let end = Instant::now() + Duration::from_secs(120);
        while db.get(b"k").unwrap().is_some() {
            assert!(Instant::now() < end, "the key never expires");
            std::thread::sleep(Duration::from_millis(20));
        }
        for mut tx in transactions.unwrap() {
            tx.set(CfId::LOCK, b"result", b"").unwrap();
            assert_eq!(tx.commit().unwrap_err().kind(), ErrorKind::Conflict);
        }
    });
}

#[test]
fn a_batch_spans_families_and_a_snapshot_does_not_see_it() {
    const YEAR_2100_MS: u64 = 4_102_444_800_000;
    on_both(|db| {
        db.set(b"a", b"old").unwrap();
        let snapshot = db.snapshot().unwrap();
        let mut batch = WriteBatch::new();
        batch.delete(CF, b"a").unwrap();
        batch.put_expiring(CF, b"expired", b"", 1).unwrap();
        batch.put_expiring(CfId::WRITE, b"z", b"new", YEAR_2100_MS).unwrap();
        assert!(db.write_batch(batch).unwrap() > snapshot.seq());
        assert_eq!(snapshot.get(CF, b"a").unwrap().unwrap(), b"old");
        assert!(snapshot.get(CfId::WRITE, b"z").unwrap().is_none());
        assert_eq!(keys(db.iter(IterOptions::default()).unwrap()), "");
        let expires_at = db.get_cf(CfId::WRITE, b"z").unwrap().unwrap().expires_at.unwrap();
        assert!(expires_at.abs_diff(YEAR_2100_MS) < 60_000, "{expires_at}");
    });
}

#[test]
fn a_cluster_refuses_the_whole_batch_if_it_lacks_an_operation() {
    let additions: [fn(&mut WriteBatch); 5] = [
        |batch| batch.delete_range(CF, b"x", b"y").unwrap(),
        |batch| batch.put_versioned(CF, b"x", Version(1), b"", 0).unwrap(),
        |batch| batch.purge(CF, b"x", Version::MAX).unwrap(),
        |batch| batch.require_unchanged(CF, b"x", Seq(1)),
        |batch| batch.require_range_unchanged(CF, b"x", None, Seq(1)),
    ];
    on_cluster(|db| {
        for add in additions {
            let mut batch = WriteBatch::new();
            batch.put(CF, b"a", b"").unwrap();
            add(&mut batch);
            assert_eq!(db.write_batch(batch).unwrap_err().kind(), ErrorKind::Unsupported);
        }
        assert!(db.get(b"a").unwrap().is_none());
    });
}

/// An implementation that has only the methods of the releases, and panics if one is called.
struct Released;

macro_rules! never_called {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $(_: $argument),*) -> Result<$result> {
            panic!("{} was called", stringify!($name))
        })*
    };
}

impl CoreApi for Released {
    never_called! {
        set(&[u8], &[u8]) -> ();
        set_with_ttl(&[u8], &[u8], Expiry) -> ();
        get(&[u8]) -> Option<Entry>;
        del(&[u8]) -> ();
        set_cf(CfId, &[u8], &[u8]) -> ();
        get_cf(CfId, &[u8]) -> Option<Entry>;
        del_cf(CfId, &[u8]) -> ();
        iter(IterOptions) -> BoxedIter;
        stats() -> StatsSnapshot;
        close() -> ();
    }
}

#[test]
fn the_default_methods_do_not_imitate_atomicity() {
    let db: &dyn CoreApi = &Released;
    let mut batch = WriteBatch::new();
    batch.put(CF, b"a", b"").unwrap();
    for error in [
        db.write_batch(batch).err(),
        db.snapshot().err(),
        db.begin().err(),
        db.transaction(&mut |_| Ok(())).err(),
    ] {
        assert_eq!(error.unwrap().kind(), ErrorKind::Unsupported);
    }
}
