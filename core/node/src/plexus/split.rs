//! Splits scripts into statements and recognizes those that need a dedicated request.

use crate::plexus::lex::{string_length, tokenize, tokens, Symbol, TokenKind};

/// A statement of a script, including its semicolon if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Statement<'a> {
    pub text: &'a str,
    /// The byte offset of its first word in the script.
    pub start: usize,
}

impl Statement<'_> {
    /// Returns an abbreviated statement for messages.
    pub(crate) fn abbreviate(&self) -> String {
        const LENGTH: usize = 80;
        let mut excerpt: String = self.text.chars().take(LENGTH).collect();
        if excerpt.len() < self.text.len() {
            excerpt.push('…');
        }
        excerpt
    }
}

/// Splits a script at semicolons outside quotes and comments, skipping empty statements.
pub(crate) fn split(text: &str) -> Vec<Statement<'_>> {
    let mut statements = Vec::new();
    let mut start = None;
    let mut offset = 0;
    while let Some(rest) = text.get(offset..) {
        let Some(first) = rest.chars().next() else {
            break;
        };
        let mut length = first.len_utf8();
        if rest.starts_with("//") {
            length = rest.find('\n').unwrap_or(rest.len());
        } else if first == ';' {
            if let Some(start) = start.take() {
                statements.extend(
                    text.get(start..=offset)
                        .map(|text| Statement { text, start }),
                );
            }
        } else if !first.is_ascii_whitespace() {
            start.get_or_insert(offset);
            length = string_length(rest).unwrap_or(length);
        }
        offset += length;
    }
    if let Some(start) = start {
        statements.extend(text.get(start..).map(|text| Statement {
            text: text.trim_end(),
            start,
        }));
    }
    statements
}

/// Returns the first `count` words of a statement in upper case.
pub(crate) fn leading_words(statement: &str, count: usize) -> Vec<String> {
    tokens(statement)
        .map_while(Result::ok)
        .filter(|token| token.kind == TokenKind::Word)
        .filter_map(|token| statement.get(token.span.start..token.span.end))
        .map(str::to_ascii_uppercase)
        .take(count)
        .collect()
}

/// Returns the dedicated request for a statement that is not sent as a command.
pub(crate) fn dedicated_request(statement: &str) -> Option<&'static str> {
    let words = leading_words(statement, 3);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["USE", ..] => Some("no request: the client puts the selected domain in every request"),
        ["LIST", "DOMAINS", ..] => Some("ListDomainsRequest"),
        ["CREATE", "SUBSCRIPTION", ..] => Some("SubscribeRequest"),
        ["DELETE", "SUBSCRIPTION", ..] => Some("UnsubscribeRequest"),
        ["ATTACH", "DOMAIN", "CLOCK"] => Some("AttachDomainClockRequest"),
        ["DETACH", "DOMAIN", "CLOCK"] => Some("DetachDomainClockRequest"),
        ["UPLOAD", "RESOURCE", ..] => Some("an UploadResource call"),
        ["RESTORE", ..] => Some("a RestoreBackup call"),
        _ => None,
    }
}

/// The domain a USE statement selects.
pub(crate) fn use_domain(statement: &str) -> Option<String> {
    if leading_words(statement, 1).first().map(String::as_str) != Some("USE") {
        return None;
    }
    let mut tokens = tokenize(statement).ok()?;
    tokens.retain(|token| token.kind != TokenKind::Symbol(Symbol::Semicolon));
    // A name such as `a-b` spans several tokens.
    let name = statement.get(tokens.get(1)?.span.start..tokens.last()?.span.end)?;
    (!name.contains(char::is_whitespace)).then(|| name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<&str> {
        split(text)
            .into_iter()
            .map(|statement| statement.text)
            .collect()
    }

    // rule: L-2
    #[test]
    fn splits_outside_quotes_and_comments() {
        assert_eq!(texts("A;B ;"), ["A;", "B ;"]);
        assert_eq!(texts("A 'x;''y' ; // B;\n C"), ["A 'x;''y' ;", "C"]);
        assert_eq!(texts("A \"';\" $a$;'$a$; B"), ["A \"';\" $a$;'$a$;", "B"]);
        assert_eq!(texts(" ;; // only a comment;\n"), Vec::<&str>::new());
        assert_eq!(texts("é; ü"), ["é;", "ü"]);
        assert_eq!(
            split("  A; B").get(1).map(|statement| statement.start),
            Some(5)
        );
    }

    // rule: L-2
    #[test]
    fn recognizes_dedicated_requests() {
        assert_eq!(
            dedicated_request("list // all\n domains;"),
            Some("ListDomainsRequest")
        );
        assert_eq!(
            dedicated_request("create subscription s to r;"),
            Some("SubscribeRequest")
        );
        assert_eq!(
            dedicated_request("DELETE SUBSCRIPTION s;"),
            Some("UnsubscribeRequest")
        );
        assert_eq!(
            dedicated_request("ATTACH DOMAIN CLOCK;"),
            Some("AttachDomainClockRequest")
        );
        assert_eq!(
            dedicated_request("RESTORE CLUSTER FROM 'x';"),
            Some("a RestoreBackup call")
        );
        assert_eq!(
            dedicated_request("CREATE RELAY r SCHEMA s UNBRANCHED;"),
            None
        );
        assert!(dedicated_request("USE d").is_some());
    }

    #[test]
    fn use_names_its_domain() {
        assert_eq!(use_domain("USE d;"), Some("d".to_owned()));
        assert_eq!(use_domain("use\n d // c\n ;"), Some("d".to_owned()));
        assert_eq!(use_domain("USE a b;"), None);
        assert_eq!(use_domain("START;"), None);
    }
}
