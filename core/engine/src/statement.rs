//! Splits Plexus into statements and classifies them by their heads (L-1, L-2).

use nervix_wire::types::{Diagnostic, SourceSpan};

use crate::lexer::{tokenize, Token, TokenKind};

/// How the client handles a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    Command(TransactionEffect),
    Use {
        domain: String,
    },
    ListDomains,
    /// `name` is the client's best guess; the server's reply is authoritative.
    Subscribe {
        name: String,
    },
    Unsubscribe {
        name: String,
    },
    AttachClock,
    DetachClock,
    /// Sent as an UploadResource call.
    Upload {
        resource: String,
        directory: String,
    },
    /// Sent as a RestoreBackup call, with the normalized statement and the archive in `file`.
    Restore {
        statement: String,
        file: String,
    },
    /// Refused without asking a server.
    Refused {
        message: String,
        diagnostics: Vec<Diagnostic>,
    },
}

/// A command's effect on the session's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionEffect {
    Begin,
    Commit,
    Revert,
    /// Changes nothing and takes no position.
    Read,
    /// Executed immediately, or appended to the open transaction.
    Change,
    /// The archive is downloaded after the command completes (A-1).
    Backup,
}

/// Returns the tokens of each non-empty statement, without comments and semicolons.
fn statements(query: &str) -> Vec<Vec<Token<'_>>> {
    let tokens: Vec<_> = tokenize(query)
        .filter(|token| token.kind != TokenKind::Comment)
        .collect();
    let all = tokens.split(|token| token.is(";"));
    all.filter(|words| !words.is_empty())
        .map(<[_]>::to_vec)
        .collect()
}

/// Statements that need special handling in the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SpecialStatement {
    Use,
    ListDomains,
    Subscribe,
    Unsubscribe,
    AttachClock,
    DetachClock,
    /// Transaction inspection, which cannot be combined with other statements.
    Transactions,
    Transaction(TransactionEffect),
    Upload,
    Backup,
    DescribeBackup,
    Restore,
}

/// The leading keywords of each special statement.
const SPECIAL: &[(&str, SpecialStatement)] = &[
    ("USE", SpecialStatement::Use),
    ("LIST DOMAINS", SpecialStatement::ListDomains),
    ("CREATE SUBSCRIPTION", SpecialStatement::Subscribe),
    ("DELETE SUBSCRIPTION", SpecialStatement::Unsubscribe),
    ("DESCRIBE TRANSACTION", SpecialStatement::Transactions),
    ("SHOW TRANSACTIONS", SpecialStatement::Transactions),
    ("ATTACH DOMAIN CLOCK", SpecialStatement::AttachClock),
    ("DETACH DOMAIN CLOCK", SpecialStatement::DetachClock),
    ("UPLOAD RESOURCE", SpecialStatement::Upload),
    ("BACKUP", SpecialStatement::Backup),
    ("DESCRIBE BACKUP", SpecialStatement::DescribeBackup),
    ("RESTORE", SpecialStatement::Restore),
    (
        "BEGIN",
        SpecialStatement::Transaction(TransactionEffect::Begin),
    ),
    (
        "COMMIT",
        SpecialStatement::Transaction(TransactionEffect::Commit),
    ),
    (
        "REVERT",
        SpecialStatement::Transaction(TransactionEffect::Revert),
    ),
];

