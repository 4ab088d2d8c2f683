//! Copies an external table in two steps, so that the copy records a seq that is assigned only after the bulk
//! is written.
//!
//! The copy's properties name that seq, and its blocks keep their own. Readers take it from the manifest's
//! global seq. A repair without the manifest takes it from the properties.

use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_formats::table::Footer;
use nokv_formats::{Seq, TableId, TableMeta, block, crc};

use super::open::{read, read_footer, read_tail};
use super::{Compression, Table};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{OpenMode, Vfs, VfsFile};
use crate::write_back::WriteBack;

const COPY_BYTES: u64 = 256 << 10;

/// Makes `seq` the global seq of `meta`.
pub(crate) const fn set_global_seq(meta: &mut TableMeta, seq: Seq) {
    meta.global_seq = Some(seq);
    meta.props.seq_min = seq;
    meta.props.seq_max = seq;
}

/// A durable copy that lacks its properties, index and footer, so nothing takes it for a table.
pub(crate) struct Import {
    pub(crate) meta: TableMeta,
    footer: Footer,
    index: Vec<u8>,
    /// The checksum of the bytes copied so far.
    checksum: u32,
}

impl Import {
    /// Verifies `source`, and copies it to the new file `to`.
    pub(crate) fn begin<V: Vfs>(source: &Arc<Table<V>>, id: TableId, to: &str) -> Result<Self> {
        source.verify()?;
        let from = source.path();
        let file = source.file()?;
        let meta = source.meta();
        let footer = read_footer(&*file, from)?;
        let index = read_tail(&*file, from)?.section(from, footer.index())?.to_vec();

        let target = source.fs().create(to).at(IoOp::Create.name(), to)?;
        let write_back = WriteBack::default();
        let mut buffer = alloc::vec![0; COPY_BYTES.min(meta.file_bytes) as usize];
        let mut at = 0;
        let mut whole = 0;
        let mut checksum = 0;

        // Read the whole file for its checksum, but copy only what precedes the properties.
        while at < meta.file_bytes {
            let end = if at < footer.ranges_end { footer.ranges_end } else { meta.file_bytes };
            let len = (end - at).min(buffer.len() as u64) as usize;
            let part = &mut buffer[..len];
            read(&*file, from, at, part)?;
            whole = crc::extend(whole, part);
            if at < footer.ranges_end {
                write_back.write_at(&target, part, at).at(IoOp::Write.name(), to)?;
                checksum = whole;
            }
            at += len as u64;
        }

        if whole != meta.checksum {
            return Err(Error::corrupt(from, 0, "the table changed while it was copied"));
        }
        target.sync().at(IoOp::Sync.name(), to)?;
        Ok(Self { meta: TableMeta { id, ..meta.clone() }, footer, index, checksum })
    }

    /// Completes the file at `path` as a durable table whose entries all have `seq`.
    pub(crate) fn finish<V: Vfs>(&self, fs: &V, path: &str, seq: Seq) -> Result<TableMeta> {
        let mut meta = self.meta.clone();
        let Footer { uid, ranges_end, .. } = self.footer;
        set_global_seq(&mut meta, seq);
        let mut tail = Vec::new();
        meta.props.encode(&mut tail);
        block::seal(&mut tail, 0, Compression::None, uid, ranges_end);
        let index_at = tail.len();
        let props_end = ranges_end + tail.len() as u64;
        tail.extend_from_slice(&self.index);
        block::seal(&mut tail, index_at, Compression::None, uid, props_end);
        Footer { props_end, index_end: ranges_end + tail.len() as u64, ..self.footer }.encode(&mut tail);
        let file = fs.open(path, OpenMode::ReadWrite).at(IoOp::Open.name(), path)?;
        file.write_at(&tail, ranges_end).at(IoOp::Write.name(), path)?;
        file.sync().at(IoOp::Sync.name(), path)?;
        Ok(TableMeta {
            file_bytes: ranges_end + tail.len() as u64,
            checksum: crc::extend(self.checksum, &tail),
            ..meta
        })
    }
}
