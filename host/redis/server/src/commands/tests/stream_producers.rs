use crate::store::backend::Table;
use crate::testing::Bench;

#[test]
fn idempotent_request_is_remembered_within_the_window_and_the_duration() {
    let mut bench = Bench::new();
    bench.run("xadd s 1 f v");
    bench.run("xcfgset s idmp-maxsize 2");
    let first = bench.run("xadd s idmp p 1 * f v");
    let second = bench.run("xadd s idmpauto p * a 1 b 2");
    assert_eq!(bench.run("xadd s idmp p 1 * f other"), first);
    assert_ne!(bench.run("xadd s idmp other 1 * f v"), first);
    bench.run("xadd s idmp p 3 * f v");
    assert_eq!(bench.run("xadd s idmpauto p * b 2 a 1"), second);
    let again = bench.run("xadd s idmp p 1 * f v");
    assert_ne!(again, first);
    let info = bench.run("xinfo stream s");
    assert!(info.contains("pids-tracked :2 iids-tracked :3 iids-added :5 iids-duplicates :2"), "{info}");
    bench.pass(101_000);
    assert_ne!(bench.run("xadd s idmp p 1 * f v"), again);
}

#[test]
fn producers_that_have_gone_leave_few_rows() {
    let mut bench = Bench::new();
    for producer in 0..200 {
        bench.run(&format!("xadd s idmp {producer} 1 maxlen 0 * f v"));
        bench.pass(101_000);
    }
    let mut cursor = bench.server.keys.txn().scan(Table::Elements, &[], None, false).expect("a cursor");
    let rows = std::iter::from_fn(|| cursor.advance().expect("a row").then_some(())).count();
    assert!((4..60).contains(&rows), "{rows}");
}
