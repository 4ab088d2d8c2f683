//! A hash of a value as serde sees it, to tell whether it survived encoding. Value types need not implement
//! `PartialEq`.
//!
//! The order of elements does not count, because it differs between equal hash maps and sets, and no encoding
//! changes it. Types are asked for their human-readable form, in which an IP address differs from four
//! numbers.

use std::hash::{DefaultHasher, Hash, Hasher};

use nokv_core::splitmix;
use serde::de::value::Error;
use serde::ser::{self, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Digest {
    hash: u64,
    /// The value is encoded as null.
    is_null: bool,
    /// The number of parts that decoding can lose without an error: a `Some` of null, a 128-bit integer, or a
    /// float that is not finite.
    pub(super) fragile: u64,
}

type Result<T = Digest> = std::result::Result<T, Error>;

pub(super) fn digest<T: Serialize + ?Sized>(value: &T) -> Result {
    value.serialize(Digester)
}

const NONE: u64 = 1 << 63;
const SOME: u64 = NONE + 1;
const UNIT: u64 = NONE + 2;

#[inline]
fn number(mut bits: u64) -> Digest {
    Digest { hash: splitmix::next(&mut bits), ..Digest::default() }
}

fn hashed(value: impl Hash) -> Digest {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    number(hasher.finish())
}

fn float(value: f64) -> Digest {
    let bits = if value.is_nan() { f64::NAN } else { value }.to_bits();
    Digest { fragile: (!value.is_finite()).into(), ..number(bits) }
}

impl Digest {
    #[inline]
    fn add(&mut self, part: Self) {
        self.hash = self.hash.wrapping_add(part.hash);
        self.fragile += part.fragile;
    }

    /// Ends a sum of parts, so that it differs from the same parts in another nesting.
    #[inline]
    fn close(self) -> Self {
        Self { fragile: self.fragile, ..number(self.hash) }
    }

    fn around(mut self, part: Self) -> Self {
        self.add(part);
        self.close()
    }
}

struct Digester;

macro_rules! methods {
    ($($name:ident($($arg:tt: $type:ty),*) => $digest:expr;)*) => {
        $(#[inline]
        fn $name(self, $($arg: $type),*) -> Result {
            Ok($digest)
        })*
    };
}

impl ser::Serializer for Digester {
    type Ok = Digest;
    type Error = Error;
    type SerializeSeq = Digest;
    type SerializeTuple = Digest;
    type SerializeTupleStruct = Digest;
    type SerializeTupleVariant = Digest;
    type SerializeMap = Digest;
    type SerializeStruct = Digest;
    type SerializeStructVariant = Digest;

    methods! {
        serialize_bool(value: bool) => number(value.into());
        serialize_i8(value: i8) => number(value as u64);
        serialize_i16(value: i16) => number(value as u64);
        serialize_i32(value: i32) => number(value as u64);
        serialize_i64(value: i64) => number(value as u64);
        serialize_i128(value: i128) => Digest { fragile: 1, ..hashed(value) };
        serialize_u8(value: u8) => number(value.into());
        serialize_u16(value: u16) => number(value.into());
        serialize_u32(value: u32) => number(value.into());
        serialize_u64(value: u64) => number(value);
        serialize_u128(value: u128) => Digest { fragile: 1, ..hashed(value) };
        serialize_f32(value: f32) => float(value.into());
        serialize_f64(value: f64) => float(value);
        serialize_char(value: char) => hashed(value);
        serialize_str(value: &str) => hashed(value);
        serialize_bytes(value: &[u8]) => hashed(value);
        serialize_none() => Digest { is_null: true, ..number(NONE) };
        serialize_unit() => Digest { is_null: true, ..number(UNIT) };
        serialize_unit_struct(_: &str) => Digest { is_null: true, ..number(UNIT) };
        serialize_unit_variant(_: &str, _: u32, variant: &str) => hashed(variant);
        serialize_seq(_: Option<usize>) => Digest::default();
        serialize_tuple(_: usize) => Digest::default();
        serialize_tuple_struct(_: &str, _: usize) => Digest::default();
        serialize_tuple_variant(_: &str, _: u32, variant: &str, _: usize) => hashed(variant);
        serialize_map(_: Option<usize>) => Digest::default();
        serialize_struct(_: &str, _: usize) => Digest::default();
        serialize_struct_variant(_: &str, _: u32, variant: &str, _: usize) => hashed(variant);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        let inner = digest(value)?;
        Ok(Digest { fragile: inner.is_null.into(), ..number(SOME) }.around(inner))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        digest(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result {
        Ok(hashed(variant).around(digest(value)?))
    }
}

macro_rules! compound {
    ($($trait:ident: $($method:ident($($name:ty)?)),*;)*) => {
        $(impl ser::$trait for Digest {
            type Ok = Self;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<()> {
                digest(value).map(|part| self.add(part))
            })*

            fn end(self) -> Result {
                Ok(self.close())
            }
        })*
    };
}

compound! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&str);
    SerializeStructVariant: serialize_field(&str);
}
