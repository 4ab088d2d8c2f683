//! Predicts what a request will read, from its command's entry in the catalog. All prefetching starts here.

use crate::commands::{Flags, Keys};

/// Every `step`th argument from `first` on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Every {
    /// The position of the first argument.
    pub first: usize,
    /// The distance to the next one.
    pub step: usize,
}

/// The arguments that name what a request reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    /// The first argument is its only key.
    Key,
    /// The selected arguments are members of the collection at the request's only key.
    Members(Every),
    /// The selected arguments are keys.
    Keys(Every),
    /// The request has no keys, or only [`Keys::positions`] finds them.
    Other,
}

impl Reads {
    /// The reads of a command with these keys and flags.
    #[inline]
    pub const fn of(keys: Keys, flags: Flags) -> Self {
        match keys {
            _ if flags.has(Flags::MEMBERS) => Self::Members(Every { first: 2, step: 1 }),
            _ if flags.has(Flags::MEMBERS_WITH_VALUES) => Self::Members(Every { first: 2, step: 2 }),
            _ if flags.has(Flags::SCORES_WITH_MEMBERS) => Self::Members(Every { first: 3, step: 2 }),
            Keys::Range { first: 1, last: 1, .. } => Self::Key,
            Keys::Range { first: 1, last: -1, step: step @ 1.. } => {
                Self::Keys(Every { first: 1, step: step as usize })
            }
            _ => Self::Other,
        }
    }
}

impl Every {
    /// Selects from the arguments of a request, or from their places in its bytes.
    pub fn of<T>(self, args: &[T]) -> impl Iterator<Item = &T> {
        args.iter().skip(self.first).step_by(self.step)
    }
}
