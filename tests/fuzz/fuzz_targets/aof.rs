#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| nokv_product_tests::hostile::run("aof", bytes));
