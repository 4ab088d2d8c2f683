//! Filters of paths: `?(@.price < $.limit && @.title =~ "^A")`.
//!
//! An operand stands for any number of values, and a comparison holds if it does for one pair. `!=` is the
//! negation of `==`, so it holds where an operand selects nothing.

use std::cmp::Ordering;

use super::{Segment, Selection, Value, Work};
use crate::fail::Answer;

/// How two values are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
    /// `=~`: the right string is a regular expression that is found in the left one.
    Matches,
}

/// A side of a comparison.
#[derive(Debug, Clone, PartialEq)]
pub enum Operand {
    /// A path from `@`, the value that is tested.
    Current(Vec<Segment>),
    /// A path from `$`, the document.
    Root(Vec<Segment>),
    /// A constant.
    Constant(Value),
}

/// A condition.
#[derive(Debug, Clone, PartialEq)]
pub enum Filter {
    /// Logical OR.
    Any(Vec<Filter>),
    /// Logical AND.
    All(Vec<Filter>),
    /// Logical NOT.
    Not(Box<Filter>),
    /// The operand selects at least one value.
    Exists(Operand),
    /// A comparison of two operands.
    Compares(Operand, Comparison, Operand),
}

impl Operand {
    fn select<'v>(
        &'v self,
        root: &'v Value,
        current: &'v Value,
        work: &mut Work<'_>,
    ) -> Answer<Selection<'v>> {
        match self {
            Self::Current(path) => Selection::new(root, current, path, work),
            Self::Root(path) => Selection::new(root, root, path, work),
            Self::Constant(value) => Selection::new(root, value, &[], work),
        }
    }
}

/// Compares two values. Only scalars of the same type have an order.
fn order(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => match (a.as_i64(), b.as_i64()) {
            (Some(a), Some(b)) => Some(a.cmp(&b)),
            _ => a.as_f64()?.partial_cmp(&b.as_f64()?),
        },
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        _ => None,
    }
}

impl Comparison {
    fn holds(self, left: &Value, right: &Value, work: &mut Work<'_>) -> Answer<bool> {
        match (self, left, right) {
            (Self::Matches, Value::String(text), Value::String(pattern)) => {
                return work.matches(pattern, text);
            }
            (Self::Equal, Value::Array(_), Value::Array(_))
            | (Self::Equal, Value::Object(_), Value::Object(_)) => {
                work.spend_on(left)?;
                return Ok(left == right);
            }
            (_, Value::String(a), Value::String(b)) => work.spend_on_bytes(a.len().min(b.len()))?,
            _ => work.spend(1)?,
        }
        Ok(order(left, right).is_some_and(|order| match self {
            Self::Equal => order.is_eq(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
            Self::Matches => false,
        }))
    }
}

/// [`Iterator::any`] with a test that can fail.
fn any<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Answer<bool>) -> Answer<bool> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Filter {
    /// Evaluates the filter on `current`, a value in the document `root`.
    pub(super) fn holds(&self, root: &Value, current: &Value, work: &mut Work<'_>) -> Answer<bool> {
        work.spend(1)?;
        match self {
            Self::Any(filters) => any(filters, |filter| filter.holds(root, current, work)),
            Self::All(filters) => Ok(!any(filters, |filter| Ok(!filter.holds(root, current, work)?))?),
            Self::Not(filter) => Ok(!filter.holds(root, current, work)?),
            Self::Exists(operand) => {
                let found = operand.select(root, current, work)?;
                let exists = found.values().next().is_some();
                found.release(work);
                Ok(exists)
            }
            Self::Compares(left, comparison, right) => {
                let left = left.select(root, current, work)?;
                let right = right.select(root, current, work)?;
                let holds = any(left.values(), |a| any(right.values(), |b| comparison.holds(a, b, work)))?;
                left.release(work);
                right.release(work);
                Ok(holds)
            }
        }
    }
}
