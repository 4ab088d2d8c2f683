//! `struct`: values in bytes, by a format.

use crate::args::{Args, Error, RESULTS_MAX, to_number, too_many_results};
use crate::machine::Function;
use crate::numbers::{c_string, to_unsigned};
use crate::value::Value;

/// The most bytes of a whole number.
const INTEGER_MAX: usize = 32;
/// The widest alignment that `!` means without a number.
const ALIGN_MAX: usize = 8;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[("pack", pack), ("size", size), ("unpack", unpack)];

/// Where the reader of a format is.
struct Format<'f> {
    rest: &'f [u8],
    is_big: bool,
    align: usize,
    /// `struct.size` skips letters and digits that are not options.
    is_lenient: bool,
}

impl<'f> Format<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self { rest: c_string(format), is_big: false, align: 1, is_lenient: false }
    }

    fn count(&mut self, otherwise: usize) -> Result<usize, Error> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let add = |number: i32, digit: &u8| number.checked_mul(10)?.checked_add(i32::from(digit - b'0'));
        match digits.iter().try_fold(0i32, add) {
            _ if digits.is_empty() => Ok(otherwise),
            Some(number) => Ok(number as usize),
            None => Err("integral size overflow".into()),
        }
    }

    /// The next option that stands for bytes, its size, and the bytes before it for `at`.
    fn next(&mut self, args: &Args<'_>, at: usize) -> Result<Option<(u8, usize, usize)>, Error> {
        while let Some((option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let size = match option {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => self.count(1)?,
                b'i' | b'I' => {
                    let size = self.count(4)?;
                    if size > INTEGER_MAX {
                        let message = format!("integral size {size} is larger than limit of {INTEGER_MAX}");
                        return Err(message.into());
                    }
                    size
                }
                b' ' => continue,
                b'>' | b'<' => {
                    self.is_big = *option == b'>';
                    continue;
                }
                b'!' => {
                    let align = self.count(ALIGN_MAX)?;
                    if !align.is_power_of_two() {
                        return Err(format!("alignment {align} is not a power of 2").into());
                    }
                    self.align = align;
                    continue;
                }
                other if self.is_lenient && other.is_ascii_alphanumeric() => continue,
                other => return Err(args.bad(0, &format!("invalid format option '{}'", char::from(*other)))),
            };

            let align = size.min(self.align);
            let is_aligned = align > 1 && !matches!(option, b'c' | b's');
            let before = if is_aligned { (align - (at & (align - 1))) & (align - 1) } else { 0 };
            return Ok(Some((*option, size, before)));
        }
        Ok(None)
    }

    fn order(&self, bytes: &mut [u8]) {
        if self.is_big {
            bytes.reverse();
        }
    }
}

fn pack(args: &mut Args<'_>) -> Result<(), Error> {
    let format = args.text(0)?;
    let mut format = Format::new(&format);
    let mut packed = Vec::new();
    let mut next = 1;

    while let Some((option, size, before)) = format.next(args, packed.len())? {
        args.has_room(packed.len() + size)?;
        packed.resize(packed.len() + before, 0);
        let from = packed.len();
        match option {
            b'x' => packed.push(0),
            b'f' => packed.extend_from_slice(&(args.number(next)? as f32).to_le_bytes()),
            b'd' => packed.extend_from_slice(&args.number(next)?.to_le_bytes()),
            b'c' | b's' => {
                let text = args.text(next)?;
                let size = if size == 0 { text.len() } else { size };
                args.has_room(packed.len() + size)?;
                packed.extend_from_slice(text.get(..size).ok_or_else(|| args.bad(next, "string too short"))?);
                if option == b's' {
                    packed.push(0);
                }
                next += 1;
                continue;
            }
            _ => {
                let bytes = to_unsigned(args.number(next)?).to_le_bytes();
                packed.extend((0..size).map(|at| bytes.get(at).copied().unwrap_or(0)));
            }
        }

        format.order(&mut packed[from..]);
        next += usize::from(option != b'x');
    }

    args.give_text(&packed);
    Ok(())
}

fn unpack(args: &mut Args<'_>) -> Result<(), Error> {
    let format = args.text(0)?;
    let data = args.text(1)?;
    let mut format = Format::new(&format);
    let offset = args.long_or(2, 1)?;

    // Redis notices a negative offset only when it reads there.
    if offset < 0 && format.rest.is_empty() {
        args.give(offset as f64);
        return Ok(());
    }
    let Some(mut at) = usize::try_from(offset).ok().and_then(|at| at.checked_sub(1)) else {
        return Err(args.bad(2, "offset must be 1 or greater"));
    };
    if at > data.len() && !format.rest.is_empty() {
        return Err(args.bad(1, "data string too short"));
    }

    let mut found: Vec<Value> = Vec::new();
    while let Some((option, mut size, before)) = format.next(args, at)? {
        if found.len() == RESULTS_MAX {
            return Err(too_many_results());
        }
        args.has_room(0)?;
        at += before;
        let too_short = || args.bad(1, "data string too short");
        let mut bytes = data.get(at..).and_then(|rest| rest.get(..size)).ok_or_else(too_short)?;

        match option {
            b'x' => {}
            b'f' | b'd' => {
                let mut ordered = bytes.to_vec();
                format.order(&mut ordered);
                let single = ordered.as_slice().try_into().map(|bytes| f64::from(f32::from_le_bytes(bytes)));
                let double = ordered.as_slice().try_into().map(f64::from_le_bytes);
                found.push(Value::Number(single.or(double).unwrap_or(0.0)));
            }
            b'c' => {
                if size == 0 {
                    let Some(number) = found.pop().and_then(|size| to_number(args.heap, size)) else {
                        return Err("format 'c0' needs a previous size".into());
                    };
                    size = usize::try_from(to_unsigned(number)).unwrap_or(usize::MAX);
                    bytes = data.get(at..).and_then(|rest| rest.get(..size)).ok_or_else(too_short)?;
                }
                found.push(args.heap.text(bytes));
            }
            b's' => {
                let rest = &data[at..];
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| Error::from("unfinished string in data"))?;
                found.push(args.heap.text(&rest[..end]));
                size = end + 1;
            }
            _ => {
                let mut ordered = bytes.to_vec();
                format.order(&mut ordered);
                let mut bits = [0u8; 8];
                let kept = size.min(8);
                bits[..kept].copy_from_slice(&ordered[..kept]);
                let number = u64::from_le_bytes(bits);
                // For sizes above 8 the shift wraps, as in Redis.
                let sign = u64::MAX.wrapping_shl((8 * size as u32).wrapping_sub(1));
                found.push(Value::Number(match (option.is_ascii_lowercase(), number & sign) {
                    (true, 1..) => (number | sign) as i64 as f64,
                    _ => number as f64,
                }));
            }
        }
        at += size;
    }

    for value in found {
        args.give(value);
    }
    args.give(at as f64 + 1.0);
    Ok(())
}

fn size(args: &mut Args<'_>) -> Result<(), Error> {
    let format = args.text(0)?;
    let mut format = Format { is_lenient: true, ..Format::new(&format) };
    let mut total = 0usize;
    while let Some((option, size, before)) = format.next(args, total)? {
        match option {
            b's' => return Err(args.bad(0, "option 's' has no fixed size")),
            b'c' if size == 0 => return Err(args.bad(0, "option 'c0' has no fixed size")),
            _ => total += before + size,
        }
    }
    args.give(total as f64);
    Ok(())
}
