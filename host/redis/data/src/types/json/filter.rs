//! Filters of paths: `?(@.price < 10 && @.title)`.

use std::cmp::Ordering;

use super::{Segment, Value, Work};
use crate::fail::Answer;

/// How two values are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

/// A side of a comparison.
#[derive(Debug, Clone, PartialEq)]
pub enum Operand {
    /// `@`, or what such a path selects in the value: names and indexes only.
    Within(Vec<Segment>),
    /// A constant.
    Constant(Value),
}

/// A condition.
#[derive(Debug, Clone, PartialEq)]
pub enum Filter {
    /// One of them.
    Any(Vec<Filter>),
    /// All of them.
    All(Vec<Filter>),
    /// Not this one.
    Not(Box<Filter>),
    /// There is such a value.
    Exists(Operand),
    /// Two values compare so.
    Compares(Operand, Comparison, Operand),
}

impl Operand {
    /// Spends the steps of finding its value.
    fn spend(&self, work: &mut Work<'_>) -> Answer<()> {
        let Self::Within(path) = self else { return Ok(()) };
        path.iter().try_for_each(|segment| match segment {
            Segment::Names(names) => work.spend_on_bytes(names.first().map_or(0, String::len)),
            _ => work.spend(1),
        })
    }

    fn value<'v>(&'v self, of: &'v Value) -> Option<&'v Value> {
        match self {
            Self::Constant(value) => Some(value),
            Self::Within(path) => path.iter().try_fold(of, |value, segment| match (segment, value) {
                (Segment::Names(names), Value::Object(members)) => members.get(names.first()?),
                (Segment::Indexes(indexes), Value::Array(items)) => {
                    items.get(super::index_in(*indexes.first()?, items.len())?)
                }
                _ => None,
            }),
        }
    }
}

fn order(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => match (a.as_i64(), b.as_i64()) {
            (Some(a), Some(b)) => Some(a.cmp(&b)),
            _ => a.as_f64()?.partial_cmp(&b.as_f64()?),
        },
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (a, b) => (a == b).then_some(Ordering::Equal),
    }
}

impl Filter {
    /// Spends the steps that [`Filter::takes`] needs for a value, at most.
    pub(super) fn spend(&self, value: &Value, work: &mut Work<'_>) -> Answer<()> {
        work.spend(1)?;
        match self {
            Self::Any(filters) | Self::All(filters) => {
                filters.iter().try_for_each(|filter| filter.spend(value, work))
            }
            Self::Not(filter) => filter.spend(value, work),
            Self::Exists(operand) => operand.spend(work),
            Self::Compares(left, _, right) => {
                left.spend(work)?;
                right.spend(work)?;
                match (left.value(value), right.value(value)) {
                    (Some(Value::String(a)), Some(Value::String(b))) => {
                        work.spend_on_bytes(a.len().min(b.len()))
                    }
                    (Some(a @ Value::Array(_)), Some(Value::Array(_)))
                    | (Some(a @ Value::Object(_)), Some(Value::Object(_))) => work.spend_on(a),
                    _ => Ok(()),
                }
            }
        }
    }

    /// Does it hold for a value?
    pub fn takes(&self, value: &Value) -> bool {
        match self {
            Self::Any(filters) => filters.iter().any(|filter| filter.takes(value)),
            Self::All(filters) => filters.iter().all(|filter| filter.takes(value)),
            Self::Not(filter) => !filter.takes(value),
            Self::Exists(operand) => operand.value(value).is_some(),
            Self::Compares(left, comparison, right) => {
                let (Some(left), Some(right)) = (left.value(value), right.value(value)) else { return false };
                let order = order(left, right);
                match comparison {
                    Comparison::Equal => order == Some(Ordering::Equal),
                    Comparison::NotEqual => order != Some(Ordering::Equal),
                    Comparison::Less => order == Some(Ordering::Less),
                    Comparison::LessOrEqual => matches!(order, Some(Ordering::Less | Ordering::Equal)),
                    Comparison::Greater => order == Some(Ordering::Greater),
                    Comparison::GreaterOrEqual => matches!(order, Some(Ordering::Greater | Ordering::Equal)),
                }
            }
        }
    }
}
