//! The sparse, run-length encoding of registers.
//!
//! ```text
//! 00llllll            l + 1 registers of 0
//! 01llllll llllllll   the same; the first byte has the high bits
//! 1vvvvvll            l + 1 registers of v + 1
//! ```
//! An update splits one run and merges only the neighbours that Redis merges, so the bytes are identical.

use std::fmt::Write;
use std::ops::Range;

use super::{DAMAGED, REGISTERS};
use crate::fail::Answer;

/// The highest register value that the sparse encoding can hold.
const VALUE_MAX: u8 = 32;
/// Maximum length of a run of non-zero registers.
const VALUES_MAX: usize = 4;
/// The longest run of zeros in one byte.
const SHORT_ZEROS_MAX: usize = 64;
/// Number of runs checked for merging after an update, starting at the preceding run.
const JOINED_RUNS: usize = 5;

/// A run of consecutive registers with the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The first register.
    pub first: usize,
    /// The number of registers.
    pub len: usize,
    /// Their value.
    pub value: u8,
    /// Stored in two bytes.
    is_long: bool,
}

impl Run {
    pub const fn registers(&self) -> Range<usize> {
        self.first..self.first + self.len
    }

    const fn bytes(&self) -> usize {
        1 + self.is_long as usize
    }
}

/// The run at the start of `bytes`.
fn run_at(bytes: &[u8], first: usize) -> Answer<Run> {
    let (value, len, is_long) = match *bytes {
        [byte @ 0x80..=0xff, ..] => ((byte >> 2 & 31) + 1, usize::from(byte & 3) + 1, false),
        [byte @ 0x40..=0x7f, low, ..] => (0, usize::from(u16::from_be_bytes([byte & 63, low])) + 1, true),
        [byte @ 0..=0x3f, ..] => (0, usize::from(byte) + 1, false),
        _ => return Err(DAMAGED),
    };
    Ok(Run { first, len, value, is_long })
}

/// Decodes all runs and checks that they cover exactly all registers.
pub fn checked(mut bytes: &[u8]) -> Answer<Vec<Run>> {
    let mut runs = Vec::new();
    let mut first = 0;
    while !bytes.is_empty() {
        let run = run_at(bytes, first)?;
        first += run.len;
        if first > REGISTERS {
            return Err(DAMAGED);
        }
        bytes = bytes.get(run.bytes()..).unwrap_or_default();
        runs.push(run);
    }
    if first == REGISTERS { Ok(runs) } else { Err(DAMAGED) }
}

/// Runs as PFDEBUG DECODE shows them.
pub fn shown(runs: &[Run]) -> String {
    let mut out = String::new();
    for run in runs {
        let _ = match (run.value, run.is_long) {
            (0, false) => write!(out, "z:{} ", run.len),
            (0, true) => write!(out, "Z:{} ", run.len),
            (value, _) => write!(out, "v:{value},{} ", run.len),
        };
    }
    out.truncate(out.trim_end().len());
    out
}

/// Appends `len` zeros, at least one.
pub fn push_zeros(out: &mut Vec<u8>, len: usize) {
    let [.., high, low] = (len - 1).to_be_bytes();
    if len > SHORT_ZEROS_MAX {
        out.push(high | 0x40);
    }
    out.push(low);
}

/// Encodes a run of `len` registers with the non-zero `value`.
const fn values(value: u8, len: usize) -> u8 {
    0x80 | (value - 1) << 2 | (len - 1) as u8
}

/// The outcome of a register update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Raised {
    /// The register already has this value or a higher one.
    Same,
    /// The register was raised to this value.
    Changed,
    /// The update needs the dense encoding. Nothing was changed.
    NoRoom,
}

/// Raises a register of the string `hll`, whose runs begin at `start`.
///
/// # Errors
/// [`DAMAGED`]. Only the runs that are visited are validated.
pub fn raise(
    hll: &mut Vec<u8>,
    start: usize,
    register: usize,
    value: u8,
    bytes_max: usize,
) -> Answer<Raised> {
    if value > VALUE_MAX {
        return Ok(Raised::NoRoom);
    }

    let mut at = start;
    let mut first = 0;
    let mut before = start;
    // This is the hot loop.
    while let Some(byte) = hll.get(at) {
        let (len, bytes) = match byte {
            0x80..=0xff => (usize::from(byte & 3) + 1, 1),
            0..=0x3f => (usize::from(*byte) + 1, 1),
            _ => (run_at(&hll[at..], first)?.len, 2),
        };
        if register < first + len {
            break;
        }
        before = at;
        at += bytes;
        first += len;
    }

    let run = run_at(hll.get(at..).unwrap_or_default(), first)?;
    if run.value >= value {
        return Ok(Raised::Same);
    }

    let mut split = Vec::with_capacity(5);
    let left = register - run.first;
    let right = run.first + run.len - register - 1;
    let push_rest = |split: &mut Vec<u8>, len| match (len, run.value) {
        (0, _) => {}
        (len, 0) => push_zeros(split, len),
        (len, old) => split.push(values(old, len)),
    };
    push_rest(&mut split, left);
    split.push(values(value, 1));
    push_rest(&mut split, right);

    if split.len() > run.bytes() && hll.len() + split.len() - run.bytes() > bytes_max {
        return Ok(Raised::NoRoom);
    }
    hll.splice(at..at + run.bytes(), split);
    join(hll, before);
    Ok(Raised::Changed)
}

/// Merges adjacent runs with the same value, up to the maximum run length.
fn join(hll: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOINED_RUNS {
        match hll.get(at..).unwrap_or_default() {
            [] => return,
            [0x40..=0x7f, ..] => at += 2,
            [this @ 0x80..=0xff, next @ 0x80..=0xff, ..] if this >> 2 == next >> 2 => {
                let len = usize::from(this & 3) + usize::from(next & 3) + 2;
                if len <= VALUES_MAX {
                    hll[at] = this & !3 | (len - 1) as u8;
                    hll.remove(at + 1);
                } else {
                    at += 1;
                }
            }
            _ => at += 1,
        }
    }
}
