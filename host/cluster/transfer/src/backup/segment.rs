//! One file of the stored change feed.
//!
//! ```text
//! name    := "changes/" number "-" start "-" unix_ms ".feed"     the fields of `Name`, in decimal
//! segment := json LF change* crc u32                             crc: CRC-32C of all bytes before it
//! json    := {"format": 1 or 2, the fields of `Header`}
//! change  := commit u64, meta u8, key length u32, row length u32, key, row      little-endian; in feed order
//! row     := a `version` record of `nokv_formats::cluster`
//! ```

use nokv_client::{Bytes, Change, ClockOffset, Position, unix_ms};
use nokv_core::formats::cluster::Version;
use nokv_core::formats::crc::crc32c;
use nokv_db::{Error, Result};
use serde::{Deserialize, Serialize};

/// The format that is written. Format 1 has no packed Redis collections or chunked strings.
const FORMAT: u64 = 2;

/// The fields of a segment's file name. With them, a directory listing is enough to find a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Name {
    /// The sequence number. A segment continues the one with the previous number. A number is skipped where
    /// changes are missing.
    pub(crate) number: u64,
    /// Every commit above this timestamp lies entirely in this segment and later ones.
    pub(crate) start: u64,
    /// The wall time of `start`.
    unix_ms: u64,
}

impl Name {
    pub(crate) fn new(number: u64, from: &Position, offset: ClockOffset) -> Self {
        let is_within_commit = *from != Position::after(from.timestamp());
        let start = from.timestamp().saturating_add(is_within_commit.into());
        Self { number, start, unix_ms: offset.to_wall(unix_ms(start)) }
    }

    pub(crate) fn parse(file: &str) -> Option<Self> {
        let mut fields = file.strip_suffix(".feed")?.split('-').map(|field| field.parse::<u64>().ok());
        let name = Self { number: fields.next()??, start: fields.next()??, unix_ms: fields.next()?? };
        // The bounds keep arithmetic on the fields from overflowing.
        (name.number < 1 << 62 && name.unix_ms < 1 << 62 && name.file() == file).then_some(name)
    }

    pub(crate) fn file(&self) -> String {
        format!("{:010}-{}-{}.feed", self.number, self.start, self.unix_ms)
    }

    /// The cluster's clock offset while the segment was written.
    pub(crate) const fn offset(&self) -> ClockOffset {
        ClockOffset(self.unix_ms as i64 - unix_ms(self.start) as i64)
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: u64,
    name: Name,
    cluster: u64,
    from: String,
    to: String,
    /// Always true now: the changes may include co-located Redis rows.
    colocated: bool,
}

/// All changes of a cluster between two feed positions.
pub(crate) struct Segment {
    pub(crate) name: Name,
    pub(crate) cluster: u64,
    pub(crate) from: Position,
    pub(crate) to: Position,
    changes: Vec<u8>,
}

impl Segment {
    pub(crate) fn empty(number: u64, cluster: u64, from: Position, offset: ClockOffset) -> Self {
        let name = Name::new(number, &from, offset);
        Self { name, cluster, to: from.clone(), from, changes: Vec::new() }
    }

    /// The size of the changes.
    pub(crate) const fn bytes(&self) -> usize {
        self.changes.len()
    }

    pub(crate) fn push(&mut self, change: &Change) {
        let mut row = Vec::new();
        if change.deleted {
            Version::Deleted.encode(&mut row);
        } else {
            Version::Value { value: &change.value, expires_at: change.expires_at }.encode(&mut row);
        }
        self.changes.extend(change.commit.to_le_bytes());
        self.changes.push(change.meta as u8);
        self.changes.extend((change.key.len() as u32).to_le_bytes());
        self.changes.extend((row.len() as u32).to_le_bytes());
        self.changes.extend_from_slice(&change.key);
        self.changes.append(&mut row);
        self.to = Position::behind(change).in_cluster(self.cluster);
    }

    /// Decodes the changes. `path` is for errors.
    pub(crate) fn changes(&self, path: &str) -> Result<Vec<Change>> {
        let mut rest = &self.changes[..];
        let mut changes = Vec::new();
        while !rest.is_empty() {
            changes.push(next_change(&mut rest).ok_or_else(|| Error::corrupt(path, 0, "a stored change"))?);
        }
        Ok(changes)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let &Self { name, cluster, .. } = self;
        let from = self.from.to_string();
        let to = self.to.to_string();
        let header = Header { format: FORMAT, name, cluster, from, to, colocated: true };
        let mut bytes = serde_json::to_vec(&header).expect("numbers and strings are JSON");
        bytes.push(b'\n');
        bytes.extend_from_slice(&self.changes);
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], name: Name, path: &str) -> Result<Self> {
        let damaged = |what| Error::corrupt(path, 0, what);
        let checked = bytes.split_last_chunk().filter(|(body, crc)| crc32c(body).to_le_bytes() == **crc);
        let (body, _) = checked.ok_or_else(|| damaged("the checksum of the stored changes"))?;
        let mut lines = body.splitn(2, |byte| *byte == b'\n');
        let json = lines.next().unwrap_or_default();
        let changes = lines.next().unwrap_or_default().to_vec();
        let json: serde_json::Value = serde_json::from_slice(json).map_err(|_| damaged("JSON"))?;
        if json["format"] != 1 && json["format"] != FORMAT {
            let what = format!("change feed format {}", json["format"]);
            return Err(Error::Unsupported { what, file: path.to_owned() });
        }
        let header = serde_json::from_value(json).ok().filter(|header: &Header| header.name == name);
        let Header { cluster, from, to, .. } =
            header.ok_or_else(|| damaged("a header that matches the file's name"))?;
        let position = |text: String| text.parse::<Position>().map_err(|_| damaged("a change feed position"));
        Ok(Self { name, cluster, from: position(from)?, to: position(to)?, changes })
    }
}

fn next_change(rest: &mut &[u8]) -> Option<Change> {
    let commit = u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?);
    let meta = u32::from(*rest.split_off_first()?);
    let mut length = || Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize);
    let key_bytes = length()?;
    let row_bytes = length()?;
    let change = Change {
        key: Bytes::copy_from_slice(rest.split_off(..key_bytes)?),
        commit,
        meta,
        ..Change::default()
    };
    Some(match Version::decode(rest.split_off(..row_bytes)?).ok()? {
        Version::Deleted => Change { deleted: true, ..change },
        Version::Value { value, expires_at } => {
            Change { value: Bytes::copy_from_slice(value), expires_at, ..change }
        }
    })
}
