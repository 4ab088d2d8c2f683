//! One test for each fuzz target, so that they run in parallel.

/// Defines the tests of the caller's `TARGETS`.
macro_rules! tests {
    ($($name:ident),* $(,)?) => {
        $(#[test]
        fn $name() {
            use nokv_harness::campaign::Scale;
            use nokv_harness::hostile::{find, suite};
            suite::run_target(find(TARGETS, stringify!($name)), Scale::of_suite(5), crate::meter::meter);
        })*

        #[test]
        fn every_target_has_a_test() {
            let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}

pub(crate) use tests;
