//! A recursive descent parser. It records the tokens expected at the furthest position reached, for
//! error messages and completion.

mod expression;

use std::collections::BTreeSet;

use nervix_wire::ProtocolVersion;

use super::ast::{
    AckMode, Assignment, BackupScope, Branch, Branches, Branching, Cut, DeliveryMode, Emitter,
    ExistingUser, Expr, Field, FieldType, Flush, GeneralError, Ingestor, Inherit, Kind,
    MessageError, Model, Name, Omitted, Pace, Relay, RelayChange, RestoreScope, Route, Scalar,
    Schema, SchemaChange, ShowState, StartAt, Statement, StopLimit, Subscription, Timestamp,
    Window,
};
use super::lex::{tokenize, Symbol, Token, TokenKind};
use super::{units, unsupported, ErrorKind, Span, SyntaxError};

const MAX_NAME_BYTES: usize = 128;

/// List levels of one type: each costs two levels of nesting in a frame, which allows 64.
const MAX_TYPE_DEPTH: usize = 16;

type Parsed<T> = Result<T, SyntaxError>;

/// A token or construct that the parser would accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    Keyword(&'static str),
    Symbol(Symbol),
    /// The name of something that exists.
    Existing(Kind),
    /// A name that the statement declares.
    NewName,
    Field,
    FieldType,
    Subscription,
    Number,
    Duration,
    Size,
    Text,
    Expression,
    End,
}

impl Expected {
    fn describe(self) -> String {
        match self {
            Expected::Keyword(word) => word.to_string(),
            Expected::Symbol(symbol) => format!("`{}`", symbol.text()),
            Expected::Existing(kind) => format!("the name of a {}", kind.word()),
            Expected::NewName => "a name".to_string(),
            Expected::Field => "a field".to_string(),
            Expected::FieldType => "a type".to_string(),
            Expected::Subscription => "the name of a subscription".to_string(),
            Expected::Number => "a number".to_string(),
            Expected::Duration => "a duration such as 100ms".to_string(),
            Expected::Size => "a size such as 1MiB".to_string(),
            Expected::Text => "a text in quotes".to_string(),
            Expected::Expression => "an expression".to_string(),
            Expected::End => "the end of the statement".to_string(),
        }
    }
}

/// A statement and its span, excluding the semicolon.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SpannedStatement {
    pub statement: Statement,
    pub span: Span,
}

/// Parses exactly one statement as a server of this protocol version does.
pub(crate) fn parse_as(text: &str, protocol: ProtocolVersion) -> Parsed<Statement> {
    let mut parser = Parser::new(text)?;
    parser.protocol = Some(protocol);
    only_statement(parser.script()?)
}

/// Parses exactly one statement of either protocol version. The semicolon is optional.
pub(crate) fn parse(text: &str) -> Parsed<Statement> {
    only_statement(parse_script(text)?)
}

fn only_statement(statements: Vec<SpannedStatement>) -> Parsed<Statement> {
    let mut statements = statements.into_iter();
    let Some(first) = statements.next() else {
        return Err(SyntaxError::new(
            "there is no statement here",
            Span::point(0),
        ));
    };
    match statements.next() {
        None => Ok(first.statement),
        Some(second) => Err(SyntaxError::new(
            "a second statement begins here: send one at a time",
            second.span,
        )),
    }
}

/// Reads every statement of a text.
pub(crate) fn parse_script(text: &str) -> Parsed<Vec<SpannedStatement>> {
    Parser::new(text)?.script()
}

/// Returns the tokens that may follow `text`, whose last word must be complete. Empty after a
/// syntax error or inside an unterminated string.
pub(crate) fn expected_at_end(text: &str, protocol: ProtocolVersion) -> Vec<Expected> {
    let Ok(mut parser) = Parser::new(text) else {
        return Vec::new();
    };
    parser.protocol = Some(protocol);
    // Errors are expected, since the input is incomplete.
    let _ = parser.script();
    if parser.expected_position == parser.tokens.len() {
        parser.expected
    } else {
        Vec::new()
    }
}

