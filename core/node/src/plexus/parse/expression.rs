//! The expression grammar, from the loosest operator to the tightest.

use nervix_wire::ProtocolVersion;

use super::{Expected, Parsed, Parser};
use crate::plexus::ast::{BinaryOp, Expr, ExprKind, Function, Name, Scalar, Source};
use crate::plexus::lex::{is_reserved, Symbol, TokenKind};
use crate::plexus::{units, unsupported, ErrorKind, SyntaxError};

/// Deeper expressions are refused, since everything that walks one recurses.
const MAX_DEPTH: usize = 96;

const COMPARISONS: &[(Symbol, BinaryOp)] = &[
    (Symbol::Equal, BinaryOp::Equal),
    (Symbol::NotEqual, BinaryOp::NotEqual),
    (Symbol::LessEqual, BinaryOp::LessEqual),
    (Symbol::Less, BinaryOp::Less),
    (Symbol::GreaterEqual, BinaryOp::GreaterEqual),
    (Symbol::Greater, BinaryOp::Greater),
];
const SUMS: &[(Symbol, BinaryOp)] = &[
    (Symbol::Plus, BinaryOp::Add),
    (Symbol::Minus, BinaryOp::Subtract),
];
const PRODUCTS: &[(Symbol, BinaryOp)] = &[
    (Symbol::Star, BinaryOp::Multiply),
    (Symbol::Slash, BinaryOp::Divide),
];

type Rule<P> = fn(&mut P) -> Parsed<Expr>;

