//! Declares a setting once: its field, default, name and syntax.
//!
//! ```text
//! /// Maximum number of connections.
//! pub clients_max: usize = 10_000 => live("maxclients", Integer(1, UINT));
//! ```
//!
//! With that line, `redis.conf`, the table `[redis]` of a node's file, `--NAME VALUE` and `CONFIG` know the
//! setting. `live` is one of `at_start`, `live` and `shared`, and may be followed by the methods of
//! [`Setting`](super::Setting), such as `.alias("name")`. A field without `=>` is no setting.

use std::path::Path;

use super::syntax::{Form, Syntax};
use crate::config::Config;

/// Reads and writes the value of one setting in a [`Config`].
pub(crate) trait Access: Sync {
    /// The value, as `CONFIG GET` shows it.
    fn get(&self, config: &Config) -> String;

    /// Parses and stores a value. An invalid one changes nothing.
    fn set(&self, config: &mut Config, text: &str) -> Result<(), String>;

    fn form(&self) -> Form {
        Form::Word
    }

    /// Makes a relative file name start in `dir`.
    fn resolve_path(&self, _config: &mut Config, _dir: &Path) {}
}

/// A setting that is one field.
pub(crate) struct Field<T, S> {
    pub get: fn(&Config) -> &T,
    pub get_mut: fn(&mut Config) -> &mut T,
    pub syntax: S,
}

impl<T, S: Syntax<T> + Sync> Access for Field<T, S> {
    fn get(&self, config: &Config) -> String {
        self.syntax.show((self.get)(config))
    }

    fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        *(self.get_mut)(config) = self.syntax.parse(text)?;
        Ok(())
    }

    fn form(&self) -> Form {
        self.syntax.form()
    }

    fn resolve_path(&self, config: &mut Config, dir: &Path) {
        self.syntax.resolve_path((self.get_mut)(config), dir);
    }
}

/// The [`Field`] at a path in [`Config`], such as `[eviction] samples`.
macro_rules! field {
    ([$($parent:ident).*] $field:ident, $syntax:expr) => {
        &$crate::settings::declare::Field {
            get: |config| &config$(.$parent)*.$field,
            get_mut: |config| &mut config$(.$parent)*.$field,
            syntax: $syntax,
        }
    };
}

/// Declares a struct, its `Default`, and its table `SETTINGS`. `at [..]` is the struct's path in [`Config`].
macro_rules! declare_settings {
    (
        $(#[$attribute:meta])*
        pub struct $part:ident at $path:tt {$(
            $(#[$field_attribute:meta])*
            pub $field:ident: $type:ty = $default:expr
            $(=> $kind:ident($name:literal, $syntax:expr) $(.$method:ident($($argument:expr)?))*)?;
        )+}
    ) => {
        $(#[$attribute])*
        pub struct $part {$(
            $(#[$field_attribute])*
            $(#[doc = concat!("\n The setting `", $name, "`.")])?
            pub $field: $type,
        )+}

        impl Default for $part {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl $part {
            pub(crate) const SETTINGS: &[$crate::settings::Setting] = &[$($(
                $crate::settings::$kind($name, $crate::settings::declare::field!($path $field, $syntax))
                    $(.$method($($argument)?))*,
            )?)+];
        }
    };
}

pub(crate) use {declare_settings, field};
