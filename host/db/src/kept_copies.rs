//! The copies of data that the product leaves in a database's directory. An erasure cannot rewrite them, and
//! must not delete them: each may be all that is left of something.

use nokv_core::vfs::{Vfs, join};

use crate::{Error, Result};

/// The subdirectory in which a promotion keeps the original database.
pub const EMBEDDED_DIR: &str = "nokv-embedded";
/// The subdirectory in which a promotion builds the node.
pub const PROMOTION_DIR: &str = "nokv-promotion";

fn is_copy(name: &str) -> bool {
    name.contains(".damaged") || name.ends_with(".rdb") || [EMBEDDED_DIR, PROMOTION_DIR].contains(&name)
}

/// Returns the paths of what a promotion, a repair or a recovery has kept in `dir`, and of its dumps.
///
/// # Errors
/// A directory cannot be listed.
pub fn kept_copies(fs: &impl Vfs, dir: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut unlisted = vec![dir.to_owned()];
    while let Some(parent) = unlisted.pop() {
        for entry in fs.list(&parent).map_err(|error| Error::io("list", &parent, error))? {
            let path = join(&parent, &entry.name);
            // Other directories are the user's.
            let is_of_engine = parent != dir || ["wal", "tables", "vlog"].contains(&&*entry.name);
            if is_copy(&entry.name) {
                found.push(path);
            } else if entry.is_dir && is_of_engine {
                unlisted.push(path);
            }
        }
    }

    // The gateway of a local cluster writes its dumps beside the directories of the nodes.
    if let Some((cluster, node)) = dir.rsplit_once('/')
        && node.starts_with("node-")
        && let Ok(entries) = fs.list(cluster)
        && entries.iter().any(|entry| entry.name == "cluster.json")
    {
        let copies = entries.iter().filter(|entry| is_copy(&entry.name));
        found.extend(copies.map(|entry| join(cluster, &entry.name)));
    }
    found.sort();
    Ok(found)
}

/// The failure of an erasure that has left `copies`.
pub fn remaining_copies(copies: &[String]) -> String {
    format!("deleted data may remain in {}: delete that, or move it away, and erase again", copies.join(", "))
}
