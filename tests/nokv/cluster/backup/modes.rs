//! The modes of a node's directory, of backups and of exports.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use nokv_client::put;

use super::points::Following;
use super::{World, key};
use crate::fixture::NOKV;

fn assert_private(path: &Path) {
    // A running node removes files.
    let Ok(found) = path.metadata() else { return };
    let expected = if found.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(found.permissions().mode() & 0o777, expected, "{}", path.display());
    for entry in path.read_dir().into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

#[test]
fn a_new_node_backup_and_export_are_for_their_owner_only() {
    let world = World::for_copies(1);
    let [node, backups, export] = ["1", "backups", "export"].map(|name| world.path(name));
    world.write(vec![put(key(1), "value")]);
    Following::start(Command::new(NOKV), &world, &backups).stop();
    world.json(&["export", &export]);
    for dir in [&node, &backups, &export].map(Path::new) {
        assert!(dir.is_dir());
        assert_private(dir);
    }
}
