//! Implements clap's traits for the released argument types. The program's type declares the flags; the
//! released type reads those for which it has a field, by the field's name.

use std::ffi::OsString;

use clap::error::{ErrorKind, Result};
use clap::{ArgMatches, Error, FromArgMatches, ValueEnum};

use super::args::{InputFormat, OutputFormat};

/// Defines structs: `Released = Current { field: Type = reader, }`. A reader is a function of this module.
macro_rules! arguments {
    (@update flatten, $place:expr, $matches:ident, $field:ident) => {
        clap::FromArgMatches::update_from_arg_matches(&mut $place, $matches)?
    };
    (@update $read:ident, $place:expr, $matches:ident, $field:ident) => {
        if $matches.contains_id(stringify!($field)) {
            $place = $crate::compat::adapter::$read($matches, stringify!($field))?;
        }
    };
    ($(
        $(#[$meta:meta])*
        $name:ident = $current:ty { $($(#[$cfg:meta])? $field:ident: $type:ty = $read:ident,)* }
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug)]
        pub struct $name {$(
            $(#[$cfg])?
            /// See the command's `--help`.
            pub $field: $type,
        )*}

        impl clap::Args for $name {
            fn group_id() -> Option<clap::Id> {
                <$current as clap::Args>::group_id()
            }

            fn augment_args(command: clap::Command) -> clap::Command {
                <$current as clap::Args>::augment_args(command)
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                <$current as clap::Args>::augment_args_for_update(command)
            }
        }

        impl clap::FromArgMatches for $name {
            fn from_arg_matches(matches: &clap::ArgMatches) -> clap::error::Result<Self> {
                Ok(Self { $($(#[$cfg])? $field: $crate::compat::adapter::$read(matches, stringify!($field))?,)* })
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> clap::error::Result<()> {
                $($(#[$cfg])? arguments!(@update $read, self.$field, matches, $field);)*
                Ok(())
            }
        }
    )*};
}

/// Defines an enum: `Released = Current { "name" => Variant(Arguments), }`. A newer subcommand is a usage
/// error.
macro_rules! subcommands {
    (
        $(#[$meta:meta])*
        $name:ident = $current:ty { $($(#[$cfg:meta])? $word:literal => $variant:ident $(($args:ty))?,)* }
    ) => {
        $(#[$meta])*
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant, reason = "the variants are released")]
        pub enum $name {$(
            $(#[$cfg])?
            #[doc = concat!("`", $word, "`.")]
            $variant $(($args))?,
        )*}

        impl clap::Subcommand for $name {
            fn augment_subcommands(command: clap::Command) -> clap::Command {
                <$current as clap::Subcommand>::augment_subcommands(command)
            }

            fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
                <$current as clap::Subcommand>::augment_subcommands_for_update(command)
            }

            fn has_subcommand(name: &str) -> bool {
                [$($(#[$cfg])? $word,)*].contains(&name)
            }
        }

        impl clap::FromArgMatches for $name {
            fn from_arg_matches(matches: &clap::ArgMatches) -> clap::error::Result<Self> {
                use clap::error::ErrorKind::{InvalidSubcommand, MissingSubcommand};
                let (name, own) = matches.subcommand().ok_or_else(|| clap::Error::new(MissingSubcommand))?;
                match name {
                    $($(#[$cfg])? $word => Ok(Self::$variant $((<$args>::from_arg_matches(own)?))?),)*
                    _ => Err(clap::Error::new(InvalidSubcommand)),
                }
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> clap::error::Result<()> {
                let Some((name, own)) = matches.subcommand() else { return Ok(()) };
                $($(#[$cfg])? if name == $word {
                    $(if let Self::$variant(args) = self {
                        return <$args>::update_from_arg_matches(args, own);
                    })?
                })*
                *self = Self::from_arg_matches(matches)?;
                Ok(())
            }
        }
    };
}

pub(super) use {arguments, subcommands};

/// Converts between a released and a current enum of flag values.
pub(super) fn same_name<T: ValueEnum>(value: impl ValueEnum) -> Option<T> {
    T::from_str(value.to_possible_value()?.get_name(), false).ok()
}

pub(super) fn optional<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    id: &str,
) -> Result<Option<T>> {
    Ok(matches.get_one(id).cloned())
}

pub(super) fn required<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Result<T> {
    optional(matches, id)?
        .ok_or_else(|| Error::raw(ErrorKind::MissingRequiredArgument, format!("{id} is required")))
}

pub(super) fn many<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Result<Vec<T>> {
    Ok(matches.get_many(id).into_iter().flatten().cloned().collect())
}

pub(super) fn flatten<T: FromArgMatches>(matches: &ArgMatches, _: &str) -> Result<T> {
    T::from_arg_matches(matches)
}

/// Reads a positional argument that has become optional.
pub(super) fn or_empty(matches: &ArgMatches, id: &str) -> Result<OsString> {
    optional(matches, id).map(Option::unwrap_or_default)
}

pub(super) fn input_format(matches: &ArgMatches, id: &str) -> Result<Option<InputFormat>> {
    Ok(optional::<crate::commands::data::args::InputFormat>(matches, id)?.and_then(same_name))
}

/// A format without a released variant reads as TSV.
pub(super) fn output_format(matches: &ArgMatches, id: &str) -> Result<OutputFormat> {
    Ok(same_name(required::<crate::commands::data::args::OutputFormat>(matches, id)?)
        .unwrap_or(OutputFormat::Tsv))
}
