//! Redis' snapshot files: they are read by [`mod@file`], stored by [`load`] and written by [`dump`]. The
//! encoding of single values, which DUMP and RESTORE share with them, is in [`nokv_redis_data::rdb`].

pub(crate) mod admitted;
pub mod dump;
pub mod file;
pub mod functions;
pub(crate) mod install;
pub mod known;
pub mod load;
mod own;
mod points;
mod rules;
pub mod save;
pub mod start;
pub(crate) mod unread;

pub use nokv_redis_data::rdb::{Element, TYPE_OF_STREAMS, Target, Writer, payload, write_stream};

use nokv_redis_data::rdb::crc::crc64_on;
use nokv_redis_data::rdb::*;
