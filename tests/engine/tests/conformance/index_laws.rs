//! Every memtable index keeps the laws of `MemIndex`, each law in a test of its own, and equals a map on
//! generated operations.
//!
//! Miri runs the laws too (`.ci/miri`). What proptest generates is left out there: generating takes longer
//! than running, and the law `random_operations` does the same with a generator of its own.

use nokv_core::MemIndex;
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_harness::each_index_law;

/// An empty index. Under Miri its chunks stay small: large allocations are slow there.
fn make<I: MemIndex<Config = ()>>() -> I {
    I::new(&(), if cfg!(miri) { 0 } else { 1 << 20 })
}

/// Memory that is counted is at least what was put in, and not twice as much.
fn check_overhead<I: MemIndex<Config = ()>>() {
    let index = make::<I>();
    let before = index.memory_bytes();
    assert!(before < 1 << 20, "an empty index holds {before} bytes");
    let (count, value) = (if cfg!(miri) { 20 } else { 2000u64 }, [1u8; 500]);
    let mut last = before;
    for i in 0..count {
        let entry = EntryRef {
            version: Version::MAX,
            seq: Seq(i + 1),
            kind: Kind::Put,
            meta: 0,
            expires_at: 0,
            value: &value,
        };
        index.insert(KeyRef::new(CfId::DEFAULT, &i.to_be_bytes()), &entry);
        let now = index.memory_bytes();
        assert!(now >= last);
        last = now;
    }
    let payload = count as usize * (8 + value.len());
    assert!(last - before + (64 << 10) >= payload && last >= payload, "{last} bytes for {payload}");
    assert!(cfg!(miri) || last <= 2 * payload + before, "{last} bytes for {payload}");
    assert_eq!(index.len(), count as usize);
}

macro_rules! law_test {
    (writers_in_one_place) => {
        law_test! {
            // `.ci/miri` and `.ci/windows` run no ignored tests.
            #[cfg_attr(not(any(miri, windows)), ignore = "long: .ci/run runs it")]
            writers_in_one_place
        }
    };
    ($(#[$attribute:meta])* $law:ident) => {
        #[test]
        $(#[$attribute])*
        fn $law() {
            nokv_harness::laws::index::$law(&super::make::<Index>);
        }
    };
}

macro_rules! tests {
    ($($law:ident)*) => {
        $(law_test!($law);)*

        #[test]
        fn memory_stays_below_twice_the_payload() {
            super::check_overhead::<Index>();
        }
    };
}

#[cfg(feature = "skiplist")]
mod skiplist {
    use nokv_index_skiplist::Skiplist as Index;
    super::each_index_law!(tests);
}

#[cfg(feature = "art")]
mod art {
    use nokv_index_art::Art as Index;
    super::each_index_law!(tests);
}

#[cfg(not(miri))]
mod generated {
    use nokv_core::MemIndex;
    use nokv_harness::laws::index::{Op, check_ops};
    use proptest::prelude::*;

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let byte = prop_oneof![0..3u8, any::<u8>()];
        let version = prop_oneof![Just(u64::MAX), 0..4u64];
        let op = (0..3u32, prop::collection::vec(byte, 0..12), version, any::<Vec<u8>>());
        let op = op.prop_map(|(cf, user_key, version, value)| Op { cf, user_key, version, value });
        prop::collection::vec(op, 0..80)
    }

    fn compare<I: MemIndex<Config: Default>>(ops: &[Op]) {
        check_ops(I::new(&Default::default(), 1 << 16), ops);
    }

    fn config() -> ProptestConfig {
        let config = ProptestConfig::default();
        let cases = config.cases.div_ceil(nokv_testkit::sampled(4, 1));
        ProptestConfig { cases, failure_persistence: None, ..config }
    }

    proptest! {
        #![proptest_config(config())]

        #[cfg(feature = "skiplist")]
        #[test]
        fn skiplist_equals_the_model(ops in ops()) {
            compare::<nokv_index_skiplist::Skiplist>(&ops);
        }

        #[cfg(feature = "art")]
        #[test]
        fn art_equals_the_model(ops in ops()) {
            compare::<nokv_index_art::Art>(&ops);
        }
    }
}
