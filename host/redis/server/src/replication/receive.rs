//! A replica's side of a full sync. It replaces the data only once the dump is complete:
//!
//! ```text
//! a. compress the dump into a temporary file   crash or disconnect: the data is unchanged, and the file is deleted
//! b. validate and sync it                      the same
//! c. rename it to `replica.rdb`                the same
//! d. load it into the database                 crash: repeated before serving, see `rdb::start`
//! ```
//! From c on, the server answers `LOADING`, and nothing but its end cancels the sync: partial data is
//! useless.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use nokv_core::write_back::WriteBack;
use nokv_db::internal::BulkFile;

use super::LinkState;
use super::backlog::CHUNK_BYTES;
use super::follow::{BUSY_PAUSE, Followed, MARK_BYTES, Wire};
use super::load::{check_and_measure, fill_from};
use super::room::Growth;
use super::temporary::{DUMP, Temporary};
use crate::rdb::admitted::Admitted;
use crate::rdb::save::create_file;
use crate::rdb::start::open;
use crate::server::state::Shared;

/// A stop flag that is never set. Nobody waits for the write of a link that has ended, and that write ends by
/// itself.
static NEVER_STOPPED: AtomicBool = AtomicBool::new(false);

type Compressed = FrameEncoder<BufWriter<Admitted<'static, BulkFile>>>;

pub(super) async fn full_sync(shared: &Rc<Shared>, wire: &mut Wire, id: &str, offset: u64) -> Followed<()> {
    let dir = {
        let state = &mut shared.server.borrow_mut().state;
        state.replication.link.state = LinkState::Syncing;
        state.replication.link.copied = Some(Instant::now());
        state.dir().map_err(|error| error.to_string())?
    };
    if dir.as_os_str().is_empty() {
        return Err("a replica needs a directory (dir) for the master's data".to_owned());
    }
    tracing::info!(offset, "the master sends all its data");

    let backend = shared.server.borrow().keys.txn_ref().backend().clone();
    let arriving = Temporary::new(&dir, DUMP);
    let file = create_file(arriving.path()).map_err(|error| not_stored(&dir, &error))?;
    let mut out = Admitted::new(BulkFile::new(file), &backend, &dir, &NEVER_STOPPED);
    // On a full disk, only a smaller copy frees space, so it may take what the database has left free.
    if shared.server.borrow().state.replication.resync.expects_smaller_copy {
        out.exempt_bytes = backend.space().disk.unwrap_or(0) / 2;
    }
    let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
    let out = FrameEncoder::with_frame_info(frame, BufWriter::with_capacity(CHUNK_BYTES, out));
    let out = receive(shared, wire, &dir, out).await?;

    let skips = shared.server.borrow().state.config.skips_unsupported;
    let path = arriving.path().to_owned();
    let checked = tokio::task::spawn_blocking(move || {
        let admitted = finish(out).map_err(|error| not_stored(&path, &error))?;
        let growth = check_and_measure(open(&path).map_err(|fail| fail.line().into_owned())?, skips)?;
        check_room(&admitted, &growth, backend.space().disk.unwrap_or(0))
            .map_err(|error| not_stored(&path, &error))
    });
    wire.meanwhile(checked).await?.map_err(|error| error.to_string())??;

    // A running script would go on to read partial data.
    let script_ends = async {
        while shared.server.borrow().state.slow_script().is_some() {
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    };
    wire.meanwhile(script_ends).await?;

    // ORDER: set `loading` before the task runs, so that no client or new master connection intervenes.
    shared.server.borrow_mut().state.persistence.loading.get_or_insert_default();
    let filled = tokio::task::spawn_local(fill_from(shared.clone(), dir, arriving, id.to_owned(), offset));
    wire.meanwhile(filled).await?.map_err(|error| error.to_string())?
}

/// Syncs the file.
fn finish(out: Compressed) -> io::Result<Admitted<'static, BulkFile>> {
    let admitted = out.finish()?.into_inner().map_err(|error| error.into_error())?;
    admitted.out.file.sync_all()?;
    Ok(admitted)
}

/// Checks that the keys of the file can replace `old_bytes` of data.
fn check_room(admitted: &Admitted<'_, BulkFile>, growth: &Growth, old_bytes: u64) -> io::Result<()> {
    let more_bytes = growth.stored_bytes(admitted.out.file.metadata()?.len()).saturating_sub(old_bytes);
    if more_bytes == 0 {
        return Ok(());
    }
    admitted
        .admit(more_bytes)
        .map_err(|error| io::Error::other(format!("loading it takes {more_bytes} more bytes: {error}")))
}

pub(crate) fn not_stored(place: &Path, error: &io::Error) -> String {
    format!("the master's dump cannot be written to {}: {error}", place.display())
}

/// How the end of a dump is found.
enum End {
    /// The bytes that are left.
    Length(u64),
    Mark(Vec<u8>),
}

impl End {
    fn parse(header: &str) -> Option<Self> {
        match header.strip_prefix("$EOF:") {
            Some(mark) => (mark.len() == MARK_BYTES).then(|| Self::Mark(mark.into())),
            None => header.strip_prefix('$')?.parse().ok().map(Self::Length),
        }
    }

    /// Moves the bytes of the dump from `input` to `out`. Returns whether they were the last.
    fn take(&mut self, input: &mut Vec<u8>, out: &mut Vec<u8>) -> bool {
        let bytes = match self {
            Self::Length(left) => (*left).min(input.len() as u64) as usize,
            Self::Mark(_) => input.len().saturating_sub(MARK_BYTES),
        };
        out.extend_from_slice(&input[..bytes]);
        input.drain(..bytes);
        match self {
            Self::Length(left) => {
                *left -= bytes as u64;
                *left == 0
            }
            // The master waits for an acknowledgement before streaming, so nothing follows the mark.
            Self::Mark(mark) if input == mark => {
                input.clear();
                true
            }
            Self::Mark(_) => false,
        }
    }
}

/// Receives the dump into `out`, which is a file in `dir`.
pub(crate) async fn receive<W: Write + Send + 'static>(
    shared: &Rc<Shared>,
    wire: &mut Wire,
    dir: &Path,
    mut out: W,
) -> Followed<W> {
    {
        let syncs = &mut shared.server.borrow_mut().state.replication.resync.syncs;
        syncs.note_full("from the master".to_owned());
        syncs.received += 1;
        syncs.received_bytes = 0;
    }

    let header = wire.line().await?;
    let mut end = End::parse(&header).ok_or_else(|| format!("the master sent no dump: {header}"))?;
    let mut unwritten = Vec::new();
    loop {
        let is_complete = end.take(&mut wire.input, &mut unwritten);
        if is_complete || unwritten.len() >= WriteBack::STEP_BYTES {
            shared.server.borrow_mut().state.replication.resync.syncs.received_bytes +=
                unwritten.len() as u64;
            let written = write_in_background(out, std::mem::take(&mut unwritten)).await;
            out = written.map_err(|error| not_stored(dir, &error))?;
        }
        if is_complete {
            return Ok(out);
        }
        wire.read().await?;
        shared.server.borrow_mut().state.replication.link.heard = Some(Instant::now());
    }
}

/// Writes `bytes` on a blocking thread, because the connection thread must not wait for the disk.
async fn write_in_background<W: Write + Send + 'static>(mut out: W, bytes: Vec<u8>) -> io::Result<W> {
    tokio::task::spawn_blocking(move || out.write_all(&bytes).map(|()| out)).await?
}
