//! The backup manifest. It lists the backup's tables and is written last, so its presence marks the backup as
//! complete.
//!
//! ```text
//! backup-NNNNNN.manifest := json LF crc LF           crc: CRC-32C of json, 8 hexadecimal digits
//! json                   := {"format": 1 to 3 or 11 to 13, the fields of `Backup`}
//! backup-NNNNNN.partial  := the same, for the tables that an unfinished backup has written so far
//! ```

use std::collections::HashSet;
use std::ops::Range;

use nokv_client::ClockOffset;
use nokv_core::formats::crc::crc32c;
use nokv_core::vfs::{Vfs, join};
use nokv_db::Error;
use serde::{Deserialize, Serialize};

use crate::{BackupError, Backups, Result, read_clear_file, sync_dir, write_file};

/// The format that is written. Format 1 has no co-located Redis rows, and 2 no packed collections or chunked
/// strings. One reader serves all.
const FORMAT: u64 = 3;
/// Added to the format of a backup whose tables form several layers. A reader of formats 1 to 3 would
/// misread it.
const LAYERED: u64 = 10;
/// The maximum size of a manifest: enough to list the tables of a 100 TiB backup.
const BYTES_MAX: u64 = 64 << 20;

/// The maximum number of layers of a backup, all of which a restore reads at once.
pub(crate) const LAYERS_MAX: usize = 32;
/// The file extension of the progress record of an unfinished backup.
const PARTIAL: &str = "partial";

/// The description of a completed backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub(crate) format: u64,
    /// The backup's sequence number in its directory, starting at 1.
    pub number: u64,
    /// The id of the cluster that was backed up.
    pub cluster: u64,
    /// The timestamp of the snapshot that the backup holds.
    pub timestamp: u64,
    /// For an incremental backup, the timestamp of the previous backup, on which it depends.
    pub since: Option<u64>,
    /// The number of keys in the snapshot.
    pub keys: u64,
    /// The number of entries in this backup's own tables, including tombstones.
    pub changes: u64,
    /// The size of this backup's own tables in bytes, without the backups that it depends on.
    pub bytes: u64,
    /// Wall time minus cluster time when the backup was taken. Expiries in the backup are in cluster time.
    #[serde(default)]
    pub(crate) clock_offset_ms: i64,
    /// The unique ids of the backup's tables, in hexadecimal. Every checksum in a table covers the table's
    /// id.
    pub(crate) tables: Vec<String>,
    /// The indexes in `tables` at which a resumed run began. The tables of each run are a layer in key order,
    /// which overrides the layers before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) layers: Vec<usize>,
    /// A recovery has written it, with losses that nobody has accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_losses: bool,
}

impl Backup {
    pub(crate) const fn empty(number: u64, cluster: u64, timestamp: u64, since: Option<u64>) -> Self {
        let tables = Vec::new();
        Self {
            format: FORMAT,
            number,
            cluster,
            timestamp,
            since,
            keys: 0,
            changes: 0,
            bytes: 0,
            clock_offset_ms: 0,
            tables,
            layers: Vec::new(),
            has_losses: false,
        }
    }

    /// The wall time at which the backup was taken, in Unix milliseconds.
    pub fn unix_ms(&self) -> u64 {
        ClockOffset(self.clock_offset_ms).to_wall(nokv_client::unix_ms(self.timestamp))
    }

    /// Whether a restore needs [`Backups::accepting_loss`].
    pub const fn has_losses(&self) -> bool {
        self.has_losses
    }

    fn decode(bytes: &[u8], path: &str) -> nokv_db::Result<Self> {
        let damaged = |what| Error::corrupt(path, 0, what);
        let json = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        if with_checksum(json) != bytes {
            return Err(damaged("the checksum of a backup's manifest"));
        }
        let json: serde_json::Value = serde_json::from_slice(json).map_err(|_| damaged("JSON"))?;
        if !(1..=FORMAT).any(|format| json["format"] == format || json["format"] == format + LAYERED) {
            let what = format!("backup format {}", json["format"]);
            return Err(Error::Unsupported { what, file: path.to_owned() });
        }
        let backup = serde_json::from_value(json).ok().filter(|backup: &Self| {
            let Self { layers, tables, .. } = backup;
            layers.len() < LAYERS_MAX && layers.is_sorted() && layers.last() <= Some(&tables.len())
        });
        let backup = backup.ok_or_else(|| damaged("the fields of a backup's manifest"))?;
        Ok(Self { format: backup.format % LAYERED, ..backup })
    }

    fn encode(&self) -> Vec<u8> {
        let format = if self.layers.is_empty() { self.format } else { self.format + LAYERED };
        let json = serde_json::to_vec(&Self { format, ..self.clone() });
        with_checksum(&json.expect("numbers and strings are JSON"))
    }

    /// The indexes in `tables` of each layer, newest first.
    pub(crate) fn layers(&self) -> Vec<Range<usize>> {
        let bounds = [&[0], &self.layers[..], &[self.tables.len()]].concat();
        bounds.windows(2).rev().map(|pair| pair[0]..pair[1]).collect()
    }
}

fn with_checksum(json: &[u8]) -> Vec<u8> {
    [json, format!("\n{:08x}\n", crc32c(json)).as_bytes()].concat()
}

/// The name of a file of backup `number`.
pub(crate) fn file_name(number: u64, ending: &str) -> String {
    format!("backup-{number:06}.{ending}")
}

/// The number of the backup that a file belongs to.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let (number, ending) = name.strip_prefix("backup-")?.split_once('.')?;
    let is_known =
        ["manifest", PARTIAL].contains(&ending.trim_end_matches(".tmp")) || ending.ends_with(".sst");
    if is_known { number.parse().ok() } else { None }
}