impl Parser<'_> {
    /// Parses a whole expression. An unsupported one is skipped, so that the rest of the statement
    /// is still checked.
    pub(super) fn expression(&mut self) -> Parsed<Expr> {
        let first = self.position;
        let start = self.start();
        match self.disjunction() {
            Err(error) if matches!(error.kind, ErrorKind::Unsupported(_)) => {
                self.skipped.get_or_insert(error);
                self.position = first;
                self.skip_expression();
                self.finish(ExprKind::Null, start)
            }
            parsed => parsed,
        }
    }

    fn skip_expression(&mut self) {
        let mut depth = 0_usize;
        let mut follows_operand = false;
        while let Some(token) = self.token() {
            let text = self.source(token.span);
            let is_any = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
            let ends = is_any(&[",", ")", "]", "}"])
                || (follows_operand && is_any(unsupported::AFTER_EXPRESSIONS));
            if text == ";" || (ends && depth == 0) {
                return;
            }
            let closes = is_any(&[")", "]", "}"]);
            depth = depth + usize::from(is_any(&["(", "[", "{"])) - usize::from(closes);
            follows_operand = match token.kind {
                TokenKind::Symbol(_) | TokenKind::Other => closes,
                TokenKind::Word if is_reserved(text) => {
                    is_any(&["END", "TRUE", "FALSE", "NULL"])
                        || self.is_symbol_at(self.position.wrapping_sub(1), Symbol::Dot)
                }
                _ => true,
            };
            self.position += 1;
        }
    }

    fn disjunction(&mut self) -> Parsed<Expr> {
        self.chain("OR", Self::conjunction, ExprKind::Or)
    }

    fn conjunction(&mut self) -> Parsed<Expr> {
        self.chain("AND", Self::comparison, ExprKind::And)
    }

    /// Parses operands separated by a keyword into one level, so that long chains do not nest.
    fn chain(
        &mut self,
        keyword: &'static str,
        operand: Rule<Self>,
        kind: fn(Vec<Expr>) -> ExprKind,
    ) -> Parsed<Expr> {
        let start = self.start();
        let first = operand(self)?;
        if !self.take_keyword(keyword) {
            return Ok(first);
        }
        let mut operands = vec![first, operand(self)?];
        while self.take_keyword(keyword) {
            operands.push(operand(self)?);
        }
        self.finish(kind(operands), start)
    }

    fn comparison(&mut self) -> Parsed<Expr> {
        let mut left = self.sum()?;
        loop {
            if let Some(op) = self.take_comparison()? {
                let right = self.sum()?;
                left = self.join(op, left, right)?;
                continue;
            }
            let negated = self.take_keyword("NOT");
            left = if self.take_keyword("IN") {
                self.membership(left, negated)?
            } else if self.take_keyword("BETWEEN") {
                self.range(left, negated)?
            } else if negated {
                return self.unexpected();
            } else {
                return Ok(left);
            };
        }
    }

    fn take_comparison(&mut self) -> Parsed<Option<BinaryOp>> {
        let start = self.start();
        if !self.take_keyword("IS") {
            return Ok(self.take_operator(COMPARISONS));
        }
        let negated = self.take_keyword("NOT");
        if self.take_unsuggested("NULL") {
            return self.refuse(
                "there is no IS NULL; write is_null(x) or NOT is_null(x)",
                start,
            );
        }
        self.expect_keywords(&["DISTINCT", "FROM"])?;
        Ok(Some(if negated {
            BinaryOp::NotDistinct
        } else {
            BinaryOp::Distinct
        }))
    }

    fn membership(&mut self, operand: Expr, negated: bool) -> Parsed<Expr> {
        let start = operand.span.start;
        let kind = ExprKind::In {
            operand: Box::new(operand),
            items: self.arguments()?,
            negated,
        };
        self.finish(kind, start)
    }

    fn range(&mut self, operand: Expr, negated: bool) -> Parsed<Expr> {
        let start = operand.span.start;
        let low = self.sum()?;
        self.expect_keyword("AND")?;
        let operands = Box::new([operand, low, self.sum()?]);
        self.finish(ExprKind::Between { operands, negated }, start)
    }

    fn sum(&mut self) -> Parsed<Expr> {
        self.fold_left(SUMS, Self::product)
    }

    fn product(&mut self) -> Parsed<Expr> {
        let product = self.fold_left(PRODUCTS, Self::unary)?;
        self.refuse_sign("%", "the % operator")?;
        Ok(product)
    }

    fn fold_left(&mut self, operators: &[(Symbol, BinaryOp)], operand: Rule<Self>) -> Parsed<Expr> {
        let mut left = operand(self)?;
        while let Some(op) = self.take_operator(operators) {
            let right = operand(self)?;
            left = self.join(op, left, right)?;
        }
        Ok(left)
    }

    fn take_operator(&mut self, operators: &[(Symbol, BinaryOp)]) -> Option<BinaryOp> {
        operators
            .iter()
            .find_map(|(symbol, op)| self.take_symbol(*symbol).then_some(*op))
    }

    fn unary(&mut self) -> Parsed<Expr> {
        let start = self.start();
        let kind = if self.take_symbol(Symbol::Minus) {
            ExprKind::Negate
        } else if self.take_keyword("NOT") {
            ExprKind::Not
        } else {
            return self.cast();
        };
        let operand = self.nested(Self::unary)?;
        self.finish(kind(Box::new(operand)), start)
    }

    fn cast(&mut self) -> Parsed<Expr> {
        let start = self.start();
        let mut operand = self.primary()?;
        while self.take_keyword("AS") {
            let type_start = self.start();
            let take_type = |to: &Scalar| {
                self.take_keyword(to.keyword())
                    || to
                        .arrow_name()
                        .is_some_and(|name| self.take_unsuggested(name))
            };
            let Some(to) = Scalar::ALL.into_iter().find(take_type) else {
                return self.unexpected();
            };
            if to == Scalar::Duration {
                self.require(ProtocolVersion::Nxel, type_start)?;
            }
            operand = self.finish(
                ExprKind::Cast {
                    operand: Box::new(operand),
                    to,
                },
                start,
            )?;
        }
        Ok(operand)
    }

    fn primary(&mut self) -> Parsed<Expr> {
        self.record_expected(Expected::Expression);
        self.record_expected(Expected::Field);
        self.refuse_unsupported(unsupported::EXPRESSIONS)?;
        self.refuse_sign("[", "list literals")?;
        let start = self.start();
        let kind = match self.token().map(|token| &token.kind) {
            Some(TokenKind::Text(_)) => ExprKind::Text(self.text_literal()?.0),
            Some(TokenKind::Number) => self.number_literal()?,
            Some(TokenKind::Quantity { .. }) => self.duration_literal()?,
            Some(TokenKind::Word | TokenKind::QuotedName) => self.word_operand()?,
            Some(TokenKind::Symbol(Symbol::Open)) => {
                self.position += 1;
                let inner = self.nested(Self::disjunction)?;
                self.expect_symbol(Symbol::Close)?;
                inner.kind
            }
            _ => return self.unexpected(),
        };
        self.finish(kind, start)
    }

    fn number_literal(&mut self) -> Parsed<ExprKind> {
        let (text, span) = self.number_text(Expected::Number)?;
        let literal = if text.contains('.') {
            let finite = text.parse().ok().filter(|value: &f64| value.is_finite());
            finite
                .map(ExprKind::Float)
                .ok_or("this number does not fit F64")
        } else {
            text.parse().map(ExprKind::Integer).or(Err(
                "this integer does not fit I64; quote it and cast it with AS",
            ))
        };
        literal.map_err(|message| SyntaxError::new(message, span))
    }

    /// Parses `1h 30m`. This is stricter than the durations of clauses.
    fn duration_literal(&mut self) -> Parsed<ExprKind> {
        let start = self.start();
        let mut nanos = Some(0_u64);
        while let Some((value, unit)) = self.quantity() {
            nanos =
                nanos.and_then(|nanos| nanos.checked_add(units::parse_duration_part(value, unit)?));
            self.position += 1;
        }
        let Some(nanos) = nanos.filter(|nanos| i64::try_from(*nanos).is_ok()) else {
            let message = "expected a duration such as 1h 30m, in ns, us, ms, s, m, h and d, \
                           of whole nanoseconds within 63 bits";
            return self.refuse(message, start);
        };
        self.require(ProtocolVersion::Nxel, start)?;
        Ok(ExprKind::Duration(nanos))
    }

    fn word_operand(&mut self) -> Parsed<ExprKind> {
        if self.take_unsuggested("TRUE") {
            return Ok(ExprKind::Bool(true));
        } else if self.take_unsuggested("FALSE") {
            return Ok(ExprKind::Bool(false));
        } else if self.take_unsuggested("NULL") {
            return Ok(ExprKind::Null);
        }
        let name = self.bare_field()?;
        if self.is_symbol_at(self.position, Symbol::Dot) {
            return self.scoped_field(&name);
        }
        if !self.is_symbol_at(self.position, Symbol::Open) {
            return Ok(ExprKind::Field {
                source: Source::Bare,
                name: name.text,
            });
        }
        match Function::ALL
            .into_iter()
            .find(|function| function.name().replace('_', "") == name.text.replace('_', ""))
        {
            Some(function) if function.name() != name.text => self.refuse(
                format!("did you mean {}()?", function.name()),
                name.span.start,
            ),
            Some(function) => Ok(ExprKind::Call {
                function,
                arguments: self.arguments()?,
            }),
            None => Err(unsupported::error(&format!("{name}()"), name.span)),
        }
    }

    fn scoped_field(&mut self, scope: &Name) -> Parsed<ExprKind> {
        let start = scope.span.start;
        let source = match scope.text.as_str() {
            "input" => Source::Input,
            "message" => Source::Message,
            "output" => Source::Output,
            "error" => Source::Error,
            "branch" | "metadata" | "partial_output" | "relay_state" => {
                return Err(unsupported::error(&format!("`{scope}.`"), scope.span));
            }
            _ => return self.refuse("unknown scope; use input, message, output or error", start),
        };
        self.position += 1;
        let name = self.quotable_field()?.text;
        if source == Source::Error {
            match name.as_str() {
                "code" | "message" | "operation" => (),
                "class" | "node" => self.require(ProtocolVersion::Nxel, start)?,
                _ => {
                    return Err(unsupported::error(
                        &format!("error.{name}"),
                        self.since(start),
                    ))
                }
            }
        }
        Ok(ExprKind::Field { source, name })
    }

    /// Parses a field name without a scope, where a reserved word needs backquotes.
    pub(super) fn bare_field(&mut self) -> Parsed<Name> {
        let reserved = self.word_at(self.position).is_some_and(is_reserved);
        let name = self.quotable_field()?;
        if reserved {
            let message = format!("{name} is a reserved word; as a field, write it in backquotes");
            return Err(SyntaxError::new(message, name.span));
        }
        Ok(name)
    }

    pub(super) fn quotable_field(&mut self) -> Parsed<Name> {
        match self.token() {
            Some(token) if token.kind == TokenKind::QuotedName => {
                self.take_name(self.source(token.span).trim_matches('`'))
            }
            _ => self.name(Expected::Field),
        }
    }

    /// Parses `(a, b)`, which may be empty or end in a comma.
    fn arguments(&mut self) -> Parsed<Vec<Expr>> {
        self.expect_symbol(Symbol::Open)?;
        self.list_until(Symbol::Close, |parser| parser.nested(Self::disjunction))
    }

    fn refuse_sign(&self, sign: &str, feature: &str) -> Parsed<()> {
        match self.token().filter(|token| self.source(token.span) == sign) {
            Some(token) => Err(unsupported::error(feature, token.span)),
            None => Ok(()),
        }
    }

    fn nested(&mut self, rule: Rule<Self>) -> Parsed<Expr> {
        self.check_depth(self.depth + 1, self.start())?;
        self.depth += 1;
        let parsed = rule(self);
        self.depth -= 1;
        parsed
    }

    fn join(&self, op: BinaryOp, left: Expr, right: Expr) -> Parsed<Expr> {
        let start = left.span.start;
        let (left, right) = (Box::new(left), Box::new(right));
        self.finish(ExprKind::Binary { op, left, right }, start)
    }

    /// Builds the expression that spans from `start` to the last token taken.
    fn finish(&self, kind: ExprKind, start: usize) -> Parsed<Expr> {
        let span = self.since(start);
        let expr = Expr { kind, span };
        self.check_depth(height(&expr), start)?;
        Ok(expr)
    }

    fn check_depth(&self, depth: usize, start: usize) -> Parsed<()> {
        if depth > MAX_DEPTH {
            return self.refuse(
                format!("this expression nests more than {MAX_DEPTH} levels deep"),
                start,
            );
        }
        Ok(())
    }
}

fn height(expr: &Expr) -> usize {
    1 + expr.operands().into_iter().map(height).max().unwrap_or(0)
}
