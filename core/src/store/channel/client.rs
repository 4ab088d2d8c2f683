//! The end of the channel above the wrapper.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;

use nokv_formats::crc::crc32c;
use nokv_formats::current::{self, Current};

use super::wire::{self, DATA_BYTES_MAX, FIRST, LAST, garbled};
use super::{EXISTING, NEW, PATH};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::store::internal::{Cursor, Pair, RawStore};
use crate::store::paging;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

struct Client {
    /// A panic in a write leaves `failure` set.
    file: AssertUnwindSafe<Box<dyn VfsFile>>,
    path: String,
    writes: u32,
    /// Why writes are refused.
    failure: Option<String>,
}

/// Opens the raw store below `fs`. `None` if the store must use files.
pub(in crate::store) fn connect(
    fs: &impl Vfs,
    dir: &str,
    ram_bytes: usize,
    storage_bytes: u64,
) -> Result<Option<Box<dyn RawStore>>> {
    let path = join(dir, PATH);
    let exists = match fs.list(&path).as_deref() {
        Ok([entry]) if [EXISTING, NEW].contains(&&entry.name[..]) => entry.name == EXISTING,
        Err(error) if !matches!(error.kind, IoErrorKind::NotFound | IoErrorKind::InvalidInput) => {
            return Err(Error::io("list", dir, *error));
        }
        _ => return Ok(None),
    };

    let opened = if exists {
        fs.open(&path, OpenMode::ReadWrite)
    } else {
        fs.create(&path)
            .and_then(|file| file.write_at(wire::HELLO, 0).and_then(|()| file.sync()).map(|()| file))
    };

    // The wrapper may have looked for the file's directory, or for a file of its own beside it.
    if !opened.as_ref().is_err_and(|error| error.kind == IoErrorKind::NotFound) {
        let file: Box<dyn VfsFile> = Box::new(opened.at(IoOp::Open.name(), &path)?);
        let client = Client { file: AssertUnwindSafe(file), path, writes: 0, failure: None };
        if client.exchange(&[wire::PING, 0])?.is_some() && client.exchange(&[wire::PING, 1])?.is_some() {
            client.call(wire::OPEN, &[ram_bytes as u64, storage_bytes].map(u64::to_le_bytes).concat())?;
            return Ok(Some(Box::new(client)));
        }
    }

    if exists {
        check_reads_plain_files(fs, dir)?;
    }
    Ok(None)
}

/// Checks that `CURRENT` reads correctly through the wrapper. Opening the files converts the raw store, so a
/// wrapper that could not read the result must fail before that.
fn check_reads_plain_files(fs: &impl Vfs, dir: &str) -> Result<()> {
    let path = join(dir, current::NAME);
    let mut bytes = [0; 256];
    match fs.open(&path, OpenMode::Read).and_then(|file| file.read_at(&mut bytes, 0)) {
        // The store is open, which the lock reports.
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
        len => Current::decode(&bytes[..len.at("read", &path)?]).map(drop).map_err(|_| garbled()),
    }
}

impl Client {
    /// Sends `request` frame by frame and returns the reply, or `None` if a frame was changed on its way.
    fn exchange(&self, request: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut sent = 0;
        let mut reply = Vec::new();
        loop {
            let piece = &request[sent..request.len().min(sent + DATA_BYTES_MAX)];
            let first = if sent == 0 { FIRST } else { 0 };
            sent += piece.len();
            let last = if sent == request.len() && !piece.is_empty() { LAST } else { 0 };
            let mut frame = wire::frame(0, first | last, piece);
            let len = self.file.read_at(&mut frame, wire::CALL_AT).at("read", &self.path)?;
            // The position in the seed exposes a frame that was lost or repeated.
            let seed = crc32c(&request[..sent]) ^ reply.len() as u32;
            let Some((flags, data)) = wire::parse_frame(seed, &frame[..len]) else { return Ok(None) };
            reply.extend_from_slice(data);
            if flags == LAST {
                return Ok(Some(reply));
            }
        }
    }

    fn call(&self, tag: u8, arguments: &[u8]) -> Result<Vec<u8>> {
        wire::decode_reply(self.exchange(&[&[tag], arguments].concat())?.ok_or_else(garbled)?)
    }

    /// Applies a batch, or maintains the store if it is empty.
    fn write(&mut self, encoded: &[u8]) -> Result<bool> {
        if let Some(cause) = &self.failure {
            return Err(Error::read_only(cause));
        }
        self.failure = Some("a write panicked".into());
        self.writes = self.writes.wrapping_add(1);
        let outcome = self.deliver(encoded);
        self.failure = outcome.as_ref().err().map(Error::to_string);
        outcome.map_err(|error| Error::OutcomeUnknown(error.to_string()))?
    }

    /// Writes and syncs a batch, then asks the server for its result. The outer error means that the outcome
    /// is unknown.
    fn deliver(&self, encoded: &[u8]) -> Result<Result<bool>> {
        let number = self.writes.to_le_bytes();
        let mut message = [&(encoded.len() as u32 + 12).to_le_bytes(), &[0; 4], &number, encoded].concat();
        let crc = crc32c(&message[8..]);
        message[4..8].copy_from_slice(&crc.to_le_bytes());
        let written = self.file.write_at(&message, 0).at(IoOp::Write.name(), &self.path);
        if written.is_ok() {
            self.file.sync().at(IoOp::Sync.name(), &self.path)?;
        }
        let status = self.call(wire::STATUS, &number)?;
        match written {
            Err(error) if error.is_no_space() && status.is_empty() => Ok(Err(error)),
            Err(error) => Err(error),
            Ok(()) if status.is_empty() => Err(garbled()),
            Ok(()) => Ok(wire::decode_reply(status).map(|data| data == [1])),
        }
    }
}

impl RawStore for Client {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut value = self.call(wire::GET, key)?;
        Ok(value.pop().map(|_| value))
    }

    fn next(&self, cursor: &mut Cursor) -> Result<Option<Pair>> {
        paging::next(cursor, &|start, end| {
            let mut bounds = Vec::new();
            [start].into_iter().chain(end).for_each(|key| paging::put(&mut bounds, key));
            self.call(wire::SCAN, &bounds)
        })
    }

    fn batch(&mut self, encoded: &[u8]) -> Result<()> {
        self.write(encoded).map(drop)
    }

    fn maintain(&mut self) -> Result<bool> {
        self.write(&[])
    }
}