fn starts_with(words: &[Token<'_>], keywords: &str) -> bool {
    let mut words = words.iter();
    let mut keywords = keywords.split(' ');
    keywords.all(|keyword| words.next().is_some_and(|word| word.is(keyword)))
}

fn classify_special(words: &[Token<'_>]) -> Option<SpecialStatement> {
    find_special(words).map(|(_, special)| special)
}

fn find_special(words: &[Token<'_>]) -> Option<(&'static str, SpecialStatement)> {
    let mut table = SPECIAL.iter().copied();
    table.find(|(keywords, _)| starts_with(words, keywords))
}

fn refuse(message: impl Into<String>) -> Route {
    Route::Refused {
        message: message.into(),
        diagnostics: Vec::new(),
    }
}

fn refuse_at(message: impl Into<String>, start: usize, end: usize) -> Route {
    let message = message.into();
    let span = match (u32::try_from(start), u32::try_from(end)) {
        (Ok(start), Ok(end)) => Some(SourceSpan { start, end }),
        _ => None,
    };
    let diagnostics = vec![Diagnostic {
        message: message.clone(),
        span,
    }];
    Route::Refused {
        message,
        diagnostics,
    }
}

fn refused_statement(words: &[Token<'_>], message: &str) -> Route {
    let start = words.first().map_or(0, |word| word.start);
    refuse_at(message, start, words.last().map_or(start, Token::end))
}

/// Parses the name after the first `keywords` tokens. If `is_last`, nothing may follow it.
fn parse_name(
    words: &[Token<'_>],
    keywords: usize,
    label: &str,
    is_last: bool,
) -> Result<String, Route> {
    let Some(word) = words.get(keywords) else {
        let end = words.last().map_or(0, Token::end);
        return Err(refuse_at(
            format!("the name of the {label} is missing"),
            end,
            end,
        ));
    };
    if word.kind != TokenKind::Word {
        return Err(refuse_at(
            format!("this is not the name of a {label}"),
            word.start,
            word.end(),
        ));
    }
    match words.get(keywords.saturating_add(1)) {
        Some(extra) if is_last => {
            let end = words.last().map_or(extra.end(), Token::end);
            Err(refuse_at(
                format!("unexpected text after the {label} name"),
                extra.start,
                end,
            ))
        }
        _ => Ok(canonical_name(word)),
    }
}

/// Returns a name as the server stores it.
fn canonical_name(word: &Token<'_>) -> String {
    word.text.trim_matches('`').to_ascii_lowercase()
}

/// Rejects trailing tokens after a complete statement.
fn expect_end(words: &[Token<'_>], keywords: usize) -> Result<(), Route> {
    match (words.get(keywords), words.last()) {
        (Some(extra), Some(last)) => Err(refuse_at(
            "unexpected text after the end of the statement",
            extra.start,
            last.end(),
        )),
        _ => Ok(()),
    }
}

fn effect(words: &[Token<'_>]) -> TransactionEffect {
    match classify_special(words) {
        Some(SpecialStatement::Transaction(effect)) => effect,
        Some(SpecialStatement::Backup) => TransactionEffect::Backup,
        _ if words.first().is_some_and(|word| {
            ["SHOW", "DESCRIBE", "LOOKUP"]
                .iter()
                .any(|read| word.is(read))
        }) =>
        {
            TransactionEffect::Read
        }
        _ => TransactionEffect::Change,
    }
}

/// Returns whether the query is ATTACH DOMAIN CLOCK. For other queries, reads only one token.
pub(crate) fn is_clock_attach(query: &str) -> bool {
    let first = tokenize(query).find(|token| token.kind != TokenKind::Comment && !token.is(";"));
    first.is_some_and(|token| token.is("ATTACH")) && route(query, false) == Route::AttachClock
}

/// Routes a query (L-2), refusing statements that are not allowed in a transaction (L-3).
pub(crate) fn route(query: &str, in_transaction: bool) -> Route {
    let all = statements(query);
    let words = match all.as_slice() {
        [] => return refuse("the query contains no statement"),
        [words] => words,
        several @ [_, second, ..] => {
            let standalone = |words: &Vec<Token<'_>>| {
                classify_special(words)
                    .is_some_and(|special| !matches!(special, SpecialStatement::Transaction(_)))
            };
            let is_sql_comment = |words: &&Vec<Token<'_>>| starts_with(words, "- -");
            return if let Some(comment) = several.iter().find(is_sql_comment) {
                refused_statement(comment, "write // before a comment, not --")
            } else if let Some(standalone) = several.iter().find(|words| standalone(words)) {
                refused_statement(
                    standalone,
                    "this statement must be sent on its own: run the statements one by one",
                )
            } else if in_transaction
                || several
                    .first()
                    .is_some_and(|words| effect(words) == TransactionEffect::Begin)
            {
                let end_effect = several.iter().map(|words| effect(words)).find(|effect| {
                    matches!(
                        effect,
                        TransactionEffect::Commit | TransactionEffect::Revert
                    )
                });
                let begin_effect = several
                    .iter()
                    .map(|words| effect(words))
                    .find(|effect| *effect == TransactionEffect::Begin);
                Route::Command(
                    end_effect
                        .or(begin_effect)
                        .unwrap_or(TransactionEffect::Change),
                )
            } else {
                refused_statement(
                    second,
                    "several statements run together only in a transaction: run them one by one",
                )
            };
        }
    };
    let forbidden = in_transaction
        && matches!(
            classify_special(words),
            Some(
                SpecialStatement::Use
                    | SpecialStatement::Subscribe
                    | SpecialStatement::Unsubscribe
                    | SpecialStatement::AttachClock
                    | SpecialStatement::DetachClock
                    | SpecialStatement::Upload
                    | SpecialStatement::Backup
                    | SpecialStatement::Restore
            )
        );
    if forbidden {
        return refuse(
            "this statement is not sent while the session holds a transaction: \
             COMMIT or REVERT it first",
        );
    }
    let route = match classify_special(words) {
        None | Some(SpecialStatement::Transactions | SpecialStatement::Transaction(_)) => {
            Ok(Route::Command(effect(words)))
        }
        Some(SpecialStatement::ListDomains) => expect_end(words, 2).map(|()| Route::ListDomains),
        Some(SpecialStatement::AttachClock) => expect_end(words, 3).map(|()| Route::AttachClock),
        Some(SpecialStatement::DetachClock) => expect_end(words, 3).map(|()| Route::DetachClock),
        Some(SpecialStatement::Use) => {
            parse_name(words, 1, "domain", true).map(|domain| Route::Use { domain })
        }
        Some(SpecialStatement::Unsubscribe) => {
            parse_name(words, 2, "subscription", true).map(|name| Route::Unsubscribe { name })
        }
        // Leave syntax errors to the server, which has better diagnostics.
        Some(SpecialStatement::Subscribe) => Ok(Route::Subscribe {
            name: words.get(2).map_or_else(String::new, canonical_name),
        }),
        Some(SpecialStatement::Upload) => route_upload(words),
        Some(SpecialStatement::Backup) => path_after(words, "TO", "the backup destination")
            .map(|_| Route::Command(TransactionEffect::Backup)),
        Some(SpecialStatement::DescribeBackup) => Err(refused_statement(
            words,
            "this client does not support DESCRIBE BACKUP; \
             check the archive with RESTORE ... DRY RUN",
        )),
        Some(SpecialStatement::Restore) => route_restore(words),
    };
    route.unwrap_or_else(|refusal| refusal)
}

/// Returns the destination path of a BACKUP.
pub(crate) fn backup_file(query: &str) -> Option<String> {
    let all = statements(query);
    path_after(all.first()?, "TO", "").ok()
}

/// Parses the quoted path after `keyword`.
fn path_after(words: &[Token<'_>], keyword: &str, label: &str) -> Result<String, Route> {
    let end = words.last().map_or(0, Token::end);
    let index = words.iter().rposition(|word| word.is(keyword));
    let after = index.and_then(|index| words.get(index.saturating_add(1)));
    match after.map(|word| (word, word.contents())) {
        Some((word, Some(path))) if word.kind == TokenKind::String && !path.is_empty() => {
            Ok(path.to_owned())
        }
        Some((word, _)) => Err(refuse_at(
            format!("{label} must be a quoted path, as in {keyword} '/tmp/archive'"),
            word.start,
            word.end(),
        )),
        None => Err(refuse_at(
            format!("{label} is missing: {keyword} '<path>'"),
            end,
            end,
        )),
    }
}

/// UPLOAD RESOURCE name VERSION 'directory'.
fn route_upload(words: &[Token<'_>]) -> Result<Route, Route> {
    let resource = parse_name(words, 2, "resource", false)?;
    let directory = path_after(words, "VERSION", "the directory to upload")?;
    expect_end(words, 5)?;
    Ok(Route::Upload {
        resource,
        directory,
    })
}

/// Normalizes a RESTORE: uppercase keywords, single spaces and no default clause (W-1).
fn route_restore(words: &[Token<'_>]) -> Result<Route, Route> {
    let file = path_after(words, "FROM", "the archive file")?;
    let default = ["ON", "EXISTING", "USER", "FAIL"];
    let is_default = |words: &[Token<'_>]| {
        words
            .iter()
            .zip(default)
            .all(|(word, keyword)| word.is(keyword))
    };
    let omitted = words.windows(default.len()).position(is_default);
    let omitted = omitted.map_or(0..0, |index| index..index.saturating_add(default.len()));
    let mut normalized: Vec<String> = Vec::new();
    let mut previous = "";
    for (_, word) in words
        .iter()
        .enumerate()
        .filter(|(index, _)| !omitted.contains(index))
    {
        let is_name = ["DOMAIN", "AS"]
            .iter()
            .any(|keyword| keyword.eq_ignore_ascii_case(previous));
        let verbatim = is_name || word.contents().is_some();
        normalized.push(if is_name {
            canonical_name(word)
        } else if verbatim {
            word.text.to_owned()
        } else {
            word.text.to_uppercase()
        });
        previous = if verbatim { "" } else { word.text };
    }
    Ok(Route::Restore {
        statement: format!("{};", normalized.join(" ")),
        file,
    })
}

/// The byte range of a statement in a script, excluding its semicolon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Statement {
    pub start: usize,
    pub end: usize,
    /// See `nxx_script_split` in the header.
    pub kind: &'static str,
}

/// Classifies a statement by its head alone: later words may be names.
fn classify(words: &[Token<'_>]) -> &'static str {
    if let Some((keywords, _)) = find_special(words) {
        return keywords;
    }
    let verb_len = if starts_with(words, "CREATE IF NOT EXISTS") {
        4
    } else {
        1
    };
    let object = words.get(verb_len..).unwrap_or_default();
    let head_is = |heads: &[&str]| heads.iter().any(|head| starts_with(words, head));
    let object_is = |kinds: &[&str]| {
        let after_labels = words
            .get(3..)
            .filter(|_| starts_with(words, "SET LABELS ON"));
        kinds
            .iter()
            .any(|kind| starts_with(after_labels.unwrap_or(object), kind))
    };
    if effect(words) == TransactionEffect::Read {
        "READ"
    } else if head_is(&["START", "STOP"]) || object_is(&["DOMAIN", "PACED", "UNPACED"]) {
        "DOMAIN"
    } else if head_is(&["CORDON", "UNCORDON", "DRAIN", "RELOCATE"])
        || object_is(&["USER", "CLUSTER", "NODE", "LICENSE"])
    {
        "COMMAND"
    } else {
        // This includes unknown heads, so that a plan submits a typo and reports the error.
        ""
    }
}

/// Splits a script into its statements.
pub fn split(script: &str) -> Vec<Statement> {
    let to_statement = |words: &Vec<Token<'_>>| Statement {
        start: words.first().map_or(0, |word| word.start),
        end: words.last().map_or(0, Token::end),
        kind: classify(words),
    };
    statements(script).iter().map(to_statement).collect()
}

pub(crate) fn is_one_statement(query: &str) -> bool {
    statements(query).len() == 1
}

#[cfg(test)]
#[allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is_refused(query: &str) -> bool {
        matches!(route(query, false), Route::Refused { .. })
    }

    fn span(query: &str) -> (u32, u32) {
        match route(query, false) {
            Route::Refused { diagnostics, .. } => {
                diagnostics[0].span.map(|s| (s.start, s.end)).unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    // rule: L-2
    #[test]
    fn routes_special_statements() {
        assert_eq!(route("use  d ;", false), Route::Use { domain: "d".into() });
        assert_eq!(route("USE d", false), Route::Use { domain: "d".into() });
        assert_eq!(
            route("// first\nlist // x;\n domains;;", false),
            Route::ListDomains
        );
        assert_eq!(
            route("Create\tSubscription s TO r;", false),
            Route::Subscribe { name: "s".into() }
        );
        assert_eq!(
            route("DELETE SUBSCRIPTION s;", false),
            Route::Unsubscribe { name: "s".into() }
        );
        assert_eq!(
            route("CREATE SUBSCRIPTION;", false),
            Route::Subscribe {
                name: String::new()
            }
        );
        assert_eq!(
            route("SHOW TRANSACTIONS;", false),
            Route::Command(TransactionEffect::Read)
        );
        assert_eq!(
            route("CREATE RELAY;", false),
            Route::Command(TransactionEffect::Change)
        );
        assert_eq!(
            route("USED d;", false),
            Route::Command(TransactionEffect::Change)
        );
    }

    // rule: L-2
    #[test]
    fn refuses_empty_and_multi_statement_queries() {
        for query in [
            "",
            " ;; // x",
            "SHOW UDFS; SHOW UDFS;",
            "USE d; SHOW UDFS;",
            "SHOW TRANSACTIONS; SHOW UDFS",
        ] {
            assert!(is_refused(query), "{query}");
        }
    }

    // rule: L-3, X-2
    #[test]
    fn routes_statements_in_transaction() {
        assert_eq!(
            route("DROP RELAY a; DROP RELAY b;", true),
            Route::Command(TransactionEffect::Change)
        );
        assert_eq!(
            route("DROP RELAY a; COMMIT;", true),
            Route::Command(TransactionEffect::Commit)
        );
        assert_eq!(
            route("BEGIN; DROP RELAY a;", false),
            Route::Command(TransactionEffect::Begin)
        );
        assert_eq!(
            route("COMMIT;", true),
            Route::Command(TransactionEffect::Commit)
        );
        assert_eq!(
            route("SHOW UDFS;", true),
            Route::Command(TransactionEffect::Read)
        );
        assert_eq!(route("LIST DOMAINS;", true), Route::ListDomains);
        for query in [
            "USE d;",
            "CREATE SUBSCRIPTION s TO r;",
            "DELETE SUBSCRIPTION s;",
            "ATTACH DOMAIN CLOCK;",
            "DETACH DOMAIN CLOCK;",
            "BACKUP CLUSTER TO 'x';",
            "RESTORE CLUSTER FROM 'x';",
            "DROP RELAY a; USE d;",
            "SHOW TRANSACTIONS; SHOW UDFS;",
        ] {
            assert!(
                matches!(route(query, true), Route::Refused { .. }),
                "{query}"
            );
        }
    }

    // rule: L-1, L-2
    #[test]
    fn quotes_and_comments_hide_semicolons() {
        assert_eq!(
            route("LOOKUP 'a;''b;' // c; d\n;", false),
            Route::Command(TransactionEffect::Read)
        );
        assert_eq!(
            route("LOOKUP 'a // not a comment' x;", false),
            Route::Command(TransactionEffect::Read)
        );
        assert!(is_refused("LOOKUP 'a'; LOOKUP 'b'"));
    }

    // rule: L-2
    #[test]
    fn refusal_spans() {
        assert_eq!(span("USE;"), (3, 3));
        assert_eq!(span("USE 'a';"), (4, 7));
        assert_eq!(span("DELETE SUBSCRIPTION a b c;"), (22, 25));
        assert_eq!(span("LIST DOMAINS x;"), (13, 14));
        assert_eq!(span("LIST DOMAINS; -- all"), (14, 20));
    }

    // rule: L-2
    #[test]
    fn string_quoting_without_escapes() {
        for (text, read) in [
            ("'a;b' x", Some("a;b")),
            ("'a''b'", Some("a")),
            (r"'a\'b'", Some(r"a\")),
            ("\"it's; // so\"", Some("it's; // so")),
            ("$$a\n'b'; $x$$", Some("a\n'b'; $x")),
            ("$tag$a $$ b$tag$", Some("a $$ b")),
            ("'a\nb'", None),
            ("'a", None),
            ("$a b$c$a b$", None),
            ("name", None),
        ] {
            let string = tokenize(text)
                .next()
                .filter(|token| token.kind == TokenKind::String);
            assert_eq!(string.and_then(|token| token.contents()), read, "{text}");
        }
        let all = statements("LOOKUP \"a;b\"$x$;$x$ c; DROP RELAY d");
        let words: Vec<Vec<&str>> = all
            .iter()
            .map(|words| words.iter().map(|word| word.text).collect())
            .collect();
        assert_eq!(
            words,
            [
                vec!["LOOKUP", "\"a;b\"", "$x$;$x$", "c"],
                vec!["DROP", "RELAY", "d"]
            ]
        );
    }

    // rule: L-2, W-1
    #[test]
    fn normalizes_restore() {
        for (query, sent) in [
            (
                "restore  cluster\nfrom '/tmp/a b' // x\n on existing user fail dry run",
                "RESTORE CLUSTER FROM '/tmp/a b' DRY RUN;",
            ),
            (
                "Restore Domain Old as new From $$a$$ resume without source offsets;",
                "RESTORE DOMAIN old AS new FROM $$a$$ RESUME WITHOUT SOURCE OFFSETS;",
            ),
            (
                "RESTORE CLUSTER FROM 'x ON EXISTING USER FAIL' ON EXISTING USER SKIP;",
                "RESTORE CLUSTER FROM 'x ON EXISTING USER FAIL' ON EXISTING USER SKIP;",
            ),
        ] {
            match route(query, false) {
                Route::Restore { statement, .. } => assert_eq!(statement, sent),
                other => panic!("{other:?}"),
            }
        }
    }

    // rule: L-2
    #[test]
    fn archive_statements_require_a_path() {
        assert_eq!(
            route("UPLOAD RESOURCE r VERSION '/tmp/x';", false),
            Route::Upload {
                resource: "r".into(),
                directory: "/tmp/x".into()
            }
        );
        assert_eq!(
            route("BACKUP DOMAIN TO 'x' TIMEOUT 5s;", false),
            Route::Command(TransactionEffect::Backup)
        );
        assert_eq!(span("UPLOAD RESOURCE r VERSION;"), (25, 25));
        assert_eq!(span("UPLOAD RESOURCE r VERSION x;"), (26, 27));
        assert_eq!(span("BACKUP CLUSTER TO '';"), (18, 20));
        assert_eq!(span("RESTORE CLUSTER;"), (15, 15));
    }

    #[test]
    fn splits_and_classifies_script() {
        let script =
            "// the shop;\nCREATE UNPACED DOMAIN shop; USE shop;\nCREATE SCHEMA s (a I64) \
                      ;; begin; START;";
        let parts = split(script);
        let texts: Vec<(&str, &str)> = parts
            .iter()
            .map(|s| (&script[s.start..s.end], s.kind))
            .collect();
        assert_eq!(
            texts,
            [
                ("CREATE UNPACED DOMAIN shop", "DOMAIN"),
                ("USE shop", "USE"),
                ("CREATE SCHEMA s (a I64)", ""),
                ("begin", "BEGIN"),
                ("START", "DOMAIN"),
            ]
        );
    }

    proptest! {
        // rule: L-2
        #[test]
        fn spans_are_valid(query in "(USE|LIST|DOMAINS|DELETE SUBSCRIPTION|[ ;'/\\né世a])*") {
            if let Route::Refused { diagnostics, .. } = route(&query, false) {
                for diagnostic in diagnostics {
                    let span = diagnostic.span.unwrap();
                    prop_assert!(query.get(span.start as usize..span.end as usize).is_some());
                }
            }
        }
    }
}
