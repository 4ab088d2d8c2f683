//! `LCS`: the longest common subsequence of two strings.
//!
//! Lengths are computed in a rolling row, and backtracking needs one bit per pair of bytes. The size limit is
//! that of Redis, whose table takes 32 bits per pair.

use crate::commands::args::{integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use nokv_core::formats::redis::Kind;

/// The command.
pub const COMMANDS: &[Command] = &[Command {
    name: "lcs",
    arity: -3,
    flags: Flags::READ_VALUES,
    keys: Keys::TWO,
    handler: lcs,
    group: "string",
    since: "7.0.0",
    summary: "Compares two strings for their longest common subsequence.",
    usage: "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
    ..Command::NEW
}];

fn lcs(call: &mut Call<'_>) -> Answer<Reply> {
    let mut texts = [Vec::new(), Vec::new()];
    for (text, key) in texts.iter_mut().zip(&call.args[1..3]) {
        match call.read(key)? {
            Some(found) if found.kind != Kind::String => {
                return Err(Fail::of("ERR The specified keys must contain string values"));
            }
            found => *text = found.map_or_else(Vec::new, |found| found.value.into_vec()),
        }
    }

    let mut only_len = false;
    let mut with_indexes = false;
    let mut with_lens = false;
    let mut shortest = 0;
    let mut rest = &call.args[3..];
    while let [word, after @ ..] = rest {
        rest = after;
        if is(word, "idx") {
            with_indexes = true;
        } else if is(word, "len") {
            only_len = true;
        } else if is(word, "withmatchlen") {
            with_lens = true;
        } else if is(word, "minmatchlen")
            && let [len, after @ ..] = rest
        {
            shortest = integer(len)?.max(0);
            rest = after;
        } else {
            return Err(Fail::SYNTAX);
        }
    }
    if only_len && with_indexes {
        return Err(Fail::of("ERR If you want both the length and indexes, please just use IDX."));
    }

    let [a, b] = &texts;
    if (a.len() + 1).saturating_mul(b.len() + 1).saturating_mul(size_of::<u32>())
        > call.session.settings.bulk_bytes_max
    {
        return Err(Fail::of("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"));
    }

    call.keys.budget().spend(2 * a.len() * b.len())?;
    let table = Table::new(a, b);
    if only_len {
        return Ok(Reply::count(table.len));
    }

    let runs = table.runs(a, b);
    if !with_indexes {
        return Ok(Reply::Bulk(
            runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]).copied().collect(),
        ));
    }

    let range =
        |from: usize, len: usize| Reply::Array(vec![Reply::count(from), Reply::count(from + len - 1)]);
    let matches = runs.iter().filter(|run| run.len as i64 >= shortest).map(|run| {
        let mut parts = vec![range(run.a, run.len), range(run.b, run.len)];
        if with_lens {
            parts.push(Reply::count(run.len));
        }
        Reply::Array(parts)
    });
    Ok(Reply::Map(vec![
        (Reply::Text("matches"), Reply::Array(matches.collect())),
        (Reply::Text("len"), Reply::count(table.len)),
    ]))
}

/// A run of matching bytes, with its offset in each string.
struct Run {
    a: usize,
    b: usize,
    len: usize,
}

struct Table {
    len: u32,
    width: usize,
    /// One bit per pair of prefixes: set if dropping the last byte of `a` leaves a longer LCS than dropping
    /// that of `b`.
    drops_a: Vec<u64>,
}

impl Table {
    fn new(a: &[u8], b: &[u8]) -> Self {
        let width = if a.is_empty() { 0 } else { b.len() };
        let mut drops_a = vec![0u64; (a.len() * width).div_ceil(64)];
        // `lens[j]` is the LCS length of `b[..j]` and the prefix of `a` processed so far.
        let mut lens = vec![0u32; width + 1];
        let mut at = 0;
        for x in a {
            let mut diagonal = 0;
            let mut left = 0;
            for (y, up) in b.iter().zip(&mut lens[1..]) {
                let new = if x == y { diagonal + 1 } else { left.max(*up) };
                if *up > left {
                    drops_a[at / 64] |= 1 << (at % 64);
                }
                at += 1;
                diagonal = *up;
                left = new;
                *up = new;
            }
        }
        Self { len: lens[width], width, drops_a }
    }

    /// Backtracks through the table and returns the matching runs of the LCS, last run first.
    fn runs(&self, a: &[u8], b: &[u8]) -> Vec<Run> {
        let mut runs = Vec::new();
        let mut i = a.len();
        let mut j = b.len();
        let mut len = 0;

        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                len += 1;
                continue;
            }

            if len > 0 {
                runs.push(Run { a: i, b: j, len });
                len = 0;
            }
            let at = (i - 1) * self.width + (j - 1);
            if self.drops_a[at / 64] >> (at % 64) & 1 == 1 {
                i -= 1;
            } else {
                j -= 1;
            }
        }

        if len > 0 {
            runs.push(Run { a: i, b: j, len });
        }
        runs
    }
}
