//! What the checker reports, and what a repair does about it.

use std::fmt;

use nokv_core::formats::redis::value::OwnedRows;

use crate::store::backend::Table;

/// The prefix of the location text of a finding in one database.
const DATABASE: &str = "Redis database";
/// The location text of any other finding.
const ALL_DATA: &str = "Redis data";

/// Whether `place` comes from [`Finding::place`], and is not a file name.
pub fn is_redis_place(place: &str) -> bool {
    place.starts_with(DATABASE) || place.starts_with(ALL_DATA)
}

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The data breaks a rule.
    Fault,
    /// The data is consistent, but a repair has lost entries there.
    Suspect,
    /// Rows that no client can see, and that normal operation leaves behind.
    Garbage,
}

/// One result of a check.
#[derive(Debug, Clone)]
pub struct Finding {
    /// How serious it is.
    pub severity: Severity,
    /// The database, if it concerns one.
    pub db: Option<u8>,
    /// The key, if it concerns one.
    pub key: Option<Vec<u8>>,
    /// What is wrong.
    pub what: String,
    pub(in crate::store) remedy: Remedy,
}

/// The write that resolves a finding in an embedded database.
#[derive(Debug, Clone)]
pub(in crate::store) enum Remedy {
    /// No write is needed, or the remedy of another finding resolves this one.
    Nothing,
    /// Delete the finding's key and its rows.
    DeleteKey {
        space: u8,
        rows: Option<OwnedRows>,
    },
    /// Delete the rows of a collection that has no key.
    DeleteRows {
        space: u8,
        rows: OwnedRows,
    },
    DeleteRow(Table, Vec<u8>),
    PutRow(Table, Vec<u8>, Vec<u8>),
    CreateFamily,
    /// Make the next server count the keys.
    Recount,
}

impl Finding {
    pub(in crate::store) fn missing_family(what: &str) -> Self {
        Self {
            severity: Severity::Fault,
            db: None,
            key: None,
            what: what.to_owned(),
            remedy: Remedy::CreateFamily,
        }
    }

    /// Returns whether it is about rows that belong to no key, and that only a flush or a repair deletes.
    pub const fn is_leak(&self) -> bool {
        matches!(self.remedy, Remedy::DeleteRows { .. })
    }

    /// Where it is, such as `Redis database 1, key "cart"`.
    pub fn place(&self) -> String {
        match (self.db, &self.key) {
            (Some(db), Some(key)) => format!("{DATABASE} {db}, key \"{}\"", key.escape_ascii()),
            (Some(db), None) => format!("{DATABASE} {db}"),
            (None, _) => ALL_DATA.to_owned(),
        }
    }

    /// What a repair does about it, and what is lost. Either may be empty.
    pub const fn repair(&self) -> (&'static str, &'static str) {
        match self.remedy {
            Remedy::Nothing if matches!(self.severity, Severity::Suspect) => ("", "those writes, if any"),
            Remedy::Nothing => ("", ""),
            Remedy::DeleteKey { .. } => ("delete it", "the key"),
            Remedy::DeleteRows { .. } => {
                ("delete the rows", "the key that they belonged to, unless it was overwritten")
            }
            Remedy::DeleteRow(..) => ("delete the row", ""),
            Remedy::PutRow(..) => ("write the row", ""),
            Remedy::CreateFamily => {
                ("create the family", "functions, and the order of the databases after SWAPDB")
            }
            Remedy::Recount => ("count the keys at the next start", ""),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place(), self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_distinguished_from_file_names() {
        let mut finding = Finding::missing_family("no family");
        assert!(is_redis_place(&finding.place()));
        finding.db = Some(1);
        assert!(is_redis_place(&finding.place()));
        assert!(!is_redis_place("db/tables/1.sst"));
    }
}
