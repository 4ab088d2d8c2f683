//! The file system's end of the channel. [`super`] describes the protocol and its messages.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use nokv_formats::crc::crc32c;

use super::wire::{self, DATA_BYTES_MAX, FIRST, LAST, garbled};
use crate::error::Result;
use crate::store::internal::{Limits, RawStore, pairs};
use crate::store::paging;

type Open = Box<dyn Fn(Limits) -> Result<Box<dyn RawStore>> + Send + Sync>;

/// Serves a raw store behind a file in RAM.
pub struct Server {
    open: Open,
    store: Option<Box<dyn RawStore>>,
    needs_hello: bool,
    request: Vec<u8>,
    reply: Vec<u8>,
    replied_bytes: usize,
    /// The number of the last write.
    last_write: [u8; 4],
    /// The encoded result of that write.
    last_result: Vec<u8>,
}

impl Server {
    /// Creates a server. If its file was just created (`is_created`), it answers only after a `HELLO`.
    pub fn new(is_created: bool, open: Open) -> Self {
        Self {
            open,
            store: None,
            needs_hello: is_created,
            request: Vec::new(),
            reply: Vec::new(),
            replied_bytes: 0,
            last_write: [0; 4],
            last_result: Vec::new(),
        }
    }

    /// Call it after each write to `file`. Once that holds an intact batch, applies it and empties `file`.
    pub fn receive(&mut self, file: &mut Vec<u8>) {
        let Some(store) = &mut self.store else { return };
        // The header has 12 bytes. `len` includes it, and `crc` covers all from `number` on.
        let ([len, crc, number, ..], _) = file.as_chunks::<4>() else {
            return;
        };
        let Some(encoded) = file.get(12..u32::from_le_bytes(*len) as usize) else { return };

        if crc32c(&file[8..12 + encoded.len()]) == u32::from_le_bytes(*crc) {
            let result =
                if encoded.is_empty() { store.maintain() } else { store.batch(encoded).map(|()| true) };
            self.last_result = wire::encode_reply(result.map(|has_worked| vec![has_worked.into()]));
            self.last_write = *number;
            *file = Vec::new();
        }
    }

    /// Fills `buf` if the read is a call. False if it is an ordinary read of `file`.
    pub fn answer(&mut self, file: &mut Vec<u8>, buf: &mut [u8], offset: u64) -> bool {
        let is_call = offset == wire::CALL_AT && (!self.needs_hello || file == wire::HELLO);
        if !is_call {
            return false;
        }
        let Some((flags, data)) = wire::parse_frame(0, buf) else { return false };
        self.needs_hello = false;
        *file = Vec::new();

        // Collect the pieces of the request, and execute it after the last one.
        if flags & FIRST != 0 {
            self.request = Vec::new();
            self.reply = Vec::new();
            self.replied_bytes = 0;
        }
        self.request.extend_from_slice(data);
        if flags & LAST != 0 {
            self.reply = wire::encode_reply(self.execute());
            self.replied_bytes = 0;
        }

        // Return the next piece of the reply. Its checksum binds it to the request and to its offset.
        let rest = &self.reply[self.replied_bytes..];
        let flags = if (1..=DATA_BYTES_MAX).contains(&rest.len()) { LAST } else { 0 };
        let piece = &rest[..rest.len().min(DATA_BYTES_MAX)];
        buf.copy_from_slice(&wire::frame(crc32c(&self.request) ^ self.replied_bytes as u32, flags, piece));
        self.replied_bytes += piece.len();
        true
    }

    fn execute(&mut self) -> Result<Vec<u8>> {
        let (tag, mut arguments) = self.request.split_first().ok_or_else(garbled)?;
        match (*tag, self.store.as_deref()) {
            (wire::PING, _) => Ok(Vec::new()),
            (wire::OPEN, None) => {
                let ([ram, storage], []) = arguments.as_chunks() else { return Err(garbled()) };
                let limits =
                    Limits::new(u64::from_le_bytes(*ram) as usize, u64::from_le_bytes(*storage), true)?;
                self.store = Some((self.open)(limits)?);
                Ok(Vec::new())
            }
            // A trailing byte distinguishes an empty value from a missing key.
            (wire::GET, Some(store)) => {
                Ok(store.get(arguments)?.map_or(Vec::new(), |value| [&value[..], &[1]].concat()))
            }
            (wire::SCAN, Some(store)) => {
                let start = paging::take(&mut arguments).ok_or_else(garbled)?;
                paging::fill(&mut pairs(store, start, paging::take(&mut arguments)))
            }
            (wire::STATUS, _) => {
                Ok(if arguments == self.last_write { self.last_result.clone() } else { Vec::new() })
            }
            _ => Err(garbled()),
        }
    }
}
