//! The store on raw flash: a B-tree of two levels, whose root is in RAM and whose leaves are small logs.
//!
//! A *leaf* holds one key range, usually in one block: a sorted base, and then the writes since. A write
//! appends a frame to its leaf. A full leaf is merged into a new block, or split into two. Nothing else is
//! written, so the work of a call does not depend on the size of the store, and each finished leaf is saved
//! progress.
//!
//! 1. A leaf records its key range and a sequence number. A key belongs to the newest complete leaf that
//!    covers it.
//! 2. Leaves are replaced from left to right, so a newer leaf hides all of an older one, or its start.
//! 3. A batch that is not one frame goes to the *log* first. An open finishes a batch that the log does not
//!    show as applied.
//! 4. The reserve of free blocks suffices to rewrite any leaf and to replace the log.
//!
//! A full leaf whose live keys fill the share f of a block costs one erase for 1 - f blocks of appends.
//! Leaves are split at f = 3/4 while there is space, and grow to 7/8 after that.

pub(crate) mod block;
mod direct;
mod directory;
mod mounted;
mod open;
mod ops;
mod pack;
mod page;
mod read;
mod segment;
mod space;
mod tidy;
mod write;

use alloc::vec::Vec;

use nokv_core::raw_store::Limits;
use nokv_core::vfs::{IoError, IoErrorKind};
use nokv_core::{Error, ErrorKind};

pub use direct::{FlashScan, FlashStore, Refused};
pub(crate) use directory::{STAGING_NAME, exists_on_volume};
pub(crate) use mounted::{LOCK_NAME, open_on_volume};

use self::segment::{Flash, Segment, Tail};

#[derive(Clone, Copy)]
enum Fault {
    Io(IoError),
    /// The data at this address is corrupt, and error correction has failed.
    Damaged(u32),
    NoSpace,
    NoMemory,
}

type Outcome<T> = Result<T, Fault>;

impl From<IoError> for Fault {
    fn from(error: IoError) -> Self {
        if error.kind == IoErrorKind::NoSpace { Self::NoSpace } else { Self::Io(error) }
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Io(error) => Self::io("access", "flash", error),
            Fault::Damaged(address) => Self::corrupt("flash", address.into(), "a key range is damaged"),
            Fault::NoSpace => Self::io("write", "flash", IoError::new(IoErrorKind::NoSpace)),
            Fault::NoMemory => {
                Self::Other { kind: ErrorKind::TooLarge, message: "the stored data needs more RAM".into() }
            }
        }
    }
}

/// Empties `vector`, and gives it a capacity of `len`, which may be at most `len_max`.
fn reserve<T>(vector: &mut Vec<T>, len: usize, len_max: usize) -> Outcome<()> {
    vector.clear();
    if vector.capacity() < len {
        // Frees the old allocation first.
        *vector = Vec::new();
    }
    if len > len_max || vector.try_reserve_exact(len).is_err() { Err(Fault::NoMemory) } else { Ok(()) }
}

fn copy(bytes: &[u8]) -> Outcome<Vec<u8>> {
    let mut vector = Vec::new();
    reserve(&mut vector, bytes.len(), usize::MAX)?;
    vector.extend_from_slice(bytes);
    Ok(vector)
}

/// The keys from `low` up to, but not including, `high`.
struct Range {
    low: Vec<u8>,
    high: Option<Vec<u8>>,
}

#[derive(Clone, Copy)]
struct Leaf {
    segment: Segment,
    /// The share of a block that its live entries need, in 256ths, or [`UNMEASURED`].
    live: u16,
    tail: Tail,
    /// Maintenance has failed on this leaf, and skips it until the next append.
    is_left_alone: bool,
}

const UNMEASURED: u16 = u16::MAX;

/// The sizes of the buffers, which together with the list of leaves stay within the RAM limit.
#[derive(Clone, Copy)]
struct Buffers {
    key_bytes: usize,
    frame_bytes: usize,
    page_bytes: usize,
}

/// An open store: the root of the B-tree, and the state of its writes.
struct Tree<D> {
    flash: Flash<D>,
    id: u32,
    limits: Limits,
    buffers: Buffers,
    /// The leaves in key order. Their ranges are read from the chip, so the RAM does not depend on the length
    /// of keys.
    leaves: Vec<Leaf>,
    log: Option<Segment>,
    /// The log may hide a torn program, so the next write replaces it: see [`Tail::Sealed`].
    is_log_sealed: bool,
    /// The sequence number of the newest segment.
    seq: u32,
    /// The import of a database on files into this store has not finished.
    is_importing: bool,
    /// The longest append to a leaf since the open, and the last one to the log. `maintain` makes room for
    /// them.
    append_bytes: usize,
    log_bytes: usize,
    /// The index in `leaves` at which the search for sparse leaves resumes.
    probe: usize,
    /// Blocks taken by the current call.
    taken: usize,
    /// A part of the current write is already durable.
    is_half_done: bool,
    /// An open is finishing a logged batch.
    is_replaying: bool,
    /// Why writes are refused.
    failure: Option<Fault>,
}
