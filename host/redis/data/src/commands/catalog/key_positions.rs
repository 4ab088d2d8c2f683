//! Where the keys of a command are among its arguments.

/// Which arguments are keys.
#[derive(Debug, Clone, Copy)]
pub enum Keys {
    /// The command takes no keys.
    None,
    /// Every `step`th argument from `first` to `last` (negative: from the end). If `last` is 0, the argument
    /// before `first` is the number of keys.
    Range {
        /// Position of the first key; the command's name is 0.
        first: i32,
        /// Position of the last key.
        last: i32,
        /// The distance between consecutive keys.
        step: i32,
    },
    /// A `numkeys` argument at `count`, followed by that many keys; plus the key at `before`, unless that
    /// is 0.
    Counted {
        /// Position of one more key that precedes `numkeys`, or 0 for none.
        before: usize,
        /// Position of the count.
        count: usize,
    },
    /// A `numkeys` argument at `count`, which may be 0, followed by that many keys.
    Stated {
        /// Position of the count.
        count: usize,
    },
    /// The first argument, and the one after the last `STORE`.
    FirstAndStore,
    /// `MIGRATE`: the third argument or, if that is empty, the arguments after `KEYS`.
    Migrated,
    /// The first argument, and those after `STORE` and `STOREDIST`. The field is the position of the first
    /// option.
    FirstAndStores(usize),
    /// The first half of the arguments after `STREAMS`.
    Streams,
}

impl Keys {
    /// One key after the name.
    pub const ONE: Self = Self::Range { first: 1, last: 1, step: 1 };
    /// Two keys after the name.
    pub const TWO: Self = Self::Range { first: 1, last: 2, step: 1 };
    /// All arguments.
    pub const ALL: Self = Self::Range { first: 1, last: -1, step: 1 };

    /// Positions of the keys among `args`; `None` if the arguments are malformed.
    pub fn positions(&self, args: &[&[u8]]) -> Option<Vec<usize>> {
        match *self {
            Self::None => Some(Vec::new()),
            Self::Range { first, last: 0, step } => {
                let first = usize::try_from(first).ok()?;
                let step = step.max(1) as usize;
                let keys: usize = std::str::from_utf8(args.get(first.checked_sub(1)?)?).ok()?.parse().ok()?;
                let end = keys.checked_mul(step)?.checked_add(first)?;
                (keys > 0 && end <= args.len()).then(|| (first..end).step_by(step).collect())
            }
            Self::Range { first, last, step } => {
                let len = i32::try_from(args.len()).ok()?;
                let last = if last < 0 { len + last } else { last };
                (last < len)
                    .then(|| (first..=last).step_by(step.max(1) as usize).map(|i| i as usize).collect())
            }
            Self::Counted { before, count } => {
                let keys: usize = std::str::from_utf8(args.get(count)?).ok()?.parse().ok()?;
                if keys == 0 || keys > args.len().checked_sub(count + 1)? {
                    return None;
                }
                let one = (before != 0).then_some(before);
                Some(one.into_iter().chain(count + 1..count + 1 + keys).collect())
            }
            Self::Migrated => {
                // Find `KEYS` among the options, which start at position 6. Skip the values of `AUTH` and
                // `AUTH2`.
                let mut at = 6;
                while args.get(at).is_some_and(|word| !word.eq_ignore_ascii_case(b"keys")) {
                    at += match args[at].to_ascii_lowercase().as_slice() {
                        b"auth" => 2,
                        b"auth2" => 3,
                        _ => 1,
                    };
                }

                let is_one = !args.get(3)?.is_empty();
                match args.len().checked_sub(at + 1) {
                    None => Some(vec![3]),
                    Some(0) => None,
                    Some(_) => (!is_one).then(|| (at + 1..args.len()).collect()),
                }
            }
            Self::Stated { count } => {
                let keys: usize = std::str::from_utf8(args.get(count)?).ok()?.parse().ok()?;
                (keys < args.len() - count).then(|| (count + 1..count + 1 + keys).collect())
            }
            Self::FirstAndStores(options) => {
                let mut at = options;
                let mut keys = vec![1];
                while let Some(word) = args.get(at) {
                    if at + 1 < args.len()
                        && (word.eq_ignore_ascii_case(b"store") || word.eq_ignore_ascii_case(b"storedist"))
                    {
                        at += 1;
                        keys.push(at);
                    }
                    at += 1;
                }
                Some(keys)
            }
            Self::FirstAndStore => {
                let mut at = 2;
                let mut store = None;
                while let Some(word) = args.get(at) {
                    at += match word.to_ascii_lowercase().as_slice() {
                        b"store" => {
                            store = Some(at + 1).filter(|key| *key < args.len());
                            2
                        }
                        b"limit" => 3,
                        b"by" | b"get" => 2,
                        _ => 1,
                    };
                }
                Some(std::iter::once(1).chain(store).collect())
            }
            Self::Streams => {
                let mut at = 1;
                loop {
                    at += match args.get(at)?.to_ascii_lowercase().as_slice() {
                        b"streams" => break,
                        b"group" => 3,
                        b"block" | b"claim" | b"count" => 2,
                        b"noack" => 1,
                        _ => return None,
                    };
                }

                let rest = args.len() - at - 1;
                (rest > 0 && rest.is_multiple_of(2)).then(|| (at + 1..at + 1 + rest / 2).collect())
            }
        }
    }
}
