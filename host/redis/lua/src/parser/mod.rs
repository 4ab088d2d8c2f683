//! Tokens into a tree, with all names resolved.

use std::rc::Rc;

use crate::ast::{Block, Body, Capture, Local, Statement};
use crate::lexer::{Lexer, SyntaxError, Token};

mod expressions;

/// Brackets, blocks and functions in one another.
const DEPTH_MAX: u32 = 200;
/// Variables of a function that are in use at once.
const LOCALS_MAX: usize = 200;
/// Variables of outer functions that one uses.
const CAPTURES_MAX: usize = 60;

/// A function that is being read.
#[derive(Default)]
struct Scope {
    body: Body,
    /// The variables that can be seen now.
    visible: Vec<u32>,
    loops: u32,
}

enum Found {
    Local(u32),
    Captured(u8),
    Global,
}

pub(crate) struct Parser<'s> {
    lexer: Lexer<'s>,
    token: Token,
    /// The line of the token before.
    line: u32,
    ahead: Option<(Token, u32)>,
    scopes: Vec<Scope>,
    depth: u32,
    tokens: usize,
    tokens_max: usize,
}

type Parsed<T> = Result<T, SyntaxError>;

/// Reads a program: the body of a function that takes any arguments.
pub(crate) fn parse(source: &[u8], tokens_max: usize) -> Parsed<Body> {
    let mut lexer = Lexer::new(source);
    let token = lexer.token()?;
    let mut parser =
        Parser { lexer, token, line: 1, ahead: None, scopes: Vec::new(), depth: 0, tokens: 0, tokens_max };
    parser.scopes.push(Scope::default());
    let block = parser.block()?;
    if parser.token != Token::End {
        return Err(parser.expected("<eof>"));
    }
    let line = parser.line;
    let mut body = parser.scopes.pop().unwrap_or_default().body;
    body.is_vararg = true;
    body.last_line = line;
    body.block = block;
    Ok(body)
}

