//! Memory accounting for gRPC messages: their decoded size is checked before decoding, and charged to the
//! connection while they live.

use nokv_net::{Call, MemoryCharge, ResponseBuffer};
use nokv_proto::tonic::Status;
use nokv_proto::{Bytes, Message, weight};

/// Bytes of memory charged for each gRPC message, in addition to its encoded bytes and repeated fields.
pub(super) const OVERHEAD_BYTES: usize = 1024;

/// A received message that has not been decoded yet.
pub struct RawMessage {
    bytes: Bytes,
    lists: usize,
    held: MemoryCharge,
}

pub(super) fn malformed() -> Status {
    Status::internal("the message is malformed")
}

/// Returns the status that gRPC prescribes when a method that takes one request gets none, or several.
pub fn not_unary() -> Status {
    Status::unimplemented("this method takes exactly one request message")
}

impl RawMessage {
    /// Receives the next message of a call; `None` after the last one.
    ///
    /// # Errors
    /// Fails if the message is malformed, or its repeated fields would need more than `lists_max` bytes when
    /// decoded.
    pub async fn next(call: &Call, lists_max: usize) -> Result<Option<Self>, Status> {
        let Some(bytes) = call.receive().await else { return Ok(None) };
        let lists = weight::of_lists(call.path(), &bytes, lists_max).ok_or_else(malformed)?;
        if lists > lists_max {
            return Err(Status::resource_exhausted("the message has too many elements"));
        }
        Ok(Some(Self { held: call.account().charge(bytes.len()), bytes, lists }))
    }

    /// Returns the decoded size of the message's repeated fields, in bytes.
    pub const fn lists(&self) -> usize {
        self.lists
    }

    /// Returns the total memory of the decoded message. The whole buffer counts, unknown fields included,
    /// because one key can keep it alive.
    pub const fn weight(&self) -> usize {
        self.bytes.len() + self.lists + OVERHEAD_BYTES
    }

    /// Decodes the message, and returns it with its memory charge on the connection.
    ///
    /// # Errors
    /// `INTERNAL` if the message is malformed.
    pub fn decode<M: Message + Default>(mut self) -> Result<(M, MemoryCharge), Status> {
        self.held.set(self.weight());
        Ok((M::decode(self.bytes).map_err(|_| malformed())?, self.held))
    }
}

pub(super) fn pack(parcel: &mut ResponseBuffer, message: &impl Message) {
    parcel.push(message.encoded_len(), |bytes| message.encode(bytes).expect("a Vec grows"));
}

/// Sends one message.
///
/// # Errors
/// `CANCELLED` if the client has disconnected.
pub fn send(call: &Call, message: &impl Message) -> Result<(), Status> {
    let mut parcel = ResponseBuffer::new(call.account());
    pack(&mut parcel, message);
    call.send(parcel)
}
