//! The protocol: requests in, replies out, in its versions 2 and 3.

pub mod request;

pub use nokv_redis_data::resp::reply;
