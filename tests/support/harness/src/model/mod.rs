//! The model test: random operations on a database and on a naive model, which must agree on every answer.
//!
//! - `history` is the model: all operations ever made, and reads from first principles.
//! - `run` drives both, `choices` draws keys, values and option sets, and `commits` tracks what is durable.
//! - `writes`, `bulk`, `reads`, `stored`, `followers`, `erasure` and `life` hold the operations.
//! - `stress` adds `faults`, `repairs` and `threads` to them.
//! - `coverage` fails if a method or an option is missing.
//! - `metamorphic` runs one history under many option sets.
//!
//! A run is a sequence fixed by its seed. Background threads of the database work at moments of their own:
//! answers must not depend on it. `NOKV_MODEL_SEED` and `NOKV_MODEL_OPS` override seed and length.

mod bulk;
mod choices;
mod commits;
#[cfg(all(test, feature = "skiplist", feature = "art", feature = "lz4"))]
mod coverage;
mod erasure;
mod faults;
mod followers;
mod history;
mod life;
pub mod metamorphic;
mod reads;
mod repairs;
mod run;
mod seen;
mod stored;
pub mod stress;
mod threads;
mod writes;

pub use history::{History, Put, Read};
pub use run::{Setup, run};
