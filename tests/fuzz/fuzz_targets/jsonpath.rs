#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| nokv_harness::hostile::run("jsonpath", bytes));
