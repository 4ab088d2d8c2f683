//! Command errors and their messages, which match Redis 7 where it has the same error.

use std::borrow::Cow;

use nokv_core::Error;
use nokv_core::formats::Malformed;
use nokv_core::formats::redis::NAME_BYTES_MAX;

/// The start of the line of a storage failure.
const STORAGE: &str = "ERR storage: ";

/// A command error.
#[derive(Debug, Clone)]
pub enum Fail {
    /// An error reply, including its code.
    Said(Cow<'static, str>),
    /// A storage error.
    Store(Error),
}

/// The result of a command.
pub type Answer<T> = std::result::Result<T, Fail>;

impl Fail {
    /// An error line, code included.
    pub const fn of(text: &'static str) -> Self {
        Self::Said(Cow::Borrowed(text))
    }

    /// An error line built at run time, code included.
    pub const fn text(text: String) -> Self {
        Self::Said(Cow::Owned(text))
    }

    /// The key holds another type.
    pub const WRONG_TYPE: Self =
        Self::of("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// An invalid combination of arguments.
    pub const SYNTAX: Self = Self::of("ERR syntax error");
    /// An argument is not an integer.
    pub const NOT_AN_INTEGER: Self = Self::of("ERR value is not an integer or out of range");
    /// An argument is not a valid float.
    pub const NOT_A_FLOAT: Self = Self::of("ERR value is not a valid float");
    /// A required key does not exist.
    pub const NO_SUCH_KEY: Self = Self::of("ERR no such key");
    /// An index is out of range.
    pub const OUT_OF_RANGE: Self = Self::of("ERR index out of range");

    /// A string would exceed the maximum length.
    pub const STRING_TOO_LONG: Self =
        Self::of("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

    /// Too few or too many arguments.
    pub fn arity(command: &str) -> Self {
        Self::text(format!("ERR wrong number of arguments for '{command}' command"))
    }

    /// Returns whether the error affects only this command, so that a transaction continues. All others are
    /// storage failures.
    pub const fn is_of_command(&self) -> bool {
        matches!(self, Self::Said(_) | Self::Store(Error::KeyTooLarge(_) | Error::ValueTooLarge(_)))
    }

    /// Returns whether the reply has the protocol's code for a request that may succeed when it is repeated.
    pub fn is_try_again(&self) -> bool {
        matches!(self, Self::Said(line) if line.starts_with("TRYAGAIN"))
    }

    /// The description of the damage, if the error is about corrupt stored data.
    pub fn corruption(&self) -> Option<String> {
        match self {
            Self::Said(_) | Self::Store(Error::Corrupt { .. }) => {
                self.line().strip_prefix(STORAGE).map(str::to_owned)
            }
            Self::Store(_) => None,
        }
    }

    /// The line that the client reads, without the leading `-`.
    pub fn line(&self) -> Cow<'_, str> {
        let text = match self {
            Self::Said(text) => return Cow::Borrowed(text),
            Self::Store(error) => match error {
                Error::KeyTooLarge(_) => {
                    format!("ERR key, member or field is longer than {NAME_BYTES_MAX} bytes")
                }
                Error::ValueTooLarge(_) => "ERR string exceeds maximum allowed size".to_owned(),
                Error::BatchTooLarge { count, limit, .. } => {
                    let which = if count > limit {
                        "writes: max_batch_count"
                    } else {
                        "bytes: mem_table_bytes or max_batch_bytes"
                    };
                    format!(
                        "ERR the changes of this command, or transaction, are more than one batch of the database takes \
                     ({limit} {which}): nothing was changed"
                    )
                }
                Error::ReadOnly(cause) => format!("MISCONF the database takes no writes: {cause}"),
                Error::OutcomeUnknown(cause) => {
                    format!("MISCONF the outcome of this write is unknown: {cause}")
                }
                Error::Closed => "ERR the server is shutting down".to_owned(),
                other => format!("{STORAGE}{other}"),
            },
        };
        Cow::Owned(text.replace(['\r', '\n'], " "))
    }
}

impl From<Error> for Fail {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

/// Reports a corrupt stored value.
impl From<Malformed> for Fail {
    fn from(malformed: Malformed) -> Self {
        Self::text(format!("{STORAGE}a stored value of the Redis front is damaged: {malformed}"))
    }
}
