//! What the tests of all stacks share.
//!
//! The engine is generic over its file system and index, and each combination is compiled separately. Tests
//! therefore use `open_db` and `open_engine`, which erase the file system's type. A test that needs another
//! combination says why. Only what `nokv-sim` re-exports is public API; the rest is hidden.
#![forbid(unsafe_code)]

use std::sync::Arc;

use nokv_db::core::engine::{Engine, EngineOptions, Environment};
use nokv_db::{BuiltinIndex, Db, MemTableEngine, Options, Result, Vfs};

mod any_fs;
mod cold_fs;
mod mapped_fs;
mod ports;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod resp;
mod rng;
mod sample;
pub mod serializable;

pub use any_fs::{AnyFile, AnyFs};
pub use cold_fs::{ColdFile, ColdFs};
pub use mapped_fs::{MappedFile, MappedFs};
pub use ports::{close_and_reserve, reserve_address, reserve_addresses};
pub use rng::Rng;
pub use sample::sampled;

/// A database on any file system.
pub type TestDb = Db<AnyFs>;

/// The engine of a [`TestDb`].
pub type TestEngine = Engine<AnyFs, BuiltinIndex>;

/// Opens a database on `fs`.
///
/// # Errors
/// As [`Db::open_on`].
pub fn open_db(fs: impl Vfs, options: Options) -> Result<TestDb> {
    // Not generic, so that the engine is compiled in this package and its users link to that copy.
    #[inline(never)]
    fn open(fs: AnyFs, options: Options) -> Result<TestDb> {
        Db::open_on(fs, options)
    }
    open(AnyFs::new(fs), options)
}

/// Opens an engine on `fs`.
///
/// # Errors
/// As [`Engine::open`].
pub fn open_engine(
    fs: impl Vfs,
    dir: &str,
    options: EngineOptions<MemTableEngine>,
    environment: Environment,
) -> Result<Arc<TestEngine>> {
    Engine::open(AnyFs::new(fs), dir, options, environment)
}
