use super::*;

fn at(port: u16) -> Option<Address> {
    Some(("db 1\n".to_owned(), port))
}

/// Returns the role with which a server starts in `dir`.
fn start(dir: &Path, configured: Option<Address>, is_new: bool) -> Answer<Option<Address>> {
    let mut config = Config { dir: dir.to_owned(), ..Config::default() };
    config.replicated.master = configured;
    let is_replica = config.starts_as_replica();
    StoredRole::recall(&mut config, is_new, false)?;
    assert!(is_new || is_replica == config.replicated.master.is_some());
    Ok(config.replicated.master)
}

/// The directory of a server that was configured as a master, and has handed its role to port 1.
fn former_master() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let record = Record { directory: identity(dir.path()), master: at(1), ..Record::default() };
    write(dir.path(), &record).expect("a file");
    dir
}

#[test]
fn a_record_reads_back_unless_it_is_cut() {
    let ids = Ids { old: "a".repeat(40), next: "b".repeat(40) };
    let record = Record {
        directory: "1-2".to_owned(),
        configured: None,
        master: at(1),
        handover: Some(ids),
        predecessor: None,
    };
    let text = record.encode();
    assert_eq!(Record::decode(&text), Some(record));
    for cut in 0..text.find("handover").expect("a line") {
        assert_eq!(Record::decode(&text[..cut]), None, "{cut}");
    }
}

#[test]
fn the_stored_role_wins_until_the_configuration_changes() {
    for changed in [at(1), at(2)] {
        let dir = former_master();
        assert_eq!(start(dir.path(), None, false).ok(), Some(at(1)));
        assert_eq!(start(dir.path(), changed.clone(), false).ok(), Some(changed));
        assert_eq!(start(dir.path(), None, false).ok(), Some(None));
    }
}

#[test]
fn a_copy_needs_the_operator_but_a_renamed_directory_does_not() {
    let dir = former_master();
    let top = tempfile::tempdir().expect("a directory");
    std::fs::copy(dir.path().join(FILE), top.path().join(FILE)).expect("a copy");
    assert!(start(top.path(), None, false).is_err_and(|fail| fail.line().contains("nokv take-over")));
    let mut config = Config { dir: top.path().to_owned(), ..Config::default() };
    assert!(StoredRole::recall(&mut config, false, true).is_ok());
    assert_eq!(start(top.path(), None, false).ok(), Some(at(1)));

    let renamed = top.path().join("renamed");
    std::fs::rename(dir.path(), &renamed).expect("a new name");
    assert_eq!(start(&renamed, None, false).ok(), Some(at(1)));
}

#[test]
fn a_new_database_does_not_inherit_the_role_of_a_master() {
    let dir = tempfile::tempdir().expect("a directory");
    let record = Record { directory: identity(dir.path()), configured: at(1), ..Record::default() };
    write(dir.path(), &record).expect("a file");
    assert_eq!(start(dir.path(), at(1), false).ok(), Some(None));
    assert_eq!(start(dir.path(), at(1), true).ok(), Some(at(1)));
}

#[test]
fn a_role_that_cannot_be_written_is_written_later() {
    let top = tempfile::tempdir().expect("a directory");
    let dir = top.path().join("dir");
    let mut bench = crate::testing::Bench::new();
    let state = &mut bench.server.state;
    state.config.dir.clone_from(&dir);
    state.config.replicated.master = at(1);
    state.store_switched_role(None);
    assert!(state.replication.resync.stored_role.is_unwritten);

    std::fs::create_dir(&dir).expect("a directory");
    bench.server.advance_failover();
    assert!(!bench.server.state.replication.resync.stored_role.is_unwritten);
    assert_eq!(read(&dir).ok().flatten().map(|record| record.master), Some(at(1)));
}

#[test]
fn a_damaged_file_stops_the_start() {
    let dir = former_master();
    std::fs::write(dir.path().join(FILE), "role").expect("a file");
    assert!(start(dir.path(), None, false).is_err_and(|fail| fail.line().contains(FILE)));
}
