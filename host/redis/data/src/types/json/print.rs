//! JSON serialization with client-specified whitespace.

use super::Value;
use crate::budget::Budget;
use crate::fail::Answer;

/// The whitespace options of `JSON.GET`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Style<'c> {
    /// `INDENT`: written at the start of a line, once per nesting level.
    pub indent: &'c [u8],
    /// The line separator.
    pub newline: &'c [u8],
    /// Between a name and its value.
    pub space: &'c [u8],
}

/// Appends the text of a value. Applies no resource limits, so do not use it with a client's style.
pub fn print(value: &Value, style: &Style<'_>, out: &mut Vec<u8>) {
    let mut printer = Printer { charged: out.len(), out: std::mem::take(out), style: *style, level: 0 };
    printer.value(value, &mut Budget::unlimited()).expect("only limits fail a print");
    *out = printer.out;
}

/// Builds the text of a reply, and charges it as it grows.
pub(crate) struct Printer<'c> {
    out: Vec<u8>,
    style: Style<'c>,
    level: usize,
    /// Bytes of `out` that have been charged.
    charged: usize,
}

impl<'c> Printer<'c> {
    pub(crate) const fn new(style: Style<'c>) -> Self {
        Self { out: Vec::new(), style, level: 0, charged: 0 }
    }

    pub(crate) fn finish(mut self, budget: &mut Budget) -> Answer<Vec<u8>> {
        self.charge(budget)?;
        Ok(self.out)
    }

    /// Charges the text written since the last call.
    fn charge(&mut self, budget: &mut Budget) -> Answer<()> {
        let new = self.out.len() - std::mem::replace(&mut self.charged, self.out.len());
        budget.reply_bytes(new, new)
    }

    fn line(&mut self, budget: &mut Budget) -> Answer<()> {
        self.out.extend_from_slice(self.style.newline);
        if !self.style.indent.is_empty() {
            for _ in 0..self.level {
                self.charge(budget)?;
                self.out.extend_from_slice(self.style.indent);
            }
        }
        self.charge(budget)
    }

    /// Starts an element of the container that `bracket` opens.
    pub(crate) fn element(&mut self, bracket: u8, is_first: bool, budget: &mut Budget) -> Answer<()> {
        self.out.push(if is_first { bracket } else { b',' });
        self.level += usize::from(is_first);
        self.line(budget)
    }

    /// Writes the name of a member, after [`Printer::element`].
    pub(crate) fn name(&mut self, name: &str) {
        // Writing to a `Vec` cannot fail.
        let _ = serde_json::to_writer(&mut self.out, name);
        self.out.push(b':');
        self.out.extend_from_slice(self.style.space);
    }

    /// Ends a container that has elements.
    pub(crate) fn close(&mut self, bracket: u8, budget: &mut Budget) -> Answer<()> {
        self.level -= 1;
        self.line(budget)?;
        self.out.push(bracket);
        Ok(())
    }

    pub(crate) fn array<'v>(
        &mut self,
        items: impl Iterator<Item = &'v Value>,
        budget: &mut Budget,
    ) -> Answer<()> {
        let mut is_empty = true;
        for item in items {
            self.element(b'[', std::mem::take(&mut is_empty), budget)?;
            self.value(item, budget)?;
        }
        if is_empty {
            self.out.extend_from_slice(b"[]");
            return Ok(());
        }
        self.close(b']', budget)
    }

    pub(crate) fn value(&mut self, value: &Value, budget: &mut Budget) -> Answer<()> {
        match value {
            Value::Array(items) => self.array(items.iter(), budget),
            Value::Object(members) if !members.is_empty() => {
                for (at, (name, value)) in members.iter().enumerate() {
                    self.element(b'{', at == 0, budget)?;
                    self.name(name);
                    self.value(value, budget)?;
                }
                self.close(b'}', budget)
            }
            _ => {
                let _ = serde_json::to_writer(&mut self.out, value);
                Ok(())
            }
        }
    }
}
