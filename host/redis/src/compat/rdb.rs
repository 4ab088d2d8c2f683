//! The former functions of [`crate::rdb`] for `DUMP` payloads. They read only the payloads of Redis.

use nokv_core::formats::redis::Kind;
use nokv_redis_data::rdb::{Body, Dialect, Element, value};

use crate::fail::Answer;

/// The type and value of a payload of Redis, if its version and CRC are right.
#[deprecated(note = "use `nokv_redis_data::rdb::body`, which also reads Valkey's payloads")]
pub fn body(payload: &[u8]) -> Option<&[u8]> {
    nokv_redis_data::rdb::body(payload).filter(|body| body.dialect == Dialect::Redis).map(|body| body.bytes)
}

/// Validates the body of a payload of Redis, and returns its type.
///
/// # Errors
/// The body is damaged, or `name` rejects one of its names.
#[deprecated(note = "use `nokv_redis_data::rdb::check`")]
pub fn check(bytes: &[u8], name: fn(&[u8]) -> Answer<()>) -> Answer<Kind> {
    value::check(Body { dialect: Dialect::Redis, bytes }, name)
}

/// Passes each element of the body of a payload of Redis to `take`.
///
/// # Errors
/// The body is damaged, or `take` fails.
#[deprecated(note = "use `nokv_redis_data::rdb::each`")]
pub fn each(bytes: &[u8], take: impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    value::each(Body { dialect: Dialect::Redis, bytes }, take)
}
