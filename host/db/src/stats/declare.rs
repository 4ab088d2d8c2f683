//! Declares the structs of the statistics together with their [`Statistic`]s.

use std::collections::BTreeMap;
use std::fmt::Display;

use nokv_core::engine::statistic::Statistic;

/// The value of a statistic that has no parts. A flag is 0 or 1.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Scalar<'a> {
    Unsigned(u64),
    Signed(i64),
    Decimal(f64),
    Text(&'a str),
}

/// Takes a statistic, its key if it is in a map, and its value.
#[doc(hidden)]
pub type Visitor<'v> = dyn FnMut(&Statistic, Option<&dyn Display>, Scalar<'_>) + 'v;

/// A type that can be a statistic.
#[doc(hidden)]
pub trait Statistics {
    /// The declarations of its fields, or of the fields of each element. A number or a text has none.
    const STATISTICS: &'static [Statistic] = &[];

    /// Passes each value to `visitor`, in the order of declaration and without allocating. `statistic` declares
    /// `self`. Lists and absent values are left out.
    fn visit(&self, _statistic: &Statistic, _key: Option<&dyn Display>, _visitor: &mut Visitor<'_>) {}
}

macro_rules! scalars {
    ($($ty:ty => |$value:ident| $scalar:expr,)*) => {$(
        impl Statistics for $ty {
            fn visit(&self, statistic: &Statistic, key: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
                let $value = self;
                visitor(statistic, key, $scalar);
            }
        }
    )*};
}

scalars! {
    bool => |flag| Scalar::Unsigned(u64::from(*flag)),
    u16 => |number| Scalar::Unsigned(u64::from(*number)),
    u32 => |number| Scalar::Unsigned(u64::from(*number)),
    u64 => |number| Scalar::Unsigned(*number),
    usize => |number| Scalar::Unsigned(*number as u64),
    i32 => |number| Scalar::Signed(i64::from(*number)),
    i64 => |number| Scalar::Signed(*number),
    f64 => |number| Scalar::Decimal(*number),
    String => |text| Scalar::Text(text),
    &str => |text| Scalar::Text(text),
}

impl Statistics for u8 {}
impl Statistics for (u64, u64) {}
impl<const N: usize> Statistics for [u8; N] {}

impl<T: Statistics> Statistics for Vec<T> {
    const STATISTICS: &'static [Statistic] = T::STATISTICS;
}

impl<T: Statistics> Statistics for Option<T> {
    const STATISTICS: &'static [Statistic] = T::STATISTICS;

    fn visit(&self, statistic: &Statistic, key: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
        if let Some(value) = self {
            value.visit(statistic, key, visitor);
        }
    }
}

impl<K: Display, T: Statistics> Statistics for BTreeMap<K, T> {
    const STATISTICS: &'static [Statistic] = T::STATISTICS;

    fn visit(&self, statistic: &Statistic, _: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
        for (key, value) in self {
            value.visit(statistic, Some(key), visitor);
        }
    }
}

/// Defines structs with public fields. A field is written as
///
/// ```text
/// /// The help.
/// field as "name in JSON": Type = Unit.gauge("name in Prometheus").info("name in INFO"),
/// ```
///
/// The name in JSON defaults to that of the field, and the statistic to [`Statistic::GROUP`]. The statistic's parts
/// default to the fields of the type.
#[doc(hidden)]
#[macro_export]
macro_rules! statistics {
    ($(
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[doc = $doc:literal])+
            $(#[serde($($serde:tt)*)])?
            $field:ident $(as $json:literal)?: $ty:ty $(= $statistic:expr)?,
        )*}
    )*) => {$(
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[doc = $doc])+
            $(#[doc = concat!("\n Declared as `", stringify!($statistic), "`.")])?
            $(#[cfg_attr(feature = "serde", serde($($serde)*))])?
            $(#[cfg_attr(feature = "serde", serde(rename = $json))])?
            pub $field: $ty,
        )*}

        impl $crate::stats::Statistics for $name {
            const STATISTICS: &'static [Statistic] = &[$({
                let name = [$($json,)? stringify!($field)][0];
                // The array has the declared statistic first, if there is one, and otherwise only the default.
                let statistic = [$($statistic,)? Statistic::GROUP][0].named(name, concat!($($doc, "\n"),+));
                if statistic.parts.is_empty() { statistic.of(<$ty as $crate::stats::Statistics>::STATISTICS) } else { statistic }
            }),*];

            #[inline]
            fn visit(&self, _: &Statistic, key: Option<&dyn std::fmt::Display>, visitor: &mut $crate::stats::Visitor<'_>) {
                let mut statistics = Self::STATISTICS.iter();
                $(if let Some(statistic) = statistics.next() {
                    $crate::stats::Statistics::visit(&self.$field, statistic, key, visitor);
                })*
            }
        }
    )*};
}

pub(super) use statistics;
