//! Mutates fuzz inputs: bit flips, wrong length fields, truncations and splices.
//!
//! The same seed gives the same bytes on every machine.

use nokv_testkit::Rng;

/// Mutants are at most this long.
pub const LEN_MAX: usize = 96 << 10;

/// Numbers at which arithmetic breaks.
const EDGES: [u64; 16] = [
    0,
    1,
    2,
    7,
    0x7f,
    0x80,
    0xff,
    0xffff,
    0x0001_0000,
    0x3fff_ffff,
    0x7fff_ffff,
    0xffff_ffff,
    (1 << 56) - 1,
    1 << 56,
    u64::MAX / 2,
    u64::MAX,
];

/// A number that a length or place could be taken for.
fn edge(rng: &mut Rng, len: usize) -> u64 {
    match rng.index(4) {
        0 => (len as u64).wrapping_add(rng.index(5) as u64).wrapping_sub(2),
        1 => rng.index(len + 1) as u64,
        _ => EDGES[rng.index(EDGES.len())],
    }
}

/// One to four changes of `bytes`, perhaps with a part of `other`.
pub fn mutate(bytes: &[u8], other: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut out = bytes.to_vec();
    for _ in 0..=rng.index(4) {
        change(&mut out, other, rng);
        out.truncate(LEN_MAX);
    }
    out
}

fn change(out: &mut Vec<u8>, other: &[u8], rng: &mut Rng) {
    let at = rng.index(out.len());
    match rng.index(12) {
        0..3 => {
            if let Some(byte) = out.get_mut(at) {
                *byte ^= 1 << rng.index(8);
            }
        }
        3 => {
            if let Some(byte) = out.get_mut(at) {
                *byte = edge(rng, bytes_behind(at)) as u8;
            }
        }
        // A length, count or place that lies.
        4 | 5 => {
            let width = [2, 4, 8][rng.index(3)];
            let field = edge(rng, out.len()).to_le_bytes();
            super::fixup::put(out, at, &field[..width]);
        }
        6 => {
            let mut number = Vec::new();
            nokv_core::formats::varint::encode(edge(rng, out.len()), &mut number);
            let end = (at + 1).min(out.len());
            out.splice(at..end, number);
        }
        7 => out.truncate(at),
        8 => {
            let end = at + rng.index((out.len() - at).min(64) + 1);
            out.drain(at..end);
        }
        9 => {
            let end = at + rng.index((out.len() - at).min(512) + 1);
            let part = out[at..end].to_vec();
            let to = rng.index(out.len() + 1);
            out.splice(to..to, part);
        }
        10 => {
            let from = rng.index(other.len());
            let end = from + rng.index((other.len() - from).min(2048) + 1);
            let replaced = at + rng.index(out.len() - at + 1).min(end - from);
            out.splice(at..replaced, other[from..end].iter().copied());
        }
        _ => {
            let end = at + rng.index((out.len() - at).min(64) + 1);
            let byte = [0, 0xff, b'0', b'\n'][rng.index(4)];
            out[at..end].fill(byte);
        }
    }
}

const fn bytes_behind(at: usize) -> usize {
    at & 0xff
}