pub(crate) fn table_name(number: u64, table: usize) -> String {
    file_name(number, &format!("{table:06}.sst"))
}

impl<V: Vfs> Backups<V> {
    /// Lists the completed backups, oldest first.
    ///
    /// # Errors
    /// Returns [`BackupError::Files`] if the directory or a manifest is unreadable or corrupt.
    pub fn list(&self) -> Result<Vec<Backup>> {
        self.numbers()?.into_iter().map(|number| self.read(number)).collect()
    }

    /// Returns the backup with this number, or the newest backup if `number` is `None`.
    ///
    /// # Errors
    /// Returns [`BackupError::NoBackup`] if there is no such backup, and [`BackupError::Files`] if its
    /// manifest is unreadable or corrupt.
    pub fn get(&self, number: Option<u64>) -> Result<Backup> {
        let found = self.numbers()?.into_iter().rfind(|found| number.is_none_or(|number| number == *found));
        self.read(found.ok_or(BackupError::NoBackup(number))?)
    }

    pub(crate) fn names(&self) -> Result<Vec<String>> {
        let entries = self.fs.list(&self.dir).map_err(|e| Error::io("list", &self.dir, e))?;
        Ok(entries.into_iter().map(|entry| entry.name).collect())
    }

    /// Lists the numbers of the completed backups, in ascending order.
    pub(crate) fn numbers(&self) -> Result<Vec<u64>> {
        let number = |name: &String| name.strip_prefix("backup-")?.strip_suffix(".manifest")?.parse().ok();
        let mut numbers: Vec<u64> = self.names()?.iter().filter_map(number).map(|n: u32| n.into()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(crate) fn manifest_path(&self, number: u64) -> String {
        join(&self.dir, &file_name(number, "manifest"))
    }

    pub(crate) fn read(&self, number: u64) -> Result<Backup> {
        let path = self.manifest_path(number);
        let backup = Backup::decode(&read_clear_file(&self.fs, &path, BYTES_MAX)?, &path)?;
        if backup.number != number || number == 0 {
            return Err(Error::corrupt(path, 0, "the manifest of the backup with this number").into());
        }
        Ok(backup)
    }

    /// Fails if any manifest, or the newest segment, is encrypted. Ignores other errors in these files.
    pub(crate) fn check_not_encrypted(&self) -> Result<()> {
        let of_segment = self.segments()?.last().and_then(|name| self.segment(*name).err());
        let of_manifests = self.numbers()?.into_iter().rev().filter_map(|number| self.read(number).err());
        let mut errors = of_segment.into_iter().chain(of_manifests);
        errors.find(|error| matches!(error, BackupError::Encrypted(_))).map_or(Ok(()), Err)
    }

    /// Returns `backup` and the earlier backups that it depends on, newest first.
    pub(crate) fn chain(&self, backup: &Backup) -> Result<Vec<Backup>> {
        let mut chain = vec![backup.clone()];
        while let Some(&Backup { since: Some(since), number, .. }) = chain.last() {
            let base = self.read(number - 1)?;
            if (base.cluster, base.timestamp) != (backup.cluster, since) {
                let what = "the base backup of the next incremental backup";
                return Err(Error::corrupt(self.manifest_path(base.number), 0, what).into());
            }
            chain.push(base);
        }
        Ok(chain)
    }

    pub(crate) fn write_manifest(&self, backup: &Backup) -> Result<()> {
        Ok(write_file(&self.fs, &self.dir, &file_name(backup.number, "manifest"), &backup.encode())?)
    }

    /// Records the finished tables of an unfinished backup.
    pub(crate) fn write_partial(&self, backup: &Backup) -> Result<()> {
        Ok(write_file(&self.fs, &self.dir, &file_name(backup.number, PARTIAL), &backup.encode())?)
    }

    /// Returns what an interrupted run recorded of backup `number`.
    pub(crate) fn partial(&self, number: u64) -> Result<Option<Backup>> {
        let name = file_name(number, PARTIAL);
        if !self.names()?.contains(&name) {
            return Ok(None);
        }
        let path = join(&self.dir, &name);
        let partial = Backup::decode(&read_clear_file(&self.fs, &path, BYTES_MAX)?, &path)?;
        Ok((partial.number == number).then_some(partial))
    }

    /// Removes the files of the unfinished backup `number`, except its first `tables` tables and their
    /// record.
    pub(crate) fn remove_unfinished(&self, number: u64, tables: usize) -> Result<()> {
        let mut kept: HashSet<String> = (0..tables).map(|table| table_name(number, table)).collect();
        if tables > 0 {
            kept.insert(file_name(number, PARTIAL));
        }
        let mut names = self.names()?;
        names.retain(|name| name.starts_with(&file_name(number, "")) && !kept.contains(name));
        names.sort_by_key(|name| !name.ends_with(PARTIAL));
        for name in names {
            self.remove(&name)?;
            if name.ends_with(PARTIAL) {
                // ORDER: the record is gone for good before the tables that it lists.
                sync_dir(&self.fs, &self.dir)?;
            }
        }
        Ok(())
    }

    /// Removes the record that a backup needed while it was unfinished.
    pub(crate) fn remove_partial(&self, number: u64) -> Result<()> {
        let name = file_name(number, PARTIAL);
        if self.names()?.contains(&name) { Ok(self.remove(&name)?) } else { Ok(()) }
    }

    fn remove(&self, name: &str) -> nokv_db::Result<()> {
        let path = join(&self.dir, name);
        self.fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))
    }
}
