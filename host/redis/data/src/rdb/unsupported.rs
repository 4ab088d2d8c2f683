//! Names of the Redis and Valkey data types that this server does not support, for error messages.
//!
//! ```text
//! module value   := id length, { module part }, 0        id: nine characters of 6 bits, then a version of 10 bits
//! key metadata   := classes length, { class u32, { module part }, 0 }
//! class          := four characters of 6 bits, a version of 5 bits, flags of 3 bits; flag 1: it may be dropped
//! module part    := 1 length | 2 length | 3 f32 | 4 f64 | 5 string
//! ```

use super::dialect::{VALKEY_ONLY, type_byte};
use super::reader::Reader;
use super::value::{DAMAGED, kind_of, open};
use super::{Body, TYPE_BITMAP, TYPE_MODULE, VERSION_VALKEY, module, set_expiry, strings};
use crate::fail::{Answer, Fail};

/// Precedes the type of a key to which modules attached metadata. Valkey gives this opcode another meaning.
pub const OP_KEY_METADATA: u8 = 0xf3;
/// An array of Redis 8.8.
pub const TYPE_ARRAY: u8 = 28;
/// The state of a rate limiter, in some builds of Redis 8.12.
pub const TYPE_GCRA: u8 = 36;
/// A path hash of Valkey 9.2.
pub const TYPE_PATH_HASH: u8 = VALKEY_ONLY | 23;

pub const EXPIRING_SET: &str = "set with expiring members";
pub const PATH_HASH: &str = "pathhash";

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn characters(bits: u64, count: u32) -> String {
    (0..count).rev().map(|at| char::from(ALPHABET[(bits >> (6 * at)) as usize & 63])).collect()
}

/// The name of a value that is not stored here, mostly as `TYPE` gives it. `module` is the id of a module
/// value. `None` if the type is not known.
pub fn type_name(of: u8, module: u64) -> Option<String> {
    match of {
        6 | 7 => Some(characters(module >> 10, 9)),
        9 => Some("hash (zipmap of Redis 2.4)".to_owned()),
        TYPE_ARRAY => Some("array".to_owned()),
        TYPE_BITMAP => Some("bitmap of more than 512 MiB".to_owned()),
        set_expiry::TYPE_LISTPACK | set_expiry::TYPE_TABLE => Some(EXPIRING_SET.to_owned()),
        TYPE_GCRA => Some("gcra".to_owned()),
        TYPE_PATH_HASH => Some(PATH_HASH.to_owned()),
        _ => None,
    }
}

/// The name of a class of key metadata, unless its module allows loading the key without it.
pub fn required_class(class: [u8; 4]) -> Option<String> {
    let class = u32::from_le_bytes(class);
    (class & 1 == 0).then(|| characters(u64::from(class >> 8), 4))
}

/// Reads past the key metadata of a payload, after its opcode.
///
/// # Errors
/// The metadata is corrupt, or its module does not allow loading the key without it.
pub(super) fn skip_metadata(reader: &mut Reader<'_>) -> Answer<()> {
    for _ in 0..reader.length().ok_or(DAMAGED)? {
        if let Some(class) = required_class(reader.array().ok_or(DAMAGED)?) {
            return Err(Fail::text(format!("ERR module metadata {class} of a key is not supported")));
        }
        loop {
            let part = match reader.length().ok_or(DAMAGED)? {
                0 => break,
                1 | 2 => reader.length().map(drop),
                3 => reader.bytes(4).map(drop),
                4 => reader.bytes(8).map(drop),
                5 => reader.string().map(drop),
                _ => None,
            };
            part.ok_or(DAMAGED)?;
        }
    }
    Ok(())
}

/// The name of a payload's type, if this server does not store its value. A type of a later release is named
/// by its number.
pub fn of_payload(body: Body<'_>) -> Option<String> {
    let (of, mut reader) = open(body).ok()?;
    match of {
        TYPE_MODULE | 6 => {
            let id = reader.length()?;
            type_name(of, id).take_if(|_| of != TYPE_MODULE || module::kind_of(id).is_none())
        }
        TYPE_BITMAP if strings::bitmap_len(reader.length()?).is_none() => type_name(of, 0),
        set_expiry::TYPE_LISTPACK if set_expiry::has_expiry(reader) => type_name(of, 0),
        _ if kind_of(of).is_some() => None,
        // All types of these versions are known, so any other is corruption.
        _ if matches!(body.version, 0..=14 | VERSION_VALKEY) => type_name(of, 0),
        _ => type_name(of, 0).or_else(|| Some(format!("{} of RDB version {}", type_byte(of), body.version))),
    }
}

/// A key as errors and logs show it: escaped, and cut after 64 bytes.
pub fn shown(key: &[u8]) -> String {
    let start = &key[..key.len().min(64)];
    format!("{}{}", start.escape_ascii(), if start.len() < key.len() { "..." } else { "" })
}
