//! A program as a tree. Names are resolved already: what a function declares has a number in it.
//!
//! Chains of operators and of calls are flat, so that the depth of a tree is the depth of its brackets and
//! blocks, which the parser bounds.

use std::rc::Rc;

/// A variable that a function declares.
#[derive(Debug, Clone)]
pub(crate) struct Local {
    pub(crate) name: Rc<[u8]>,
    /// An inner function uses it.
    pub(crate) is_captured: bool,
    pub(crate) is_used: bool,
}

/// Where a function finds a variable of an outer one when it is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capture {
    /// A variable of the function around it.
    Local(u32),
    /// One that the function around it has captured.
    Captured(u8),
}

/// A function.
#[derive(Debug, Default)]
pub(crate) struct Body {
    pub(crate) line: u32,
    pub(crate) last_line: u32,
    /// The first of the locals.
    pub(crate) params: usize,
    pub(crate) is_vararg: bool,
    /// `...` is among its expressions.
    pub(crate) uses_vararg: bool,
    /// The variable `arg` that comes with a parameter `...`.
    pub(crate) arg: Option<u32>,
    pub(crate) locals: Vec<Local>,
    pub(crate) captures: Vec<(Capture, Rc<[u8]>)>,
    pub(crate) block: Block,
}

pub(crate) type Block = Vec<(u32, Statement)>;

#[derive(Debug)]
pub(crate) enum Statement {
    Local { first: u32, count: u32, values: Vec<Expr> },
    LocalFunction { local: u32, body: Box<Body> },
    Assign { targets: Vec<Expr>, values: Vec<Expr> },
    Call(Expr),
    Do(Block),
    While { condition: Expr, block: Block },
    Repeat { block: Block, condition: Expr },
    If { arms: Vec<(Expr, Block)>, otherwise: Option<Block> },
    Count { local: u32, from: Expr, to: Expr, step: Option<Expr>, block: Block },
    ForIn { first: u32, count: u32, values: Vec<Expr>, block: Block },
    Return(Vec<Expr>),
    Break,
}

#[derive(Debug)]
pub(crate) enum Expr {
    Nil,
    Bool(bool),
    Number(f64),
    Text(Rc<[u8]>),
    Vararg,
    Function(Box<Body>),
    Local(u32),
    Captured(u8),
    Global(Rc<[u8]>),
    /// One value in brackets.
    One(Box<Expr>),
    Table(Vec<Field>),
    /// `a.b[c]:d(e)`
    Suffixed {
        first: Box<Expr>,
        suffixes: Vec<(u32, Suffix)>,
    },
    Unary(Unary, u32, Box<Expr>),
    /// From left to right: `((a op b) op c)`.
    Chain {
        first: Box<Expr>,
        rest: Vec<(Binary, u32, Expr)>,
    },
    /// `a .. b .. c`
    Concat(u32, Vec<Expr>),
}

#[derive(Debug)]
pub(crate) enum Field {
    Item(Expr),
    Named(Expr, Expr),
}

#[derive(Debug)]
pub(crate) enum Suffix {
    Index(Expr),
    Call(Vec<Expr>),
    Method(Rc<[u8]>, Vec<Expr>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unary {
    Minus,
    Not,
    Length,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Binary {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    And,
    Or,
}

impl Expr {
    /// Without the parentheses around it.
    pub(crate) fn bare(&self) -> &Self {
        let mut expr = self;
        while let Self::One(inner) = expr {
            expr = inner;
        }
        expr
    }

    /// May it give any number of values?
    pub(crate) fn is_open(&self) -> bool {
        match self {
            Self::Vararg => true,
            Self::Suffixed { suffixes, .. } => !matches!(suffixes.last(), Some((_, Suffix::Index(_)))),
            _ => false,
        }
    }
}
