//! The subset of protobuf 2 that the crate `raft` uses, implemented with prost.
//!
//! Who may call it: `raft` and NoKV's wrapper around it. The root manifest patches it in, because protobuf 2
//! has a security advisory and its code generator needs `protoc`. Any other crate that needs the real
//! protobuf 2 fails to build, so dependent programs should patch only `raft-proto`.
#![forbid(unsafe_code)]

use std::fmt;

/// Encoding and decoding of a protobuf message.
pub trait Message {
    /// The encoded size of the message in bytes.
    fn compute_size(&self) -> u32;

    /// Encodes the message.
    ///
    /// # Errors
    /// Never fails. The signature is that of protobuf 2.
    fn write_to_bytes(&self) -> Result<Vec<u8>, ProtobufError>;

    /// Decodes `bytes` and merges the fields into this message.
    ///
    /// # Errors
    /// Returns an error if `bytes` is not a valid encoding of this message type.
    fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), ProtobufError>;
}

impl<M: prost::Message> Message for M {
    fn compute_size(&self) -> u32 {
        u32::try_from(self.encoded_len()).unwrap_or(u32::MAX)
    }

    fn write_to_bytes(&self) -> Result<Vec<u8>, ProtobufError> {
        Ok(self.encode_to_vec())
    }

    fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), ProtobufError> {
        self.merge(bytes).map_err(ProtobufError)
    }
}

/// The error for bytes that are not a valid message.
#[derive(Debug)]
pub struct ProtobufError(prost::DecodeError);

impl fmt::Display for ProtobufError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for ProtobufError {}
