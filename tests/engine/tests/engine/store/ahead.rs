//! CPU prefetching ahead of reads has no observable effect.

use nokv_db::CfId;
use nokv_db::core::formats::KeyRef;
use nokv_vfs_mem::MemFs;

use super::{open, options};

#[test]
fn a_prefetch_loads_nothing_and_many_keys_are_read_as_each_alone() {
    let db = open(&MemFs::new(), options());
    let keys: Vec<[u8; 4]> = (0..3_000u32).map(|n| (n * 7 % 3_000).to_be_bytes()).collect();
    for key in keys.iter().step_by(2) {
        db.set(key, key.repeat(30)).expect("a write");
    }
    // First with cold tables, then with their blocks in the cache.
    for _ in 0..2 {
        let seen = || {
            let stats = db.stats().engine;
            format!("{:?} {:?}", stats.cache, stats.counters)
        };
        let before = seen();
        for keys in keys.chunks(20) {
            db.engine().prefetch(keys.iter().map(|key| KeyRef::new(CfId::DEFAULT, key)));
        }
        assert_eq!(seen(), before);
        let all: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let values = db.multi_get(CfId::DEFAULT, &all).expect("reads");
        assert_eq!(values.len(), keys.len());
        for (at, (key, value)) in keys.iter().zip(values).enumerate() {
            assert_eq!(value.map(|value| value.into_vec()), (at % 2 == 0).then(|| key.repeat(30)));
        }
    }
}
