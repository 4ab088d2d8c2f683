//! Imports a file into a cluster and exports it again while processes are killed.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use crate::fixture::{Supervisor, ok};

/// Records of different lengths, in the order of their keys.
fn file(at: &Path) -> String {
    let mut text = String::new();
    for i in 0..20_000 {
        let value = format!("{:x}", (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(1 + i % 40);
        writeln!(text, "key-{i:06}\t{value}").expect("a string takes it");
    }
    std::fs::write(at, &text).expect("a file");
    text
}

#[test]
fn import_and_export_round_trip_despite_the_crash_of_one_or_all_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let records = dir.path().join("records.tsv");
    let text = file(&records);
    let records = records.to_str().expect("UTF-8");
    let data = dir.path().join("cluster");
    let cluster = Supervisor::start(&data);
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        let import = scope.spawn(|| ok(&["import", "--pd-addr", &addresses, "--format", "tsv", records]));
        std::thread::sleep(Duration::from_millis(100));
        cluster.kill(0);
        import.join().expect("the import ends");
    });
    let export =
        || String::from_utf8(ok(&["export", "--pd-addr", &addresses, "--format", "tsv"])).expect("UTF-8");
    assert!(export() == text, "after one node died");
    cluster.kill_all();
    let cluster = Supervisor::start(&data);
    let addresses = cluster.addresses();
    let export = ok(&["export", "--pd-addr", &addresses, "--format", "tsv"]);
    assert!(export == text.as_bytes(), "after all died");
}
