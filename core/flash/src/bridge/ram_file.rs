//! A file that is not on the chip: the device file of a store, or a read-only file of its view.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_core::store::channel::Server;
use nokv_core::vfs::{IoErrorKind, IoResult, VfsFile, VfsMap};

use crate::names::fail;
use crate::shared::Shared;

pub(crate) struct RamFile(Shared<(Vec<u8>, Option<Server>)>);

impl RamFile {
    pub fn new(bytes: Vec<u8>, server: Option<Server>) -> Self {
        Self(Shared::new((bytes, server)))
    }

    /// Grows the file to at least `end` bytes, and changes it.
    fn change(&self, end: u64, change: &dyn Fn(&mut Vec<u8>)) -> IoResult<()> {
        let (bytes, Some(server)) = &mut *self.0.lock() else { return fail(IoErrorKind::PermissionDenied) };
        let len = usize::try_from(end).unwrap_or(usize::MAX).max(bytes.len());
        bytes.try_reserve_exact(len - bytes.len()).or(fail(IoErrorKind::Other))?;
        bytes.resize(len, 0);
        change(bytes);
        server.receive(bytes);
        Ok(())
    }
}

impl VfsFile for RamFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let (bytes, server) = &mut *self.0.lock();
        if server.as_mut().is_some_and(|server| server.answer(bytes, buf, offset)) {
            return Ok(buf.len());
        }
        let rest = &bytes[offset.min(bytes.len() as u64) as usize..];
        let len = buf.len().min(rest.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&self, new: &[u8], offset: u64) -> IoResult<()> {
        self.change(offset.saturating_add(new.len() as u64), &|bytes| {
            bytes[offset as usize..][..new.len()].copy_from_slice(new)
        })
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.change(len, &|bytes| bytes.truncate(len as usize))
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.change(offset.saturating_add(len), &|_| {})
    }

    /// The server has made each complete message durable already.
    fn sync(&self) -> IoResult<()> {
        Ok(())
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.0.lock().0.len() as u64)
    }

    fn map(&self, _len: u64) -> IoResult<Box<dyn VfsMap>> {
        fail(IoErrorKind::Unsupported)
    }
}
