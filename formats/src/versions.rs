//! The version number of each stored format.
//!
//! # The promise
//! Data that any release has stored opens whole in every later release, unchanged or through a tested
//! migration. `tests/compat/golden` keeps data of each release that `docs/reference/releases.md`
//! lists. The other promise, to programs that follow the user docs, is in `.github/CONTRIBUTING.md`.
//! Right and safe defaults come before both: a wrong result, a loss or a leak under default settings is a
//! fault to fix, whatever was promised.
//!
//! # Changing a format
//! 1. Give every change of the bytes a new number here, even if older code would happen to read them
//!    correctly. A decoder rejects an unknown number as `Unsupported`. Do not use reserved fields or unknown
//!    section kinds to avoid a new number.
//! 2. Keep every released number readable, in one reader or one migration. The rest of the code knows only
//!    the current format.
//! 3. Prefer to convert nothing in place or at open. Data moves to the new format when its file is next
//!    written: tables by compaction, segments by rotation, the manifest and `CURRENT` by a rewrite. Both
//!    formats may coexist. A migration must survive a crash at any step.
//! 4. Write the new format only when an option enables it, so that a downgrade stays possible until then.
//!    Change the default one minor version later. A format that fixes a fault is the default at once.
//! 5. In the same commit, add golden files in a new directory `tests/compat/golden/vN` (written with
//!    `NOKV_GOLDEN=write`), a test that opens them, and a fuzz target for the decoder. Never rewrite existing
//!    golden files.
//!
//! `walfs` segments and index files must stay compatible with <https://github.com/ankur-anand/walfs>. A
//! change to them needs a new kind of file.

/// `walfs` segment header, as walfs writes it.
pub const WALFS_HEADER: u32 = 1;
/// The intent record of a `walfs` truncation. The walfs project does not have it.
pub const WALFS_TRUNCATION: u32 = 1;
/// The mark of a clean close. The walfs project does not have it either.
pub(crate) const WALFS_CLOSE_MARK: u32 = 1;
/// Log envelope of the engine's own records.
pub const ENVELOPE: u16 = 1;
/// Batch of operations inside a log record.
pub const BATCH: u8 = 1;
/// Table file.
pub const TABLE: u32 = 1;
/// Manifest record.
pub const MANIFEST: u16 = 1;
/// `CURRENT` file.
pub const CURRENT: u16 = 1;
/// `CURRENT` file of a database that may hold compressed values. The number also stands for their records and
/// pointers: an earlier release must stop at the open, because its recovery would take such a pointer for a
/// torn write. An exception to rule 4: the option that enables it is `compression`, which is on by default.
pub const CURRENT_COMPRESSED_VALUES: u16 = 2;
/// Value-log segment.
pub const VALUE_LOG: u32 = 1;
/// Record of the operation journal.
pub const JOURNAL: u8 = 1;
/// Blocks of a store on raw flash: see `core/flash/src/store/block.rs`. The flash file system has number 1.
/// An exception to rules 3 and 4: firmware has no room for two writers, so the first write converts a store.
pub const FLASH_STORE: u8 = 2;
/// The notice that a chip is being erased: see `core/flash/src/erasure.rs`. It shares the numbers of
/// [`FLASH_STORE`], so that an earlier release refuses a chip that is half erased.
pub const FLASH_ERASURE: u8 = 3;
/// Head of a Redis collection.
pub const REDIS_HEAD: u8 = 1;
/// Head of a small Redis collection, followed by its elements.
pub(crate) const REDIS_PACKED: u8 = 2;
/// Head of a Redis collection with a flag that [`REDIS_HEAD`] lacks.
pub(crate) const REDIS_EXTENDED_HEAD: u8 = 3;
/// Counters of Redis keys. An exception to rule 4: earlier releases ignore these rows, and their writes
/// invalidate them. A row of number 1 causes a recount.
pub(crate) const REDIS_COUNTERS: u8 = 2;
/// Descriptor, keys and values of a typed table: see `host/db/src/typed`.
pub const TYPED_TABLE: u8 = 1;
/// Change in an entry of a Raft log, and all rows of a cluster's store: see
/// `host/cluster/proto/proto/nokv/v1/state.proto`.
pub const CLUSTER_CHANGE: u8 = 1;
/// Change of a region itself in an entry of a Raft log.
pub const CLUSTER_STEP: u8 = 2;
