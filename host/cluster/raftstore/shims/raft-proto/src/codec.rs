//! Implements the published `protobuf::Message` with prost, for the messages that `raft` encodes or measures.
//!
//! 1. The `protobuf` shim implements its trait for every prost message, so this workspace does not compile
//!    this file. `.ci/dependents` tests it.
//! 2. Reflection and editing unknown fields panic. `raft` uses neither.

use std::any::Any;
use std::io;
use std::sync::LazyLock;

use protobuf::reflect::MessageDescriptor;
use protobuf::{CodedInputStream, CodedOutputStream, ProtobufError, UnknownFields};

use crate::eraftpb::{ConfChange, ConfChangeV2, Entry};

static NO_UNKNOWN_FIELDS: LazyLock<UnknownFields> = LazyLock::new(UnknownFields::default);

fn encode(message: &impl prost::Message, mut output: impl io::Write) -> io::Result<()> {
    output.write_all(&message.encode_to_vec())
}

fn merge(message: &mut impl prost::Message, mut input: impl io::Read) -> io::Result<()> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    message.merge(bytes.as_slice()).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

macro_rules! protobuf_message {
    ($message:ty) => {
        impl protobuf::Clear for $message {
            fn clear(&mut self) {
                prost::Message::clear(self);
            }
        }

        impl protobuf::Message for $message {
            #[inline]
            fn compute_size(&self) -> u32 {
                u32::try_from(prost::Message::encoded_len(self)).unwrap_or(u32::MAX)
            }

            fn write_to_with_cached_sizes(
                &self,
                output: &mut CodedOutputStream<'_>,
            ) -> Result<(), ProtobufError> {
                encode(self, output).map_err(ProtobufError::from)
            }

            fn merge_from(&mut self, input: &mut CodedInputStream<'_>) -> Result<(), ProtobufError> {
                merge(self, input).map_err(ProtobufError::from)
            }

            fn new() -> Self {
                Self::default()
            }

            fn default_instance() -> &'static Self {
                static DEFAULT: LazyLock<$message> = LazyLock::new(<$message>::default);
                &DEFAULT
            }

            fn is_initialized(&self) -> bool {
                true
            }

            fn get_cached_size(&self) -> u32 {
                protobuf::Message::compute_size(self)
            }

            fn as_any(&self) -> &dyn Any {
                self
            }

            fn descriptor(&self) -> &'static MessageDescriptor {
                panic!("NoKV's raft-proto does not support reflection")
            }

            fn get_unknown_fields(&self) -> &UnknownFields {
                &NO_UNKNOWN_FIELDS
            }

            fn mut_unknown_fields(&mut self) -> &mut UnknownFields {
                panic!("NoKV's raft-proto does not keep unknown fields")
            }
        }
    };
}

protobuf_message!(Entry);
protobuf_message!(ConfChange);
protobuf_message!(ConfChangeV2);
