//! What a connection and its pump share, under one lock. Buffers pass by ownership.
//!
//! A method that can let the other end continue returns that end's waker, which the caller must wake.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::task::{Poll, Waker};

/// How the input has ended.
pub(super) type End = Result<(), ErrorKind>;

/// `D` describes the input that the connection wants, and `I` is that input.
pub(super) struct Pipe<D, I> {
    demand: Option<D>,
    /// True from a demand until its input is taken.
    is_demanded: bool,
    input: Option<I>,
    end: Option<End>,
    output: VecDeque<Vec<u8>>,
    /// The bytes of the output that the kernel does not have yet, or the error of a write.
    unsent: Result<usize, ErrorKind>,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    pump: Option<Waker>,
}

impl<D, I> Default for Pipe<D, I> {
    fn default() -> Self {
        Self {
            demand: None,
            is_demanded: false,
            input: None,
            end: None,
            output: VecDeque::new(),
            unsent: Ok(0),
            is_closed: false,
            reader: None,
            writer: None,
            pump: None,
        }
    }
}

/// Stores the waker of `task`, unless one is stored. Each end is one task, so its waker never changes.
fn register(slot: &mut Option<Waker>, task: &Waker) {
    slot.get_or_insert_with(|| task.clone());
}

/// The connection's end.
impl<D, I> Pipe<D, I> {
    /// Takes the next input, or else asks for it.
    pub(super) fn poll_input(
        &mut self,
        task: &Waker,
        demand: impl FnOnce() -> D,
    ) -> (Poll<Result<I, End>>, Option<Waker>) {
        if let Some(next) = self.input.take().map(Ok).or(self.end.map(Err)) {
            self.is_demanded = false;
            return (Poll::Ready(next), None);
        }
        register(&mut self.reader, task);
        if std::mem::replace(&mut self.is_demanded, true) {
            return (Poll::Pending, None);
        }
        self.demand = Some(demand());
        (Poll::Pending, self.pump.take())
    }

    /// Queues output. Returns whether all earlier output is sent.
    pub(super) fn push_output(&mut self, bytes: Vec<u8>) -> (bool, Option<Waker>) {
        let was_drained = self.unsent == Ok(0);
        if let Ok(unsent) = &mut self.unsent {
            *unsent += bytes.len();
            self.output.push_back(bytes);
        }
        (was_drained, self.pump.take())
    }

    /// Waits until fewer than `bytes` are unsent, and returns their number. Each call makes the pump retry
    /// its write, because a socket accepts more data long before it is reported as writable.
    pub(super) fn poll_unsent(
        &mut self,
        task: &Waker,
        bytes: usize,
    ) -> (Poll<Result<usize, ErrorKind>>, Option<Waker>) {
        if self.unsent.is_ok_and(|unsent| unsent >= bytes) {
            register(&mut self.writer, task);
            return (Poll::Pending, self.pump.take());
        }
        (Poll::Ready(self.unsent), None)
    }

    pub(super) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.pump.take()
    }
}

/// The pump's end.
impl<D, I> Pipe<D, I> {
    /// Takes the output and the demand, and has `task` woken for more. Returns false once the connection has
    /// closed.
    pub(super) fn take_work(&mut self, task: &Waker, output: &mut VecDeque<Vec<u8>>) -> (bool, Option<D>) {
        register(&mut self.pump, task);
        output.append(&mut self.output);
        (!self.is_closed, self.demand.take())
    }

    /// Answers a demand with input, with the end of the input, or with both.
    pub(super) fn deliver(&mut self, input: Option<I>, end: Option<End>) -> Option<Waker> {
        self.input = input;
        self.end = end;
        self.reader.take()
    }

    /// Records the result of writes.
    pub(super) fn note_sent(&mut self, sent: Result<usize, ErrorKind>) -> Option<Waker> {
        self.unsent = self.unsent.and_then(|unsent| Ok(unsent - sent?));
        self.writer.take()
    }

    /// Fails both directions, because the pump is gone.
    pub(super) fn abandon(&mut self) -> Option<Waker> {
        self.end.get_or_insert(Err(ErrorKind::ConnectionAborted));
        self.note_sent(Err(ErrorKind::ConnectionAborted)).or(self.reader.take())
    }
}

#[cfg(test)]
mod tests;
