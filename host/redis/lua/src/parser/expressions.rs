//! Expressions, and the statements that begin with one.

use super::{Found, Parsed, Parser, Scope};
use crate::ast::{Binary, Body, Expr, Field, Statement, Suffix, Unary};
use crate::code::Arithmetic;
use crate::compile::arithmetic;
use crate::lexer::Token;
use crate::machine::calculate;

/// How strong an operator binds to its left and to its right.
const fn strength(sign: &str) -> Option<(u8, u8)> {
    Some(match sign.as_bytes() {
        b"or" => (1, 1),
        b"and" => (2, 2),
        b"<" | b">" | b"<=" | b">=" | b"~=" | b"==" => (3, 3),
        b".." => (5, 4),
        b"+" | b"-" => (6, 6),
        b"*" | b"/" | b"%" => (7, 7),
        b"^" => (10, 9),
        _ => return None,
    })
}
const UNARY: u8 = 8;

const fn binary(sign: &str) -> Binary {
    match sign.as_bytes() {
        b"or" => Binary::Or,
        b"and" => Binary::And,
        b"<" => Binary::Less,
        b">" => Binary::Greater,
        b"<=" => Binary::LessEqual,
        b">=" => Binary::GreaterEqual,
        b"~=" => Binary::NotEqual,
        b"==" => Binary::Equal,
        b"+" => Binary::Add,
        b"-" => Binary::Sub,
        b"*" => Binary::Mul,
        b"/" => Binary::Div,
        b"%" => Binary::Mod,
        _ => Binary::Pow,
    }
}

/// The result of an operator on two numerals, where Lua's compiler computes it.
fn folded(op: Binary, left: &Expr, right: &Expr) -> Option<f64> {
    let (&Expr::Number(a), &Expr::Number(b)) = (left.bare(), right.bare()) else { return None };
    let how = arithmetic(op).filter(|how| b != 0.0 || !matches!(how, Arithmetic::Div | Arithmetic::Mod))?;
    Some(calculate(how, a, b)).filter(|number| !number.is_nan())
}

