//! The columns of a table: their names from the first header, and their positions from the latest one.

use std::collections::{BTreeMap, HashMap};

use csv::ByteRecord;

use super::CONVERT;
use crate::records::ReadError;

/// Maximum total size of the column names, which every record repeats.
const NAMES_BYTES_MAX: usize = 1 << 20;

/// A column that has a name.
pub(super) struct Field {
    /// The name as a JSON prefix, such as `"name":`.
    pub(super) prefix: String,
    /// The index of its cell in a row.
    pub(super) at: usize,
}

pub(super) struct Columns {
    /// In the order of the first header.
    pub(super) fields: Vec<Field>,
    /// The cell indexes of `fields`, sorted.
    pub(super) named: Vec<usize>,
    /// The number of cells in the header, including empty ones.
    pub(super) width: usize,
    /// The index in `fields` of each name, both as written and folded.
    by_name: HashMap<Vec<u8>, usize>,
    folded_key_name: Vec<u8>,
    /// Indexes in `fields`. There is a value column only without `--key`.
    key: usize,
    value: Option<usize>,
}

/// Returns a name without what varies between spellings: letter case, word separators and a comment sign.
pub(in crate::records) fn fold(name: &[u8]) -> impl Iterator<Item = u8> {
    name.trim_ascii().iter().filter(|byte| !b" _-#".contains(byte)).map(u8::to_ascii_lowercase)
}

impl Columns {
    /// Parses the first header. `key` and `value` are cell indexes.
    pub(super) fn new(
        header: &ByteRecord,
        key: usize,
        value: Option<usize>,
        line: u64,
    ) -> Result<Self, ReadError> {
        if header.iter().map(|cell| cell.trim_ascii().len()).sum::<usize>() > NAMES_BYTES_MAX {
            let what = format!("the column names are longer than {} MiB", NAMES_BYTES_MAX >> 20);
            return Err(ReadError::new(line, what, "shorten them, or check --format"));
        }

        let mut fields = Vec::new();
        let mut by_name = HashMap::new();
        for (at, cell) in header.iter().map(<[u8]>::trim_ascii).enumerate() {
            let Ok(name) = std::str::from_utf8(cell) else {
                return Err(ReadError::new(line, "the text is not UTF-8", CONVERT));
            };
            if name.is_empty() && at != key {
                continue;
            }
            if by_name.insert(cell.to_vec(), fields.len()).is_some() {
                let what = format!("the column {name} appears twice");
                return Err(ReadError::new(line, what, "give each column a unique name"));
            }
            fields.push(Field { prefix: format!("{}:", serde_json::json!(name)), at });
        }
        for (index, field) in fields.iter().enumerate() {
            by_name.entry(fold(&header[field.at]).collect()).or_insert(index);
        }

        let named: Vec<_> = fields.iter().map(|field| field.at).collect();
        let index_of = |cell: usize| named.partition_point(|at| *at < cell);
        Ok(Self {
            folded_key_name: fold(&header[key]).collect(),
            key: index_of(key),
            value: value.map(index_of),
            width: header.len(),
            fields,
            named,
            by_name,
        })
    }

    /// Returns the index of the key's cell.
    pub(super) fn key_at(&self) -> usize {
        self.fields[self.key].at
    }

    /// Returns the index of the value's cell, or `None` if the value is the whole row.
    pub(super) fn value_at(&self) -> Option<usize> {
        self.value.map(|index| self.fields[index].at)
    }

    /// Returns the index in `fields` of the column that `cell` names.
    pub(super) fn find(&self, cell: &[u8]) -> Option<usize> {
        let name = cell.trim_ascii();
        if name.is_empty() || name.len() > NAMES_BYTES_MAX {
            return None;
        }
        self.by_name.get(name).or_else(|| self.by_name.get(&fold(name).collect::<Vec<_>>())).copied()
    }

    /// If `row` names the key column, maps each field that it names to the index of that cell.
    pub(super) fn names_in(&self, row: &ByteRecord) -> Option<BTreeMap<usize, usize>> {
        // This runs for every row, so it does not hash or allocate.
        if !row.iter().any(|cell| fold(cell).eq(self.folded_key_name.iter().copied())) {
            return None;
        }
        let names = row.iter().enumerate().filter_map(|(at, cell)| Some((self.find(cell)?, at)));
        Some(names.collect::<BTreeMap<_, _>>()).filter(|names| names.contains_key(&self.key))
    }

    /// Takes the positions of a later header, which has `width` cells and names every field.
    pub(super) fn reorder(&mut self, names: &BTreeMap<usize, usize>, width: usize) {
        for (index, at) in names {
            self.fields[*index].at = *at;
        }
        self.named = names.values().copied().collect();
        self.named.sort_unstable();
        self.width = width;
    }
}
