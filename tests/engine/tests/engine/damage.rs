//! Any damage to any file: a slice.

#[test]
fn damage_is_harmless_or_detected() {
    let scale = nokv_harness::campaign::Scale::of_suite(nokv_testkit::sampled(49, 7));
    assert!(nokv_harness::damage::run_all(scale) > scale.share(10_000));
}
