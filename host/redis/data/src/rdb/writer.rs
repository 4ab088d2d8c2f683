//! Writes payloads.

use super::crc::crc64;
use super::*;
use nokv_core::formats::redis::Kind;

/// A payload builder. It buffers the elements and prepends their count at the end.
#[derive(Debug)]
pub struct Writer {
    kind: Kind,
    count: u64,
    elements: Vec<u8>,
}

impl Writer {
    /// Starts the payload of a value of this type.
    pub const fn new(kind: Kind) -> Self {
        Self { kind, count: 0, elements: Vec::new() }
    }

    /// The size of the elements added so far, in bytes.
    pub const fn bytes(&self) -> usize {
        self.elements.len()
    }

    /// Adds the string, an element of a list, or a member of a set.
    pub fn single(&mut self, element: &[u8]) {
        self.count += 1;
        push_string(&mut self.elements, element);
    }

    /// Adds a field of a hash.
    pub fn pair(&mut self, field: &[u8], value: &[u8]) {
        self.single(field);
        push_string(&mut self.elements, value);
    }

    /// Adds a member of a sorted set.
    pub fn scored(&mut self, member: &[u8], score: f64) {
        self.single(member);
        self.elements.extend_from_slice(&score.to_le_bytes());
    }

    /// Returns the complete payload, with its version and CRC.
    pub fn finish(self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(self.elements.len() + 32);
        payload.extend(type_of(self.kind));
        if self.kind != Kind::String {
            push_length(&mut payload, self.count);
        }
        payload.extend_from_slice(&self.elements);
        super::payload(payload)
    }
}

/// The type that is written; `None` for the types that [`super::module`] writes.
pub const fn type_of(kind: Kind) -> Option<u8> {
    Some(match kind {
        Kind::String => TYPE_STRING,
        Kind::List => TYPE_LIST,
        Kind::Set => TYPE_SET,
        Kind::SortedSet => TYPE_SORTED_SET,
        Kind::Hash => TYPE_HASH,
        Kind::Stream => TYPE_STREAM_2,
        Kind::Bloom | Kind::Json => return None,
    })
}

/// Turns `body` (a `TYPE_*` constant, then the value) into a payload: appends the oldest RDB version that has
/// the type, and the CRC.
pub fn payload(mut body: Vec<u8>) -> Vec<u8> {
    let mut version = VERSION;
    if let Some(of) = body.first_mut() {
        version = dialect::version_of(*of);
        *of = dialect::type_byte(*of);
    }
    body.extend_from_slice(&version.to_le_bytes());
    let crc = crc64(&body);
    body.extend_from_slice(&crc.to_le_bytes());
    body
}

pub fn push_string(out: &mut Vec<u8>, bytes: &[u8]) {
    push_length(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub fn push_length(out: &mut Vec<u8>, len: u64) {
    match len {
        0..=0x3f => out.push(len as u8),
        0x40..=0x3fff => out.extend_from_slice(&(len as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&len.to_be_bytes());
        }
    }
}
