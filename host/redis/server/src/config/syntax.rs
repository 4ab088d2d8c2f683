//! The syntaxes that only one field of [`Config`](super::Config) has. Error messages follow Redis.

use std::path::{Path, PathBuf};

use super::LogLevel;
use crate::notify;
use crate::settings::syntax::{Form, LONG, OneOf, Syntax, number, only};
use crate::store::effects::Class;

/// One or more addresses.
pub(super) struct Addresses;

impl Syntax<Vec<String>> for Addresses {
    fn parse(&self, text: &str) -> Result<Vec<String>, String> {
        let addresses: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        if addresses.is_empty() { Err("no address is named".to_owned()) } else { Ok(addresses) }
    }

    fn show(&self, addresses: &Vec<String>) -> String {
        addresses.join(" ")
    }

    fn form(&self) -> Form {
        Form::List
    }
}

/// The permissions of a file, in octal.
pub(super) struct Permissions;

impl Syntax<u32> for Permissions {
    fn parse(&self, text: &str) -> Result<u32, String> {
        let mode = u32::from_str_radix(text, 8).map_err(|_| "argument couldn't be parsed into an integer")?;
        if mode > 0o777 { Err("argument must be between 0 and 777 inclusive".to_owned()) } else { Ok(mode) }
    }

    fn show(&self, mode: &u32) -> String {
        format!("{mode:o}")
    }
}

/// The path of a directory.
pub(super) struct Directory;

impl Syntax<PathBuf> for Directory {
    fn parse(&self, text: &str) -> Result<PathBuf, String> {
        if text.is_empty() { Err("no file is named".to_owned()) } else { Ok(PathBuf::from(text)) }
    }

    fn show(&self, dir: &PathBuf) -> String {
        dir.display().to_string()
    }

    fn form(&self) -> Form {
        Form::Path
    }
}

/// The name of a file, without a directory.
pub(super) struct FileName;

impl Syntax<String> for FileName {
    fn parse(&self, text: &str) -> Result<String, String> {
        // On Windows, a colon would name a stream of another file.
        let is_stream = cfg!(windows) && text.contains(':');
        if text.is_empty() || is_stream || Path::new(text).file_name() != Some(text.as_ref()) {
            return Err("dbfilename can't be a path, just a filename".to_owned());
        }
        Ok(text.to_owned())
    }

    fn show(&self, name: &String) -> String {
        name.clone()
    }
}

/// One word of printable ASCII.
pub(super) struct Name;

impl Syntax<String> for Name {
    fn parse(&self, text: &str) -> Result<String, String> {
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the name must be one word".to_owned());
        }
        Ok(text.to_owned())
    }

    fn show(&self, name: &String) -> String {
        name.clone()
    }
}

/// The name of a [`LogLevel`]. `None` is shown as the default level.
pub(super) struct Level;

impl Syntax<Option<LogLevel>> for Level {
    fn parse(&self, text: &str) -> Result<Option<LogLevel>, String> {
        OneOf(&LogLevel::NAMES).parse(text).map(Some)
    }

    fn show(&self, level: &Option<LogLevel>) -> String {
        OneOf(&LogLevel::NAMES).show(&level.unwrap_or_default())
    }
}

/// Pairs of seconds and changes.
pub(super) struct SavePoints;

impl Syntax<Vec<(i64, i64)>> for SavePoints {
    fn parse(&self, text: &str) -> Result<Vec<(i64, i64)>, String> {
        const INVALID: &str = "Invalid save parameters";
        let numbers: Vec<&str> = text.split_whitespace().filter(|word| *word != "\"\"").collect();
        let (pairs, []) = numbers.as_chunks::<2>() else { return Err(INVALID.to_owned()) };
        let point = |[after, changes]: &[&str; 2]| Ok((number(after, 1, LONG)?, number(changes, 0, LONG)?));
        pairs.iter().map(point).collect::<Result<_, String>>().map_err(|_| INVALID.to_owned())
    }

    fn show(&self, points: &Vec<(i64, i64)>) -> String {
        points.iter().map(|(after, changes)| format!("{after} {changes}")).collect::<Vec<_>>().join(" ")
    }

    fn form(&self) -> Form {
        Form::List
    }
}

/// Numbers from 0 to 100.
pub(super) struct Percentiles;

impl Syntax<Vec<f64>> for Percentiles {
    fn parse(&self, text: &str) -> Result<Vec<f64>, String> {
        let all: Result<Vec<f64>, _> = text.split_whitespace().map(str::parse).collect();
        let all = all.map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
        if !all.iter().all(|percent| (0.0..=100.0).contains(percent)) {
            return Err(
                "latency-tracking-info-percentiles should contain only numbers between 0.0 and 100.0".into(),
            );
        }
        Ok(all)
    }

    fn show(&self, all: &Vec<f64>) -> String {
        all.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }

    fn form(&self) -> Form {
        Form::List
    }
}

/// Letters of `KEg$lshzxetmdnA`.
pub(super) struct Events;

impl Syntax<Class> for Events {
    fn parse(&self, text: &str) -> Result<Class, String> {
        notify::parse(text).ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())
    }

    fn show(&self, classes: &Class) -> String {
        notify::print(*classes)
    }
}

/// Only `no`. The field says whether the setting was given.
pub(super) struct OnlyNo;

impl Syntax<bool> for OnlyNo {
    fn parse(&self, text: &str) -> Result<bool, String> {
        only(text, "no").map(|()| true)
    }

    fn show(&self, _: &bool) -> String {
        "no".to_owned()
    }
}
