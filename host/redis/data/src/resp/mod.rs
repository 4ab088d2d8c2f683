//! Reply encoding for RESP2 and RESP3.

mod digits;
pub mod reply;
