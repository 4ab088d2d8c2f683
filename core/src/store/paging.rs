//! Scans a source that cannot be borrowed between calls, one page at a time.
//! `page := (len varint, key, len varint, value)*`

use alloc::vec::Vec;

use nokv_formats::varint;

use super::internal::Pairs;
use crate::error::Result;
use crate::raw_store::{Cursor, Pair};

/// A page ends with the entry that reaches this size.
const PAGE_BYTES: usize = 1024;

/// Gives the first page of a key range.
type Fetch<'a> = dyn Fn(&[u8], Option<&[u8]>) -> Result<Vec<u8>> + 'a;

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::encode(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, at) = varint::decode(bytes)?;
    *bytes = &bytes[at..];
    bytes.split_off(..len as usize)
}

/// Encodes the first page of `pairs`. The page ends before corrupt data, which the next page reports.
pub(super) fn fill(pairs: &mut Pairs<'_>) -> Result<Vec<u8>> {
    let mut page = Vec::new();
    while page.len() < PAGE_BYTES {
        match pairs.next() {
            Some(Ok((key, value))) => {
                for bytes in &[key, value] {
                    put(&mut page, bytes);
                }
            }
            Some(Err(error)) if page.is_empty() || !error.is_corrupt() => return Err(error),
            _ => break,
        }
    }
    Ok(page)
}

/// The next entry. There is none after an error or an empty page.
pub(super) fn next(cursor: &mut Cursor, fetch: &Fetch<'_>) -> Result<Option<Pair>> {
    if cursor.at == cursor.page.len() {
        cursor.page = Vec::new();
        cursor.at = 0;
        let Some(start) = cursor.next.take() else { return Ok(None) };
        cursor.page = fetch(&start, cursor.end.as_deref())?;
    }
    let mut rest = &cursor.page[cursor.at..];
    let Some((key, value)) = take(&mut rest).zip(take(&mut rest)) else { return Ok(None) };
    cursor.at = cursor.page.len() - rest.len();
    cursor.next = rest.is_empty().then(|| [key, &[0]].concat());
    Ok(Some((key.to_vec(), value.to_vec())))
}
