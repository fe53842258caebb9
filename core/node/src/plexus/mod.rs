//! Lexer, parser and printer for Plexus, the statement language.

pub(crate) mod ast;
pub(crate) mod did_you_mean;
pub(crate) mod lex;
pub(crate) mod parse;
pub(crate) mod print;
pub(crate) mod split;
pub(crate) mod units;
pub(crate) mod unsupported;

#[cfg(test)]
mod canonical;
#[cfg(test)]
mod tests;

/// A half-open range of UTF-8 byte offsets in the text it was read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Span {
    pub start: usize,
    pub end: usize,
}

impl Span {
    pub(crate) fn new(start: usize, end: usize) -> Self {
        Self { start, end }
    }

    /// The empty span where something is missing.
    pub(crate) fn point(offset: usize) -> Self {
        Self {
            start: offset,
            end: offset,
        }
    }
}

/// A syntax error. Its span covers the offending token, or is empty where a token is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    pub message: String,
    pub span: Span,
    pub kind: ErrorKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// The text could not even be split into tokens.
    Lexical,
    Grammar,
    /// The text uses this feature, which a server may have and the node lacks.
    Unsupported(String),
}

impl SyntaxError {
    pub(crate) fn new(message: impl Into<String>, span: Span) -> Self {
        Self {
            message: message.into(),
            span,
            kind: ErrorKind::Grammar,
        }
    }
}

impl std::fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} (at {}..{})",
            self.message, self.span.start, self.span.end
        )
    }
}

impl std::error::Error for SyntaxError {}
