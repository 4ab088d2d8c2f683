//! What the machine runs: instructions over the registers of a function.
//!
//! An operand (`u16`) below [`CONSTANT`] is a register; the others are constants. A count of [`OPEN`] means
//! "as many as there are": up to `top` of the thread.

use std::rc::Rc;

use crate::ast::Capture;
use crate::value::Value;

/// The first operand that is a constant.
pub(crate) const CONSTANT: u16 = 256;
/// The name of the prelude. No program can give it to a chunk.
pub(crate) const LIBRARY_SOURCE: &str = "\0";
/// Any number of values.
pub(crate) const OPEN: u8 = u8::MAX;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Op {
    Move {
        to: u8,
        from: u8,
    },
    Constant {
        to: u8,
        at: u32,
    },
    Bool {
        to: u8,
        is: bool,
    },
    Nil {
        to: u8,
        count: u8,
    },
    /// Makes a variable one that functions share.
    Share {
        at: u8,
    },
    LoadShared {
        to: u8,
        from: u8,
    },
    StoreShared {
        to: u8,
        from: u16,
    },
    LoadCaptured {
        to: u8,
        at: u8,
    },
    StoreCaptured {
        at: u8,
        from: u16,
    },
    LoadGlobal {
        to: u8,
        name: u32,
    },
    StoreGlobal {
        from: u16,
        name: u32,
    },
    Index {
        to: u8,
        of: u8,
        key: u16,
    },
    SetIndex {
        of: u8,
        key: u16,
        value: u16,
    },
    /// A method, and what it is called on.
    Method {
        to: u8,
        of: u8,
        key: u16,
    },
    Arithmetic {
        how: Arithmetic,
        to: u8,
        a: u16,
        b: u16,
    },
    Minus {
        to: u8,
        of: u8,
    },
    Not {
        to: u8,
        of: u8,
    },
    Length {
        to: u8,
        of: u8,
    },
    /// Of `count` registers.
    Concat {
        to: u8,
        from: u8,
        count: u8,
    },
    Jump {
        to: u32,
    },
    JumpIf {
        of: u8,
        is: bool,
        to: u32,
    },
    /// The jump that follows is done if the answer is `is`.
    Compare {
        how: Compare,
        is: bool,
        a: u16,
        b: u16,
    },
    Call {
        at: u8,
        args: u8,
        results: u8,
    },
    TailCall {
        at: u8,
        args: u8,
    },
    Return {
        from: u8,
        count: u8,
    },
    /// `at`: value, limit, step, and the variable of the program.
    CountStart {
        at: u8,
        end: u32,
    },
    CountNext {
        at: u8,
        start: u32,
    },
    /// `at`: function, state, control, and the variables of the program.
    Iterate {
        at: u8,
        count: u8,
    },
    IterateNext {
        at: u8,
        start: u32,
    },
    /// The sizes of its parts, by [`encode_size`].
    Table {
        to: u8,
        list: u8,
        entries: u8,
    },
    /// Registers after `table` go into its list.
    Append {
        table: u8,
        count: u8,
        start: u32,
    },
    Function {
        to: u8,
        at: u16,
    },
    Vararg {
        to: u8,
        count: u8,
    },
    /// The table `arg` of a function that has `...` and does not use it.
    Arguments {
        to: u8,
    },
}

/// A size in one byte, rounded up to four significant bits as Lua 5.1 does it.
pub(crate) const fn encode_size(mut size: usize) -> u8 {
    let mut exponent = 1;
    while size >= 16 {
        size = size.div_ceil(2);
        exponent += 1;
    }
    if size < 8 { size as u8 } else { exponent << 3 | (size as u8 - 8) }
}

pub(crate) const fn decode_size(code: u8) -> usize {
    if code < 8 { code as usize } else { (8 + (code & 7) as usize) << ((code >> 3) - 1) }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Arithmetic {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compare {
    Equal,
    Less,
    LessEqual,
}

/// How a program names the operand of an instruction, for messages.
#[derive(Debug, Clone)]
pub(crate) struct Name {
    pub(crate) at: u32,
    /// 0 is the first one.
    pub(crate) operand: u8,
    pub(crate) kind: &'static str,
    pub(crate) name: Rc<[u8]>,
}

/// A function as it is compiled.
#[derive(Debug, Default)]
pub(crate) struct Proto {
    pub(crate) code: Vec<Op>,
    pub(crate) lines: Vec<u32>,
    pub(crate) constants: Vec<Value>,
    pub(crate) protos: Vec<Rc<Self>>,
    pub(crate) captures: Vec<Source>,
    pub(crate) names: Vec<Name>,
    pub(crate) params: u8,
    pub(crate) is_vararg: bool,
    /// Registers that it uses.
    pub(crate) registers: u8,
    /// Who wrote it, as messages have it. [`LIBRARY_SOURCE`] for the libraries.
    pub(crate) source: Rc<str>,
}

impl Proto {
    /// Is it part of the prelude, and so stands for a function in C?
    pub(crate) fn is_library(&self) -> bool {
        &*self.source == LIBRARY_SOURCE
    }

    /// Its memory, without that of the functions within it.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.code.capacity() * size_of::<Op>()
            + self.lines.capacity() * size_of::<u32>()
            + self.constants.capacity() * size_of::<Value>()
            + self.names.iter().map(|name| size_of::<Name>() + name.name.len()).sum::<usize>()
    }
}

/// Where a new function finds a variable that it captures.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Source {
    Register(u8),
    Captured(u8),
}

impl Source {
    pub(crate) fn of(capture: Capture, registers: &[u8]) -> Self {
        match capture {
            Capture::Local(local) => Self::Register(registers[local as usize]),
            Capture::Captured(at) => Self::Captured(at),
        }
    }
}

const _: () = assert!(size_of::<Op>() == 8);
