//! Hides passwords, licence keys, and the values of CONFIG and HEADERS.
//!
//! Malformed statements are the ones that end up in errors, so ambiguous text is redacted too.

use std::ops::Range;

use crate::lexer::{is_word_char, tokenize, Token, TokenKind};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Plain,
    /// Inside CONFIG or HEADERS.
    Map,
    /// After a secret with broken quoting, whose end is therefore unknown.
    Broken,
}

/// Returns the secret tokens of a text. `in_comment` bounds the recursion into comments.
fn find_secrets(text: &str, in_comment: bool) -> Vec<Token<'_>> {
    let mut secrets: Vec<Token<'_>> = Vec::new();
    let mut context = Context::Plain;
    let mut about_license = false;
    let mut sets_credential = false;
    let mut open_braces = 0_usize;
    let mut in_commented_map = false;
    let (mut second_last, mut last) = ("", "");
    let any_of =
        |word: &str, all: &[&str]| all.iter().any(|keyword| word.eq_ignore_ascii_case(keyword));
    let starts_map = |word: &str| any_of(word, &["CONFIG", "HEADERS"]);
    let mut tokens = tokenize(text).peekable();
    while let Some(token) = tokens.next() {
        if token.kind == TokenKind::Comment {
            let body = token.text.trim_start_matches('/');
            let has_secret = || !in_comment && !find_secrets(body, true).is_empty();
            if context != Context::Plain || in_commented_map || has_secret() {
                secrets.push(token);
            }
            let mut previous = "";
            for inner in tokenize(body) {
                in_commented_map |= starts_map(previous) && inner.is("{");
                in_commented_map &= !inner.is("}");
                previous = inner.text;
            }
            continue;
        }
        in_commented_map = false;
        let is_string = token.contents().is_some();
        let is_delimiter = any_of(token.text, &["{", "}", "=", ",", ";"]);
        let touches_secret = secrets
            .last()
            .is_some_and(|secret| secret.kind == TokenKind::String && secret.end() == token.start);
        let is_key = tokens.peek().is_some_and(|next| next.is("="));
        let follows_keyword =
            starts_map(last) || starts_map(second_last) && any_of(last, &["=", "(", "["]);
        let opens_map = follows_keyword && (token.is("{") || is_key && (is_string || last == "("));
        let is_operator = context == Context::Map && token.kind == TokenKind::Symbol;
        about_license |= any_of(token.text, &["ACTIVATE", "LICENSE"]);
        sets_credential |= any_of(last, &["CREATE", "ALTER", "EXISTS"])
            && any_of(token.text, &["USER"])
            || any_of(last, &["ACTIVATE"]) && any_of(token.text, &["LICENSE"]);
        sets_credential &= !token.is(";");
        // A password is followed by a semicolon or a clause, unless it contains its own quote.
        let continues_password = context == Context::Plain
            && any_of(second_last, &["PASSWORD"])
            && secrets.last().is_some_and(|secret| secret.text == last)
            && !any_of(token.text, &[";", "LABELS"]);
        let continues_secret = context != Context::Broken
            && touches_secret
            && (!is_delimiter && !is_operator || has_unclosed_quote(text, token.start));
        if continues_secret || continues_password {
            context = Context::Broken;
        } else if context == Context::Plain && opens_map {
            context = Context::Map;
        }
        let is_secret = match context {
            Context::Broken => true,
            _ if is_delimiter || token.kind == TokenKind::Parameter => false,
            Context::Map => !(is_key && any_of(last, &["{", ","])),
            Context::Plain => {
                let names_secret =
                    |word| any_of(word, &["PASSWORD"]) || about_license && any_of(word, &["KEY"]);
                // Elsewhere, a bare word after `password` is the type of a field.
                let is_value = is_string || sets_credential;
                let key_follows = tokens
                    .peek()
                    .is_some_and(|next| any_of(next.text, &["WITH"]));
                names_secret(last) && (is_value || any_of(second_last, &["WITH"]))
                    || names_secret(second_last) && last == "=" && is_value
                    || any_of(last, &["LICENSE"])
                        && is_string
                        && !key_follows
                        && !swallows_opening_quote(&token)
            }
        };
        if swallows_opening_quote(&token) {
            context = Context::Broken;
        }
        if is_secret {
            secrets.push(token);
            if token.kind == TokenKind::Unterminated || context == Context::Plain && !is_string {
                context = Context::Broken;
            }
        } else if context == Context::Map && token.is("{") {
            open_braces = open_braces.saturating_add(1);
        } else if token.is("}") || token.is(";") && open_braces == 0 {
            open_braces = open_braces.saturating_sub(1);
            if open_braces == 0 {
                context = Context::Plain;
            }
        }
        (second_last, last) = (last, token.text);
    }
    secrets
}

/// Whether an unterminated string starts between `start` and the end of its line.
fn has_unclosed_quote(text: &str, start: usize) -> bool {
    let rest = text.get(start..).unwrap_or_default();
    let line_end = rest.find('\n').unwrap_or(rest.len());
    tokenize(rest)
        .take_while(|token| token.start < line_end)
        .any(|token| token.kind == TokenKind::Unterminated)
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
    all.dedup();
    all
}

/// Hides the secrets in `text`, and those of `statement` wherever `text` quotes them.
///
/// Each hidden byte other than a line break becomes `*`, so spans and line numbers stay valid.
pub fn redact(text: &str, statement: &str) -> String {
    let mut ranges: Vec<_> = find_secrets(text, false).iter().map(inner_range).collect();
    for secret in find_secrets(statement, false)
        .iter()
        .flat_map(quoted_variants)
    {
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
