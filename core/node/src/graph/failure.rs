//! Statement errors and their diagnostics.

use nervix_wire::types::{Diagnostic, SourceSpan};

use crate::plexus::ast::Name;
use crate::plexus::{unsupported, ErrorKind, Span, SyntaxError};

/// A refused statement.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Failure {
    pub message: String,
    pub diagnostics: Vec<Diagnostic>,
    /// The feature that the node lacks, if that is the cause.
    pub unsupported: Option<String>,
}

impl Failure {
    /// Creates a failure without a span.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            diagnostics: Vec::new(),
            unsupported: None,
        }
    }

    pub(crate) fn at(message: impl Into<String>, span: Span) -> Self {
        let message = message.into();
        Self {
            diagnostics: vec![diagnostic(message.clone(), span)],
            ..Self::new(message)
        }
    }

    pub(crate) fn unsupported(feature: &str, span: Span) -> Self {
        unsupported::error(feature, span).into()
    }

    pub(crate) fn name(message: impl Into<String>, name: &Name) -> Self {
        Self::at(message, name.span)
    }

    /// Adds context and drops the spans, for an error that originates in another statement.
    pub(crate) fn with_context(self, context: &str) -> Self {
        Self {
            unsupported: self.unsupported,
            ..Self::new(format!("{context}: {}", self.message))
        }
    }
}

impl From<SyntaxError> for Failure {
    fn from(error: SyntaxError) -> Self {
        let (message, unsupported) = match error.kind {
            ErrorKind::Lexical => ("lex error".to_owned(), None),
            ErrorKind::Grammar => ("parse error".to_owned(), None),
            ErrorKind::Unsupported(feature) => (error.message.clone(), Some(feature)),
        };
        Self {
            message,
            unsupported,
            ..Self::at(error.message, error.span)
        }
    }
}

fn diagnostic(message: String, span: Span) -> Diagnostic {
    // Offsets fit in 32 bits for any statement that fits in a frame.
    let span = u32::try_from(span.start)
        .ok()
        .zip(u32::try_from(span.end).ok())
        .map(|(start, end)| SourceSpan { start, end });
    Diagnostic { message, span }
}