impl Parser<'_> {
    pub(super) fn expressions(&mut self) -> Parsed<Vec<Expr>> {
        let mut list = vec![self.expression()?];
        while self.accept(",")? {
            list.push(self.expression()?);
        }
        Ok(list)
    }

    pub(super) fn expression(&mut self) -> Parsed<Expr> {
        self.above(0)
    }

    /// An expression of operators that bind stronger than `limit`.
    fn above(&mut self, limit: u8) -> Parsed<Expr> {
        self.enter()?;
        let unary = match self.token {
            Token::Sign("not") => Some(Unary::Not),
            Token::Sign("-") => Some(Unary::Minus),
            Token::Sign("#") => Some(Unary::Length),
            _ => None,
        };
        let mut left = match unary {
            Some(unary) => {
                self.advance()?;
                let of = self.above(UNARY)?;
                match (unary, of.bare()) {
                    (Unary::Minus, Expr::Number(number)) => Expr::Number(-number),
                    _ => Expr::Unary(unary, self.line, Box::new(of)),
                }
            }
            None => self.simple()?,
        };

        while let Token::Sign(sign) = self.token
            && let Some((to_left, to_right)) = strength(sign)
            && to_left > limit
        {
            self.advance()?;
            if sign == ".." {
                // It binds to the right. A list of its operands keeps a long one flat.
                let mut parts = vec![left, self.above(to_left)?];
                while self.accept("..")? {
                    parts.push(self.above(to_left)?);
                }
                left = Expr::Concat(self.line, parts);
                continue;
            }

            let right = self.above(to_right)?;
            if let Some(number) = folded(binary(sign), &left, &right) {
                left = Expr::Number(number);
                continue;
            }

            let line = self.line;
            left = match left {
                Expr::Chain { first, mut rest } => {
                    rest.push((binary(sign), line, right));
                    Expr::Chain { first, rest }
                }
                first => Expr::Chain { first: Box::new(first), rest: vec![(binary(sign), line, right)] },
            };
        }

        self.depth -= 1;
        Ok(left)
    }

    fn simple(&mut self) -> Parsed<Expr> {
        let line = self.lexer.line;
        match self.token {
            Token::Number(number) => self.advance().map(|_| Expr::Number(number)),
            Token::Text(_) => self.advance().map(|token| match token {
                Token::Text(text) => Expr::Text(text),
                _ => Expr::Nil,
            }),
            Token::Sign("nil") => self.advance().map(|_| Expr::Nil),
            Token::Sign("true") => self.advance().map(|_| Expr::Bool(true)),
            Token::Sign("false") => self.advance().map(|_| Expr::Bool(false)),
            Token::Sign("...") => {
                if !self.scope().body.is_vararg && self.scopes.len() > 1 {
                    return Err(self.lexer.error_near("cannot use '...' outside a vararg function"));
                }
                self.scope().body.uses_vararg = true;
                self.advance().map(|_| Expr::Vararg)
            }
            Token::Sign("{") => self.table(),
            Token::Sign("function") => {
                self.advance()?;
                Ok(Expr::Function(self.function(line, false)?))
            }
            _ => self.suffixed(),
        }
    }

    fn variable(&mut self) -> Parsed<Expr> {
        let name = self.name()?;
        Ok(match self.find(&name)? {
            Found::Local(local) => Expr::Local(local),
            Found::Captured(at) => Expr::Captured(at),
            Found::Global => Expr::Global(name),
        })
    }

    fn suffixed(&mut self) -> Parsed<Expr> {
        let line = self.lexer.line;
        let first = match self.token {
            Token::Sign("(") => {
                self.advance()?;
                let inner = self.expression()?;
                self.close(")", "(", line)?;
                Expr::One(Box::new(inner))
            }
            Token::Name(_) => self.variable()?,
            _ => return Err(self.lexer.error_near("unexpected symbol")),
        };

        let mut suffixes = Vec::new();
        loop {
            let line = self.lexer.line;
            let suffix = match self.token {
                Token::Sign(".") => {
                    self.advance()?;
                    Suffix::Index(Expr::Text(self.name()?))
                }
                Token::Sign("[") => {
                    self.advance()?;
                    let key = self.expression()?;
                    self.expect("]")?;
                    Suffix::Index(key)
                }
                Token::Sign(":") => {
                    self.advance()?;
                    let name = self.name()?;
                    Suffix::Method(name, self.arguments()?)
                }
                Token::Sign("(" | "{") | Token::Text(_) => Suffix::Call(self.arguments()?),
                _ => break,
            };
            suffixes.push((line, suffix));
        }

        Ok(if suffixes.is_empty() { first } else { Expr::Suffixed { first: Box::new(first), suffixes } })
    }

    fn arguments(&mut self) -> Parsed<Vec<Expr>> {
        let line = self.lexer.line;
        match self.token {
            Token::Text(_) => Ok(vec![self.simple()?]),
            Token::Sign("{") => Ok(vec![self.table()?]),
            Token::Sign("(") => {
                if self.line != line {
                    return Err(self.lexer.error_near("ambiguous syntax (function call x new statement)"));
                }
                self.advance()?;
                if self.accept(")")? {
                    return Ok(Vec::new());
                }
                let list = self.expressions()?;
                self.close(")", "(", line)?;
                Ok(list)
            }
            _ => Err(self.lexer.error_near("function arguments expected")),
        }
    }

    fn table(&mut self) -> Parsed<Expr> {
        let line = self.lexer.line;
        self.expect("{")?;

        let mut fields = Vec::new();
        while !self.is("}") {
            let is_named = matches!(self.token, Token::Name(_)) && *self.peek()? == Token::Sign("=");
            fields.push(if is_named {
                let name = Expr::Text(self.name()?);
                self.expect("=")?;
                Field::Named(name, self.expression()?)
            } else if self.accept("[")? {
                let key = self.expression()?;
                self.expect("]")?;
                self.expect("=")?;
                Field::Named(key, self.expression()?)
            } else {
                Field::Item(self.expression()?)
            });
            if !self.accept(",")? && !self.accept(";")? {
                break;
            }
        }

        self.close("}", "{", line)?;
        Ok(Expr::Table(fields))
    }

    /// From the brackets of its parameters to its `end`.
    pub(super) fn function(&mut self, line: u32, is_method: bool) -> Parsed<Box<Body>> {
        self.enter()?;
        self.scopes.push(Scope { body: Body { line, ..Body::default() }, ..Scope::default() });
        if is_method {
            self.declare(b"self"[..].into());
        }

        self.expect("(")?;
        while !self.is(")") {
            if self.accept("...")? {
                self.scope().body.is_vararg = true;
                break;
            }
            let name = self.name()?;
            self.declare(name);
            if !self.accept(",")? {
                break;
            }
            if self.is(")") {
                return Err(self.lexer.error_near("<name> or '...' expected"));
            }
        }
        self.expect(")")?;

        let params = self.scope().body.locals.len();
        self.scope().body.params = params;
        self.show(0, params as u32)?;
        if self.scope().body.is_vararg {
            let arg = self.declare(b"arg"[..].into());
            self.scope().body.arg = Some(arg);
            self.show(arg, 1)?;
        }

        let block = self.block()?;
        let last_line = self.lexer.line;
        self.close("end", "function", line)?;
        self.depth -= 1;

        let mut body = self.scopes.pop().unwrap_or_default().body;
        body.block = block;
        body.last_line = last_line;
        Ok(Box::new(body))
    }

    pub(super) fn function_statement(&mut self, line: u32) -> Parsed<Statement> {
        self.advance()?;
        let first = self.variable()?;
        let mut suffixes = Vec::new();
        let mut is_method = false;
        while !is_method && (self.is(".") || self.is(":")) {
            is_method = self.is(":");
            self.advance()?;
            suffixes.push((line, Suffix::Index(Expr::Text(self.name()?))));
        }
        let target =
            if suffixes.is_empty() { first } else { Expr::Suffixed { first: Box::new(first), suffixes } };
        let body = self.function(line, is_method)?;
        Ok(Statement::Assign { targets: vec![target], values: vec![Expr::Function(body)] })
    }

    pub(super) fn expression_statement(&mut self) -> Parsed<Statement> {
        let first = self.suffixed()?;
        if !self.is("=") && !self.is(",") {
            if !first.is_open() {
                return Err(self.lexer.error_near("'=' expected"));
            }
            return Ok(Statement::Call(first));
        }
        let mut targets = vec![first];
        while self.accept(",")? {
            targets.push(self.suffixed()?);
        }
        if targets.iter().any(|target| target.is_open() || matches!(target, Expr::One(_))) {
            return Err(self.lexer.error_near("syntax error"));
        }
        self.expect("=")?;
        Ok(Statement::Assign { targets, values: self.expressions()? })
    }
}
