//! Concurrent transactions with range reads. The suite `planted` shows that the checker finds a phantom.
#![cfg(feature = "skiplist")]

#[test]
fn random_transactions_from_several_threads_are_serializable() {
    for seed in 1..=3 {
        let counts = nokv_harness::serializable::run(seed);
        println!("{counts:?}");
        assert!(counts.committed > 1000 && counts.conflicts > 100, "{counts:?}");
    }
}
