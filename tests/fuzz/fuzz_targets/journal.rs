#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| nokv_program_tests::hostile::run("journal", bytes));
