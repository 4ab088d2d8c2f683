//! The protocol: replies, in its versions 2 and 3.

mod digits;
pub mod reply;
