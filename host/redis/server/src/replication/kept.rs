//! Carries the backlog over a clean stop, for the replicas that are behind.
//!
//! ```text
//! replica.backlog := id 40 bytes, start u64, end u64, the stream from start to end, CRC-32C u32 of that stream
//! ```
//! 1. Numbers are little-endian. The next start reads the file, and deletes it.
//! 2. It counts only if its id and end are the database's stored position. A stream never changes under one
//!    id, so such a file is right, whatever has happened in between.
//! 3. Any failure, or a crash, costs those replicas only a full sync.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use nokv_core::formats::crc;
use nokv_core::formats::redis::Followed;

use super::backlog::CHUNK_BYTES;
use super::retention::UNKNOWN_REPLICAS;
use crate::rdb::save::create_file;
use crate::server::state::Shared;
use crate::server::state::State;

const FILE: &str = "replica.backlog";

/// Writes the stream from the offset `start` on. Nothing may be added to it afterwards.
pub(crate) async fn save(shared: &Shared, start: u64) {
    let Ok(dir) = shared.server.borrow().state.dir() else { return };
    if !dir.as_os_str().is_empty()
        && let Err(error) = write(shared, &dir.join(FILE), start).await
    {
        tracing::warn!(%error, "the backlog is not kept: replicas that are behind need a full sync");
        remove(&dir);
    }
}

async fn write(shared: &Shared, path: &Path, start: u64) -> io::Result<()> {
    let (id, end) = shared.server.borrow().position_to_store();
    if start >= end {
        return Ok(());
    }
    // The database must still be able to close.
    if end - start > shared.server.borrow().keys.txn_ref().backend().spare_bytes() {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let mut out = BufWriter::new(create_file(path)?);
    out.write_all(&[id.as_bytes(), &start.to_le_bytes(), &end.to_le_bytes()].concat())?;
    let mut checksum = 0;
    let mut offset = start;
    while offset < end {
        let mut bytes = read(shared, offset).await.ok_or_else(|| io::Error::other("a part of it is gone"))?;
        bytes.truncate(usize::try_from(end - offset).unwrap_or(usize::MAX));
        checksum = crc::extend(checksum, &bytes);
        out.write_all(&bytes)?;
        offset += bytes.len() as u64;
    }
    out.write_all(&checksum.to_le_bytes())?;
    out.into_inner()?.sync_all()
}

/// Returns at least one byte of the backlog from `offset` on.
async fn read(shared: &Shared, offset: u64) -> Option<Vec<u8>> {
    let from_disk = {
        let state = &mut shared.server.borrow_mut().state;
        if let Some(bytes) = state.replication.backlog.as_ref()?.chunk_from(offset) {
            return Some(bytes.to_vec()).filter(|bytes| !bytes.is_empty());
        }
        state.replication.resync.retention.spill.as_mut()?.read(offset)?
    };
    from_disk.await.ok()
}

pub(crate) fn remove(dir: &Path) {
    if !dir.as_os_str().is_empty()
        && let Err(error) = std::fs::remove_file(dir.join(FILE))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {FILE}; the next start tries again");
    }
}

impl State {
    /// Fills the empty backlog with the stream that leads to `position`, if the last stop has kept it.
    pub(super) fn restore_backlog(&mut self, position: &Followed) {
        if self.config.dir.as_os_str().is_empty() {
            return;
        }
        match File::open(self.config.dir.join(FILE)).and_then(|file| self.read_backlog(file, position)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "{FILE} is unusable: replicas that are behind need a full sync");
                self.return_to(position);
            }
            _ => {}
        }
    }

    fn read_backlog(&mut self, mut file: File, position: &Followed) -> io::Result<()> {
        let id: [u8; 40] = array(&mut file)?;
        let start = u64::from_le_bytes(array(&mut file)?);
        let end = u64::from_le_bytes(array(&mut file)?);
        let has_length = end.checked_sub(start) == file.metadata()?.len().checked_sub(40 + 8 + 8 + 4);
        if id != position.history || end != position.offset || start >= end || !has_length {
            return Err(io::Error::other("it does not end at the position of the database"));
        }

        self.return_to(&Followed { offset: start, ..position.clone() });
        self.replication.resync.retention.expect_back(UNKNOWN_REPLICAS.to_owned(), start);
        let mut checksum = 0;
        let mut chunk = Vec::new();
        while self.replication.offset < end {
            chunk.resize((end - self.replication.offset).min(CHUNK_BYTES as u64) as usize, 0);
            file.read_exact(&mut chunk)?;
            checksum = crc::extend(checksum, &chunk);
            self.push_stream(&chunk);
        }
        if u32::from_le_bytes(array(&mut file)?) != checksum {
            return Err(io::Error::other("its checksum is wrong"));
        }
        Ok(())
    }
}

fn array<const N: usize>(file: &mut File) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}
