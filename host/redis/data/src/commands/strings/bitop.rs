//! `BITOP`, which holds at most one whole source and one window of the result in memory.

use nokv_core::formats::redis::chunked::CHUNK_BYTES;

use crate::commands::args::{check_name, is};
use crate::commands::{Answer, Call, Fail, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::{ChunkWriter, Keyspace, Parts, Slot, is_chunked, is_split, pad};

/// The bytes of the result that are computed at once.
const WINDOW_BYTES: usize = 512 * CHUNK_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("and", Operation::And),
    ("or", Operation::Or),
    ("xor", Operation::Xor),
    ("not", Operation::Not),
    ("diff", Operation::Diff),
    ("diff1", Operation::Diff1),
    ("andor", Operation::AndOr),
    ("one", Operation::One),
];

impl Operation {
    /// Returns whether it combines the first source with the OR of the others.
    const fn sets_first_apart(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }
}

/// One range of the result, to which the sources are added in any order. Missing bytes are zeros.
struct Window {
    operation: Operation,
    bytes: Vec<u8>,
    /// The first source if it is set apart. For `ONE`, the bits that more than one source has.
    apart: Vec<u8>,
    has_source: bool,
}

/// Pads `to` to the length of `from`, and changes each of its bytes by that of `from`.
fn combine(to: &mut Vec<u8>, from: &[u8], by: impl Fn(u8, u8) -> u8) {
    pad(to, from.len());
    to.iter_mut().zip(from).for_each(|(to, from)| *to = by(*to, *from));
}

impl Window {
    const fn new(operation: Operation) -> Self {
        Self { operation, bytes: Vec::new(), apart: Vec::new(), has_source: false }
    }

    fn add(&mut self, is_first: bool, source: &[u8]) {
        match self.operation {
            operation if is_first && operation.sets_first_apart() => self.apart = source.to_vec(),
            Operation::And if self.has_source => {
                self.bytes.truncate(source.len());
                let shared = &source[..self.bytes.len()];
                combine(&mut self.bytes, shared, |to, from| to & from);
            }
            Operation::Xor => combine(&mut self.bytes, source, |to, from| to ^ from),
            Operation::One => {
                pad(&mut self.bytes, source.len());
                pad(&mut self.apart, source.len());
                for ((to, repeated), from) in self.bytes.iter_mut().zip(&mut self.apart).zip(source) {
                    *repeated |= *to & from;
                    *to |= from;
                }
            }
            _ => combine(&mut self.bytes, source, |to, from| to | from),
        }
        self.has_source = true;
    }

    fn finish(self, len: usize) -> Vec<u8> {
        let Self { operation, mut bytes, mut apart, .. } = self;
        pad(&mut bytes, len);
        if operation.sets_first_apart() {
            pad(&mut apart, len);
        }
        match operation {
            Operation::And | Operation::Or | Operation::Xor => {}
            Operation::Not => bytes.iter_mut().for_each(|byte| *byte = !*byte),
            Operation::Diff => combine(&mut bytes, &apart, |others, first| first & !others),
            Operation::Diff1 | Operation::One => combine(&mut bytes, &apart, |all, apart| all & !apart),
            Operation::AndOr => combine(&mut bytes, &apart, |others, first| first & others),
        }
        bytes
    }
}

/// The result, window by window.
struct Combination<'k> {
    len: usize,
    /// The next window. The first covers all whole sources, and has them already.
    window: Window,
    window_start: usize,
    window_end: usize,
    has_whole_source: bool,
    /// The chunked sources, each with whether it is the first source.
    chunked: Vec<(bool, Parts<'k>)>,
}

impl<'k> Combination<'k> {
    /// Looks up the sources. Whole ones are added one at a time: a command may name a large key many times.
    fn of(call: &mut Call<'_>, operation: Operation, keys: &[&'k [u8]]) -> Answer<Self> {
        let mut window = Window::new(operation);
        let mut chunked = Vec::new();
        let mut len = 0;
        let mut window_end = WINDOW_BYTES;
        for (at, key) in keys.iter().enumerate() {
            let found = call.read_stored(key)?;
            let is_in_chunks = found.as_ref().is_some_and(is_chunked);
            let mut source = Parts::of(call.keys, Slot { db: call.db, key, found })?;
            len = len.max(source.len());
            call.keys.budget().check_tentative(len)?;

            if is_in_chunks {
                call.keys.budget().note_read(key, source.len())?;
                chunked.push((at == 0, source));
            } else {
                window_end = window_end.max(source.len().next_multiple_of(CHUNK_BYTES));
                window.add(at == 0, &source.read_on(call.keys, 0..len)?);
            }
        }
        Ok(Self { len, has_whole_source: window.has_source, window, window_start: 0, window_end, chunked })
    }

    /// Returns the next bytes of the result.
    fn next(&mut self, keys: &mut Keyspace) -> Answer<Vec<u8>> {
        let range = self.window_start..self.window_end.min(self.len);
        self.window_start = range.end;
        self.window_end = range.end + WINDOW_BYTES;

        // In later windows the whole sources are zeros, which matters to `AND`.
        let later = Window { has_source: self.has_whole_source, ..Window::new(self.window.operation) };
        let mut window = std::mem::replace(&mut self.window, later);
        for (is_first, source) in &mut self.chunked {
            window.add(*is_first, &source.read_on(keys, range.clone())?);
        }
        Ok(window.finish(range.len()))
    }
}

pub(super) fn run(call: &mut Call<'_>) -> Answer<Reply> {
    let &(name, operation) =
        OPERATIONS.iter().find(|(name, _)| is(call.args[1], name)).ok_or(Fail::SYNTAX)?;
    let to = call.args[2];
    let from = &call.args[3..];
    if operation == Operation::Not && from.len() != 1 {
        return Err(Fail::of("ERR BITOP NOT must be called with a single source key."));
    }
    if operation.sets_first_apart() && from.len() < 2 {
        let name = name.to_ascii_uppercase();
        return Err(Fail::text(format!("ERR BITOP {name} must be called with at least two source keys.")));
    }
    check_name(to)?;

    let mut result = Combination::of(call, operation, from)?;
    let len = result.len;
    if len == 0 {
        let slot = call.keys.metadata_slot(call.db, to)?;
        if call.keys.remove(&slot)? {
            call.event(Class::GENERIC, "del", to);
        }
        return Ok(Reply::Int(0));
    }

    // The destination may be a source, so it is replaced last.
    if is_split(len) {
        call.keys.budget().note_value(len);
        let mut string = ChunkWriter::new(call.keys, call.db, to, len);
        while result.window_start < len {
            let at = result.window_start;
            let bytes = result.next(call.keys)?;
            string.write(call.keys, at, &bytes)?;
        }
        let slot = call.keys.metadata_slot(call.db, to)?;
        call.keys.replace(&slot)?;
        string.finish(call.keys, 0)?;
    } else {
        let bytes = result.next(call.keys)?;
        let slot = call.keys.metadata_slot(call.db, to)?;
        call.keys.put_in_place(slot, bytes, 0)?;
    }
    call.event(Class::STRING, "set", to);
    Ok(Reply::count(len))
}
