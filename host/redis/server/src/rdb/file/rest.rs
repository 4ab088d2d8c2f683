//! Says what follows the end of a dump, so that no input is dropped unnoticed.

use std::io::{self, BufRead, Read};

use super::is_magic;

/// `redis-cli --rdb -` leaves the mark of a diskless transfer behind the dump.
const MARK_BYTES: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// No data: at most padding, or the mark of a transfer.
    Nothing,
    /// The dump is the start of an append-only file.
    Commands,
    Dump,
    Other,
}

impl Rest {
    /// Describes the input that a load of the dump leaves unread.
    pub const fn unread(self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Commands => Some("the commands of an append-only file follow the dump"),
            Self::Dump => Some("a second dump follows the first"),
            Self::Other => Some("other data follows the end of the dump"),
        }
    }
}

/// Classifies `input`, which stands behind a dump.
///
/// # Errors
/// It cannot be read.
pub fn rest_of(input: &mut dyn BufRead) -> io::Result<Rest> {
    let mut start = Vec::new();
    (&mut *input).take(MARK_BYTES as u64).read_to_end(&mut start)?;
    if start.starts_with(b"*") || start.starts_with(b"#") {
        return Ok(Rest::Commands);
    }
    if start.len() == MARK_BYTES && start.iter().all(u8::is_ascii_hexdigit) {
        start.clear();
        (&mut *input).take(MARK_BYTES as u64).read_to_end(&mut start)?;
    }
    if is_magic(&start) {
        return Ok(Rest::Dump);
    }

    for byte in io::BufReader::new(start.as_slice().chain(input)).bytes() {
        if !matches!(byte?, 0 | b'\n' | b'\r' | b' ') {
            return Ok(Rest::Other);
        }
    }
    Ok(Rest::Nothing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_padding_and_a_transfer_mark_count_as_nothing() {
        let mark = "0f".repeat(20);
        for (rest, expected) in [
            (String::new(), Rest::Nothing),
            ("\0".repeat(600), Rest::Nothing),
            (mark.clone(), Rest::Nothing),
            (mark.clone() + "VALKEY080", Rest::Dump),
            ("REDIS0009".to_owned(), Rest::Dump),
            ("#TS:1\r\n".to_owned(), Rest::Commands),
            ("\0".repeat(600) + "x", Rest::Other),
        ] {
            assert_eq!(rest_of(&mut rest.as_bytes()).expect("a read"), expected, "{rest:?}");
        }
    }
}
