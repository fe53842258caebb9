//! The lexer. Keywords are reserved only in expressions, so the parser recognises them.

use super::{Span, SyntaxError};

const RESERVED: &str = "ALL AND AS BETWEEN CASE DISTINCT ELSE END EXCEPT FALSE FROM IF IN INHERIT \
    INVOKE IS JSON_EXISTS JSON_VALUE LEAK NOT NULL OR SENSITIVE SET THEN TRUE TRY_CAST \
    TRY_JSON_VALUE UDF WHEN WHERE";

/// Returns whether a field of this name needs backquotes in an expression.
pub(crate) fn is_reserved(word: &str) -> bool {
    RESERVED
        .split(' ')
        .any(|reserved| reserved.eq_ignore_ascii_case(word))
}

/// Writes a field name for an expression, in backquotes if it needs them.
pub(crate) fn quote_field(name: &str, scoped: bool) -> String {
    let is_word = name.starts_with(starts_word) && name.chars().all(continues_word);
    if is_word && (scoped || !is_reserved(name)) {
        name.to_owned()
    } else {
        format!("`{name}`")
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum TokenKind {
    Word,
    /// A name in backquotes.
    QuotedName,
    /// A number without a unit: an integer, or a decimal.
    Number,
    /// A number with a unit suffix, such as `100ms`. `digits` is the length of the number.
    Quantity {
        digits: usize,
    },
    /// The contents of a string literal.
    Text(String),
    Symbol(Symbol),
    /// A character outside the supported grammar.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symbol {
    Open,
    Close,
    OpenBrace,
    CloseBrace,
    Comma,
    Semicolon,
    Dot,
    Plus,
    Minus,
    Star,
    Slash,
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
}

impl Symbol {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Symbol::Open => "(",
            Symbol::Close => ")",
            Symbol::OpenBrace => "{",
            Symbol::CloseBrace => "}",
            Symbol::Comma => ",",
            Symbol::Semicolon => ";",
            Symbol::Dot => ".",
            Symbol::Plus => "+",
            Symbol::Minus => "-",
            Symbol::Star => "*",
            Symbol::Slash => "/",
            Symbol::Equal => "=",
            Symbol::NotEqual => "!=",
            Symbol::Less => "<",
            Symbol::LessEqual => "<=",
            Symbol::Greater => ">",
            Symbol::GreaterEqual => ">=",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Token {
    pub kind: TokenKind,
    pub span: Span,
}

/// Longer spellings first.
const SYMBOLS: [(&str, Symbol); 17] = [
    ("<=", Symbol::LessEqual),
    (">=", Symbol::GreaterEqual),
    ("!=", Symbol::NotEqual),
    ("=", Symbol::Equal),
    ("<", Symbol::Less),
    (">", Symbol::Greater),
    ("(", Symbol::Open),
    (")", Symbol::Close),
    ("{", Symbol::OpenBrace),
    ("}", Symbol::CloseBrace),
    (",", Symbol::Comma),
    (";", Symbol::Semicolon),
    (".", Symbol::Dot),
    ("+", Symbol::Plus),
    ("-", Symbol::Minus),
    ("*", Symbol::Star),
    ("/", Symbol::Slash),
];

fn starts_word(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_'
}

fn continues_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The length in bytes of the longest prefix whose characters satisfy `accept`.
fn prefix_len(text: &str, accept: impl Fn(char) -> bool) -> usize {
    text.find(|c| !accept(c)).unwrap_or(text.len())
}

/// Returns all tokens of `text`. Fails on an unterminated string.
pub(crate) fn tokenize(text: &str) -> Result<Vec<Token>, SyntaxError> {
    tokens(text).collect()
}

/// Tokenizes `text` lazily. An error is the last item.
pub(crate) fn tokens(text: &str) -> impl Iterator<Item = Result<Token, SyntaxError>> + '_ {
    let mut rest = text;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        while rest.starts_with("//") {
            rest = rest.trim_start_matches(|c| c != '\n').trim_start();
        }
        if rest.is_empty() {
            return None;
        }
        let start = text.len() - rest.len();
        let token = next(rest, start).map(|(kind, length)| Token {
            kind,
            span: Span::new(start, start + length),
        });
        rest = text.get(token.as_ref().map_or(text.len(), |token| token.span.end)..)?;
        Some(token)
    })
}

