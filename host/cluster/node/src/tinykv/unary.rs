//! Serves unary gRPC calls, and accounts for the memory that they use.

use std::cell::RefCell;

use nokv_net::{Call, MemoryCharge};
use nokv_proto::Message;
use nokv_proto::tonic::Status;
use nokv_raftstore::internal::not_unary;
use nokv_raftstore::limits::REQUEST_LISTS_BYTES_MAX;
use nokv_raftstore::server::messages::{RawMessage, send};

use super::ANSWER_BYTES_MAX;

/// The maximum size of a request: the gRPC default, as in the Go original.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The memory charged per request element, as a multiple of its decoded size. It covers the store command and
/// the result or error.
const WORK_PER_ELEMENT: usize = 6;

tokio::task_local! {
    /// The memory charge of the current call.
    static HELD: RefCell<MemoryCharge>;
    static CONNECTION: u64;
}

/// The id of the current call's connection.
pub fn connection() -> u64 {
    CONNECTION.get()
}

/// Charges `bytes` to the caller's memory quota until the current call ends.
pub fn count(bytes: usize) {
    HELD.with(|held| {
        let sum = held.borrow().bytes().saturating_add(bytes);
        held.borrow_mut().set(sum);
    });
}

/// The running size of a response that is being built.
#[derive(Default)]
pub struct AnswerSize(usize);

impl AnswerSize {
    /// Adds `bytes` to the response size. Fails if the total exceeds [`ANSWER_BYTES_MAX`].
    pub fn add(&mut self, bytes: usize) -> Result<(), Status> {
        self.0 += bytes;
        if self.0 > ANSWER_BYTES_MAX { Err(too_much()) } else { Ok(()) }
    }
}

fn too_much() -> Status {
    let mib = ANSWER_BYTES_MAX >> 20;
    Status::resource_exhausted(format!("the response exceeds the limit of {mib} MiB: request fewer keys"))
}

/// Receives the single request of `call`, passes it to `answer`, and sends the response.
pub async fn serve<Q: Message + Default, A: Message, F: Future<Output = Result<A, Status>>>(
    call: &Call,
    answer: impl FnOnce(Q) -> F,
) -> Result<(), Status> {
    let (Some(arrived), None) =
        (RawMessage::next(call, REQUEST_LISTS_BYTES_MAX).await?, call.receive().await)
    else {
        return Err(not_unary());
    };
    let _work = call.account().charge(WORK_PER_ELEMENT * arrived.lists());
    let (request, held) = arrived.decode()?;
    let work = HELD.scope(RefCell::new(held), answer(request));
    let response = CONNECTION.scope(call.account().connection(), work).await?;
    // Check the encoded size too, because `AnswerSize` does not count protobuf framing.
    if response.encoded_len() > 2 * ANSWER_BYTES_MAX {
        return Err(too_much());
    }
    send(call, &response)
}
