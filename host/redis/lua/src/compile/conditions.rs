//! Jumps that depend on an expression.

use super::{Compiled, Compiler};
use crate::ast::{Binary, Expr, Unary};
use crate::code::{Arithmetic, Compare, Op};

/// Operators of a condition that are followed one by one. A longer one is worked out as a value.
const FOLLOWED_MAX: usize = 20;

pub(crate) const fn arithmetic(op: Binary) -> Option<Arithmetic> {
    Some(match op {
        Binary::Add => Arithmetic::Add,
        Binary::Sub => Arithmetic::Sub,
        Binary::Mul => Arithmetic::Mul,
        Binary::Div => Arithmetic::Div,
        Binary::Mod => Arithmetic::Mod,
        Binary::Pow => Arithmetic::Pow,
        _ => return None,
    })
}

/// What is compared, how, and what the answer must be.
pub(super) const fn compare(op: Binary, a: u16, b: u16) -> (Compare, bool, u16, u16) {
    match op {
        Binary::Less => (Compare::Less, true, a, b),
        Binary::LessEqual => (Compare::LessEqual, true, a, b),
        Binary::Greater => (Compare::Less, true, b, a),
        Binary::GreaterEqual => (Compare::LessEqual, true, b, a),
        Binary::NotEqual => (Compare::Equal, false, a, b),
        _ => (Compare::Equal, true, a, b),
    }
}

impl Compiler<'_> {
    /// Jumps if an expression is true, or if it is not; gives the jumps, which lead nowhere yet.
    pub(super) fn jump_if(&mut self, expr: &Expr, is: bool) -> Compiled<Vec<usize>> {
        let free = self.free;
        let jumps = match expr {
            Expr::One(inner) => self.jump_if(inner, is)?,
            Expr::Unary(Unary::Not, _, inner) => self.jump_if(inner, !is)?,
            Expr::Chain { first, rest } if rest.len() <= FOLLOWED_MAX => {
                self.jump_if_chain(first, rest, is)?
            }
            _ => {
                let of = self.any(expr)?;
                vec![self.emit(Op::JumpIf { of, is, to: 0 })]
            }
        };
        self.free = free;
        Ok(jumps)
    }

    fn jump_if_chain(
        &mut self,
        first: &Expr,
        rest: &[(Binary, u32, Expr)],
        is: bool,
    ) -> Compiled<Vec<usize>> {
        let free = self.free;
        let Some(((op, line, right), before)) = rest.split_last() else { return self.jump_if(first, is) };
        let jumps = match op {
            Binary::And | Binary::Or => {
                // The left side decides alone if it is what `or` wants, or not what `and` wants.
                let decides = *op == Binary::Or;
                let mut decided = self.jump_if_chain(first, before, decides)?;
                let mut jumps = self.jump_if(right, is)?;
                if decides == is {
                    jumps.append(&mut decided);
                } else {
                    self.land_all(decided);
                }
                jumps
            }
            _ if arithmetic(*op).is_some() => {
                let of = self.take(1)?;
                self.chain(first, rest, of)?;
                vec![self.emit(Op::JumpIf { of, is, to: 0 })]
            }
            _ => {
                let left = if before.is_empty() {
                    self.operand(first)?
                } else {
                    let to = self.take(1)?;
                    self.chain(first, before, to)?;
                    u16::from(to)
                };

                let since = self.here();
                let right_at = self.operand(right)?;
                if before.is_empty() {
                    self.reload(first, left, since);
                }

                self.line = *line;
                let (how, is_so, a, b) = compare(*op, left, right_at);
                self.emit(Op::Compare { how, is: is_so == is, a, b });
                vec![self.emit(Op::Jump { to: 0 })]
            }
        };

        self.free = free;
        Ok(jumps)
    }
}
