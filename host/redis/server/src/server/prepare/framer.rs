//! Finds the requests in a connection's input. It holds no byte back, and keeps its own copy of an incomplete
//! request.
//!
//! After a request that it cannot follow, it guesses that the next piece of input starts a new one.

use std::sync::Arc;

use super::{Input, Preparation, View};
use crate::commands::Table;
use crate::resp::request::{Limits, Parser};
use crate::server::parsed::Requests;
use crate::server::prepare::{Charge, Credit};

/// The largest request that the framer buffers. A larger request runs on a worker anyway.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const LIMITS: Limits = Limits { args_max: 2048, bulk_bytes_max: REQUEST_BYTES_MAX };

#[derive(Default)]
pub(in crate::server) struct Framer {
    /// The number of input bytes so far.
    position: u64,
    /// The incomplete request that ends at `position`.
    tail: Vec<u8>,
    parser: Parser,
    charge: Charge,
}

impl Framer {
    /// Takes the next piece of input. Without a `view`, its job prepares nothing.
    pub(in crate::server) fn feed(
        &mut self,
        new: &[u8],
        view: Option<Arc<View>>,
        table: &'static Table,
        credit: &Arc<Credit>,
    ) -> Preparation {
        let known = self.tail.len();
        let start = self.position - known as u64;
        self.position += new.len() as u64;
        self.tail.extend_from_slice(new);

        let mut requests = Requests::default();
        let is_valid = loop {
            if self.tail.get(requests.end) != Some(&b'*') {
                break requests.end == self.tail.len();
            }
            match requests.parse(&mut self.parser, &mut self.tail, &LIMITS, table) {
                Ok(true) => {}
                other => break other.is_ok(),
            }
        };

        let complete = requests.end;
        let (bytes, taken) = if complete == 0 {
            (new.to_vec(), 0)
        } else {
            let rest = self.tail[complete..].to_vec();
            self.charge = Charge::default();
            (std::mem::replace(&mut self.tail, rest), known)
        };

        let grown = self.tail.capacity() - self.charge.bytes();
        if !is_valid || self.tail.len() > REQUEST_BYTES_MAX || !self.charge.add(credit, grown) {
            *self = Self { position: self.position, ..Self::default() };
        }

        let mut input = Input::new(bytes, taken, credit);
        if view.is_some() && input.batch.charge.add(credit, requests.memory()) {
            input.batch.start = start;
            input.batch.requests = requests;
        }
        Preparation::new(input, view)
    }
}
