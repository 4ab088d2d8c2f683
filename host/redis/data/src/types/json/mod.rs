//! JSON documents: path evaluation and updates.
//!
//! 1. A document is stored as text, with object members in insertion order.
//! 2. Nesting is limited to [`DEPTH_MAX`], the parser's limit. This also bounds stack usage.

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

/// Maximum nesting depth of a document.
pub const DEPTH_MAX: usize = 127;

/// A step from a value to one of its children.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// An element of an array.
    Index(usize),
    /// A member of an object.
    Name(String),
}

/// The location of a value in its document.
pub type NormalizedPath = Vec<Step>;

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
    /// `..`: a value and all its descendants
    Deep,
    /// `[?(...)]`
    Filter(Filter),
}

/// A parsed path. A legacy path (`.a.b`, without `$`) refers to a single value.
#[derive(Debug, Clone, PartialEq)]
pub struct Path {
    /// The source text.
    pub text: String,
    /// Whether the path uses the legacy syntax of RedisJSON.
    pub is_old: bool,
    segments: Vec<Segment>,
}

/// Runs an evaluation without limits. A path with a regular expression that is not supported selects nothing.
fn unlimited<T: Default>(evaluate: impl FnOnce(&mut Work<'_>) -> Answer<T>) -> T {
    evaluate(&mut Work::new(&mut Budget::unlimited(), usize::MAX)).unwrap_or_default()
}

impl Path {
    /// Returns whether the path is the document root.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// The locations of the matches. Applies no resource limits, so do not use it for client input.
    pub fn places(&self, root: &Value) -> Vec<NormalizedPath> {
        unlimited(|work| self.locate_within(root, work))
    }

    /// The matches with their locations. Applies no resource limits, so do not use it for client input.
    pub fn select<'v>(&self, root: &'v Value) -> Vec<(NormalizedPath, &'v Value)> {
        unlimited(|work| {
            let found = self.select_within(root, work)?;
            Ok(found.places(work)?.into_iter().zip(found.values()).collect())
        })
    }

    /// Evaluates the path within a command's resource limits.
    pub(crate) fn select_within<'v>(&self, root: &'v Value, work: &mut Work<'_>) -> Answer<Selection<'v>> {
        Selection::new(root, root, &self.segments, work)
    }

    /// The locations of the matches, within a command's resource limits.
    pub(crate) fn locate_within(&self, root: &Value, work: &mut Work<'_>) -> Answer<Vec<NormalizedPath>> {
        self.select_within(root, work)?.places(work)
    }

    /// For a path without matches: the parent object and the name of the member to create.
    ///
    /// # Errors
    /// The path does not identify a single object member.
    pub fn places_to_add(&self, root: &Value) -> Answer<Vec<(NormalizedPath, String)>> {
        let is_single = |segment: &Segment| match segment {
            Segment::Names(names) => names.len() == 1,
            Segment::Indexes(indexes) => indexes.len() == 1,
            _ => false,
        };
        let is_static = self.segments.iter().all(is_single);
        let split = if is_static { self.segments.split_last() } else { None };
        let Some((last, before)) = split else {
            return Err(Fail::of("ERR wrong static path"));
        };
        let Segment::Names(names) = last else { return Err(Fail::of("ERR array index out of range")) };
        // Each segment selects one value at most.
        let parents = Self { text: String::new(), is_old: false, segments: before.to_vec() }.select(root);
        let objects = parents.into_iter().filter(|(_, parent)| parent.is_object());
        Ok(objects.map(|(place, _)| (place, names.concat())).collect())
    }
}

/// The value at a location.
pub fn at_mut<'v>(root: &'v mut Value, place: &[Step]) -> Option<&'v mut Value> {
    place.iter().try_fold(root, |value, step| match step {
        Step::Index(index) => value.get_mut(*index),
        Step::Name(name) => value.get_mut(name),
    })
}

/// Removes the values at these locations, none of which may be the root. Returns their number, excluding
/// values nested in another removed value.
pub fn remove(root: &mut Value, mut places: Vec<NormalizedPath>) -> usize {
    places.sort();
    places.dedup();
    // Sorting puts each value directly before its descendants, which are removed with it.
    let mut outer: Vec<NormalizedPath> = Vec::new();
    for place in places {
        if !outer.last().is_some_and(|last| place.starts_with(last)) {
            outer.push(place);
        }
    }

    // Remove in reverse order to keep the other locations valid. Siblings take one pass over their parent.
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

/// Applies an RFC 7396 merge patch, in which null removes a member.
pub fn merge(value: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *value = patch;
        return;
    };
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    if let Value::Object(members) = value {
        // Use one pass, because removing a single member shifts all later ones.
        if patch.iter().any(|(name, patch)| patch.is_null() && members.contains_key(name)) {
            members.retain(|name, _| !patch.get(name).is_some_and(Value::is_null));
        }
        for (name, patch) in patch.into_iter().filter(|(_, patch)| !patch.is_null()) {
            merge(members.entry(name).or_insert(Value::Null), patch);
        }
    }
}

/// Returns whether `value` is nested more than `levels` deep.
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
