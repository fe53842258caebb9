//! The client's Plexus lexer. It accepts any text: reporting syntax errors is left to the server.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword or a name, possibly in backquotes.
    Word,
    /// A number, including its unit.
    Number,
    String,
    /// A string without its closing quote.
    Unterminated,
    /// `$1`, `$2` and so on.
    Parameter,
    Comment,
    /// Any other single character.
    Symbol,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Token<'a> {
    pub kind: TokenKind,
    /// The source text, including quotes.
    pub text: &'a str,
    /// The byte offset in the source.
    pub start: usize,
}

impl<'a> Token<'a> {
    pub fn end(&self) -> usize {
        self.start.saturating_add(self.text.len())
    }

    pub(crate) fn is(&self, keyword: &str) -> bool {
        self.text.eq_ignore_ascii_case(keyword)
    }

    /// Returns the contents of a string, whether or not it is terminated.
    pub(crate) fn contents(&self) -> Option<&'a str> {
        let quote = opening_quote(self.text)?;
        let body = self.text.strip_prefix(quote)?;
        Some(body.strip_suffix(quote).unwrap_or(body))
    }
}

/// Splits text into tokens. Only whitespace is omitted.
pub fn tokenize(source: &str) -> impl Iterator<Item = Token<'_>> {
    let mut rest = source;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let start = source.len().saturating_sub(rest.len());
        let (kind, after) = skip_token(rest)?;
        let text = rest.get(..rest.len().saturating_sub(after.len()))?;
        rest = after;
        Some(Token { kind, text, start })
    })
}

pub(crate) fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the `'`, `"` or `$tag$` that starts the text.
fn opening_quote(text: &str) -> Option<&str> {
    let after = text.strip_prefix(['\'', '"']).or_else(|| {
        let tag = text.strip_prefix('$')?;
        tag.trim_start_matches(is_word_char).strip_prefix('$')
    })?;
    text.get(..text.len().saturating_sub(after.len()))
}

/// Returns the kind of the first token and the text after it.
fn skip_token(text: &str) -> Option<(TokenKind, &str)> {
    let mut chars = text.chars();
    let (first, rest) = (chars.next()?, chars.as_str());
    let is_digit = |c: char| c.is_ascii_digit();
    // Strings have no escapes, and only dollar-quoted ones can span lines.
    if let Some(quote) = opening_quote(text) {
        let after = if first == '$' {
            let body = text.strip_prefix(quote)?;
            body.get(body.find(quote).unwrap_or(body.len())..)?
        } else {
            rest.trim_start_matches(|c| ![first, '\n', '\r'].contains(&c))
        };
        return Some(match after.strip_prefix(quote) {
            Some(after) => (TokenKind::String, after),
            None => (TokenKind::Unterminated, after),
        });
    }
    Some(match first {
        '/' if rest.starts_with('/') => {
            (TokenKind::Comment, rest.trim_start_matches(|c| c != '\n'))
        }
        '$' if rest.starts_with(is_digit) => {
            (TokenKind::Parameter, rest.trim_start_matches(is_digit))
        }
        '`' => match rest
            .trim_start_matches(|c| is_word_char(c) || "-~.".contains(c))
            .strip_prefix('`')
        {
            Some(after) => (TokenKind::Word, after),
            None => (TokenKind::Symbol, rest),
        },
        '0'..='9' => (
            TokenKind::Number,
            rest.trim_start_matches(|c| is_word_char(c) || c == '.'),
        ),
        _ if is_word_char(first) => (TokenKind::Word, rest.trim_start_matches(is_word_char)),
        _ => (TokenKind::Symbol, rest),
    })
}
