//! Declares the structs of the statistics together with their [`Figure`]s.

use std::collections::BTreeMap;
use std::fmt::Display;

use nokv_core::engine::figure::Figure;

/// The value of a figure that has no parts. A flag is 0 or 1.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Scalar<'a> {
    Unsigned(u64),
    Signed(i64),
    Decimal(f64),
    Text(&'a str),
}

/// Takes a figure, its key if it is in a map, and its value.
#[doc(hidden)]
pub type Visitor<'v> = dyn FnMut(&Figure, Option<&dyn Display>, Scalar<'_>) + 'v;

/// A type that can be a statistic.
#[doc(hidden)]
pub trait Figures {
    /// The declarations of its fields, or of the fields of each element. A number or a text has none.
    const FIGURES: &'static [Figure] = &[];

    /// Passes each value to `visitor`, in the order of declaration and without allocating. `figure` declares
    /// `self`. Lists and absent values are left out.
    fn visit(&self, _figure: &Figure, _key: Option<&dyn Display>, _visitor: &mut Visitor<'_>) {}
}

macro_rules! scalars {
    ($($ty:ty => |$value:ident| $scalar:expr,)*) => {$(
        impl Figures for $ty {
            fn visit(&self, figure: &Figure, key: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
                let $value = self;
                visitor(figure, key, $scalar);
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

impl Figures for u8 {}
impl Figures for (u64, u64) {}
impl<const N: usize> Figures for [u8; N] {}

impl<T: Figures> Figures for Vec<T> {
    const FIGURES: &'static [Figure] = T::FIGURES;
}

impl<T: Figures> Figures for Option<T> {
    const FIGURES: &'static [Figure] = T::FIGURES;

    fn visit(&self, figure: &Figure, key: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
        if let Some(value) = self {
            value.visit(figure, key, visitor);
        }
    }
}

impl<K: Display, T: Figures> Figures for BTreeMap<K, T> {
    const FIGURES: &'static [Figure] = T::FIGURES;

    fn visit(&self, figure: &Figure, _: Option<&dyn Display>, visitor: &mut Visitor<'_>) {
        for (key, value) in self {
            value.visit(figure, Some(key), visitor);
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
/// The name in JSON defaults to that of the field, and the figure to [`Figure::GROUP`]. The figure's parts
/// default to the fields of the type.
#[doc(hidden)]
#[macro_export]
macro_rules! figures {
    ($(
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[doc = $doc:literal])+
            $(#[serde($($serde:tt)*)])?
            $field:ident $(as $json:literal)?: $ty:ty $(= $figure:expr)?,
        )*}
    )*) => {$(
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[doc = $doc])+
            $(#[doc = concat!("\n Declared as `", stringify!($figure), "`.")])?
            $(#[cfg_attr(feature = "serde", serde($($serde)*))])?
            $(#[cfg_attr(feature = "serde", serde(rename = $json))])?
            pub $field: $ty,
        )*}

        impl $crate::stats::Figures for $name {
            const FIGURES: &'static [Figure] = &[$({
                let name = [$($json,)? stringify!($field)][0];
                let figure = [$($figure,)? Figure::GROUP][0].named(name, concat!($($doc, "\n"),+));
                if figure.parts.is_empty() { figure.of(<$ty as $crate::stats::Figures>::FIGURES) } else { figure }
            }),*];

            #[inline]
            fn visit(&self, _: &Figure, key: Option<&dyn std::fmt::Display>, visitor: &mut $crate::stats::Visitor<'_>) {
                let mut figures = Self::FIGURES.iter();
                $(if let Some(figure) = figures.next() {
                    $crate::stats::Figures::visit(&self.$field, figure, key, visitor);
                })*
            }
        }
    )*};
}

pub(super) use figures;
