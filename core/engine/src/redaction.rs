//! Hides passwords, licence keys, and the values of CONFIG and HEADERS.
//!
//! Malformed statements are the ones that end up in errors, so ambiguous text is redacted too.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::lexer::{is_word_char, tokenize, Token, TokenKind};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Context {
    #[default]
    Plain,
    /// Inside CONFIG or HEADERS.
    Map,
    /// After a secret with broken quoting, whose end is therefore unknown.
    Broken,
}

/// Finds the secrets of a text in one pass, because a server chooses the text of its messages.
#[derive(Default)]
struct Scanner<'a> {
    text: &'a str,
    /// The text is itself a comment, which bounds the recursion.
    is_comment: bool,
    secrets: Vec<Token<'a>>,
    context: Context,
    /// The previous two tokens, excluding comments.
    last: &'a str,
    second_last: &'a str,
    /// The text has mentioned a licence, so KEY introduces a secret.
    about_license: bool,
    /// The statement creates or alters a user, or activates a licence.
    sets_credential: bool,
    open_braces: usize,
    /// Inside a map that spans consecutive comments.
    in_commented_map: bool,
    /// The end of the line that was last searched for unterminated strings.
    line_end: usize,
    /// The start of the last such string on that line.
    unclosed_quote: Option<usize>,
}

/// Returns the secret tokens of a text.
fn find_secrets(text: &str, is_comment: bool) -> Vec<Token<'_>> {
    let mut scanner = Scanner {
        text,
        is_comment,
        ..Scanner::default()
    };
    let mut tokens = tokenize(text).peekable();
    while let Some(token) = tokens.next() {
        if token.kind == TokenKind::Comment {
            scanner.scan_comment(token);
        } else {
            scanner.scan_token(token, tokens.peek().map_or("", |next| next.text));
        }
    }
    scanner.secrets
}

impl<'a> Scanner<'a> {
    fn scan_comment(&mut self, comment: Token<'a>) {
        let body = comment.text.trim_start_matches('/');
        let has_secret = || !self.is_comment && !find_secrets(body, true).is_empty();
        if self.context != Context::Plain || self.in_commented_map || has_secret() {
            self.secrets.push(comment);
        }
        let mut previous = "";
        for token in tokenize(body) {
            self.in_commented_map |= starts_map(previous) && token.is("{");
            self.in_commented_map &= !token.is("}");
            previous = token.text;
        }
    }

    fn scan_token(&mut self, token: Token<'a>, next: &str) {
        self.in_commented_map = false;
        self.track_statement(&token);
        if self.continues_secret(&token) || self.continues_password(&token) {
            self.context = Context::Broken;
        } else if self.context == Context::Plain && self.opens_map(&token, next) {
            self.context = Context::Map;
        }
        let is_secret = match self.context {
            Context::Broken => true,
            _ if is_delimiter(&token) || token.kind == TokenKind::Parameter => false,
            Context::Map => !self.is_map_key(next),
            Context::Plain => self.is_credential(&token, next),
        };
        if swallows_opening_quote(&token) {
            self.context = Context::Broken;
        }
        if is_secret {
            self.push_secret(token);
        } else {
            self.track_braces(&token);
        }
        self.second_last = std::mem::replace(&mut self.last, token.text);
    }

    fn track_statement(&mut self, token: &Token<'_>) {
        let sets_user = is_any(self.last, &["CREATE", "ALTER", "EXISTS"]) && token.is("USER");
        let sets_license = is_any(self.last, &["ACTIVATE"]) && token.is("LICENSE");
        self.about_license |= is_any(token.text, &["ACTIVATE", "LICENSE"]);
        self.sets_credential |= sets_user || sets_license;
        self.sets_credential &= !token.is(";");
    }

    fn track_braces(&mut self, token: &Token<'_>) {
        if self.context == Context::Map && token.is("{") {
            self.open_braces = self.open_braces.saturating_add(1);
        } else if token.is("}") || (token.is(";") && self.open_braces == 0) {
            self.open_braces = self.open_braces.saturating_sub(1);
            if self.open_braces == 0 {
                self.context = Context::Plain;
            }
        }
    }

    fn push_secret(&mut self, token: Token<'a>) {
        let is_unquoted = self.context == Context::Plain && !is_string(&token);
        if is_unquoted || token.kind == TokenKind::Unterminated {
            self.context = Context::Broken;
        }
        self.secrets.push(token);
    }

    /// Whether the token is the rest of a secret that contains its own quote.
    fn continues_secret(&mut self, token: &Token<'_>) -> bool {
        let touches_secret = self
            .secrets
            .last()
            .is_some_and(|secret| secret.kind == TokenKind::String && secret.end() == token.start);
        if self.context == Context::Broken || !touches_secret {
            return false;
        }
        let is_operator = self.context == Context::Map && token.kind == TokenKind::Symbol;
        let may_follow_value = is_delimiter(token) || is_operator;
        !may_follow_value || self.has_unclosed_quote(token.start)
    }

    /// A password is followed by a semicolon or a clause, unless it contains its own quote.
    fn continues_password(&self, token: &Token<'_>) -> bool {
        let follows_secret = |secret: &Token<'_>| secret.text == self.last;
        self.context == Context::Plain
            && is_any(self.second_last, &["PASSWORD"])
            && self.secrets.last().is_some_and(follows_secret)
            && !is_any(token.text, &[";", "LABELS"])
    }

