//! File systems and a memtable index written only against the public API, as a user would write them. They
//! test that the extension points are sufficient.

mod index;
mod map_fs;
mod ports;

pub use index::TreeIndex;
pub use map_fs::MapFs;
pub use ports::{Misreporting, Report, SmallestPort};
