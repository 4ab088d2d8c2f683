//! Declares the structs of the statistics together with their [`Figure`]s.

use std::collections::BTreeMap;

use nokv_core::engine::figure::Figure;

/// A type that can be a statistic.
#[doc(hidden)]
pub trait Figures {
    /// The declarations of its fields, or of the fields of each element. A number or a text has none.
    const FIGURES: &'static [Figure] = &[];

    /// The value, if it is a counter's.
    fn count(&self) -> Option<u64> {
        None
    }

    /// The name and value of each field that Redis's `INFO` shows.
    fn info_fields(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

impl Figures for u64 {
    fn count(&self) -> Option<u64> {
        Some(*self)
    }
}

impl Figures for u8 {}
impl Figures for u32 {}
impl Figures for i32 {}
impl Figures for i64 {}
impl Figures for f64 {}
impl Figures for bool {}
impl Figures for String {}
impl Figures for &str {}
impl Figures for (u64, u64) {}
impl<const N: usize> Figures for [u8; N] {}

impl<T: Figures> Figures for Option<T> {
    const FIGURES: &'static [Figure] = T::FIGURES;
}

impl<T: Figures> Figures for Vec<T> {
    const FIGURES: &'static [Figure] = T::FIGURES;
}

impl<K, T: Figures> Figures for BTreeMap<K, T> {
    const FIGURES: &'static [Figure] = T::FIGURES;
}

/// Defines structs with public fields. A field is written as
///
/// ```text
/// /// The help.
/// field as "name in JSON": Type = Unit.gauge("name in Prometheus"),
/// ```
///
/// The name in JSON defaults to that of the field, and the figure to [`Figure::GROUP`]. The figure's parts
/// default to the fields of the type.
macro_rules! figures {
    ($(
        $(#[$attribute:meta])*
        pub struct $name:ident {$(
            $(#[doc = $doc:literal])+
            $(#[serde($($serde:tt)*)])?
            $field:ident $(as $json:literal)?: $ty:ty $(= $figure:expr)?,
        )*}
    )*) => {$(
        $(#[$attribute])*
        pub struct $name {$(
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

            fn info_fields(&self) -> Vec<(&'static str, u64)> {
                let counts = [$($crate::stats::Figures::count(&self.$field)),*];
                Self::FIGURES.iter().zip(counts).filter_map(|(figure, count)| figure.info.zip(count)).collect()
            }
        }
    )*};
}

pub(super) use figures;
