//! Expressions: into a register, into an operand, or into as many registers as there are values.

use super::conditions::{arithmetic, compare};
use super::{Compiled, Compiler};
use crate::ast::{Binary, Expr, Field, Suffix, Unary};
use crate::code::{OPEN, Op, encode_size};

/// Values that a table takes at once.
const APPENDED: usize = 50;

impl Compiler<'_> {
    /// Into any register: that of a variable, or a new one.
    pub(super) fn any(&mut self, expr: &Expr) -> Compiled<u8> {
        if let Expr::Local(local) = expr
            && !self.is_shared(*local)
        {
            return Ok(self.registers[*local as usize]);
        }
        let to = self.take(1)?;
        self.to(expr, to)?;
        Ok(to)
    }

    pub(super) fn operand(&mut self, expr: &Expr) -> Compiled<u16> {
        match self.constant_operand(expr) {
            Some(operand) => Ok(operand),
            None => self.any(expr).map(u16::from),
        }
    }

    /// Into this register. What is worked out on the way is in registers after all that are taken.
    pub(super) fn to(&mut self, expr: &Expr, to: u8) -> Compiled<()> {
        let free = self.free;
        match expr {
            Expr::Nil => drop(self.emit(Op::Nil { to, count: 1 })),
            Expr::Bool(is) => drop(self.emit(Op::Bool { to, is: *is })),
            Expr::Number(number) => {
                let at = self.number(*number);
                self.emit(Op::Constant { to, at });
            }
            Expr::Text(text) => {
                let at = self.text(text);
                self.emit(Op::Constant { to, at });
            }
            Expr::Vararg => drop(self.emit(Op::Vararg { to, count: 1 })),
            Expr::Function(body) => self.function(body, to)?,
            Expr::Local(local) => {
                let from = self.registers[*local as usize];
                if self.is_shared(*local) {
                    self.emit(Op::LoadShared { to, from });
                } else if from != to {
                    self.emit(Op::Move { to, from });
                }
            }
            Expr::Captured(at) => drop(self.emit(Op::LoadCaptured { to, at: *at })),
            Expr::Global(name) => {
                let name = self.text(name);
                self.emit(Op::LoadGlobal { to, name });
            }
            Expr::One(inner) => self.to(inner, to)?,
            Expr::Table(fields) => self.table(fields, to)?,
            Expr::Suffixed { first, suffixes } => self.suffixed(first, suffixes, to)?,
            Expr::Unary(unary, line, inner) => {
                let of = self.any(inner)?;
                self.line = *line;
                self.name(0, inner);
                self.emit(match unary {
                    Unary::Minus => Op::Minus { to, of },
                    Unary::Not => Op::Not { to, of },
                    Unary::Length => Op::Length { to, of },
                });
            }
            Expr::Chain { first, rest } => self.chain(first, rest, to)?,
            Expr::Concat(line, parts) => self.concat(*line, parts, to)?,
        }

        self.free = free;
        Ok(())
    }

    fn concat(&mut self, line: u32, parts: &[Expr], to: u8) -> Compiled<()> {
        const AT_ONCE: usize = 40;
        // From the right, as it binds; the last part of a run is the result of the one after it.
        let mut from = parts.len().saturating_sub(AT_ONCE);
        let mut carried = None;
        let free = self.free;
        let mut end = parts.len();
        loop {
            let first = self.free as u8;
            for part in &parts[from..end] {
                let register = self.take(1)?;
                self.to(part, register)?;
            }

            let mut count = end - from;
            if let Some(carried) = carried {
                let register = self.take(1)?;
                self.emit(Op::Move { to: register, from: carried });
                count += 1;
            }

            self.line = line;
            for (at, part) in parts[from..end].iter().enumerate() {
                self.name(at as u8, part);
            }
            if from == 0 {
                self.emit(Op::Concat { to, from: first, count: count as u8 });
                break;
            }

            self.free = free;
            let kept = self.take(1)?;
            self.emit(Op::Concat { to: kept, from: first, count: count as u8 });
            carried = Some(kept);
            end = from;
            from = from.saturating_sub(AT_ONCE);
        }
        self.free = free;
        Ok(())
    }

    /// Operators from left to right. `to` is not read by any of them after it was written, but as the left
    /// side.
    pub(super) fn chain(&mut self, first: &Expr, rest: &[(Binary, u32, Expr)], to: u8) -> Compiled<()> {
        let free = self.free;
        let Some((op, ..)) = rest.first() else { return self.to(first, to) };
        let mut left = if matches!(op, Binary::And | Binary::Or) {
            self.to(first, to)?;
            u16::from(to)
        } else {
            self.operand(first)?
        };

        for (at, (op, line, right)) in rest.iter().enumerate() {
            if matches!(op, Binary::And | Binary::Or) {
                let skip = self.emit(Op::JumpIf { of: to, is: *op == Binary::Or, to: 0 });
                self.to(right, to)?;
                self.land(skip);
            } else {
                let since = self.here();
                let right_at = self.operand(right)?;
                self.line = *line;
                if at == 0 {
                    self.reload(first, left, since);
                    self.name(0, first);
                }
                self.name(1, right);

                if let Some(how) = arithmetic(*op) {
                    self.emit(Op::Arithmetic { how, to, a: left, b: right_at });
                } else {
                    // A comparison skips or takes the next jump and has no value, so each branch loads a
                    // boolean.
                    let (how, is, a, b) = compare(*op, left, right_at);
                    self.emit(Op::Compare { how, is, a, b });
                    let is_so = self.emit(Op::Jump { to: 0 });
                    self.emit(Op::Bool { to, is: false });
                    let end = self.emit(Op::Jump { to: 0 });
                    self.land(is_so);
                    self.emit(Op::Bool { to, is: true });
                    self.land(end);
                }
            }
            left = u16::from(to);
            self.free = free;
        }
        Ok(())
    }

    /// Notes the name of what is indexed or called next.
    pub(super) fn name_base(&mut self, first: &Expr, before: &[(u32, Suffix)]) {
        match before.last() {
            None => self.name(0, first),
            Some((_, Suffix::Index(Expr::Text(name)))) => self.name_as(0, "field", name.clone()),
            Some(_) => {}
        }
    }

    pub(super) fn any_suffixed(&mut self, first: &Expr, suffixes: &[(u32, Suffix)]) -> Compiled<u8> {
        if suffixes.is_empty() {
            return self.any(first);
        }
        let to = self.take(1)?;
        self.suffixed(first, suffixes, to)?;
        Ok(to)
    }

    pub(super) fn suffixed(&mut self, first: &Expr, suffixes: &[(u32, Suffix)], to: u8) -> Compiled<()> {
        let free = self.free;
        let Some(((line, last), before)) = suffixes.split_last() else { return self.to(first, to) };
        if let Suffix::Index(key) = last {
            let of = self.before(first, before)?;
            let since = self.here();
            let key = self.operand(key)?;
            if before.is_empty() {
                self.reload(first, of.into(), since);
            }
            self.line = *line;
            self.name_base(first, before);
            self.emit(Op::Index { to, of, key });
        } else {
            let from = self.call(first, before, *line, last, 1)?;
            self.emit(Op::Move { to, from });
        }
        self.free = free;
        Ok(())
    }

    /// All but the last suffix, one after another in one register.
    fn before(&mut self, first: &Expr, suffixes: &[(u32, Suffix)]) -> Compiled<u8> {
        if suffixes.is_empty() {
            return self.any(first);
        }
        let at = self.take(1)?;
        let mut of = match first {
            Expr::Local(local) if !self.is_shared(*local) => self.registers[*local as usize],
            _ => {
                self.to(first, at)?;
                at
            }
        };

        for (done, (line, suffix)) in suffixes.iter().enumerate() {
            match suffix {
                Suffix::Index(key) => {
                    let free = self.free;
                    let key = self.operand(key)?;
                    self.line = *line;
                    self.name_base(first, &suffixes[..done]);
                    self.emit(Op::Index { to: at, of, key });
                    self.free = free;
                }
                _ => {
                    if of != at {
                        self.emit(Op::Move { to: at, from: of });
                    }
                    self.call_at(at, *line, suffix, 1, |this| this.name_base(first, &suffixes[..done]))?;
                }
            }
            of = at;
        }
        Ok(at)
    }

    /// A call whose results begin at the register that it gives.
    fn call(
        &mut self,
        first: &Expr,
        before: &[(u32, Suffix)],
        line: u32,
        last: &Suffix,
        results: u8,
    ) -> Compiled<u8> {
        let at = self.take(1)?;
        self.suffixed(first, before, at)?;
        self.call_at(at, line, last, results, |this| this.name_base(first, before))?;
        Ok(at)
    }

    /// Calls what is in the last register that is taken.
    fn call_at(
        &mut self,
        at: u8,
        line: u32,
        suffix: &Suffix,
        results: u8,
        name: impl FnOnce(&mut Self),
    ) -> Compiled<()> {
        let free = self.free;
        let (args, has_self) = match suffix {
            Suffix::Method(method, args) => {
                self.take(1)?;
                let key = self.operand(&Expr::Text(method.clone()))?;
                self.line = line;
                name(self);
                self.emit(Op::Method { to: at, of: at, key });
                self.free = free + 1;
                let given = self.open_list(args)?;
                self.name_as(0, "method", method.clone());
                (given, 1)
            }
            Suffix::Call(args) => {
                let given = self.open_list(args)?;
                name(self);
                (given, 0)
            }
            Suffix::Index(_) => return Ok(()),
        };

        let args = if args == OPEN { OPEN } else { args + has_self };
        self.line = line;
        self.emit(Op::Call { at, args, results });
        self.free = free;

        // The results need registers in the frame, although the caller takes them.
        if results != OPEN && usize::from(results) > 1 {
            let room = self.free;
            self.take(usize::from(results) - 1)?;
            self.free = room;
        }
        Ok(())
    }

    /// A call or `...` for so many values, which begin at the register that it gives.
    pub(super) fn open(&mut self, expr: &Expr, count: u8) -> Compiled<u8> {
        match expr {
            Expr::Suffixed { first, suffixes } => {
                let Some(((line, last), before)) = suffixes.split_last() else { return self.any(first) };
                let free = self.free;
                let at = self.call(first, before, *line, last, count)?;
                self.free = free;
                Ok(at)
            }
            _ => {
                let to = self.free as u8;
                let room = self.free;
                self.take(if count == OPEN { 1 } else { usize::from(count) })?;
                self.free = room;
                self.emit(Op::Vararg { to, count });
                Ok(to)
            }
        }
    }

    /// Values in the next registers; gives how many, or [`OPEN`] if the last one is. The registers are not
    /// taken then.
    pub(super) fn open_list(&mut self, values: &[Expr]) -> Compiled<u8> {
        let free = self.free;
        for (at, value) in values.iter().enumerate() {
            if at + 1 == values.len() && value.is_open() {
                self.open(value, OPEN)?;
                self.free = free;
                return Ok(OPEN);
            }
            let to = self.take(1)?;
            self.to(value, to)?;
        }
        self.free = free;
        Ok(values.len() as u8)
    }

    /// Exactly so many values in the next registers, which are taken.
    pub(super) fn list(&mut self, values: &[Expr], count: usize) -> Compiled<()> {
        let first = self.free;
        for (at, value) in values.iter().enumerate() {
            let is_last = at + 1 == values.len();
            if at >= count {
                // It is worked out all the same.
                let free = self.free;
                self.any(value)?;
                self.free = free;
            } else if is_last && value.is_open() && count > at + 1 {
                let wanted = count - at;
                u8::try_from(wanted)
                    .ok()
                    .filter(|wanted| *wanted != OPEN)
                    .ok_or_else(|| self.too_complex())?;
                self.open(value, wanted as u8)?;
                self.take(wanted)?;
            } else {
                let to = self.take(1)?;
                self.to(value, to)?;
            }
        }

        let missing = (first + count).saturating_sub(self.free);
        if missing > 0 {
            let to = self.take(missing)?;
            self.emit(Op::Nil { to, count: missing as u8 });
        }
        Ok(())
    }

    fn table(&mut self, fields: &[Field], to: u8) -> Compiled<()> {
        let free = self.free;
        let items = fields.iter().filter(|field| matches!(field, Field::Item(_))).count();
        let is_open = matches!(fields.last(), Some(Field::Item(last)) if last.is_open());
        let list = encode_size(items - usize::from(is_open));
        let entries = encode_size(fields.len() - items);
        let table = self.take(1)?;
        self.emit(Op::Table { to: table, list, entries });

        let mut pending = 0;
        let mut done = 0u32;
        for (at, field) in fields.iter().enumerate() {
            match field {
                Field::Item(value) if at + 1 == fields.len() && value.is_open() => {
                    self.open(value, OPEN)?;
                    self.emit(Op::Append { table, count: OPEN, start: done });
                    pending = 0;
                }
                Field::Item(value) => {
                    let register = self.take(1)?;
                    self.to(value, register)?;
                    pending += 1;
                }
                Field::Named(key, value) => {
                    let room = self.free;
                    let key = self.operand(key)?;
                    let value = self.operand(value)?;
                    self.emit(Op::SetIndex { of: table, key, value });
                    self.free = room;
                }
            }

            // Append items in groups, so that a long constructor does not run out of registers.
            if pending == APPENDED {
                self.emit(Op::Append { table, count: pending as u8, start: done });
                done += pending as u32;
                pending = 0;
                self.free = usize::from(table) + 1;
            }
        }

        if pending > 0 {
            self.emit(Op::Append { table, count: pending as u8, start: done });
        }
        self.emit(Op::Move { to, from: table });
        self.free = free;
        Ok(())
    }
}
