//! A tree into instructions.
//!
//! A variable has a register from its declaration to the end of its block; what is being worked out has the
//! registers after them. A variable that an inner function uses is shared: its register holds the number of a
//! cell.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::ast::{Block, Body, Expr, Statement, Suffix};
use crate::code::{CONSTANT, Name, OPEN, Op, Proto, Source};
use crate::heap::Heap;
use crate::lexer::SyntaxError;
use crate::value::Value;

mod conditions;
mod expressions;

pub(crate) use conditions::arithmetic;

const REGISTERS_MAX: usize = 250;

type Compiled<T> = Result<T, SyntaxError>;

/// What constants are told apart by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Constant {
    Number(u64),
    Text(Rc<[u8]>),
}

struct Compiler<'a> {
    heap: &'a mut Heap,
    body: &'a Body,
    source: &'a Rc<str>,
    proto: Proto,
    constants: BTreeMap<Constant, u32>,
    /// The register of each variable.
    registers: Vec<u8>,
    /// The first register that is free.
    free: usize,
    /// The line of what is being compiled.
    line: u32,
    /// Jumps out of each loop around.
    breaks: Vec<Vec<usize>>,
}

/// Compiles a function.
pub(crate) fn compile(heap: &mut Heap, body: &Body, source: &Rc<str>) -> Compiled<Rc<Proto>> {
    let proto = Proto {
        params: body.params as u8,
        is_vararg: body.is_vararg,
        source: Rc::clone(source),
        ..Proto::default()
    };
    let mut compiler = Compiler {
        heap,
        body,
        source,
        proto,
        constants: BTreeMap::new(),
        registers: vec![0; body.locals.len()],
        free: 0,
        line: body.line,
        breaks: Vec::new(),
    };

    compiler.take(body.params)?;
    for param in 0..body.params {
        compiler.declare(param as u32, param as u8);
    }

    if let Some(arg) = body.arg.filter(|arg| body.locals[*arg as usize].is_used) {
        let to = compiler.take(1)?;
        compiler.emit(if body.uses_vararg { Op::Nil { to, count: 1 } } else { Op::Arguments { to } });
        compiler.declare(arg, to);
    }

    compiler.statements(&body.block)?;
    compiler.line = body.last_line;
    compiler.emit(Op::Return { from: 0, count: 0 });
    // Calls need room for what they are given.
    compiler.proto.registers = compiler.proto.registers.max(2);
    Ok(Rc::new(compiler.proto))
}

