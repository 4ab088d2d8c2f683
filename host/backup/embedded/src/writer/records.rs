//! What a database remembers about its backup, besides its position. Each record is a file with one note.

use std::path::Path;

use nokv_core::engine::backup_notes;
use nokv_db::{Db, Vfs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::files::write_file;
use crate::histories::HISTORIES_DIR;

pub(super) const DESTINATION_FILE: &str = "BACKUP-DESTINATION";

/// Where a backup goes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The directory or the URL of a history.
    pub address: String,
    /// A checksum of the encryption keys, or 0.
    pub keys: u32,
}

impl Destination {
    /// That of the last base of the database in `dir`.
    pub fn last_of(fs: &impl Vfs, dir: &str) -> Option<Self> {
        load(fs, dir, DESTINATION_FILE)
    }

    /// Whether it is a history at `address`.
    pub fn is_at(&self, address: &str) -> bool {
        self.address == address
            || Path::new(&self.address).parent() == Some(&Path::new(address).join(HISTORIES_DIR))
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("numbers and strings are JSON")
}

/// `None` if the record is missing or damaged.
pub(super) fn load<T: DeserializeOwned>(fs: &impl Vfs, dir: &str, name: &str) -> Option<T> {
    let bytes = backup_notes::read(fs, dir, name)
        .inspect_err(|error| tracing::warn!(%error, "the backup cannot read its record"))
        .ok()?;
    backup_notes::parse(&bytes).next().and_then(|(_, json)| serde_json::from_slice(json).ok())
}

/// Returns whether it has succeeded. An outdated record only costs work, so a full disk does not stop the
/// backup.
pub(super) fn save<V: Vfs>(db: &Db<V>, name: &str, record: &impl Serialize) -> bool {
    let mut bytes = Vec::new();
    backup_notes::append(&mut bytes, 0, &to_json(record));
    write_file(db.engine().fs(), db.engine().dir(), name, &bytes)
        .inspect_err(|error| tracing::warn!(%error, "the backup cannot record what it has stored"))
        .is_ok()
}
