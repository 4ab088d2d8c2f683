//! The messages of a call: weighed before they are decoded, and counted for as long as they live.

use nokv_net::{Call, MemoryCharge, ResponseBuffer};
use nokv_proto::tonic::Status;
use nokv_proto::{Bytes, Message, weight};

pub use crate::deprecated::messages::*;

/// What a message takes on its way through the store, beside its bytes and lists.
pub(super) const OVERHEAD_BYTES: usize = 1024;

/// A message that is not decoded yet.
pub struct RawMessage {
    bytes: Bytes,
    lists: usize,
    held: MemoryCharge,
}

fn malformed() -> Status {
    Status::invalid_argument("the message is malformed")
}

impl RawMessage {
    /// The next message of a call; `None` after the last one.
    ///
    /// # Errors
    /// It is malformed, or its lists would take more than `lists_max` bytes.
    pub async fn next(call: &Call, lists_max: usize) -> Result<Option<Self>, Status> {
        let Some(bytes) = call.receive().await else { return Ok(None) };
        let lists = weight::of_lists(call.path(), &bytes, lists_max).ok_or_else(malformed)?;
        if lists > lists_max {
            return Err(Status::resource_exhausted("the message has too many elements"));
        }
        Ok(Some(Self { held: call.account().charge(bytes.len()), bytes, lists }))
    }

    /// The memory that its lists will take.
    pub const fn lists(&self) -> usize {
        self.lists
    }

    /// The memory that it will take. Unknown fields count: one key can keep the whole buffer alive.
    pub const fn weight(&self) -> usize {
        self.bytes.len() + self.lists + OVERHEAD_BYTES
    }

    /// The message, and its weight on the account of its connection.
    ///
    /// # Errors
    /// It is malformed.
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
/// The caller has left.
pub fn send(call: &Call, message: &impl Message) -> Result<(), Status> {
    let mut parcel = ResponseBuffer::new(call.account());
    pack(&mut parcel, message);
    call.send(parcel)
}