    fn opens_map(&self, token: &Token<'_>, next: &str) -> bool {
        let follows_keyword = starts_map(self.last)
            || (starts_map(self.second_last) && is_any(self.last, &["=", "(", "["]));
        let is_first_key = next == "=" && (is_string(token) || self.last == "(");
        follows_keyword && (token.is("{") || is_first_key)
    }

    fn is_map_key(&self, next: &str) -> bool {
        next == "=" && is_any(self.last, &["{", ","])
    }

    /// Whether a token outside a map is a password or a licence key.
    fn is_credential(&self, token: &Token<'_>, next: &str) -> bool {
        let names_secret =
            |word| is_any(word, &["PASSWORD"]) || (self.about_license && is_any(word, &["KEY"]));
        // Elsewhere, a bare word after `password` is the type of a field.
        let is_value = is_string(token) || self.sets_credential;
        let follows_keyword =
            names_secret(self.last) && (is_value || is_any(self.second_last, &["WITH"]));
        let is_assigned = names_secret(self.second_last) && self.last == "=" && is_value;
        // Before WITH KEY, the string is the licence's name.
        let is_license = is_any(self.last, &["LICENSE"])
            && is_string(token)
            && !is_any(next, &["WITH"])
            && !swallows_opening_quote(token);
        follows_keyword || is_assigned || is_license
    }

    /// Whether an unterminated string starts between `start` and the end of its line. Each line is
    /// searched once.
    fn has_unclosed_quote(&mut self, start: usize) -> bool {
        if start >= self.line_end {
            let rest = self.text.get(start..).unwrap_or_default();
            let length = rest.find('\n').unwrap_or(rest.len());
            self.line_end = start.saturating_add(length);
            self.unclosed_quote = tokenize(rest)
                .take_while(|token| token.start < length)
                .filter(|token| token.kind == TokenKind::Unterminated)
                .last()
                .map(|token| start.saturating_add(token.start));
        }
        self.unclosed_quote.is_some_and(|quote| quote >= start)
    }
}

fn is_any(word: &str, keywords: &[&str]) -> bool {
    keywords
        .iter()
        .any(|keyword| word.eq_ignore_ascii_case(keyword))
}

fn starts_map(word: &str) -> bool {
    is_any(word, &["CONFIG", "HEADERS"])
}

fn is_string(token: &Token<'_>) -> bool {
    token.contents().is_some()
}

fn is_delimiter(token: &Token<'_>) -> bool {
    is_any(token.text, &["{", "}", "=", ",", ";"])
}

/// Whether a string lacks its closing quote, and so ends at the opening quote of a secret.
fn swallows_opening_quote(token: &Token<'_>) -> bool {
    let contents = token.contents().unwrap_or_default().to_ascii_uppercase();
    let contents: String = contents.split_whitespace().collect();
    ["WITHPASSWORD", "WITHKEY", "CONFIG{", "HEADERS{"]
        .iter()
        .any(|end| contents.ends_with(end))
}

/// Returns the range of a token without its quotes or comment marker.
fn inner_range(token: &Token<'_>) -> Range<usize> {
    let quotes = token
        .text
        .len()
        .saturating_sub(token.contents().unwrap_or(token.text).len());
    let (before, after) = match token.kind {
        TokenKind::String => (quotes / 2, quotes / 2),
        TokenKind::Comment => (2, 0),
        _ => (0, 0),
    };
    token.start.saturating_add(before)..token.end().saturating_sub(after)
}

/// Returns the ways in which a server's message may quote a secret.
fn quoted_variants(token: &Token<'_>) -> Vec<String> {
    let value = token.contents().unwrap_or(token.text);
    let url_password = || {
        let (credentials, _) = value.split_once("://")?.1.rsplit_once('@')?;
        Some(credentials.split_once(':')?.1.to_owned())
    };
    let escaped = value.escape_debug().to_string().replace("\\'", "'");
    let mut all = vec![value.to_owned(), value.to_ascii_lowercase(), escaped];
    all.extend(url_password());
    all.retain(|spelling| !spelling.is_empty() && token.kind != TokenKind::Symbol);
    all
}

/// Hides the secrets in `text`, and those of `statement` wherever `text` quotes them.
///
/// Each hidden byte other than a line break becomes `*`, so spans and line numbers stay valid.
pub fn redact(text: &str, statement: &str) -> String {
    let mut ranges: Vec<_> = find_secrets(text, false).iter().map(inner_range).collect();
    let secrets = find_secrets(statement, false);
    let secrets: BTreeSet<String> = secrets.iter().flat_map(quoted_variants).collect();
    for secret in secrets {
        for (start, _) in text.match_indices(&secret) {
            let end = start.saturating_add(secret.len());
            // A value such as '1' or 'on' must not blank out parts of other words.
            let inside_word = text.get(..start).is_some_and(|s| s.ends_with(is_word_char))
                || text.get(end..).is_some_and(|s| s.starts_with(is_word_char));
            if !inside_word {
                ranges.push(start..end);
            }
        }
    }
    let mut bytes = text.as_bytes().to_vec();
    for range in ranges {
        let hidden = bytes.get_mut(range).unwrap_or_default().iter_mut();
        hidden
            .filter(|byte| **byte != b'\n')
            .for_each(|byte| *byte = b'*');
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
