//! Order-preserving key encodings. They are a stored format: see [`Key`].

/// A type that can be the key of a [`Table`](super::Table).
///
/// | Type | Name | Bytes |
/// |---|---|---|
/// | `u8` to `u128` | as in Rust | big-endian |
/// | `i8` to `i128` | as in Rust | big-endian, with the sign bit inverted |
/// | `usize`, `isize` | `u64`, `i64` | as `u64` and `i64`, on every platform |
/// | `bool` | `bool` | `00` or `01` |
/// | `String`, `Vec<u8>` | `string`, `bytes` | the bytes, with each `00` written as `00 ff`, then `00 00` |
/// | `[u8; N]` | `[u8;N]` | the bytes |
/// | tuples of 1 to 8 keys | `(A,B)` | the elements, concatenated |
///
/// To implement the trait, encode the fields in the order in which they are compared:
///
/// ```
/// # use nokv_db as nokv;
/// use nokv::typed::Key;
///
/// struct Date { year: i16, day: u16 }
///
/// impl Key for Date {
///     fn type_name() -> String {
///         "Date".to_owned()
///     }
///     fn encode(&self, out: &mut Vec<u8>) {
///         (self.year, self.day).encode(out);
///     }
///     fn decode(input: &mut &[u8]) -> Option<Self> {
///         Key::decode(input).map(|(year, day)| Self { year, day })
///     }
/// }
/// ```
pub trait Key: Sized {
    /// Names the encoding. A table stores the name, and cannot be opened with a key type of another name.
    /// Change the name if and only if the encoding changes.
    fn type_name() -> String;

    /// Appends the key to `out`. Encodings must compare bytewise as the keys do, and none may be a prefix of
    /// another.
    fn encode(&self, out: &mut Vec<u8>);

    /// Removes one key from the front of `input`. Returns `None` if `input` does not start with one.
    fn decode(input: &mut &[u8]) -> Option<Self>;
}

/// An argument that stands for a key of type `K`.
///
/// Every key can be passed by reference, and the built-in ones also by value. `&str` stands for `String`,
/// `&[u8]` and `b"..."` for `Vec<u8>`, and a tuple of such arguments for a tuple.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as a key of type `{K}`",
    note = "pass keys of your own types by reference, and tuples of borrowed parts by value"
)]
pub trait AsKey<K> {
    /// Appends what [`Key::encode`] appends for the key.
    fn encode_key(&self, out: &mut Vec<u8>);
}

impl<K: Key> AsKey<K> for &K {
    fn encode_key(&self, out: &mut Vec<u8>) {
        K::encode(self, out);
    }
}

macro_rules! by_value {
    ($($key:ty),*) => {$(
        impl AsKey<$key> for $key {
            fn encode_key(&self, out: &mut Vec<u8>) {
                self.encode(out);
            }
        }
    )*};
}

by_value!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, bool, String, Vec<u8>);

impl<const N: usize> Key for [u8; N] {
    fn type_name() -> String {
        format!("[u8;{N}]")
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let (bytes, rest) = input.split_first_chunk()?;
        *input = rest;
        Some(*bytes)
    }
}

impl<const N: usize> AsKey<Self> for [u8; N] {
    fn encode_key(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }
}

// `MIN` is the sign bit of a signed type, and zero for an unsigned one.
macro_rules! integers {
    ($($int:ident),*) => {$(
        impl Key for $int {
            fn type_name() -> String {
                stringify!($int).to_owned()
            }

            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                (self ^ Self::MIN).to_be_bytes().encode(out);
            }

            #[inline]
            fn decode(input: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(Key::decode(input)?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

macro_rules! pointer_sized {
    ($($int:ident as $stored:ident),*) => {$(
        impl Key for $int {
            fn type_name() -> String {
                $stored::type_name()
            }

            fn encode(&self, out: &mut Vec<u8>) {
                (*self as $stored).encode(out);
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                $stored::decode(input)?.try_into().ok()
            }
        }
    )*};
}

pointer_sized!(usize as u64, isize as i64);

impl Key for bool {
    fn type_name() -> String {
        "bool".to_owned()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        u8::decode(input).filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }
}

const ESCAPED_ZERO: [u8; 2] = [0, 0xff];
/// Ends an encoded string. It sorts before every escaped byte, so a string sorts before its extensions,
/// whatever follows it in a tuple.
const TERMINATOR: [u8; 2] = [0, 0];

/// Appends the encoding of `bytes` without its terminator: the common prefix of all strings that start with
/// `bytes`.
pub(super) fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + TERMINATOR.len());
    for (index, run) in bytes.split(|byte| *byte == 0).enumerate() {
        if index > 0 {
            out.extend_from_slice(&ESCAPED_ZERO);
        }
        out.extend_from_slice(run);
    }
}

fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    escape(bytes, out);
    out.extend_from_slice(&TERMINATOR);
}

impl Key for Vec<u8> {
    fn type_name() -> String {
        "bytes".to_owned()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self, out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut bytes = Self::new();
        loop {
            let zero = input.iter().position(|byte| *byte == 0)?;
            bytes.extend_from_slice(input.split_off(..zero)?);
            match <[u8; 2]>::decode(input)? {
                TERMINATOR => return Some(bytes),
                ESCAPED_ZERO => bytes.push(0),
                _ => return None,
            }
        }
    }
}

impl AsKey<Vec<u8>> for &[u8] {
    fn encode_key(&self, out: &mut Vec<u8>) {
        encode_bytes(self, out);
    }
}

impl<const N: usize> AsKey<Vec<u8>> for &[u8; N] {
    fn encode_key(&self, out: &mut Vec<u8>) {
        encode_bytes(*self, out);
    }
}

impl Key for String {
    fn type_name() -> String {
        "string".to_owned()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Key::decode(input)?).ok()
    }
}

impl AsKey<String> for &str {
    fn encode_key(&self, out: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), out);
    }
}

macro_rules! tuple {
    ($($index:tt $key:ident $arg:ident),+) => {
        impl<$($key: Key),+> Key for ($($key,)+) {
            fn type_name() -> String {
                format!("({})", [$($key::type_name()),+].join(","))
            }

            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$index.encode(out);)+
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                Some(($($key::decode(input)?,)+))
            }
        }

        impl<$($key, $arg: AsKey<$key>),+> AsKey<($($key,)+)> for ($($arg,)+) {
            fn encode_key(&self, out: &mut Vec<u8>) {
                $(self.$index.encode_key(out);)+
            }
        }
    };
}

tuple!(0 K0 A0);
tuple!(0 K0 A0, 1 K1 A1);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2, 3 K3 A3);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2, 3 K3 A3, 4 K4 A4);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2, 3 K3 A3, 4 K4 A4, 5 K5 A5);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2, 3 K3 A3, 4 K4 A4, 5 K5 A5, 6 K6 A6);
tuple!(0 K0 A0, 1 K1 A1, 2 K2 A2, 3 K3 A3, 4 K4 A4, 5 K5 A5, 6 K6 A6, 7 K7 A7);