impl Parser<'_> {
    fn advance(&mut self) -> Parsed<Token> {
        self.tokens += 1;
        if self.tokens > self.tokens_max {
            return Err(self
                .lexer
                .error_near(&format!("chunk exceeds the limit of {} tokens", self.tokens_max)));
        }
        self.line = self.lexer.line;
        let next = match self.ahead.take() {
            Some((token, _)) => token,
            None => self.lexer.token()?,
        };
        Ok(std::mem::replace(&mut self.token, next))
    }

    /// The token after this one.
    fn peek(&mut self) -> Parsed<&Token> {
        if self.ahead.is_none() {
            let token = self.lexer.token()?;
            self.ahead = Some((token, self.lexer.line));
        }
        Ok(self.ahead.as_ref().map_or(&Token::End, |(token, _)| token))
    }

    fn is(&self, sign: &str) -> bool {
        matches!(self.token, Token::Sign(this) if this == sign)
    }

    fn accept(&mut self, sign: &str) -> Parsed<bool> {
        let is = self.is(sign);
        if is {
            self.advance()?;
        }
        Ok(is)
    }

    fn expected(&self, what: &str) -> SyntaxError {
        self.lexer.error_near(&format!("'{what}' expected"))
    }

    fn expect(&mut self, sign: &str) -> Parsed<()> {
        if self.accept(sign)? { Ok(()) } else { Err(self.expected(sign)) }
    }

    /// The end of what began with `open` in `line`.
    fn close(&mut self, sign: &str, open: &str, line: u32) -> Parsed<()> {
        if self.accept(sign)? {
            return Ok(());
        }
        if line == self.lexer.line {
            return Err(self.expected(sign));
        }
        Err(self.lexer.error_near(&format!("'{sign}' expected (to close '{open}' at line {line})")))
    }

    fn name(&mut self) -> Parsed<Rc<[u8]>> {
        if !matches!(self.token, Token::Name(_)) {
            return Err(self.lexer.error_near("<name> expected"));
        }
        let Token::Name(name) = self.advance()? else { unreachable!("it is a name") };
        Ok(name)
    }

    fn enter(&mut self) -> Parsed<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.lexer.error_near("chunk has too many syntax levels"));
        }
        Ok(())
    }

    fn scope(&mut self) -> &mut Scope {
        self.scopes.last_mut().expect("a function is being read")
    }

    /// A variable that cannot be seen yet.
    fn declare(&mut self, name: Rc<[u8]>) -> u32 {
        let locals = &mut self.scope().body.locals;
        locals.push(Local { name, is_captured: false, is_used: false });
        locals.len() as u32 - 1
    }

    fn declare_all(&mut self, names: Vec<Rc<[u8]>>) {
        for name in names {
            self.declare(name);
        }
    }

    fn show(&mut self, first: u32, count: u32) -> Parsed<()> {
        self.scope().visible.extend(first..first + count);
        if self.scope().visible.len() > LOCALS_MAX {
            let line = self.scope().body.line;
            return Err(self.limit(line, LOCALS_MAX, "local variables"));
        }
        Ok(())
    }

    fn limit(&self, line: u32, max: usize, what: &str) -> SyntaxError {
        let place = if line == 0 { "main function".into() } else { format!("function at line {line}") };
        let message = format!("{place} has more than {max} {what}").into_bytes();
        SyntaxError { line: self.lexer.line, message }
    }

    fn find(&mut self, name: &[u8]) -> Parsed<Found> {
        let depth = self.scopes.len() - 1;
        self.find_in(depth, name)
    }

    fn find_in(&mut self, depth: usize, name: &[u8]) -> Parsed<Found> {
        let scope = &self.scopes[depth];
        let seen = |local: &&u32| *scope.body.locals[**local as usize].name == *name;
        if let Some(&local) = scope.visible.iter().rev().find(seen) {
            self.scopes[depth].body.locals[local as usize].is_used = true;
            return Ok(Found::Local(local));
        }
        if let Some(at) = scope.body.captures.iter().position(|(_, known)| **known == *name) {
            return Ok(Found::Captured(at as u8));
        }

        if depth == 0 {
            return Ok(Found::Global);
        }
        let capture = match self.find_in(depth - 1, name)? {
            Found::Global => return Ok(Found::Global),
            Found::Local(local) => {
                self.scopes[depth - 1].body.locals[local as usize].is_captured = true;
                Capture::Local(local)
            }
            Found::Captured(at) => Capture::Captured(at),
        };

        let line = self.scopes[depth].body.line;
        let captures = &mut self.scopes[depth].body.captures;
        captures.push((capture, name.into()));
        if captures.len() > CAPTURES_MAX {
            return Err(self.limit(line, CAPTURES_MAX, "upvalues"));
        }
        Ok(Found::Captured(self.scopes[depth].body.captures.len() as u8 - 1))
    }

    fn block(&mut self) -> Parsed<Block> {
        self.enter()?;
        let seen = self.scope().visible.len();
        let block = self.open_block()?;
        self.scope().visible.truncate(seen);
        self.depth -= 1;
        Ok(block)
    }

    /// Statements whose variables stay visible.
    fn open_block(&mut self) -> Parsed<Block> {
        let mut block = Block::new();
        while !self.is_end_of_block() {
            let line = self.lexer.line;
            let is_last = self.is("return") || self.is("break");
            block.push((line, self.statement()?));
            self.accept(";")?;
            if is_last {
                break;
            }
        }
        Ok(block)
    }

    fn is_end_of_block(&self) -> bool {
        matches!(self.token, Token::End | Token::Sign("end" | "else" | "elseif" | "until"))
    }

    fn statement(&mut self) -> Parsed<Statement> {
        let line = self.lexer.line;
        let Token::Sign(sign) = self.token else { return self.expression_statement() };
        match sign {
            "if" => self.if_statement(line),
            "while" => {
                self.advance()?;
                let condition = self.expression()?;
                self.expect("do")?;
                let block = self.loop_block()?;
                self.close("end", "while", line)?;
                Ok(Statement::While { condition, block })
            }
            "do" => {
                self.advance()?;
                let block = self.block()?;
                self.close("end", "do", line)?;
                Ok(Statement::Do(block))
            }
            "for" => self.for_statement(line),
            "repeat" => {
                self.advance()?;
                self.enter()?;
                self.scope().loops += 1;
                let seen = self.scope().visible.len();
                let block = self.open_block()?;
                self.scope().loops -= 1;
                // The block's variables are still visible in the condition.
                self.close("until", "repeat", line)?;
                let condition = self.expression()?;
                self.scope().visible.truncate(seen);
                self.depth -= 1;
                Ok(Statement::Repeat { block, condition })
            }
            "function" => self.function_statement(line),
            "local" => {
                self.advance()?;
                if self.accept("function")? {
                    let name = self.name()?;
                    let local = self.declare(name);
                    self.show(local, 1)?;
                    let body = self.function(line, false)?;
                    return Ok(Statement::LocalFunction { local, body });
                }
                self.local_statement()
            }
            "return" => {
                self.advance()?;
                let is_empty = self.is_end_of_block() || self.is(";");
                Ok(Statement::Return(if is_empty { Vec::new() } else { self.expressions()? }))
            }
            "break" => {
                self.advance()?;
                if self.scope().loops == 0 {
                    return Err(self.lexer.error_near("no loop to break"));
                }
                Ok(Statement::Break)
            }
            _ => self.expression_statement(),
        }
    }

    fn loop_block(&mut self) -> Parsed<Block> {
        self.scope().loops += 1;
        let block = self.block()?;
        self.scope().loops -= 1;
        Ok(block)
    }

    fn if_statement(&mut self, line: u32) -> Parsed<Statement> {
        let mut arms = Vec::new();
        while self.accept("if")? || self.accept("elseif")? {
            let condition = self.expression()?;
            self.expect("then")?;
            arms.push((condition, self.block()?));
            if !self.is("elseif") {
                break;
            }
        }
        let otherwise = if self.accept("else")? { Some(self.block()?) } else { None };
        self.close("end", "if", line)?;
        Ok(Statement::If { arms, otherwise })
    }

    fn for_statement(&mut self, line: u32) -> Parsed<Statement> {
        self.advance()?;
        let mut names = vec![self.name()?];
        let seen = self.scope().visible.len();

        let statement = if self.accept("=")? {
            let from = self.expression()?;
            self.expect(",")?;
            let to = self.expression()?;
            let step = if self.accept(",")? { Some(self.expression()?) } else { None };
            self.expect("do")?;
            let local = self.declare(names.swap_remove(0));
            self.show(local, 1)?;
            Statement::Count { local, from, to, step, block: self.loop_block()? }
        } else {
            while self.accept(",")? {
                names.push(self.name()?);
            }
            if !self.is("in") {
                return Err(self.lexer.error_near("'=' or 'in' expected"));
            }

            self.advance()?;
            let values = self.expressions()?;
            self.expect("do")?;
            let count = names.len() as u32;
            let first = self.scope().body.locals.len() as u32;
            self.declare_all(names);
            self.show(first, count)?;
            Statement::ForIn { first, count, values, block: self.loop_block()? }
        };

        self.scope().visible.truncate(seen);
        self.close("end", "for", line)?;
        Ok(statement)
    }

    fn local_statement(&mut self) -> Parsed<Statement> {
        let mut names = vec![self.name()?];
        while self.accept(",")? {
            names.push(self.name()?);
        }
        let values = if self.accept("=")? { self.expressions()? } else { Vec::new() };
        let first = self.scope().body.locals.len() as u32;
        let count = names.len() as u32;
        self.declare_all(names);
        self.show(first, count)?;
        Ok(Statement::Local { first, count, values })
    }
}
