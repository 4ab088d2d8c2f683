//! JSON documents: what a path selects, and changes of it.
//!
//! 1. A document is stored as its text, with the members of objects in the order in which they came.
//! 2. It is no deeper than [`DEPTH_MAX`]: so deep the parser reads, and so deep is the stack that it takes.

mod filter;
mod parse;
mod pattern;
mod precision;
mod print;
mod select;
mod work;

use std::collections::BTreeMap;

pub use parse::parse;
pub use print::{Style, print};
pub use serde_json::{Map, Number, Value};

use self::filter::Filter;
pub(crate) use self::precision::{Precision, from_f16};
pub(crate) use self::print::Printer;
pub(crate) use self::select::Selection;
pub(crate) use self::work::{Work, parsed_bytes};
use crate::budget::Budget;
use crate::fail::{Answer, Fail};

/// Levels of a document.
pub const DEPTH_MAX: usize = 127;

/// From a value to one within.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// An element of an array.
    Index(usize),
    /// A member of an object.
    Name(String),
}

/// Where a value stands in its document.
pub type NormalizedPath = Vec<Step>;

/// Former name of [`NormalizedPath`].
#[deprecated(note = "renamed to `NormalizedPath`")]
pub type Place = NormalizedPath;

/// A part of a path.
#[derive(Debug, Clone, PartialEq)]
pub enum Segment {
    /// `.a`, `['a','b']`
    Names(Vec<String>),
    /// `[0]`, `[1,-1]`
    Indexes(Vec<i64>),
    /// `[from:to:step]`
    Slice(Option<i64>, Option<i64>, usize),
    /// `.*`, `[*]`
    All,
    /// `..`: a value, and all within
    Deep,
    /// `[?(...)]`
    Filter(Filter),
}

/// A path. One of the old syntax (`.a.b`, without `$`) stands for one value.
#[derive(Debug, Clone, PartialEq)]
pub struct Path {
    /// As it was written.
    pub text: String,
    /// It is of the old syntax.
    pub is_old: bool,
    segments: Vec<Segment>,
}

/// Runs an evaluation without limits. A path with a regular expression that is not supported selects nothing.
fn unlimited<T: Default>(evaluate: impl FnOnce(&mut Work<'_>) -> Answer<T>) -> T {
    evaluate(&mut Work::new(&mut Budget::unlimited(), usize::MAX)).unwrap_or_default()
}

impl Path {
    /// The whole document.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Where the values stand that it selects. Without limits: not for the paths of clients.
    pub fn places(&self, root: &Value) -> Vec<NormalizedPath> {
        unlimited(|work| self.places_within(root, work))
    }

    /// What it selects. Without limits: not for the paths of clients.
    pub fn select<'v>(&self, root: &'v Value) -> Vec<(NormalizedPath, &'v Value)> {
        unlimited(|work| {
            let found = self.select_within(root, work)?;
            Ok(found.places(work)?.into_iter().zip(found.values()).collect())
        })
    }

    /// What it selects, within the limits of a command.
    pub(crate) fn select_within<'v>(&self, root: &'v Value, work: &mut Work<'_>) -> Answer<Selection<'v>> {
        Selection::new(root, root, &self.segments, work)
    }

    /// Where the values stand that it selects, within the limits of a command.
    pub(crate) fn places_within(&self, root: &Value, work: &mut Work<'_>) -> Answer<Vec<NormalizedPath>> {
        self.select_within(root, work)?.places(work)
    }

    /// Where a member would be added that it names: object and name. For a path that selects nothing.
    ///
    /// # Errors
    /// It does not name a single place.
    pub fn places_to_add(&self, root: &Value) -> Answer<Vec<(NormalizedPath, String)>> {
        let is_single = |segment: &Segment| match segment {
            Segment::Names(names) => names.len() == 1,
            Segment::Indexes(indexes) => indexes.len() == 1,
            _ => false,
        };
        let Some((last, before)) = self.segments.split_last().filter(|_| self.segments.iter().all(is_single))
        else {
            return Err(Fail::of("ERR wrong static path"));
        };
        let Segment::Names(names) = last else { return Err(Fail::of("ERR array index out of range")) };
        // Each segment selects one value at most.
        let parents = Self { text: String::new(), is_old: false, segments: before.to_vec() }.select(root);
        let objects = parents.into_iter().filter(|(_, parent)| parent.is_object());
        Ok(objects.map(|(place, _)| (place, names.concat())).collect())
    }
}

/// The value at a place.
pub fn at_mut<'v>(root: &'v mut Value, place: &[Step]) -> Option<&'v mut Value> {
    place.iter().try_fold(root, |value, step| match step {
        Step::Index(index) => value.get_mut(*index),
        Step::Name(name) => value.get_mut(name),
    })
}

/// Removes what stands at these places, none of which is the document itself; gives how many, where what is within another one does
/// not count.
pub fn remove(root: &mut Value, mut places: Vec<NormalizedPath>) -> usize {
    places.sort();
    places.dedup();
    let mut outer: Vec<NormalizedPath> = Vec::new();
    for place in places {
        if !outer.last().is_some_and(|last| place.starts_with(last)) {
            outer.push(place);
        }
    }
    // From the end, so the others stay where they are; neighbours in one pass over their parent.
    let parent = |place: &NormalizedPath| place.len().saturating_sub(1);
    let mut by_parent: BTreeMap<&[Step], Vec<&Step>> = BTreeMap::new();
    for place in &outer {
        by_parent.entry(&place[..parent(place)]).or_default().extend(place.last());
    }
    for (parent, steps) in by_parent.into_iter().rev() {
        let stays = |step: Step| steps.binary_search(&&step).is_err();
        match at_mut(root, parent) {
            Some(Value::Array(items)) => {
                let mut indexes = 0..;
                items.retain(|_| indexes.next().map(Step::Index).is_some_and(stays));
            }
            Some(Value::Object(members)) => members.retain(|name, _| stays(Step::Name(name.clone()))),
            _ => {}
        }
    }
    outer.len()
}

/// Merges a patch in, as RFC 7396 has it: null removes a member.
pub fn merge(value: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *value = patch;
        return;
    };
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    if let Value::Object(members) = value {
        // In one pass: removing a single member moves all behind it.
        if patch.iter().any(|(name, patch)| patch.is_null() && members.contains_key(name)) {
            members.retain(|name, _| !patch.get(name).is_some_and(Value::is_null));
        }
        for (name, patch) in patch.into_iter().filter(|(_, patch)| !patch.is_null()) {
            merge(members.entry(name).or_insert(Value::Null), patch);
        }
    }
}

/// Is it deeper than documents may be?
pub fn is_too_deep(value: &Value, levels: usize) -> bool {
    let within = |value: &Value| is_too_deep(value, levels - 1);
    match value {
        Value::Array(_) | Value::Object(_) if levels == 0 => true,
        Value::Array(items) => items.iter().any(within),
        Value::Object(members) => members.values().any(within),
        _ => false,
    }
}

/// The name of a value's type.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests;
