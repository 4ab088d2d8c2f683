//! A reader, and a kill, in the middle of writes.
#![cfg(feature = "skiplist")]

use nokv_harness::campaign::Scale;
use nokv_harness::glimpse::run_all;

#[test]
fn a_reader_sees_whole_batches_at_any_moment() {
    let looks = run_all(Scale::Slice);
    assert!(looks > 500, "{looks}");
}
