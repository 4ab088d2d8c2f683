//! Online backups of a cluster, and their restore.
//!
//! ```text
//! manifest, tables   the files of a backup
//! take, restore      from a cluster to a directory, and back
//! users              which Redis users a restore keeps
//! segment            a file of the stored change feed
//! follow, archive    write and read the stored change feed
//! catalog, prune     what can be restored, and what can be removed
//! schedule           when a policy asks for a backup or a prune
//! ```

pub(crate) mod archive;
pub(crate) mod catalog;
pub(crate) mod follow;
pub(crate) mod manifest;
pub(crate) mod prune;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod segment;
pub(crate) mod tables;
pub(crate) mod take;
pub(crate) mod users;
