//! RESP2 and RESP3: request parsing and reply encoding.

pub mod request;

pub use nokv_redis_data::resp::reply;
