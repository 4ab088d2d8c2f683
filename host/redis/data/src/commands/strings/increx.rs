//! `INCREX`: an increment with bounds and an expiry, as a rate limiter needs it.

use super::Expiry;
use crate::commands::args::{is, parse_integer};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::long_double::LongDouble;
use crate::store::effects::Class;

pub(in crate::commands) const COMMANDS: &[Command] = &[Command {
    name: "increx",
    arity: -2,
    flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
    keys: Keys::ONE,
    handler: increx,
    group: "string",
    since: "8.8.0",
    summary: "Adds to a stored number, with optional bounds and expiry.",
    usage: "key [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX \
            milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
    ..Command::NEW
}];

/// An integer or a float.
trait Number: Copy {
    const ZERO: Self;
    const RANGE: (Self, Self);
    const EVENT: &str;
    /// The name of the type in error messages, where it follows "is not".
    const NAME: &str;

    fn read(text: &[u8]) -> Option<Self>;
    fn is_below(self, other: Self) -> bool;
    fn is_finite(self) -> bool;
    fn sum(self, other: Self) -> Option<Self>;
    fn difference(self, other: Self) -> Option<Self>;
    fn text(self) -> String;
    fn reply(self) -> Reply;
}

impl Number for i64 {
    const ZERO: Self = 0;
    const RANGE: (Self, Self) = (Self::MIN, Self::MAX);
    const EVENT: &str = "incrby";
    const NAME: &str = "an integer or out of range";

    fn read(text: &[u8]) -> Option<Self> {
        parse_integer(text)
    }
    fn is_below(self, other: Self) -> bool {
        self < other
    }
    fn is_finite(self) -> bool {
        true
    }
    fn sum(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }
    fn difference(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }
    fn text(self) -> String {
        self.to_string()
    }
    fn reply(self) -> Reply {
        Reply::Int(self)
    }
}

impl Number for LongDouble {
    const ZERO: Self = Self::ZERO;
    const RANGE: (Self, Self) = (Self::MAX.negated(), Self::MAX);
    const EVENT: &str = "incrbyfloat";
    const NAME: &str = "a valid float";

    fn read(text: &[u8]) -> Option<Self> {
        Self::parse(text)
    }
    fn is_below(self, other: Self) -> bool {
        self.rank() < other.rank()
    }
    fn is_finite(self) -> bool {
        !self.is_infinite()
    }
    fn sum(self, other: Self) -> Option<Self> {
        self.plus(&other)
    }
    fn difference(self, other: Self) -> Option<Self> {
        self.plus(&other.negated())
    }
    fn text(self) -> String {
        self.to_text()
    }
    fn reply(self) -> Reply {
        Reply::Decimal(self.to_text())
    }
}

#[derive(Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<Expiry<'a>>,
    persists: bool,
    /// `ENX`: an existing expiry stays.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    /// Parses the options. Each may appear only once.
    fn parse(mut args: &[&'a [u8]]) -> Answer<Self> {
        let mut of = Self::default();

        while let [word, rest @ ..] = args {
            args = rest;
            let flags = [
                ("saturate", &mut of.saturates),
                ("persist", &mut of.persists),
                ("enx", &mut of.keeps_expiry),
            ];
            let is_repeated = if let Some((_, flag)) = flags.into_iter().find(|(name, _)| is(word, name)) {
                std::mem::replace(flag, true)
            } else {
                let [value, rest @ ..] = args else { return Err(Fail::SYNTAX) };
                args = rest;
                of.is_float |= is(word, "byfloat");
                match word.to_ascii_lowercase().as_slice() {
                    b"byint" | b"byfloat" => of.by.replace(value).is_some(),
                    b"lbound" => of.lower.replace(value).is_some(),
                    b"ubound" => of.upper.replace(value).is_some(),
                    _ => of.expiry.replace(Expiry::named(word, value).ok_or(Fail::SYNTAX)?).is_some(),
                }
            };

            if is_repeated || (of.persists && (of.expiry.is_some() || of.keeps_expiry)) {
                return Err(Fail::SYNTAX);
            }
        }
        Ok(of)
    }
}

fn increx(call: &mut Call<'_>) -> Answer<Reply> {
    let options = Options::parse(&call.args[2..])?;
    if options.is_float { increment::<LongDouble>(call, &options) } else { increment::<i64>(call, &options) }
}

fn increment<N: Number>(call: &mut Call<'_>, options: &Options<'_>) -> Answer<Reply> {
    let read = |text: &[u8], what: &str| {
        N::read(text).ok_or_else(|| Fail::text(format!("ERR {what} is not {}", N::NAME)))
    };
    let by = read(options.by.unwrap_or(b"1"), "Increment")?;
    if !by.is_finite() {
        return Err(Fail::of("ERR BYFLOAT increment cannot be Infinity"));
    }

    let deadline = options.expiry.map(|expiry| expiry.deadline(call)).transpose()?;
    let lower = options.lower.map_or(Ok(N::RANGE.0), |text| read(text, "LBOUND"))?;
    let upper = options.upper.map_or(Ok(N::RANGE.1), |text| read(text, "UBOUND"))?;
    if upper.is_below(lower) {
        return Err(Fail::of("ERR LBOUND can't be greater than UBOUND"));
    }
    if options.keeps_expiry && deadline.is_none() {
        return Err(Fail::of("ERR ENX flag requires an expiration"));
    }

    let key = call.args[1];
    let slot = call.keys.string(call.db, key)?;
    let old = slot.found.as_ref().map_or(Ok(N::ZERO), |found| read(&found.value, "value"))?;
    if !old.is_finite() {
        return Err(Fail::of("ERR value cannot be Infinity"));
    }

    let new = match old.sum(by) {
        Some(sum) if !sum.is_below(lower) && !upper.is_below(sum) => sum,
        _ if !options.saturates => return Ok(Reply::Array(vec![old.reply(), N::ZERO.reply()])),
        Some(sum) if sum.is_below(lower) => lower,
        None if by.is_below(N::ZERO) => lower,
        _ => upper,
    };

    let excess = if options.is_float { "be Infinity" } else { "overflow" };
    let too_large = || Fail::text(format!("ERR applied increment would {excess}"));
    let applied = new.difference(old).ok_or_else(too_large)?;

    let had_expiry = slot.expires_at() != 0;
    let deadline = if options.keeps_expiry && had_expiry { None } else { deadline };
    if deadline.is_some_and(|at| at <= call.keys.now()) {
        if call.keys.remove(&slot)? {
            call.event(Class::GENERIC, "del", key);
        }
    } else {
        let kept = if options.persists { 0 } else { slot.expires_at() };
        call.keys.put(slot, new.text().into_bytes(), deadline.unwrap_or(kept))?;
        call.event(Class::STRING, N::EVENT, key);
        if deadline.is_some() {
            call.event(Class::GENERIC, "expire", key);
        } else if options.persists && had_expiry {
            call.event(Class::GENERIC, "persist", key);
        }
    }

    Ok(Reply::Array(vec![new.reply(), applied.reply()]))
}
