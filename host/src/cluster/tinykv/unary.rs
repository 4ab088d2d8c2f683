//! A call with one request and one response, and the memory that it takes in between.

use std::cell::RefCell;

use nokv_net::{Call, MemoryCharge};
use nokv_proto::Message;
use nokv_proto::tonic::Status;
use nokv_raftstore::limits::REQUEST_LISTS_BYTES_MAX;
use nokv_raftstore::server::messages::{RawMessage, send};

use super::ANSWER_BYTES_MAX;

/// The largest request: the default of gRPC, which NoKV 0.7 has.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// An element of a request becomes a part of a command, and a result or an error. These take so many times its memory.
const WORK_PER_ELEMENT: usize = 6;

tokio::task_local! {
    static HELD: RefCell<MemoryCharge>;
    static CONNECTION: u64;
}

/// The connection of the running call.
pub fn connection() -> u64 {
    CONNECTION.get()
}

/// Counts bytes against the caller of the running call, until that ends.
pub fn count(bytes: usize) {
    HELD.with(|held| {
        let sum = held.borrow().bytes().saturating_add(bytes);
        held.borrow_mut().set(sum);
    });
}

/// The size of an answer that is being built.
#[derive(Default)]
pub struct AnswerSize(usize);

impl AnswerSize {
    /// Counts a part of the answer. Fails above [`ANSWER_BYTES_MAX`].
    pub fn add(&mut self, bytes: usize) -> Result<(), Status> {
        self.0 += bytes;
        if self.0 > ANSWER_BYTES_MAX { Err(too_much()) } else { Ok(()) }
    }
}

fn too_much() -> Status {
    let mib = ANSWER_BYTES_MAX >> 20;
    Status::resource_exhausted(format!("the answer is above the limit of {mib} MiB: ask for less"))
}

/// Answers the request of `call`.
pub async fn serve<Q: Message + Default, A: Message, F: Future<Output = Result<A, Status>>>(
    call: &Call,
    answer: impl FnOnce(Q) -> F,
) -> Result<(), Status> {
    let (Some(arrived), None) =
        (RawMessage::next(call, REQUEST_LISTS_BYTES_MAX).await?, call.receive().await)
    else {
        return Err(Status::invalid_argument("this method takes one request"));
    };
    let _work = call.account().charge(WORK_PER_ELEMENT * arrived.lists());
    let (request, held) = arrived.decode()?;
    let work = HELD.scope(RefCell::new(held), answer(request));
    let response = CONNECTION.scope(call.account().connection(), work).await?;
    // `AnswerSize` does not count the framing of values.
    if response.encoded_len() > 2 * ANSWER_BYTES_MAX {
        return Err(too_much());
    }
    send(call, &response)
}