struct Parser<'a> {
    text: &'a str,
    tokens: Vec<Token>,
    position: usize,
    expected: Vec<Expected>,
    expected_position: usize,
    depth: usize,
    /// The protocol version whose grammar applies. None accepts both.
    protocol: Option<ProtocolVersion>,
    /// The first unsupported feature that was skipped. A syntax error after it takes precedence.
    skipped: Option<SyntaxError>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Parsed<Self> {
        Ok(Self {
            text,
            tokens: tokenize(text).map_err(|error| SyntaxError {
                kind: ErrorKind::Lexical,
                ..error
            })?,
            position: 0,
            expected: Vec::new(),
            expected_position: 0,
            depth: 0,
            protocol: None,
            skipped: None,
        })
    }

    // ---- tokens

    fn token(&self) -> Option<&Token> {
        self.tokens.get(self.position)
    }

    fn source(&self, span: Span) -> &'a str {
        self.text.get(span.start..span.end).unwrap_or("")
    }

    fn word_at(&self, index: usize) -> Option<&'a str> {
        let token = self.tokens.get(index)?;
        (token.kind == TokenKind::Word).then(|| self.source(token.span))
    }

    fn is_word_at(&self, index: usize, keyword: &str) -> bool {
        self.word_at(index)
            .is_some_and(|word| word.eq_ignore_ascii_case(keyword))
    }

    fn is_symbol_at(&self, index: usize, symbol: Symbol) -> bool {
        self.tokens
            .get(index)
            .is_some_and(|token| token.kind == TokenKind::Symbol(symbol))
    }

    /// The end of the last token taken.
    fn previous_end(&self) -> usize {
        self.position
            .checked_sub(1)
            .and_then(|index| self.tokens.get(index))
            .map_or(0, |token| token.span.end)
    }

    /// Where the next token begins.
    fn start(&self) -> usize {
        self.token()
            .map_or_else(|| self.previous_end(), |token| token.span.start)
    }

    fn since(&self, start: usize) -> Span {
        Span::new(start, self.previous_end().max(start))
    }

    fn record_expected(&mut self, expected: Expected) {
        if self.position > self.expected_position || self.expected.is_empty() {
            self.expected.clear();
            self.expected_position = self.position;
        }
        if self.position == self.expected_position && !self.expected.contains(&expected) {
            self.expected.push(expected);
        }
    }

    /// Returns the index of the token after these words, if they come next.
    fn index_after(&self, words: &str) -> Option<usize> {
        let mut position = self.position;
        for word in words.split(' ') {
            if !self.is_word_at(position, word) {
                return None;
            }
            position += 1;
        }
        Some(position)
    }

    /// Fails if the next words begin a feature that the loopback node does not support.
    fn refuse_unsupported(&self, known: &[&'static str]) -> Parsed<()> {
        for words in known {
            let last = self.index_after(words).and_then(|end| end.checked_sub(1));
            if let Some(last) = last.and_then(|last| self.tokens.get(last)) {
                let span = Span::new(self.start(), last.span.end);
                return Err(unsupported::error(words, span));
            }
        }
        Ok(())
    }

    /// Skips the first words of an unsupported clause, if they come next.
    fn skip_unsupported(&mut self, words: &str, feature: &str) -> bool {
        let start = self.start();
        let found = self.take_unsuggested(words);
        if found {
            let error = unsupported::error(feature, self.since(start));
            self.skipped.get_or_insert(error);
        }
        found
    }

    /// Returns an error for the next token, listing the expected ones.
    fn unexpected<T>(&self) -> Parsed<T> {
        self.refuse_unsupported(unsupported::MODELS)?;
        self.refuse_unsupported(unsupported::PARTS)?;
        let rest = self.text.get(self.start()..).unwrap_or_default();
        if rest.starts_with("--") || rest.starts_with("/*") {
            let span = Span::new(self.start(), self.start() + 2);
            return Err(SyntaxError::new("a comment begins with //", span));
        }
        let expectation = if self.expected_position == self.position {
            let type_alone = self.expected.contains(&Expected::FieldType);
            let expected = self.expected.iter();
            let words: Vec<String> = expected
                .filter(|expected| !type_alone || **expected == Expected::FieldType)
                .map(|expected| expected.describe())
                .collect();
            words.join(" | ")
        } else {
            "something else".to_string()
        };
        match self.token() {
            Some(token) if token.kind != TokenKind::Symbol(Symbol::Semicolon) => {
                let found: String = self.source(token.span).chars().take(40).collect();
                let message = format!("expected {expectation}, found {found}");
                Err(SyntaxError::new(message, token.span))
            }
            end => Err(SyntaxError::new(
                format!(
                    "expected {expectation}, found {}",
                    end.map_or("end of input", |_| ";")
                ),
                Span::point(self.previous_end()),
            )),
        }
    }

    fn take_keyword(&mut self, keyword: &'static str) -> bool {
        self.record_expected(Expected::Keyword(keyword));
        let found = self.is_word_at(self.position, keyword);
        if found {
            self.position += 1;
        }
        found
    }

    fn expect_keyword(&mut self, keyword: &'static str) -> Parsed<()> {
        if self.take_keyword(keyword) {
            Ok(())
        } else {
            self.unexpected()
        }
    }

    fn expect_keywords(&mut self, keywords: &[&'static str]) -> Parsed<()> {
        keywords
            .iter()
            .try_for_each(|keyword| self.expect_keyword(keyword))
    }

    fn take_symbol(&mut self, symbol: Symbol) -> bool {
        self.record_expected(Expected::Symbol(symbol));
        let found = self.is_symbol_at(self.position, symbol);
        if found {
            self.position += 1;
        }
        found
    }

    fn expect_symbol(&mut self, symbol: Symbol) -> Parsed<()> {
        if self.take_symbol(symbol) {
            Ok(())
        } else {
            self.unexpected()
        }
    }

    fn name(&mut self, expected: Expected) -> Parsed<Name> {
        self.record_expected(expected);
        let Some(text) = self.word_at(self.position) else {
            return self.unexpected();
        };
        self.take_name(text)
    }

    /// Consumes the next token as a name with this spelling.
    fn take_name(&mut self, text: &str) -> Parsed<Name> {
        let start = self.start();
        self.position += 1;
        if text.len() > MAX_NAME_BYTES {
            return self.refuse(format!("a name has at most {MAX_NAME_BYTES} bytes"), start);
        }
        Ok(Name {
            text: text.to_ascii_lowercase(),
            span: self.since(start),
        })
    }

    /// Refuses the tokens taken since `start`.
    fn refuse<T>(&self, message: impl Into<String>, start: usize) -> Parsed<T> {
        Err(SyntaxError::new(message, self.since(start)))
    }

    /// Refuses the tokens taken since `start` unless the grammar is that of `protocol`.
    fn require(&self, protocol: ProtocolVersion, start: usize) -> Parsed<()> {
        let Some(actual) = self.protocol.filter(|actual| *actual != protocol) else {
            return Ok(());
        };
        let [actual, protocol] =
            [actual, protocol].map(|protocol| protocol.identifier().to_ascii_lowercase());
        let found = self.source(self.since(start));
        self.refuse(
            format!("`{found}` needs protocol version {protocol}, but this server speaks {actual}"),
            start,
        )
    }

    /// Takes words that only one protocol version has.
    fn take_versioned(&mut self, words: &'static str, protocol: ProtocolVersion) -> Parsed<bool> {
        if self.protocol.unwrap_or(ProtocolVersion::Nxel) == protocol {
            self.record_expected(Expected::Keyword(words));
        }
        let start = self.start();
        let found = self.take_unsuggested(words);
        if found {
            self.require(protocol, start)?;
        }
        Ok(found)
    }

    /// Parses one or more items separated by commas.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take_symbol(Symbol::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses any number of items and the closing symbol. A trailing comma is allowed.
    fn list_until<T>(
        &mut self,
        close: Symbol,
        item: impl Fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        let mut items = Vec::new();
        while !self.take_symbol(close) {
            items.push(item(self)?);
            if !self.take_symbol(Symbol::Comma) {
                self.expect_symbol(close)?;
                break;
            }
        }
        Ok(items)
    }

    fn existing_name(&mut self, kind: Kind) -> Parsed<Name> {
        self.name(Expected::Existing(kind))
    }

    fn new_name(&mut self) -> Parsed<Name> {
        self.name(Expected::NewName)
    }

    fn text_literal(&mut self) -> Parsed<(String, Span)> {
        self.record_expected(Expected::Text);
        match self.token() {
            Some(Token {
                kind: TokenKind::Text(value),
                span,
            }) => {
                let literal = (value.clone(), *span);
                self.position += 1;
                Ok(literal)
            }
            _ => self.unexpected(),
        }
    }

    // ---- numbers

    fn number_text(&mut self, expected: Expected) -> Parsed<(&'a str, Span)> {
        self.record_expected(expected);
        match self.token() {
            Some(Token {
                kind: TokenKind::Number,
                span,
            }) => {
                let span = *span;
                self.position += 1;
                if self.source(span).contains(['e', 'E']) {
                    // Only the newest servers accept one.
                    return Err(unsupported::error("numbers with an exponent", span));
                }
                Ok((self.source(span), span))
            }
            _ => self.unexpected(),
        }
    }

    /// Parses a positive integer.
    fn count(&mut self) -> Parsed<u64> {
        let (text, span) = self.number_text(Expected::Number)?;
        match text.parse::<u64>() {
            Ok(value) if value > 0 => Ok(value),
            _ => Err(SyntaxError::new(
                format!("expected a whole number from 1 to {}", u64::MAX),
                span,
            )),
        }
    }

    fn decimal(&mut self, valid: fn(f64) -> bool, message: &str) -> Parsed<f64> {
        let (text, span) = self.number_text(Expected::Number)?;
        text.parse()
            .ok()
            .filter(|value| valid(*value))
            .ok_or_else(|| SyntaxError::new(message, span))
    }

    /// The digits and the unit of a quantity token.
    fn quantity(&self) -> Option<(&'a str, &'a str)> {
        let token = self.token()?;
        let TokenKind::Quantity { digits } = token.kind else {
            return None;
        };
        self.source(token.span).split_at_checked(digits)
    }

    /// Parses a number and its unit, with or without a space between them.
    fn measure(
        &mut self,
        expected: Expected,
        convert: fn(&str, &str) -> Option<u64>,
    ) -> Parsed<u64> {
        self.record_expected(expected);
        let start = self.start();
        let parts = match self.quantity() {
            Some(parts) => Some(parts),
            None => Some(self.number_text(expected)?.0).zip(self.word_at(self.position)),
        };
        self.position += usize::from(parts.is_some());
        match parts.and_then(|(value, unit)| convert(value, unit)) {
            Some(value) => Ok(value),
            None => self.refuse(format!("expected {}", expected.describe()), start),
        }
    }

    fn duration(&mut self) -> Parsed<u64> {
        self.measure(Expected::Duration, units::parse_duration)
    }

    fn positive_duration(&mut self) -> Parsed<u64> {
        let start = self.start();
        match self.duration()? {
            0 => Err(SyntaxError::new(
                "this duration must be more than zero",
                self.since(start),
            )),
            nanos => Ok(nanos),
        }
    }

    fn size(&mut self) -> Parsed<u64> {
        self.measure(Expected::Size, |value, unit| {
            units::parse_size(value, unit).filter(|bytes| *bytes > 0)
        })
    }

    // ---- statements

    fn script(&mut self) -> Parsed<Vec<SpannedStatement>> {
        let mut statements = Vec::new();
        loop {
            while self.take_symbol(Symbol::Semicolon) {}
            if self.token().is_none() {
                self.note_statements();
                return Ok(statements);
            }
            let start = self.start();
            let statement = self.statement()?;
            statements.push(SpannedStatement {
                statement,
                span: self.since(start),
            });
            self.record_expected(Expected::End);
            let is_last = self.token().is_none();
            if !is_last {
                self.expect_symbol(Symbol::Semicolon)?;
            }
            if let Some(error) = self.skipped.take() {
                return Err(error);
            }
            if is_last {
                return Ok(statements);
            }
        }
    }

    fn note_statements(&mut self) {
        for keyword in [
            "ALTER", "ATTACH", "BACKUP", "BEGIN", "COMMIT", "CREATE", "DELETE", "DESCRIBE",
            "DETACH", "DROP", "LIST", "RESTORE", "REVERT", "SHOW", "START", "STOP", "UPLOAD",
            "USE",
        ] {
            self.record_expected(Expected::Keyword(keyword));
        }
    }

    fn statement(&mut self) -> Parsed<Statement> {
        self.refuse_unsupported(unsupported::STATEMENTS)?;
        if self.take_keyword("CREATE") {
            let statement = self.create()?;
            if !matches!(statement, Statement::CreateSubscription(_)) {
                self.labels()?;
            }
            Ok(statement)
        } else if self.take_keyword("ALTER") {
            self.alter()
        } else if self.take_keyword("DROP") {
            let kind = self.kind()?;
            Ok(Statement::Drop {
                kind,
                name: self.existing_name(kind)?,
            })
        } else if self.take_keyword("DELETE") {
            self.expect_keyword("SUBSCRIPTION")?;
            Ok(Statement::DeleteSubscription {
                name: self.name(Expected::Subscription)?,
            })
        } else if self.take_keyword("USE") {
            Ok(Statement::Use {
                domain: self.existing_name(Kind::Domain)?,
            })
        } else if self.take_keyword("LIST") {
            self.expect_keyword("DOMAINS")?;
            Ok(Statement::ListDomains)
        } else if self.take_keyword("START") {
            self.start_domain()
        } else if self.take_keyword("STOP") {
            self.stop_domain()
        } else if self.take_keyword("SHOW") {
            self.show()
        } else if self.take_keyword("DESCRIBE") {
            self.describe()
        } else if self.take_keyword("BEGIN") {
            Ok(Statement::Begin)
        } else if self.take_keyword("COMMIT") {
            Ok(Statement::Commit)
        } else if self.take_keyword("REVERT") {
            Ok(Statement::Revert)
        } else if self.take_keyword("ATTACH") {
            self.expect_keywords(&["DOMAIN", "CLOCK"])?;
            Ok(Statement::AttachDomainClock)
        } else if self.take_keyword("DETACH") {
            self.expect_keywords(&["DOMAIN", "CLOCK"])?;
            Ok(Statement::DetachDomainClock)
        } else if self.take_keyword("UPLOAD") {
            self.expect_keyword("RESOURCE")?;
            let name = self.existing_name(Kind::Resource)?;
            self.expect_keyword("VERSION")?;
            let (directory, _) = self.text_literal()?;
            Ok(Statement::UploadResource { name, directory })
        } else if self.take_keyword("BACKUP") {
            self.backup()
        } else if self.take_keyword("RESTORE") {
            self.restore()
        } else {
            self.unexpected()
        }
    }

    fn kind(&mut self) -> Parsed<Kind> {
        if self.take_parametrizer()? {
            return Ok(Kind::Branch);
        }
        for kind in unsupported::MODELS {
            self.record_expected(Expected::Keyword(kind));
        }
        self.expect_kind([Kind::Schema, Kind::Relay, Kind::Ingestor, Kind::Emitter])
    }

    fn expect_kind(&mut self, kinds: [Kind; 4]) -> Parsed<Kind> {
        match kinds
            .into_iter()
            .find(|kind| self.take_keyword(kind.keyword()))
        {
            Some(kind) => Ok(kind),
            None => self.unexpected(),
        }
    }

    /// Takes these words if they come next, without offering them as a completion.
    fn take_unsuggested(&mut self, words: &str) -> bool {
        let end = self.index_after(words);
        self.position = end.unwrap_or(self.position);
        end.is_some()
    }

    fn create(&mut self) -> Parsed<Statement> {
        let if_not_exists = self.take_keyword("IF");
        if if_not_exists {
            self.expect_keywords(&["NOT", "EXISTS"])?;
        }
        let model = if self.take_keyword("PACED") {
            self.expect_keyword("DOMAIN")?;
            let name = self.new_name()?;
            self.expect_keywords(&["WITH", "PERIOD"])?;
            let period_nanos = self.positive_duration()?;
            self.expect_keyword("SKEW")?;
            let skew_nanos = self.duration()?;
            return Ok(Statement::CreateDomain {
                if_not_exists,
                name,
                pace: Pace::Paced {
                    period_nanos,
                    skew_nanos,
                },
            });
        } else if self.take_keyword("UNPACED") || self.is_word_at(self.position, "DOMAIN") {
            self.expect_keyword("DOMAIN")?;
            return Ok(Statement::CreateDomain {
                if_not_exists,
                name: self.new_name()?,
                pace: Pace::Unpaced,
            });
        } else if self.take_keyword("SCHEMA") {
            Model::Schema(self.schema()?)
        } else if self.take_parametrizer()? {
            Model::Branch(self.parametrizer()?)
        } else if self.take_keyword("RELAY") {
            Model::Relay(self.relay()?)
        } else if self.take_versioned("CLIENT PRODUCER INGESTOR", ProtocolVersion::Nxel)? {
            Model::Ingestor(Box::new(self.ingestor(ProtocolVersion::Nxel)?))
        } else if self.take_versioned("CLIENT CONSUMER EMITTER", ProtocolVersion::Nxel)? {
            Model::Emitter(Box::new(self.emitter(ProtocolVersion::Nxel, true)?))
        } else if self.take_versioned("INGESTOR", ProtocolVersion::Nxsm)? {
            Model::Ingestor(Box::new(self.ingestor(ProtocolVersion::Nxsm)?))
        } else if self.take_versioned("DETACHED EMITTER", ProtocolVersion::Nxsm)? {
            Model::Emitter(Box::new(self.emitter(ProtocolVersion::Nxsm, false)?))
        } else if self.take_versioned("EMITTER", ProtocolVersion::Nxsm)?
            || self.take_versioned("ATTACHED EMITTER", ProtocolVersion::Nxsm)?
        {
            Model::Emitter(Box::new(self.emitter(ProtocolVersion::Nxsm, true)?))
        } else if self.take_keyword("RESOURCE") {
            Model::Resource(self.new_name()?)
        } else if !if_not_exists && self.take_keyword("SUBSCRIPTION") {
            return Ok(Statement::CreateSubscription(self.subscription()?));
        } else {
            self.refuse_connector()?;
            return self.unexpected();
        };
        Ok(Statement::CreateModel {
            if_not_exists,
            model,
        })
    }

    /// Refuses the head of a connector or codec, whatever its prefix.
    fn refuse_connector(&mut self) -> Parsed<()> {
        let start = self.start();
        let is_endpoint = ["INGESTOR", "EMITTER"]
            .iter()
            .any(|kind| self.is_word_at(self.position + 2, kind));
        // The node has every head with these words, so this one is misspelt.
        if self.is_word_at(self.position + 1, "PRODUCER")
            || self.is_word_at(self.position + 1, "CONSUMER")
            || (self.is_word_at(self.position, "CLIENT") && is_endpoint)
        {
            self.position = self.tokens.len().min(self.position + 3);
            let message = "expected CLIENT PRODUCER INGESTOR or CLIENT CONSUMER EMITTER";
            return self.refuse(message, start);
        }
        let kinds = [
            (1, "CLIENT"),
            (1, "CODEC"),
            (2, "CODEC"),
            (2, "INGESTOR"),
            (2, "EMITTER"),
        ];
        for (prefix, kind) in kinds {
            if self.is_word_at(self.position + prefix, kind) {
                self.position += prefix + 1;
                let span = self.since(start);
                return Err(unsupported::error(self.source(span), span));
            }
        }
        Ok(())
    }

    /// Checks an optional LABELS clause against a server's default bounds. Labels are not stored.
    fn labels(&mut self) -> Parsed<()> {
        let start = self.start();
        if !self.take_versioned("LABELS", ProtocolVersion::Nxel)? {
            return Ok(());
        }
        self.expect_symbol(Symbol::OpenBrace)?;
        let labels = self.list_until(Symbol::CloseBrace, Self::label)?;
        let keys: BTreeSet<_> = labels.iter().map(|(key, _)| key).collect();
        let bytes: usize = labels
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        if keys.len() < labels.len() || labels.len() > 64 || bytes > 16_384 {
            return self.refuse("expected at most 64 distinct labels, within 16 KiB", start);
        }
        Ok(())
    }

    fn label(&mut self) -> Parsed<(String, String)> {
        let (key, span) = self.text_literal()?;
        let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        if !key.starts_with(is_alphanumeric)
            || !key
                .chars()
                .all(|c| is_alphanumeric(c) || "._/-".contains(c))
            || key.len() > MAX_NAME_BYTES
        {
            return self.refuse("expected a lower-case key such as 'team/owner'", span.start);
        }
        self.expect_symbol(Symbol::Equal)?;
        let (value, span) = self.text_literal()?;
        if value.len() > 1_024 {
            return self.refuse("a label value has at most 1,024 bytes", span.start);
        }
        Ok((key, value))
    }

    fn take_parametrizer(&mut self) -> Parsed<bool> {
        Ok(self.take_versioned("PARAMETRIZER", ProtocolVersion::Nxel)?
            || self.take_versioned("BRANCH", ProtocolVersion::Nxsm)?)
    }

    fn parametrizer(&mut self) -> Parsed<Branch> {
        let name = self.new_name()?;
        self.expect_keyword("SCHEMA")?;
        let schema = self.existing_name(Kind::Schema)?;
        self.expect_keyword("TTL")?;
        let mut branch = Branch {
            name,
            schema,
            ttl_nanos: self.positive_duration()?,
            partitions: None,
            inherits_partitions: false,
            max_instances: None,
        };
        if self.take_versioned("PARTITIONS", ProtocolVersion::Nxel)? {
            if !self.is_word_at(self.position, "INHERITED") {
                branch.partitions = Some(self.count()?);
            }
            branch.inherits_partitions = self.take_keyword("INHERITED");
        }
        if self.take_keyword("MAX") {
            self.expect_keyword("INSTANCES")?;
            branch.max_instances = Some(self.count()?);
            self.expect_keywords(&["EVICT", "LRU"])?;
        }
        Ok(branch)
    }

    fn schema(&mut self) -> Parsed<Schema> {
        let name = self.new_name()?;
        self.expect_symbol(Symbol::Open)?;
        let mut fields = vec![self.field()?];
        while self.take_symbol(Symbol::Comma) && !self.is_symbol_at(self.position, Symbol::Close) {
            fields.push(self.field()?);
        }
        self.expect_symbol(Symbol::Close)?;
        Ok(Schema { name, fields })
    }

    fn field(&mut self) -> Parsed<Field> {
        let name = self.new_name()?;
        let field_type = self.field_type(0)?;
        let optional = self.take_keyword("OPTIONAL");
        let sensitive = self.take_keyword("SENSITIVE");
        let optional = optional || self.take_keyword("OPTIONAL");
        Ok(Field {
            name,
            field_type,
            optional,
            sensitive,
        })
    }

    /// `outer` is the number of enclosing list types.
    fn field_type(&mut self, outer: usize) -> Parsed<FieldType> {
        self.record_expected(Expected::FieldType);
        let start = self.start();
        if outer > MAX_TYPE_DEPTH {
            return Err(SyntaxError::new(
                format!("lists nest at most {MAX_TYPE_DEPTH} levels deep"),
                self.token().map_or(Span::point(start), |token| token.span),
            ));
        }
        if self.take_keyword("VEC") {
            self.expect_symbol(Symbol::Less)?;
            let element = self.field_type(outer + 1)?;
            self.expect_symbol(Symbol::Greater)?;
            return Ok(FieldType::List(Box::new(element)));
        }
        if self.take_keyword("ARRAY") {
            self.expect_symbol(Symbol::Less)?;
            let element = self.field_type(outer + 1)?;
            let mut lengths = Vec::new();
            self.expect_symbol(Symbol::Comma)?;
            loop {
                let (text, span) = self.number_text(Expected::Number)?;
                match text.parse::<u32>() {
                    Ok(length) if length > 0 => lengths.push(length),
                    _ => {
                        return Err(SyntaxError::new(
                            format!("a length is a whole number from 1 to {}", u32::MAX),
                            span,
                        ))
                    }
                }
                if !self.take_symbol(Symbol::Comma) {
                    break;
                }
            }
            self.expect_symbol(Symbol::Greater)?;
            if outer + lengths.len() + type_depth(&element) > MAX_TYPE_DEPTH {
                return Err(SyntaxError::new(
                    format!("lists nest at most {MAX_TYPE_DEPTH} levels deep"),
                    self.since(start),
                ));
            }
            return Ok(lengths.into_iter().rev().fold(element, |element, length| {
                FieldType::FixedList {
                    element: Box::new(element),
                    length,
                }
            }));
        }
        let mut scalars = Scalar::ALL.into_iter();
        match scalars.find(|scalar| self.take_keyword(scalar.keyword())) {
            Some(scalar) => {
                if scalar == Scalar::Duration {
                    self.require(ProtocolVersion::Nxel, start)?;
                }
                Ok(FieldType::Scalar(scalar))
            }
            None => self.unexpected().map_err(|error| {
                let types = Scalar::ALL.map(Scalar::keyword).join(", ");
                let message = format!(
                    "{} (the types are {types}, VEC<type> and ARRAY<type, length>)",
                    error.message
                );
                SyntaxError { message, ..error }
            }),
        }
    }

    fn relay(&mut self) -> Parsed<Relay> {
        let name = self.new_name()?;
        if matches!(name.text.as_str(), "message" | "branch") {
            return self.refuse(
                format!("a relay cannot be called `{name}`"),
                name.span.start,
            );
        }
        self.expect_keyword("SCHEMA")?;
        let schema = self.existing_name(Kind::Schema)?;
        let branch = self.branch_clause()?;
        let capacity = if self.take_keyword("CAPACITY") {
            Some(self.count()?)
        } else {
            None
        };
        let materialized = self.take_keyword("WITH");
        if materialized {
            self.expect_keywords(&["MATERIALIZED", "STATE", "LAST", "BY", "TIMESTAMP"])?;
        }
        Ok(Relay {
            name,
            schema,
            branch,
            capacity,
            materialized,
        })
    }

    /// Parses `UNBRANCHED` or `BRANCHED BY name`.
    fn branch_clause(&mut self) -> Parsed<Option<Name>> {
        if self.take_keyword("UNBRANCHED") {
            return Ok(None);
        }
        self.expect_keywords(&["BRANCHED", "BY"])?;
        self.existing_name(Kind::Branch).map(Some)
    }

    /// `MODE ACK …` up to the retry policy.
    fn ack_mode(&mut self) -> Parsed<AckMode> {
        self.expect_keywords(&["MODE", "ACK"])?;
        let window = if self.take_keyword("SEQUENTIAL") {
            Window::Sequential
        } else if self.take_keyword("PARALLEL") {
            self.expect_keyword("MAX")?;
            Window::Parallel(self.count()?)
        } else {
            return self.unexpected();
        };
        self.expect_keywords(&["ACK", "TIMEOUT"])?;
        let ack_timeout_nanos = self.positive_duration()?;
        self.expect_keywords(&["RETRY", "POLICY", "BACKOFF"])?;
        let start = self.start();
        let backoff_nanos = self.positive_duration()?;
        self.expect_keyword("MAX")?;
        let max_backoff_nanos = self.duration()?;
        if max_backoff_nanos < backoff_nanos {
            return Err(SyntaxError::new(
                "the longest backoff is shorter than the first",
                self.since(start),
            ));
        }
        if self.skip_unsupported("GIVE UP AFTER", "GIVE UP AFTER") {
            self.duration()?;
        }
        Ok(AckMode {
            window,
            ack_timeout_nanos,
            backoff_nanos,
            max_backoff_nanos,
        })
    }

    /// `CLIENT SCHEMA s`. On newer servers the statement began with CLIENT.
    fn client_schema(&mut self, head: ProtocolVersion) -> Parsed<Name> {
        if head == ProtocolVersion::Nxsm {
            self.expect_keyword("CLIENT")?;
        }
        self.expect_keyword("SCHEMA")?;
        self.existing_name(Kind::Schema)
    }

    fn ingestor(&mut self, head: ProtocolVersion) -> Parsed<Ingestor> {
        let name = self.new_name()?;
        self.expect_keyword("FROM")?;
        let schema = self.client_schema(head)?;
        let mode = self.ack_mode()?;
        self.expect_keywords(&["ON", "QUIESCE", "SUSPEND"])?;
        let timestamp = self
            .take_keyword("TIMESTAMP")
            .then(|| self.timestamp())
            .transpose()?;
        if self.skip_unsupported("FILTER WHERE", "FILTER WHERE") {
            self.expression()?;
        }
        self.expect_keyword("TO")?;
        let mut routes = vec![self.route()?];
        while self.take_keyword("TO") {
            routes.push(self.route()?);
        }
        Ok(Ingestor {
            name,
            schema,
            mode,
            timestamp,
            routes,
            general_error: self.general_error()?,
        })
    }

    fn route(&mut self) -> Parsed<Route> {
        Ok(Route {
            relay: self.existing_name(Kind::Relay)?,
            inherit: self.inherit()?,
            set: self.optional_set("output")?,
            filter: self.optional_where()?,
            branching: match self.branch_clause()? {
                Some(branch) => Some(Branching {
                    branch,
                    set: self.optional_set("branch")?,
                }),
                None => None,
            },
            flush: self.flush()?,
            message_error: self.message_error()?,
        })
    }

    fn timestamp(&mut self) -> Parsed<Timestamp> {
        if self.take_keyword("NOW") {
            Ok(Timestamp::Now)
        } else if self.take_keyword("AT") {
            Ok(Timestamp::At(self.name(Expected::Field)?))
        } else {
            self.unexpected()
        }
    }

    fn emitter(&mut self, head: ProtocolVersion, mut attached: bool) -> Parsed<Emitter> {
        let name = self.new_name()?;
        self.expect_keyword("FROM")?;
        let relays = self.list(|parser| {
            let relay = parser.existing_name(Kind::Relay)?;
            if parser.skip_unsupported("WHERE", "WHERE on an input") {
                parser.expression()?;
            }
            Ok(relay)
        })?;
        if head == ProtocolVersion::Nxel {
            attached = self.take_keyword("ATTACHED") || !self.take_keyword("DETACHED");
        }
        self.expect_keyword("TO")?;
        let schema = self.client_schema(head)?;
        let mode = self.ack_mode()?;
        let inherit = self.inherit()?;
        let set = self.optional_set("output")?;
        let filter = self.optional_where()?;
        self.expect_keywords(&["BATCH", "MAX", "MESSAGES"])?;
        let max_messages = self.count()?;
        self.expect_keywords(&["MAX", "SIZE"])?;
        let max_bytes = self.size()?;
        let flush = self.flush()?;
        let message_error = self.message_error()?;
        let general_error = self.general_error()?;
        Ok(Emitter {
            name,
            attached,
            relays,
            schema,
            mode,
            inherit,
            set,
            filter,
            max_messages,
            max_bytes,
            flush,
            message_error,
            general_error,
        })
    }

    fn inherit(&mut self) -> Parsed<Option<Inherit>> {
        if !self.take_keyword("INHERIT") {
            return Ok(None);
        }
        if !self.take_keyword("ALL") {
            return Ok(Some(Inherit::Fields(self.distinct_fields()?)));
        }
        let except = if self.take_keyword("EXCEPT") {
            self.distinct_fields()?
        } else {
            Vec::new()
        };
        Ok(Some(Inherit::All { except }))
    }

    fn distinct_fields(&mut self) -> Parsed<Vec<Name>> {
        let names = self.list(Self::bare_field)?;
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !seen.insert(&name.text)) {
            return Err(SyntaxError::new(
                format!("the field `{name}` is named twice"),
                name.span,
            ));
        }
        Ok(names)
    }

    fn optional_set(&mut self, scope: &str) -> Parsed<Vec<Assignment>> {
        if self.take_keyword("SET") {
            self.assignments(scope)
        } else {
            Ok(Vec::new())
        }
    }

    /// Parses `field = value, …`, where a field may be written as `scope.field`.
    fn assignments(&mut self, scope: &str) -> Parsed<Vec<Assignment>> {
        self.list(|parser| {
            let scoped = parser.is_word_at(parser.position, scope)
                && parser.is_symbol_at(parser.position + 1, Symbol::Dot);
            let target = if scoped {
                parser.position += 2;
                parser.quotable_field()?
            } else {
                parser.bare_field()?
            };
            parser.assignment(target)
        })
    }

    fn assignment(&mut self, target: Name) -> Parsed<Assignment> {
        self.expect_symbol(Symbol::Equal)?;
        let value = self.expression()?;
        Ok(Assignment { target, value })
    }

    fn optional_where(&mut self) -> Parsed<Option<Expr>> {
        if self.take_keyword("WHERE") {
            Ok(Some(self.expression()?))
        } else {
            Ok(None)
        }
    }

    fn flush(&mut self) -> Parsed<Flush> {
        self.expect_keyword("FLUSH")?;
        if self.take_keyword("IMMEDIATE") {
            return Ok(Flush::Immediate);
        }
        self.expect_keyword("EACH")?;
        let every_nanos = self.positive_duration()?;
        self.expect_keywords(&["MAX", "BATCH", "SIZE"])?;
        let max_bytes = self.size()?;
        Ok(Flush::Each {
            every_nanos,
            max_bytes,
        })
    }

    fn message_error(&mut self) -> Parsed<MessageError> {
        self.expect_keywords(&["ON", "MESSAGE", "ERROR"])?;
        if self.take_keyword("LOG") {
            Ok(MessageError::Log)
        } else if self.take_keyword("IGNORE") {
            Ok(MessageError::Ignore)
        } else if self.take_keyword("SEND") {
            self.expect_keyword("TO")?;
            let relay = self.existing_name(Kind::Relay)?;
            self.expect_keyword("SET")?;
            Ok(MessageError::SendTo {
                relay,
                set: self.assignments("output")?,
            })
        } else {
            self.unexpected()
        }
    }

    fn general_error(&mut self) -> Parsed<GeneralError> {
        self.expect_keywords(&["ON", "GENERAL", "ERROR"])?;
        if self.take_keyword("LOG") {
            Ok(GeneralError::Log)
        } else if self.take_keyword("IGNORE") {
            Ok(GeneralError::Ignore)
        } else {
            self.unexpected()
        }
    }

    fn subscription(&mut self) -> Parsed<Subscription> {
        let name = self.new_name()?;
        self.expect_keyword("TO")?;
        let relay = self.existing_name(Kind::Relay)?;
        let delivery = if self.take_keyword("DROPPING") {
            DeliveryMode::Dropping
        } else {
            self.take_keyword("BLOCKING");
            DeliveryMode::Blocking
        };
        let sample_rate = if self.take_keyword("BATCH") {
            self.expect_keywords(&["SAMPLE", "RATE"])?;
            Some(self.decimal(|rate| rate <= 1.0, "expected a number from 0 to 1")?)
        } else {
            None
        };
        let filter = self.optional_where()?;
        Ok(Subscription {
            name,
            relay,
            delivery,
            sample_rate,
            filter,
        })
    }

    fn alter(&mut self) -> Parsed<Statement> {
        if self.take_keyword("RELAY") {
            let name = self.existing_name(Kind::Relay)?;
            let changes = self.list(Self::relay_change)?;
            return Ok(Statement::AlterRelay { name, changes });
        }
        self.expect_keyword("SCHEMA")?;
        let name = self.existing_name(Kind::Schema)?;
        let mut changes = vec![self.schema_change()?];
        // Unlike ALTER RELAY, this list may end in a comma.
        while self.take_symbol(Symbol::Comma) && self.word_at(self.position).is_some() {
            changes.push(self.schema_change()?);
        }
        Ok(Statement::AlterSchema { name, changes })
    }

    fn relay_change(&mut self) -> Parsed<RelayChange> {
        if self.take_keyword("DROP") {
            self.expect_keywords(&["MATERIALIZED", "STATE"])?;
            return Ok(RelayChange::Materialized(false));
        }
        self.expect_keyword("SET")?;
        Ok(if self.take_keyword("SCHEMA") {
            RelayChange::Schema(self.existing_name(Kind::Schema)?)
        } else if self.take_keyword("CAPACITY") {
            RelayChange::Capacity(self.count()?)
        } else if self.take_keyword("MATERIALIZED") {
            self.expect_keywords(&["STATE", "LAST", "BY", "TIMESTAMP"])?;
            RelayChange::Materialized(true)
        } else {
            self.branch_clause()?
                .map_or(RelayChange::Unbranched, RelayChange::BranchedBy)
        })
    }

    fn schema_change(&mut self) -> Parsed<SchemaChange> {
        if self.take_keyword("ADD") {
            self.expect_keyword("FIELD")?;
            return Ok(SchemaChange::Add(self.field()?));
        }
        if self.take_keyword("DROP") {
            return Ok(SchemaChange::Drop(self.altered_field()?));
        }
        if self.take_keyword("RENAME") {
            let field = self.altered_field()?;
            self.expect_keyword("TO")?;
            return Ok(SchemaChange::Rename(field, self.new_name()?));
        }
        self.expect_keyword("ALTER")?;
        let field = self.altered_field()?;
        let set = self.take_keyword("SET");
        if !set {
            self.expect_keyword("DROP")?;
        }
        if set && self.take_keyword("TYPE") {
            Ok(SchemaChange::Type(field, self.field_type(0)?))
        } else if self.take_keyword("OPTIONAL") {
            Ok(SchemaChange::Optional(field, set))
        } else {
            self.expect_keyword("SENSITIVE")?;
            Ok(SchemaChange::Sensitive(field, set))
        }
    }

    fn altered_field(&mut self) -> Parsed<Name> {
        self.expect_keyword("FIELD")?;
        self.name(Expected::Field)
    }

    fn start_domain(&mut self) -> Parsed<Statement> {
        let origin = if self.take_keyword("AT") {
            if self.take_keyword("NOW") {
                Some(StartAt::Now)
            } else {
                let (text, span) = self.text_literal()?;
                let Some(nanos) = units::parse_timestamp(&text) else {
                    return Err(SyntaxError::new(
                        "expected an RFC 3339 timestamp between the years 1677 and 2262",
                        span,
                    ));
                };
                Some(StartAt::Instant(nanos))
            }
        } else {
            None
        };
        let rate = if origin.is_some() && self.take_keyword("TIME") {
            self.expect_keyword("RATE")?;
            let valid = |rate: f64| rate > 0.0 && rate.is_finite();
            Some(self.decimal(valid, "expected a positive finite number")?)
        } else {
            None
        };
        Ok(Statement::Start { origin, rate })
    }

    fn stop_domain(&mut self) -> Parsed<Statement> {
        let limit = if self.take_versioned("ENFORCE AFTER", ProtocolVersion::Nxel)? {
            Some(StopLimit::Enforce(self.duration()?))
        } else if self.take_versioned("CANCEL AFTER", ProtocolVersion::Nxel)? {
            Some(StopLimit::Cancel(self.duration()?))
        } else {
            None
        };
        Ok(Statement::Stop { limit })
    }

    fn show(&mut self) -> Parsed<Statement> {
        if self.take_keyword("CREATE") {
            let kind = self.kind()?;
            Ok(Statement::ShowCreate {
                kind,
                name: self.existing_name(kind)?,
            })
        } else if self.take_keyword("CLUSTER") {
            self.expect_keyword("STATUS")?;
            Ok(Statement::ShowClusterStatus)
        } else if self.take_keyword("RELAY") {
            Ok(Statement::ShowState(self.show_state()?))
        } else if self.take_keyword("INGESTORS") {
            Ok(Statement::ShowIngestors)
        } else if self.take_keyword("EMITTERS") {
            Ok(Statement::ShowEmitters)
        } else if self.take_keyword("TRANSACTIONS") {
            Ok(Statement::ShowTransactions)
        } else {
            self.unexpected()
        }
    }

    fn show_state(&mut self) -> Parsed<ShowState> {
        let relay = self.existing_name(Kind::Relay)?;
        self.expect_keywords(&["MATERIALIZED", "STATE"])?;
        let branches = if !self.take_keyword("FOR") {
            Branches::All
        } else if self.take_keyword("ALL") {
            self.expect_keyword("BRANCHES")?;
            Branches::All
        } else if self.take_keyword("UNBRANCHED") {
            Branches::Unbranched
        } else {
            self.expect_keyword("BRANCH")?;
            // Some servers use the keyword VALUES.
            if !self.take_unsuggested("VALUES") {
                self.expect_keyword("KEY")?;
            }
            self.expect_symbol(Symbol::OpenBrace)?;
            let key = self.list(|parser| {
                let field = parser.quotable_field()?;
                parser.assignment(field)
            })?;
            self.expect_symbol(Symbol::CloseBrace)?;
            Branches::Key(key)
        };
        let limit = match self.take_keyword("LIMIT") {
            true => Some(self.count()?),
            false => None,
        };
        let after = match limit.is_some() && self.take_keyword("AFTER") {
            true => Some(self.text_literal()?.0),
            false => None,
        };
        let json = self.take_keyword("FORMAT") && {
            let text = self.take_keyword("TEXT");
            if !text {
                self.expect_keyword("JSON")?;
            }
            !text
        };
        Ok(ShowState {
            relay,
            branches,
            limit,
            after,
            json,
        })
    }

    fn describe(&mut self) -> Parsed<Statement> {
        if self.take_keyword("TRANSACTION") {
            self.record_expected(Expected::Text);
            let id = match self.token() {
                Some(Token {
                    kind: TokenKind::Text(_),
                    ..
                }) => Some(self.text_literal()?.0),
                _ => None,
            };
            let operation = if self.take_keyword("OPERATION") {
                Some(self.count()?)
            } else {
                None
            };
            return Ok(Statement::DescribeTransaction { id, operation });
        }
        if self.take_keyword("DOMAIN") {
            return Ok(Statement::DescribeDomain);
        }
        let kind = if self.take_parametrizer()? {
            Kind::Branch
        } else {
            self.expect_kind([Kind::Relay, Kind::Ingestor, Kind::Emitter, Kind::Resource])?
        };
        let name = self.existing_name(kind)?;
        self.refuse_unsupported(&["VERSION", "WHERE"])?;
        Ok(Statement::Describe { kind, name })
    }

    fn backup(&mut self) -> Parsed<Statement> {
        let scope = if self.take_keyword("CLUSTER") {
            BackupScope::Cluster
        } else {
            self.expect_keyword("DOMAIN")?;
            // A domain may be called `to`.
            let unnamed =
                self.is_word_at(self.position, "TO") && !self.is_word_at(self.position + 1, "TO");
            BackupScope::Domain(if unnamed {
                None
            } else {
                Some(self.existing_name(Kind::Domain)?)
            })
        };
        self.expect_keyword("TO")?;
        let (path, _) = self.text_literal()?;
        let mut without = self.take_keyword("WITHOUT");
        let resources = !(without && self.take_keyword("RESOURCES"));
        if !resources {
            without = self.take_keyword("WITHOUT");
        }
        let cut = if without {
            if self.take_keyword("STATE") {
                Cut::WithoutState
            } else {
                self.expect_keyword("PAUSE")?;
                Cut::WithoutPause
            }
        } else {
            let timed = self.take_keyword("TIMEOUT");
            Cut::Paused {
                timeout: timed.then(|| self.positive_duration()).transpose()?,
            }
        };
        Ok(Statement::Backup {
            scope,
            path,
            resources,
            cut,
        })
    }

    fn restore(&mut self) -> Parsed<Statement> {
        let scope = if self.take_keyword("CLUSTER") {
            RestoreScope::Cluster
        } else {
            self.expect_keyword("DOMAIN")?;
            let name = self.existing_name(Kind::Domain)?;
            let rename = if self.take_keyword("AS") {
                Some(self.new_name()?)
            } else {
                None
            };
            RestoreScope::Domain { name, rename }
        };
        self.expect_keyword("FROM")?;
        let (path, _) = self.text_literal()?;
        let resume = self.take_keyword("RESUME");
        let existing_user = if scope == RestoreScope::Cluster && self.take_keyword("ON") {
            self.expect_keywords(&["EXISTING", "USER"])?;
            if self.take_keyword("FAIL") {
                ExistingUser::Fail
            } else if self.take_keyword("SKIP") {
                ExistingUser::Skip
            } else {
                self.expect_keyword("REPLACE")?;
                ExistingUser::Replace
            }
        } else {
            ExistingUser::Fail
        };
        let dry_run = self.take_keyword("DRY");
        if dry_run {
            self.expect_keyword("RUN")?;
        }
        let without = if !self.take_keyword("WITHOUT") {
            None
        } else if self.take_keyword("STATE") {
            Some(Omitted::State)
        } else {
            self.expect_keywords(&["SOURCE", "OFFSETS"])?;
            Some(Omitted::SourceOffsets)
        };
        Ok(Statement::Restore {
            scope,
            path,
            resume,
            existing_user,
            dry_run,
            without,
        })
    }
}

fn type_depth(field_type: &FieldType) -> usize {
    match field_type {
        FieldType::Scalar(_) => 0,
        FieldType::FixedList { element, .. } | FieldType::List(element) => type_depth(element) + 1,
    }
}
