//! The way out of a full disk at the smallest sizes, and what it costs. `full_disk` has the random cases.

use nokv_core::vfs::Vfs;
use nokv_harness::way_out;

use crate::hosts::Host;
use crate::trial::{MIB, Setup, Trial};

#[test]
fn a_closed_database_of_any_size_is_writable_after_half_is_deleted() {
    assert!(way_out::small_databases() > 0);
}

#[test]
fn a_database_that_is_killed_before_its_first_pause_has_its_way_out() {
    assert!(way_out::killed_at_once() > 0);
}

#[test]
fn single_deletes_on_a_full_disk_neither_search_the_tables_nor_flush() {
    assert!(way_out::single_deletes() > 0);
}

#[test]
fn refused_writes_between_deletes_search_the_tables_once_for_each_flush() {
    assert!(way_out::refusals_between_deletes() > 50);
}

#[test]
fn tiny_tables_are_joined_on_a_full_disk() {
    assert!(way_out::tiny_tables() > 0);
}

fn closed_on_a_full_disk(disk_bytes: u64, data_bytes: u64) -> Trial {
    let mut trial = Trial::new(Setup { value_bytes: 300, disk_bytes, ..Setup::plain(Host::Inline) });
    trial.fill(data_bytes);
    trial.restart(false, Trial::let_others_take_the_rest);
    trial
}

#[test]
fn a_small_database_takes_overwrites_on_a_full_disk_for_ever() {
    let mut trial = closed_on_a_full_disk(64 * MIB, 3000);
    for n in 0..5000 {
        trial.insist(&format!("overwrite {n}"), |trial| trial.handle().db().set(b"counter", [n as u8; 300]));
    }
    trial.assert_whole();
    let is_manifest = |name: &str| name.starts_with("MANIFEST");
    assert!(trial.fs.list("db").unwrap().iter().all(|file| !is_manifest(&file.name) || file.size < 8 << 10));
}

#[test]
fn a_small_database_on_a_disk_that_seemed_large_can_rewrite_its_table() {
    let mut trial = closed_on_a_full_disk(1 << 40, 200 << 10);
    let half = Vec::from_iter(trial.live.iter().copied().step_by(2));
    trial.insist("a delete", |trial| trial.delete(&half, false));
    trial.refill(half.len() as u64 / 4);
    trial.assert_whole();
}
