//! The requests of one [`super::Wire`] to one store, from their submission until their response.
//!
//! A caller takes the lock once for a request. The transport takes it once for a batch of requests or
//! responses, and one timer serves all deadlines.
//!
//! 1. A request whose caller gives up leaves the queue, so the queue is no longer than the number of callers.
//! 2. After [`Stream::close`], every caller has an answer and no request is accepted.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use futures_channel::oneshot;
use nokv_proto::v1::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout_at;

use crate::net::Unreachable;

/// Maximum number of requests or responses that are moved under one lock.
pub(super) const BATCH_MAX: usize = 256;

pub(super) type Answer = Result<Response, Unreachable>;

pub(super) fn closed(sent: bool) -> Unreachable {
    Unreachable { sent, why: "the connection was closed".to_owned() }
}

struct Caller {
    /// The channel for the answer. Dropping it reports a timeout to the caller.
    answer: oneshot::Sender<Answer>,
    deadline: Option<Instant>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// Requests that the transport has not taken yet, by ascending id.
    unsent: VecDeque<Request>,
    waiting: BTreeMap<u64, Caller>,
    /// Wakes the transport, if it waits for requests.
    transport: Option<Waker>,
    /// When the timer fires next. No deadline is earlier.
    next_expiry: Option<Instant>,
    is_closed: bool,
}

#[derive(Default)]
pub(super) struct Stream {
    state: Mutex<State>,
    /// Signals that `next_expiry` has become earlier.
    reschedule: Notify,
}

/// Withdraws a request if its caller stops waiting before the answer.
struct Withdraw<'a> {
    stream: &'a Stream,
    id: u64,
}

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        state.waiting.remove(&self.id);
        if let Ok(at) = state.unsent.binary_search_by_key(&self.id, |request| request.id) {
            state.unsent.remove(at);
        }
    }
}

impl Stream {
    /// Submits a request and waits for its answer. Returns `None` if `deadline` passes first.
    pub async fn call(&self, mut request: Request, deadline: Option<Instant>) -> Option<Answer> {
        let (answer, answered) = oneshot::channel();
        let (id, transport) = {
            let mut state = self.state.lock();
            if state.is_closed {
                return Some(Err(closed(false)));
            }

            state.last_id += 1;
            let id = state.last_id;
            request.id = id;
            state.unsent.push_back(request);
            state.waiting.insert(id, Caller { answer, deadline });

            if deadline.is_some_and(|deadline| state.next_expiry.is_none_or(|next| deadline < next)) {
                state.next_expiry = deadline;
                self.reschedule.notify_one();
            }
            (id, state.transport.take())
        };

        let withdraw = Withdraw { stream: self, id };
        if let Some(transport) = transport {
            transport.wake();
        }

        let answer = answered.await.ok()?;
        // An answered request has already left the stream.
        std::mem::forget(withdraw);
        Some(answer)
    }

    /// Hands responses to their callers, and leaves `responses` empty.
    pub fn deliver(&self, responses: &mut Vec<Response>) {
        if responses.is_empty() {
            return;
        }
        let callers: Vec<Option<Caller>> = {
            let mut state = self.state.lock();
            responses.iter().map(|response| state.waiting.remove(&response.id)).collect()
        };
        for (response, caller) in responses.drain(..).zip(callers) {
            if let Some(caller) = caller {
                // Ignore a send error: the caller may have stopped waiting for the response.
                let _ = caller.answer.send(Ok(response));
            }
        }
    }

    /// Times out the requests whose deadlines pass.
    pub async fn expire(&self) -> Infallible {
        loop {
            let next = {
                let mut state = self.state.lock();
                let now = Instant::now();
                state.waiting.retain(|_, caller| caller.deadline.is_none_or(|deadline| deadline > now));
                state.next_expiry = state.waiting.values().filter_map(|caller| caller.deadline).min();
                state.next_expiry
            };
            match next {
                Some(next) => timeout_at(next.into(), self.reschedule.notified()).await.unwrap_or(()),
                None => self.reschedule.notified().await,
            }
        }
    }

    /// Gives `last` to all callers, and ends the [`Requests`].
    pub fn close(&self, last: &Answer) {
        let state = std::mem::replace(&mut *self.state.lock(), State { is_closed: true, ..State::default() });
        for caller in state.waiting.into_values() {
            // Ignore a send error: the caller may have stopped waiting for the response.
            let _ = caller.answer.send(last.clone());
        }
        if let Some(transport) = state.transport {
            transport.wake();
        }
    }
}

/// The transport's end of a [`Stream`]. It yields all queued requests without a pause, so that they share one
/// write.
pub(super) struct Requests {
    stream: Arc<Stream>,
    taken: VecDeque<Request>,
    was_idle: bool,
}

impl Requests {
    pub const fn new(stream: Arc<Stream>) -> Self {
        Self { stream, taken: VecDeque::new(), was_idle: false }
    }
}

impl tokio_stream::Stream for Requests {
    type Item = Request;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let Self { stream, taken, was_idle } = self.get_mut();
        if taken.is_empty() {
            let mut state = stream.state.lock();
            if state.unsent.is_empty() && !state.is_closed {
                state.transport = Some(cx.waker().clone());
                *was_idle = true;
                return Poll::Pending;
            }
            // Tokio runs a woken task ahead of the other ready tasks, which would send the first request
            // alone. Go to the back of the run queue once, so that those tasks can add their requests.
            if std::mem::take(was_idle) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let count = state.unsent.len().min(BATCH_MAX);
            taken.extend(state.unsent.drain(..count));
        }
        Poll::Ready(taken.pop_front())
    }
}
