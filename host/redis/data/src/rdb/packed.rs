//! Redis's compact encodings: intset, ziplist and listpack.
//!
//! ```text
//! intset   := width u32 (2, 4 or 8), count u32, numbers
//! ziplist  := bytes u32, tail u32, count u16, { entry }, 0xff
//!   entry  := previous (u8 < 254 | 0xfe u32), what
//!   what   := 00nnnnnn bytes | 01nnnnnn u8 bytes | 0x80 u32 bytes                     lengths big-endian
//!           | 0xc0 i16 | 0xd0 i32 | 0xe0 i64 | 0xf0 i24 | 0xfe i8 | 1111nnnn          n - 1, n from 1 to 13
//! listpack := bytes u32, count u16, { entry }, 0xff
//!   entry  := what, its length backwards: 1 to 5 bytes
//!   what   := 0nnnnnnn | 10nnnnnn bytes | 110nnnnn u8 (13 bits) | 1110nnnn u8 bytes
//!           | 0xf0 u32 bytes | 0xf1 i16 | 0xf2 i24 | 0xf3 i32 | 0xf4 i64              two's complement
//! ```
//! A count of 65535 means 65535 or more.

use super::reader::Reader;
use crate::resp::reply::push_integer;

const END: u8 = 0xff;
/// The count in a header that means 65535 or more.
const MANY: u16 = u16::MAX;

/// How elements are packed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Numbers of one width.
    Intset,
    /// Each entry starts with the length of the previous one.
    Ziplist,
    /// Each entry ends with its own length.
    Listpack,
}

/// An element.
#[derive(Debug, Clone, Copy)]
pub(super) enum Item<'p> {
    Bytes(&'p [u8]),
    Number(i64),
}

impl<'p> Item<'p> {
    /// Returns the item as bytes. A number is formatted into `text`.
    pub(super) fn text<'t>(self, text: &'t mut Vec<u8>) -> &'t [u8]
    where
        'p: 't,
    {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Number(number) => {
                text.clear();
                push_integer(text, number);
                text
            }
        }
    }
}

/// Sign-extends the lowest `bits` bits.
const fn signed(number: i64, bits: u32) -> i64 {
    number << (64 - bits) >> (64 - bits)
}

fn i24(bytes: [u8; 3]) -> i64 {
    let [low, middle, high] = bytes;
    signed(i64::from(u32::from_le_bytes([low, middle, high, 0])), 24)
}

/// An iterator over the elements of a packed string.
#[derive(Debug)]
pub(super) struct Packed<'p> {
    reader: Reader<'p>,
    form: Form,
    /// Bytes of a number in an intset.
    width: u32,
    /// The number of remaining elements, if the header has an exact count.
    left: Option<u32>,
}

impl<'p> Packed<'p> {
    /// Reads the header. Returns `None` if it is damaged.
    pub(super) fn new(packed: &'p [u8], form: Form) -> Option<Self> {
        let mut reader = Reader::new(packed);
        let first = u32::from_le_bytes(reader.array()?);
        if form == Form::Intset {
            let left = Some(u32::from_le_bytes(reader.array()?));
            return matches!(first, 2 | 4 | 8).then_some(Self { reader, form, width: first, left });
        }
        if form == Form::Ziplist {
            let _tail = reader.array::<4>()?;
        }
        let count = u16::from_le_bytes(reader.array()?);
        let left = (count != MANY).then_some(u32::from(count));
        (u64::from(first) == packed.len() as u64).then_some(Self { reader, form, width: 0, left })
    }

    /// Returns the next element, `Some(None)` at the end, or `None` on corruption.
    pub(super) fn next(&mut self) -> Option<Option<Item<'p>>> {
        let first = match self.form {
            Form::Intset if self.left == Some(0) => END,
            Form::Intset => 0,
            Form::Ziplist | Form::Listpack => self.reader.byte()?,
        };
        if first == END {
            return (self.left.unwrap_or(0) == 0 && self.reader.is_at_end()).then_some(None);
        }
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1)?;
        }
        let reader = &mut self.reader;
        match self.form {
            Form::Intset => number(reader, self.width),
            Form::Ziplist => ziplist_entry(reader, first),
            Form::Listpack => listpack_entry(reader, first),
        }
        .map(Some)
    }
}

fn number<'p>(reader: &mut Reader<'p>, width: u32) -> Option<Item<'p>> {
    Some(Item::Number(match width {
        2 => i16::from_le_bytes(reader.array()?).into(),
        4 => i32::from_le_bytes(reader.array()?).into(),
        _ => i64::from_le_bytes(reader.array()?),
    }))
}

