//! Replays and mutates the corpus of this package's fuzz targets, and checks the corpus files of all targets.
//!
//! `NOKV_HOSTILE=TARGET:PATH cargo test-program --test fuzz one_input` runs one input of any target.

#[path = "../../engine/tests/hostile/meter.rs"]
mod meter;
#[path = "../../engine/tests/hostile/targets.rs"]
mod targets;

use nokv_harness::hostile::{corpus, suite};
use nokv_program_tests::hostile::{TARGETS, all, target};

targets::tests! { deb822, tsv, jsonl, arguments, resp, rdb, aof, redis_packed, redis_conf, jsonpath, lua }

#[test]
fn one_input() {
    let Ok(wanted) = std::env::var("NOKV_HOSTILE") else { return };
    let (name, path) = wanted.split_once(':').expect("NOKV_HOSTILE is TARGET:PATH");
    let bytes = std::fs::read(path).unwrap_or_else(|e| panic!("{path}: {e}"));
    let target = target(name);
    let weight = (target.weight)(&bytes);
    let peak = meter::meter(&mut || (target.run)(&bytes));
    println!("{name}: {} bytes that stand for {weight}; held {peak} bytes of memory", bytes.len());
    suite::try_one(target, &bytes, meter::meter).unwrap_or_else(|what| panic!("{what}"));
}

#[test]
fn every_target_has_a_small_corpus_sorted_by_content() {
    let mut sum = 0;
    for target in all() {
        let (name, inputs) = (target.name, corpus::stored(target));
        assert!(!inputs.is_empty(), "{name} has no corpus");
        assert!(inputs.iter().all(|input| input.len() < corpus::INPUT_BYTES_MAX), "{name} has a large input");
        let file = std::fs::read(corpus::path(target)).unwrap();
        assert!(file == corpus::pack(inputs), "{name} is not sorted");
        sum += file.len();
    }
    assert!(sum < 1_500_000, "the corpus has {sum} bytes");
}

#[test]
fn seeds_are_the_same_each_time() {
    for target in all() {
        let made = (target.seeds)(target.name);
        assert!(!made.is_empty(), "{} has no seeds", target.name);
        assert!(made == (target.seeds)(target.name), "seeds of {}", target.name);
    }
}