impl Compiler<'_> {
    fn emit(&mut self, op: Op) -> usize {
        self.proto.code.push(op);
        self.proto.lines.push(self.line);
        self.proto.code.len() - 1
    }

    fn here(&self) -> u32 {
        self.proto.code.len() as u32
    }

    /// Lets a jump lead here.
    fn land(&mut self, jump: usize) {
        let here = self.here();
        match &mut self.proto.code[jump] {
            Op::Jump { to } | Op::JumpIf { to, .. } => *to = here,
            Op::CountStart { end, .. } => *end = here,
            _ => {}
        }
    }

    fn land_all(&mut self, jumps: Vec<usize>) {
        for jump in jumps {
            self.land(jump);
        }
    }

    fn too_complex(&self) -> SyntaxError {
        SyntaxError { line: self.line, message: b"function or expression too complex".to_vec() }
    }

    /// The next registers.
    fn take(&mut self, count: usize) -> Compiled<u8> {
        let first = self.free;
        self.free += count;
        if self.free > REGISTERS_MAX {
            return Err(self.too_complex());
        }
        self.proto.registers = self.proto.registers.max(self.free as u8);
        Ok(first as u8)
    }

    fn constant(&mut self, key: Constant, value: Value) -> u32 {
        *self.constants.entry(key).or_insert_with(|| {
            self.proto.constants.push(value);
            self.proto.constants.len() as u32 - 1
        })
    }

    /// As in Lua 5.1, 0 and -0 are one constant: the first of them in a function.
    fn number(&mut self, number: f64) -> u32 {
        self.constant(Constant::Number((number + 0.0).to_bits()), Value::Number(number))
    }

    fn text(&mut self, text: &Rc<[u8]>) -> u32 {
        let value = self.heap.text(text);
        self.constant(Constant::Text(Rc::clone(text)), value)
    }

    /// Lua reads a local operand when the operation runs. So a shared one is loaded again if a call since may
    /// have changed it.
    fn reload(&mut self, expr: &Expr, operand: u16, since: u32) {
        if let Expr::Local(local) = expr.bare()
            && self.is_shared(*local)
            && self.proto.code[since as usize..].iter().any(|op| matches!(op, Op::Call { .. }))
        {
            self.emit(Op::LoadShared { to: operand as u8, from: self.registers[*local as usize] });
        }
    }

    /// A constant as an operand, if it fits.
    fn constant_operand(&mut self, expr: &Expr) -> Option<u16> {
        let at = match expr {
            Expr::Number(number) => self.number(*number),
            Expr::Text(text) => self.text(text),
            _ => return None,
        };
        u16::try_from(at).ok()?.checked_add(CONSTANT)
    }

    /// Notes how the program names an operand of the next instruction.
    fn name(&mut self, operand: u8, expr: &Expr) {
        let (kind, name) = match expr {
            Expr::Local(local) => ("local", &self.body.locals[*local as usize].name),
            Expr::Captured(at) => ("upvalue", &self.body.captures[*at as usize].1),
            Expr::Global(name) => ("global", name),
            Expr::Suffixed { suffixes, .. } => match suffixes.last() {
                Some((_, Suffix::Index(Expr::Text(name)))) => ("field", name),
                _ => return,
            },
            _ => return,
        };
        self.name_as(operand, kind, Rc::clone(name));
    }

    fn name_as(&mut self, operand: u8, kind: &'static str, name: Rc<[u8]>) {
        let at = self.here();
        self.proto.names.push(Name { at, operand, kind, name });
    }

    /// From now on a variable is in this register, which holds its value.
    fn declare(&mut self, local: u32, register: u8) {
        self.registers[local as usize] = register;
        if self.body.locals[local as usize].is_captured {
            self.emit(Op::Share { at: register });
        }
    }

    fn is_shared(&self, local: u32) -> bool {
        self.body.locals[local as usize].is_captured
    }

    fn block(&mut self, block: &Block) -> Compiled<()> {
        let free = self.free;
        self.statements(block)?;
        self.free = free;
        Ok(())
    }

    fn statements(&mut self, block: &Block) -> Compiled<()> {
        for (line, statement) in block {
            self.line = *line;
            self.statement(statement)?;
        }
        Ok(())
    }

    fn statement(&mut self, statement: &Statement) -> Compiled<()> {
        let free = self.free;
        match statement {
            Statement::Local { first, count, values } => {
                let register = self.free as u8;
                self.list(values, *count as usize)?;
                for at in 0..*count {
                    self.declare(first + at, register + at as u8);
                }
                return Ok(());
            }
            Statement::LocalFunction { local, body } => {
                let register = self.take(1)?;
                if self.is_shared(*local) {
                    self.emit(Op::Nil { to: register, count: 1 });
                    self.declare(*local, register);
                    let function = self.take(1)?;
                    self.function(body, function)?;
                    self.emit(Op::StoreShared { to: register, from: u16::from(function) });
                } else {
                    self.declare(*local, register);
                    self.function(body, register)?;
                }
                self.free = usize::from(register) + 1;
                return Ok(());
            }
            Statement::Assign { targets, values } => self.assign(targets, values)?,
            Statement::Call(call) => {
                self.open(call, 0)?;
            }
            Statement::Do(block) => self.block(block)?,
            Statement::While { condition, block } => {
                let start = self.here();
                let exits = self.jump_if(condition, false)?;
                self.free = free;
                self.in_loop(|this| {
                    this.block(block)?;
                    this.emit(Op::Jump { to: start });
                    this.land_all(exits);
                    Ok(())
                })?;
            }
            Statement::Repeat { block, condition } => {
                let start = self.here();
                self.in_loop(|this| {
                    this.statements(block)?;
                    for jump in this.jump_if(condition, false)? {
                        match &mut this.proto.code[jump] {
                            Op::Jump { to } | Op::JumpIf { to, .. } => *to = start,
                            _ => {}
                        }
                    }
                    Ok(())
                })?;
            }
            Statement::If { arms, otherwise } => {
                let mut ends = Vec::new();
                for (at, (condition, block)) in arms.iter().enumerate() {
                    let exits = self.jump_if(condition, false)?;
                    self.free = free;
                    self.block(block)?;
                    if at + 1 < arms.len() || otherwise.is_some() {
                        ends.push(self.emit(Op::Jump { to: 0 }));
                    }
                    self.land_all(exits);
                }
                if let Some(block) = otherwise {
                    self.block(block)?;
                }
                self.land_all(ends);
            }
            Statement::Count { local, from, to, step, block } => {
                let at = self.take(3)?;
                self.to(from, at)?;
                self.to(to, at + 1)?;
                self.to(step.as_ref().unwrap_or(&Expr::Number(1.0)), at + 2)?;

                let variable = self.take(1)?;
                let start = self.emit(Op::CountStart { at, end: 0 });
                let line = self.line;
                self.in_loop(|this| {
                    let again = this.here();
                    this.declare(*local, variable);
                    this.block(block)?;
                    this.line = line;
                    this.emit(Op::CountNext { at, start: again });
                    this.land(start);
                    Ok(())
                })?;
            }
            Statement::ForIn { first, count, values, block } => {
                let at = self.take(0)?;
                self.list(values, 3)?;
                // A call needs room for a function and two arguments there.
                self.take((*count as usize).max(3))?;

                let start = self.emit(Op::Jump { to: 0 });
                let again = self.here();
                let line = self.line;
                self.in_loop(|this| {
                    for variable in 0..*count {
                        this.declare(first + variable, at + 3 + variable as u8);
                    }
                    this.block(block)?;
                    this.line = line;
                    this.land(start);
                    this.emit(Op::Iterate { at, count: *count as u8 });
                    this.emit(Op::IterateNext { at, start: again });
                    Ok(())
                })?;
            }
            Statement::Return(values) => self.give_back(values)?,
            Statement::Break => {
                let jump = self.emit(Op::Jump { to: 0 });
                if let Some(breaks) = self.breaks.last_mut() {
                    breaks.push(jump);
                }
            }
        }

        self.free = free;
        Ok(())
    }

    fn in_loop(&mut self, inside: impl FnOnce(&mut Self) -> Compiled<()>) -> Compiled<()> {
        self.breaks.push(Vec::new());
        inside(self)?;
        let breaks = self.breaks.pop().unwrap_or_default();
        self.land_all(breaks);
        Ok(())
    }

    fn give_back(&mut self, values: &[Expr]) -> Compiled<()> {
        if let [call @ Expr::Suffixed { .. }] = values
            && call.is_open()
        {
            let from = self.open(call, OPEN)?;
            let last = self.proto.code.len() - 1;
            if let Op::Call { at, args, .. } = self.proto.code[last] {
                self.proto.code[last] = Op::TailCall { at, args };
            }
            self.emit(Op::Return { from, count: OPEN });
            return Ok(());
        }
        if let [Expr::Local(local)] = values
            && !self.is_shared(*local)
        {
            self.emit(Op::Return { from: self.registers[*local as usize], count: 1 });
            return Ok(());
        }
        let from = self.free as u8;
        let count = self.open_list(values)?;
        self.emit(Op::Return { from, count });
        Ok(())
    }

    fn assign(&mut self, targets: &[Expr], values: &[Expr]) -> Compiled<()> {
        if let ([target], [value]) = (targets, values) {
            return self.assign_one(target, value);
        }
        // What is assigned to is worked out first; nothing is assigned before all values are known.
        let mut places = Vec::new();
        for target in targets {
            places.push(match target {
                Expr::Suffixed { first, suffixes } => {
                    let of = self.take(1)?;
                    let Some(((_, Suffix::Index(key)), before)) = suffixes.split_last() else { continue };
                    self.suffixed(first, before, of)?;
                    let key = match self.constant_operand(key) {
                        Some(key) => key,
                        None => {
                            let register = self.take(1)?;
                            self.to(key, register)?;
                            u16::from(register)
                        }
                    };
                    Some((of, key))
                }
                _ => None,
            });
        }

        let first = self.free as u8;
        self.list(values, targets.len())?;
        for (at, (target, place)) in targets.iter().zip(places).enumerate().rev() {
            let from = first + at as u8;
            match place {
                Some((of, key)) => drop(self.emit(Op::SetIndex { of, key, value: u16::from(from) })),
                None => self.store(target, u16::from(from)),
            }
        }
        Ok(())
    }

    fn assign_one(&mut self, target: &Expr, value: &Expr) -> Compiled<()> {
        match target {
            Expr::Local(local) if !self.is_shared(*local) => {
                let register = self.registers[*local as usize];
                if is_read_before_written(value) {
                    return self.to(value, register);
                }
                let from = self.any(value)?;
                self.emit(Op::Move { to: register, from });
            }
            Expr::Suffixed { first, suffixes } => {
                let Some(((line, Suffix::Index(key)), before)) = suffixes.split_last() else { return Ok(()) };
                let of = self.any_suffixed(first, before)?;
                let since = self.here();
                let key_at = self.operand(key)?;
                let value = self.operand(value)?;

                if before.is_empty() {
                    self.reload(first, of.into(), since);
                }
                self.reload(key, key_at, since);
                self.line = *line;
                self.name_base(first, before);
                self.emit(Op::SetIndex { of, key: key_at, value });
            }
            _ => {
                let from = self.operand(value)?;
                self.store(target, from);
            }
        }
        Ok(())
    }

    fn store(&mut self, target: &Expr, from: u16) {
        match target {
            Expr::Local(local) => {
                let to = self.registers[*local as usize];
                if self.is_shared(*local) {
                    self.emit(Op::StoreShared { to, from });
                } else {
                    self.emit(Op::Move { to, from: from as u8 });
                }
            }
            Expr::Captured(at) => drop(self.emit(Op::StoreCaptured { at: *at, from })),
            Expr::Global(name) => {
                let name = self.text(name);
                self.emit(Op::StoreGlobal { from, name });
            }
            _ => {}
        }
    }

    fn function(&mut self, body: &Body, to: u8) -> Compiled<()> {
        let mut proto = compile(self.heap, body, self.source)?;
        let captures =
            body.captures.iter().map(|(capture, _)| Source::of(*capture, &self.registers)).collect();
        if let Some(proto) = Rc::get_mut(&mut proto) {
            proto.captures = captures;
        }
        let at = u16::try_from(self.proto.protos.len()).map_err(|_| self.too_complex())?;
        self.proto.protos.push(proto);
        self.emit(Op::Function { to, at });
        Ok(())
    }
}

/// Does it read all variables before it writes its result? Then that may be one of them.
fn is_read_before_written(expr: &Expr) -> bool {
    match expr {
        Expr::Chain { rest, .. } => rest.len() == 1 && arithmetic(rest[0].0).is_some(),
        Expr::Suffixed { suffixes, .. } => matches!(suffixes[..], [(_, Suffix::Index(_))]),
        Expr::Nil | Expr::Bool(_) | Expr::Number(_) | Expr::Text(_) | Expr::Local(_) => true,
        Expr::Captured(_) | Expr::Global(_) | Expr::Function(_) => true,
        _ => false,
    }
}
