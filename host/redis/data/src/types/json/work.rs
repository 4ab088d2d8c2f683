//! Resource limits of a JSON command: path evaluation steps and request memory.
//!
//! A path can select the same value any number of times, so neither follows from the size of the document.

use super::Value;
use super::pattern::Patterns;
use crate::budget::Budget;
use crate::fail::{Answer, Fail};

/// The base step limit per command and document, and the extra steps per document byte. A step visits one
/// value.
const STEPS_MAX: usize = 1 << 21;
const STEPS_PER_BYTE: usize = 32;
/// The CPU cost of one step; see [`Budget::spend`].
const STEP_EFFORT: usize = 16;
/// Bytes that are compared or moved in one step.
const STEP_BYTES: usize = 256;
/// Memory overhead of a parsed value, including its container's spare capacity.
const VALUE_BYTES: usize = size_of::<Value>() * 3 / 2;
/// The smallest allocation of an array or object has room for four values.
const CONTAINER_BYTES: usize = 4 * size_of::<Value>();

/// Tracks the steps and memory that one command spends on a document.
pub(crate) struct Work<'b> {
    pub(crate) budget: &'b mut Budget,
    pub(super) patterns: Patterns,
    steps: usize,
    steps_max: usize,
}

impl<'b> Work<'b> {
    /// Creates the limits for a document whose text is `document_bytes` long.
    pub(crate) fn new(budget: &'b mut Budget, document_bytes: usize) -> Self {
        Self {
            budget,
            patterns: Patterns::default(),
            steps: 0,
            steps_max: STEPS_MAX.saturating_add(document_bytes.saturating_mul(STEPS_PER_BYTE)),
        }
    }

    /// The steps spent so far.
    #[cfg(test)]
    pub(super) const fn steps(&self) -> usize {
        self.steps
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Answer<()> {
        self.budget.spend(steps.saturating_mul(STEP_EFFORT))?;
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max {
            let most = self.steps_max;
            return Err(Fail::text(format!(
                "ERR JSON path exceeds the limit of {most} steps for this document"
            )));
        }
        Ok(())
    }

    /// Charges one step, plus the cost of comparing, hashing or moving `bytes`.
    pub(crate) fn spend_on_bytes(&mut self, bytes: usize) -> Answer<()> {
        self.spend(1 + bytes / STEP_BYTES)
    }

    /// Charges a full traversal of `value`.
    pub(crate) fn spend_on(&mut self, value: &Value) -> Answer<()> {
        self.spend_on_bytes(value.as_str().map_or(0, str::len))?;
        match value {
            Value::Array(items) => items.iter().try_for_each(|item| self.spend_on(item)),
            Value::Object(members) => members.iter().try_for_each(|(name, value)| {
                self.spend_on_bytes(name.len()).and_then(|()| self.spend_on(value))
            }),
            _ => Ok(()),
        }
    }
}

/// Estimates the memory usage of a JSON text once parsed.
pub(crate) fn parsed_bytes(text: &[u8]) -> usize {
    let mut bytes = text.len() + VALUE_BYTES;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => in_string = !in_string,
            b'\\' => is_escaped = true,
            _ if in_string => {}
            b',' => bytes += VALUE_BYTES,
            b':' => bytes += size_of::<Value>(),
            b'[' | b'{' => bytes += CONTAINER_BYTES,
            _ => {}
        }
    }
    bytes
}
