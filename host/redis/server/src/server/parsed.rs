//! Parsed requests. A request is parsed once, by its connection or by an I/O thread, and all reading ahead
//! uses the result.

use std::ops::Range;

use crate::commands::{Entry, Table};
use crate::executor::Borrowed;
use crate::resp::request::{Limits, Parser, ProtocolError};

/// The capacity to which the list of argument ranges shrinks when requests are removed.
const KEPT_PLACES_MAX: usize = 4096;

/// A complete request.
#[derive(Clone)]
pub(super) struct Parsed {
    /// The request's offset in the input.
    pub(super) start: usize,
    pub(super) len: usize,
    /// The indexes of its arguments in [`Requests::places`].
    args: Range<usize>,
    /// `None` if the command is unknown, or has the wrong number of arguments.
    pub(super) entry: Option<&'static Entry>,
    /// It has failed in a shared commit, so it runs alone.
    pub(super) is_unbatched: bool,
    /// A trial run has found no cache miss in it.
    pub(super) is_warm: bool,
}

impl Parsed {
    pub(super) fn is(&self, name: &str) -> bool {
        self.entry.is_some_and(|entry| entry.full == name)
    }
}

/// Consecutive requests of one input.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) list: Vec<Parsed>,
    /// The byte range of each argument within its request.
    places: Vec<Range<usize>>,
    /// Where the next request begins.
    pub(super) end: usize,
}

impl Requests {
    /// Adds the next request, if it is complete. The words of an inline request replace its text in `input`.
    #[inline]
    pub(super) fn parse(
        &mut self,
        parser: &mut Parser,
        input: &mut [u8],
        limits: &Limits,
        table: &'static Table,
    ) -> Result<bool, ProtocolError> {
        let bytes = &mut input[self.end..];
        let first = self.places.len();
        let Some(request) = parser.parse(bytes, limits).inspect_err(|_| parser.clear())? else {
            return Ok(false);
        };

        self.places.extend(parser.places().iter().cloned());
        if parser.places().is_empty() {
            // No word is longer than its quoted form.
            parser.args(&[]).fold(0, |at, word| {
                bytes[at..at + word.len()].copy_from_slice(word);
                self.places.push(at..at + word.len());
                at + word.len()
            });
        }
        parser.clear();

        let places = &self.places[first..];
        let word = |at: usize| places.get(at).map_or(&[][..], |place| &bytes[place.clone()]);
        let spec = table.catalog().named(&[word(0), word(1)]).filter(|spec| spec.takes(places.len()));
        self.push(first, request.len, spec.map(|spec| table.entry(spec)));
        Ok(true)
    }

    /// Adds the next request, which `other` has parsed from a copy of the input.
    pub(super) fn adopt(&mut self, other: &Self, request: &Parsed) {
        let first = self.places.len();
        self.places.extend_from_slice(&other.places[request.args.clone()]);
        self.push(first, request.len, request.entry);
    }

    #[inline]
    fn push(&mut self, first: usize, len: usize, entry: Option<&'static Entry>) {
        let args = first..self.places.len();
        self.list.push(Parsed { start: self.end, len, args, entry, is_unbatched: false, is_warm: false });
        self.end += len;
    }

    #[inline]
    pub(super) fn words<'a>(
        &self,
        request: &Parsed,
        input: &'a [u8],
    ) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let bytes = &input[request.start..];
        self.places[request.args.clone()].iter().map(move |place| &bytes[place.clone()])
    }

    #[inline]
    pub(super) fn args<'a>(&self, request: &Parsed, input: &'a [u8]) -> Borrowed<'a> {
        Borrowed::new(self.words(request, input))
    }

    pub(super) const fn arg_count(&self) -> usize {
        self.places.len()
    }

    /// Removes the first `count` requests, and adjusts the offsets for the removal of the first `bytes` of
    /// the input.
    pub(super) fn remove(&mut self, count: usize, bytes: usize) {
        let args = self.list.get(count).map_or(self.places.len(), |first| first.args.start);
        self.list.drain(..count);
        self.places.drain(..args);
        self.places.shrink_to(KEPT_PLACES_MAX);
        self.end -= bytes;
        for request in &mut self.list {
            request.start -= bytes;
            request.args = request.args.start - args..request.args.end - args;
        }
    }

    pub(super) const fn memory(&self) -> usize {
        self.list.capacity() * size_of::<Parsed>() + self.places.capacity() * size_of::<Range<usize>>()
    }
}
