//! Databases of one process share threads, and can share a cache.

use std::sync::{Arc, RwLock, mpsc};

use nokv_db::{Compression, Options, SharedCache};
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

#[test]
fn flush_finishes_while_the_disks_of_other_databases_hang() {
    let (gate, (arrived, arrivals)) = (Arc::new(RwLock::new(())), mpsc::channel());
    let mut stuck = Vec::new();
    let closed = gate.write().unwrap();
    for _ in 0..24 {
        let (fs, gate, arrived) = (FaultFs::new(MemFs::new()), gate.clone(), arrived.clone());
        let db = open_db(fs.clone(), Options::new("db")).unwrap();
        fs.observe(move |op, _| {
            if op == Op::Create {
                arrived.send(()).unwrap();
                drop(gate.read());
            }
        });
        db.set(b"key", b"value").and_then(|()| db.engine().rotate_memtable()).unwrap();
        arrivals.recv().unwrap();
        stuck.push(db);
    }
    let db = open_db(MemFs::new(), Options::new("db")).unwrap();
    db.set(b"key", b"value").and_then(|()| db.flush()).and_then(|()| db.close()).unwrap();
    assert!(stuck.iter().all(|db| db.engine().has_flush_work()));
    drop(closed);
    stuck.iter().for_each(|db| db.flush().unwrap());
}

#[test]
fn shared_cache_bounds_all_databases_and_keeps_their_blocks_apart() {
    let cache = SharedCache::new(&Options { block_cache_bytes: 1 << 20, ..Options::default() });
    let options = Options { compression: Compression::None, seed: Some(1), ..Options::new("db") };
    let open = || cache.open_on(AnyFs::new(MemFs::new()), options.clone()).unwrap();
    let (observer, tenants) = (open(), [1u8, 2, 3, 4].map(|n| ([n; 1000], open())));
    for (value, db) in &tenants {
        (0..600u32).for_each(|key| db.set(key.to_be_bytes(), value).unwrap());
        db.flush().unwrap();
    }
    for (value, db) in tenants.iter().chain(&tenants) {
        assert!((0..600u32).all(|key| db.get(key.to_be_bytes()).unwrap().as_deref() == Some(value)));
    }
    let cached = || observer.engine().stats().cache.bytes;
    assert!((700 << 10..=1 << 20).contains(&cached()), "{}", cached());
    drop(tenants);
    assert_eq!(cached(), 0);
}

#[test]
fn shared_cache_serves_each_database_its_own_large_value_without_reading_it_again() {
    const LEN: usize = 1 << 20;
    let cache = SharedCache::new(&Options { block_cache_bytes: 32 * LEN, ..Options::default() });
    let options = Options { compression: Compression::None, seed: Some(1), ..Options::new("db") };
    let open = |fs: &MemFs| cache.open_on(AnyFs::new(fs.clone()), options.clone()).unwrap();
    let observer = open(&MemFs::new());
    let tenants = [1u8, 2].map(|byte| {
        let fs = MemFs::new();
        let db = open(&fs);
        db.set(b"key", vec![byte; LEN]).and_then(|()| db.flush()).unwrap();
        (byte, fs, db)
    });

    for (byte, fs, db) in &tenants {
        let before = fs.traffic()[0];
        assert!((0..20).all(|_| *db.get(b"key").unwrap().unwrap() == *vec![*byte; LEN]));
        assert_eq!((fs.traffic()[0] - before) / LEN as u64, 2);
    }
    drop(tenants);
    assert_eq!(observer.engine().stats().cache.bytes, 0);
}

#[test]
#[cfg(target_os = "linux")]
fn background_work_has_the_cpu_affinity_of_its_own_opener() {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
    let cpus = || sched_getaffinity(None).unwrap().count();
    let open_and_flush = move || {
        let (fs, (seen, observed)) = (FaultFs::new(MemFs::new()), mpsc::channel());
        let db = open_db(fs.clone(), Options::new("db")).unwrap();
        fs.observe(move |op, path| {
            if op == Op::Create && path.contains("tables") {
                _ = seen.send(cpus());
            }
        });
        db.set(b"key", b"value").and_then(|()| db.engine().rotate_memtable()).unwrap();
        assert_eq!(observed.recv(), Ok(cpus()));
        db
    };
    let pinned = std::thread::spawn(move || {
        let mut one = CpuSet::new();
        one.set(sched_getcpu());
        sched_setaffinity(None, &one).unwrap();
        open_and_flush()
    });
    let _first = pinned.join().unwrap();
    open_and_flush();
}