fn ziplist_entry<'p>(reader: &mut Reader<'p>, previous: u8) -> Option<Item<'p>> {
    if previous == 0xfe {
        reader.array::<4>()?;
    }
    let what = reader.byte()?;
    let len = match what {
        0x00..=0x3f => u64::from(what),
        0x40..=0x7f => u64::from(what & 0x3f) << 8 | u64::from(reader.byte()?),
        0x80 => u64::from(u32::from_be_bytes(reader.array()?)),
        0xc0 => return number(reader, 2),
        0xd0 => return number(reader, 4),
        0xe0 => return number(reader, 8),
        0xf0 => return Some(Item::Number(i24(reader.array()?))),
        0xfe => return Some(Item::Number(i8::from_le_bytes(reader.array()?).into())),
        0xf1..=0xfd => return Some(Item::Number(i64::from(what & 0x0f) - 1)),
        _ => return None,
    };
    reader.bytes(len).map(Item::Bytes)
}

fn listpack_entry<'p>(reader: &mut Reader<'p>, what: u8) -> Option<Item<'p>> {
    let string = |reader: &mut Reader<'p>, header: u64, len: u64| {
        Some((Item::Bytes(reader.bytes(len)?), header + len))
    };
    let (element, len) = match what {
        0x00..=0x7f => (Item::Number(what.into()), 1),
        0x80..=0xbf => string(reader, 1, u64::from(what & 0x3f))?,
        0xc0..=0xdf => {
            let number = i64::from(what & 0x1f) << 8 | i64::from(reader.byte()?);
            (Item::Number(signed(number, 13)), 2)
        }
        0xe0..=0xef => {
            let len = u64::from(what & 0x0f) << 8 | u64::from(reader.byte()?);
            string(reader, 2, len)?
        }
        0xf0 => {
            let len = u64::from(u32::from_le_bytes(reader.array()?));
            string(reader, 5, len)?
        }
        0xf1 => (number(reader, 2)?, 3),
        0xf2 => (Item::Number(i24(reader.array()?)), 4),
        0xf3 => (number(reader, 4)?, 5),
        0xf4 => (number(reader, 8)?, 9),
        _ => return None,
    };

    // Skip the entry's trailing length, which only a backward walk needs. Most releases give a length of only
    // ones a needless leading zero, but those of Redis from 8.8.0 to 8.10.2 do not.
    let has_two_forms = matches!(len, 16_383 | 2_097_151 | 268_435_455);
    let is_short = reader.byte()? != 0 && has_two_forms;
    reader.bytes(u64::from(backward_bytes(len) - 1 - u8::from(is_short)))?;
    Some(element)
}

/// The size of the length that ends a listpack entry of `len` bytes.
const fn backward_bytes(len: u64) -> u8 {
    match len {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    }
}

/// Writes a listpack.
#[derive(Debug, Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    count: usize,
}

/// Bytes before the first item.
const LISTPACK_HEADER_BYTES: usize = 6;

impl Listpack {
    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Finishes the item that begins at `start` by appending its length, for backward traversal.
    fn end(&mut self, start: usize) {
        self.count += 1;
        let len = self.items.len() - start;
        let groups = backward_bytes(len as u64);
        for group in (0..groups).rev() {
            let seven = (len >> (7 * group)) as u8 & 0x7f;
            self.items.push(if group + 1 == groups { seven } else { seven | 0x80 });
        }
    }

    pub(super) fn number(&mut self, number: i64) {
        let start = self.items.len();
        if let Ok(small @ 0..=127) = u8::try_from(number) {
            self.items.push(small);
        } else if let Ok(number) = i16::try_from(number) {
            self.items.push(0xf1);
            self.items.extend_from_slice(&number.to_le_bytes());
        } else if let Ok(number) = i32::try_from(number) {
            self.items.push(0xf3);
            self.items.extend_from_slice(&number.to_le_bytes());
        } else {
            self.items.push(0xf4);
            self.items.extend_from_slice(&number.to_le_bytes());
        }
        self.end(start);
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        let start = self.items.len();
        match bytes.len() {
            len @ 0..=63 => self.items.push(0x80 | len as u8),
            len @ 64..=4095 => self.items.extend_from_slice(&(0xe000 | len as u16).to_be_bytes()),
            len => {
                self.items.push(0xf0);
                self.items.extend_from_slice(&(len as u32).to_le_bytes());
            }
        }
        self.items.extend_from_slice(bytes);
        self.end(start);
    }

    /// Returns the encoded listpack, or `None` if it is too long.
    pub(super) fn finish(self) -> Option<Vec<u8>> {
        let bytes = u32::try_from(LISTPACK_HEADER_BYTES + self.items.len() + 1).ok()?;
        let mut packed = Vec::with_capacity(bytes as usize);
        packed.extend_from_slice(&bytes.to_le_bytes());
        packed.extend_from_slice(&u16::try_from(self.count).unwrap_or(MANY).to_le_bytes());
        packed.extend_from_slice(&self.items);
        packed.push(END);
        Some(packed)
    }
}