fn next(rest: &str, offset: usize) -> Result<(TokenKind, usize), SyntaxError> {
    let first = rest.chars().next().unwrap_or('\0');
    if starts_word(first) {
        return Ok((TokenKind::Word, prefix_len(rest, continues_word)));
    }
    if first.is_ascii_digit() {
        return Ok(number(rest));
    }
    if let Some(delimiter) = delimiter(rest) {
        let Some(value) = string(rest, delimiter) else {
            return Err(SyntaxError::new(
                "the text that begins here does not end",
                Span::new(offset, offset + rest.len()),
            ));
        };
        let length = value.len() + 2 * delimiter.len();
        return Ok((TokenKind::Text(value.to_owned()), length));
    }
    if let Some(quoted) = rest.strip_prefix('`') {
        let length = prefix_len(quoted, |c| continues_word(c) || "-~.".contains(c));
        if length > 0 && quoted.as_bytes().get(length) == Some(&b'`') {
            return Ok((TokenKind::QuotedName, length + 2));
        }
    }
    if let Some((spelling, symbol)) = SYMBOLS.iter().find(|(text, _)| rest.starts_with(text)) {
        return Ok((TokenKind::Symbol(*symbol), spelling.len()));
    }
    Ok((TokenKind::Other, first.len_utf8()))
}

fn number(rest: &str) -> (TokenKind, usize) {
    let digit_run = |from: usize| {
        rest.get(from..)
            .map_or(0, |tail| prefix_len(tail, |c| c.is_ascii_digit()))
    };
    // A leading zero is a number of its own, so that `01` does not parse.
    let mut digits = if rest.starts_with('0') {
        1
    } else {
        digit_run(0)
    };
    if rest.get(digits..).is_some_and(|tail| tail.starts_with('.')) {
        let fraction = digit_run(digits + 1);
        if fraction > 0 {
            digits += 1 + fraction;
        }
    }
    if rest
        .get(digits..)
        .is_some_and(|tail| tail.starts_with(['e', 'E']))
    {
        let signed = rest
            .get(digits + 1..)
            .is_some_and(|tail| tail.starts_with(['+', '-']));
        let from = digits + 1 + usize::from(signed);
        let exponent = digit_run(from);
        if exponent > 0 {
            digits = from + exponent;
        }
    }
    let unit = rest
        .get(digits..)
        .filter(|tail| tail.starts_with(starts_word))
        .map_or(0, |tail| prefix_len(tail, continues_word));
    if unit > 0 {
        (TokenKind::Quantity { digits }, digits + unit)
    } else {
        (TokenKind::Number, digits)
    }
}

/// Returns the string delimiter at the start of `rest`: a quote, `$$` or `$tag$`.
fn delimiter(rest: &str) -> Option<&str> {
    if rest.starts_with(['\'', '"']) {
        return rest.get(..1);
    }
    let tag = rest.strip_prefix('$')?;
    let length = prefix_len(tag, continues_word);
    tag.get(length..)?
        .starts_with('$')
        .then(|| rest.get(..length + 2))
        .flatten()
}

/// Returns the contents of a string. There are no escapes, and only dollar quotes can span lines.
fn string<'a>(rest: &'a str, delimiter: &str) -> Option<&'a str> {
    let (value, _) = rest.get(delimiter.len()..)?.split_once(delimiter)?;
    let closed = delimiter.starts_with('$') || !value.contains(['\n', '\r']);
    closed.then_some(value)
}

/// Returns the length of a leading string literal. An unterminated one extends to the end.
pub(crate) fn string_length(rest: &str) -> Option<usize> {
    let delimiter = delimiter(rest)?;
    Some(string(rest, delimiter).map_or(rest.len(), |value| value.len() + 2 * delimiter.len()))
}

/// Quotes a string with the first delimiter that can represent it.
pub(crate) fn quote(value: &str) -> String {
    let mut delimiter = "'".to_owned();
    loop {
        let quoted = format!("{delimiter}{value}{delimiter}");
        if string(&quoted, &delimiter) == Some(value) {
            return quoted;
        }
        delimiter = match delimiter.as_str() {
            "'" => "\"".to_owned(),
            "\"" => "$$".to_owned(),
            tag => tag.replacen('$', "$q", 1),
        };
    }
}

/// Removes string literals, which in BACKUP and RESTORE contain client file paths.
pub(crate) fn without_strings(text: &str) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skipped = string_length(rest).unwrap_or(0);
        if skipped == 0 {
            output.push(first);
        }
        rest = rest
            .get(skipped.max(first.len_utf8())..)
            .unwrap_or_default();
    }
    output
}
