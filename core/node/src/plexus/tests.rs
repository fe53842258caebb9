#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use nervix_wire::ProtocolVersion;
use proptest::prelude::*;

use super::ast::{
    BinaryOp, Expr, ExprKind, Field, FieldType, Function, Model, Name, Scalar, Schema, Source,
    Statement,
};
use super::canonical::CANONICAL;
use super::parse::{expected_at_end, parse, parse_as, parse_script, Expected};
use super::{units, unsupported, Span};

fn printed(text: &str) -> String {
    parse(text)
        .unwrap_or_else(|error| panic!("{text}: {error}"))
        .to_string()
}

/// Returns the start, end and text of the error's span.
fn parse_error(text: &str) -> (usize, usize, String) {
    let error = parse(text).expect_err(text);
    let Span { start, end } = error.span;
    (start, end, text[start..end].to_string())
}

#[test]
fn canonical_text_round_trips() {
    for text in CANONICAL {
        assert_eq!(printed(text), *text);
        assert_eq!(parse(&format!("{text};")), parse(text));
    }
}

#[test]
fn ignores_case_comments_and_line_breaks() {
    for text in CANONICAL {
        let spread = text.replace(' ', " // it's a comment; with 'quotes\n\t ");
        if !text.contains('\'') {
            assert_eq!(printed(&spread), *text);
        }
    }
    assert_eq!(
        printed("create Relay R schema S branched BY B capacity 2;"),
        "CREATE RELAY r SCHEMA s BRANCHED BY b CAPACITY 2"
    );
    assert_eq!(
        printed("create schema s (a u8, b vec<array<i16,2>> optional)"),
        "CREATE SCHEMA s (a U8, b VEC<ARRAY<I16, 2>> OPTIONAL)"
    );
}

#[test]
fn keywords_are_reserved_only_in_expressions() {
    assert_eq!(
        printed(
            "CREATE SCHEMA schema (at DATETIME, from U8, optional BOOL OPTIONAL, all \
                 STRING, set U8)"
        ),
        "CREATE SCHEMA schema (at DATETIME, from U8, optional BOOL OPTIONAL, all STRING, set U8)"
    );
    assert_eq!(
        printed("CREATE SUBSCRIPTION subscription TO to WHERE `where` = 1 AND input.and"),
        "CREATE SUBSCRIPTION subscription TO to WHERE `where` = 1 AND input.and"
    );
    assert_eq!(
        printed("CREATE SUBSCRIPTION s TO r WHERE input = message.message AND now = now()"),
        "CREATE SUBSCRIPTION s TO r WHERE input = message.message AND now = now()"
    );
}

#[test]
fn defaults_are_attached_and_blocking() {
    let emitter = CANONICAL
        .iter()
        .find(|text| text.starts_with("CREATE ATTACHED"))
        .unwrap();
    assert_eq!(parse(&emitter.replace("ATTACHED ", "")), parse(emitter));
    assert_eq!(
        parse("CREATE SUBSCRIPTION n TO r BLOCKING"),
        parse("CREATE SUBSCRIPTION n TO r")
    );
}

#[test]
fn string_literal_forms() {
    for (text, canonical) in [
        (r#"'a\'"#, r#"'a\'"#),
        (r#""it's""#, r#""it's""#),
        ("$$a$$", "'a'"),
        ("$tag$a$$b;\n$tag$", "$q$a$$b;\n$q$"),
        ("$a$ends in $$a$", "'ends in $'"),
        ("$a$'\"$$a$", "$q$'\"$$q$"),
    ] {
        let upload = format!("UPLOAD RESOURCE x VERSION {text}");
        assert_eq!(
            printed(&upload),
            format!("UPLOAD RESOURCE x VERSION {canonical}")
        );
    }
    for invalid_text in ["'a''b'", "'a\nb'", "\"a\nb\"", "$a$b$c$", "$a"] {
        let upload = format!("UPLOAD RESOURCE x VERSION {invalid_text}");
        assert!(parse(&upload).is_err(), "{invalid_text}");
    }
}

#[test]
fn missing_token_has_empty_span() {
    assert_eq!(parse_error("CREATE RELAY;"), (12, 12, String::new()));
    assert_eq!(parse_error("CREATE RELAY"), (12, 12, String::new()));
    assert_eq!(
        parse_error("CREATE RELAY  // no more\n ;"),
        (12, 12, String::new())
    );
    assert_eq!(
        parse_error("CREATE RELAY r SCHEMA s;"),
        (23, 23, String::new())
    );
    assert_eq!(parse_error(""), (0, 0, String::new()));
    assert_eq!(parse_error(" // nothing\n ;;"), (0, 0, String::new()));
}

#[test]
fn span_covers_offending_token() {
    for (text, offending) in [
        ("CREAT RELAY r;", "CREAT"),
        ("CREATE RELAY r SCHEMAS s UNBRANCHED;", "SCHEMAS"),
        ("CREATE RELAY 'r' SCHEMA s UNBRANCHED;", "'r'"),
        ("CREATE RELAY r SCHEMA s UNBRANCHED CAPACITY 0;", "0"),
        (
            "CREATE RELAY r SCHEMA s UNBRANCHED CAPACITY 99999999999999999999;",
            "99999999999999999999",
        ),
        ("CREATE BRANCH b SCHEMA s TTL 10;", "10"),
        ("CREATE BRANCH b SCHEMA s TTL 10parsecs;", "10parsecs"),
        ("CREATE BRANCH b SCHEMA s TTL 99999999999h;", "99999999999h"),
        ("CREATE SCHEMA s (a U9);", "U9"),
        ("CREATE SCHEMA s (a ARRAY<U8, 0>);", "0"),
        ("CREATE SCHEMA s (a U8;", ""),
        ("START AT '2030-02-30T00:00:00Z';", "'2030-02-30T00:00:00Z'"),
        ("START AT NOW TIME RATE 0;", "0"),
        ("START AT NOW TIME RATE -1;", "-"),
        ("CREATE SUBSCRIPTION n TO r BATCH SAMPLE RATE 1.5;", "1.5"),
        ("CREATE SUBSCRIPTION n TO r WHERE sqrt(a) = 1;", "sqrt"),
        ("CREATE SUBSCRIPTION n TO r WHERE other.a = 1;", "other"),
        ("CREATE SUBSCRIPTION n TO r WHERE end = 2;", "end"),
        ("CREATE SUBSCRIPTION n TO r WHERE a = 'héllo;", "'héllo;"),
        ("SHOW CREATE RELAY r § ;", "§"),
        ("STOP STOP;", "STOP"),
        ("STOP; BEGIN;", "BEGIN"),
        ("CREATE IF NOT EXISTS SUBSCRIPTION n TO r;", "SUBSCRIPTION"),
    ] {
        let (start, _, actual_message) = parse_error(text);
        assert_eq!(actual_message, offending, "{text}");
        if !offending.is_empty() {
            assert_eq!(start, text.rfind(offending).unwrap(), "{text}");
        }
    }
}

#[test]
fn errors_list_expected_tokens() {
    let error = parse("CREATE RELAY r SCHEMA s;").unwrap_err();
    assert_eq!(error.message, "expected UNBRANCHED | BRANCHED, found ;");
    let error = parse("CREATE RELAY r SCHEMA s SOMEHOW;").unwrap_err();
    assert_eq!(
        error.message,
        "expected UNBRANCHED | BRANCHED, found SOMEHOW"
    );
}

#[test]
fn sql_comment_gets_hint() {
    for text in ["-- rows\nSHOW CLUSTER STATUS;", "START; /* now */ STOP;"] {
        assert_eq!(parse(text).unwrap_err().message, "a comment begins with //");
    }
}

#[test]
fn unsupported_feature_reports_span() {
    for (text, missing) in [
        ("CREATE DEDUPLICATOR d FROM r TO s;", "DEDUPLICATOR"),
        (
            "CREATE IF NOT EXISTS WINDOW PROCESSOR w { };",
            "WINDOW PROCESSOR",
        ),
        ("CREATE CLIENT c TYPE KAFKA;", "CLIENT"),
        ("CREATE INGESTOR i FROM KAFKA k;", "KAFKA"),
        ("CREATE EMITTER e FROM r TO NATS n;", "NATS"),
        (
            "CREATE MYSQL TABLE EMITTER e FROM r;",
            "MYSQL TABLE EMITTER",
        ),
        ("DROP USER u;", "USER"),
        ("SHOW CREATE JUNCTION j;", "JUNCTION"),
        ("SET LABELS ON RELAY r { };", "SET LABELS"),
    ] {
        let error = parse(text).unwrap_err();
        assert_eq!(error, unsupported::error(missing, error.span));
        assert_eq!(text.get(error.span.start..error.span.end), Some(missing));
    }
    // A name may be any of these words.
    assert!(parse("CREATE RELAY user SCHEMA kafka UNBRANCHED").is_ok());
}

#[test]
fn misspelling_takes_precedence_over_unsupported_feature() {
    let ingestor = |filter: &str, set: &str| {
        format!(
            "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA s MODE ACK SEQUENTIAL ACK TIMEOUT 1s \
             RETRY POLICY BACKOFF 1s MAX 1s ON QUIESCE SUSPEND {filter} TO r SET a = {set}, b = 1 \
             UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR SEND TO q SET a = {set} TO r INHERIT ALL \
             UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR SEND TO q SET a = {set} ON GENERAL ERROR \
             LOG"
        )
    };
    for (text, feature) in [
        (ingestor("FILTER WHERE a % 2 = 0", "1"), "FILTER WHERE"),
        (ingestor("", "partial_output.to"), "`partial_output.`"),
        (ingestor("", "concat(a, [1, 2]) + on"), "concat()"),
        (ingestor("", "CASE WHEN on THEN to ELSE 0 END"), "CASE"),
        (ingestor("", "error.fields"), "error.fields"),
    ] {
        let kind = parse(&text).unwrap_err().kind;
        assert_eq!(
            kind,
            super::ErrorKind::Unsupported(feature.to_owned()),
            "{text}"
        );
        for keyword in [
            "CLIENT",
            "PRODUCER",
            "INGESTOR",
            "UNBRANCHED",
            "FLUSH",
            "GENERAL",
            "LOG",
        ] {
            let misspelt = text.replace(keyword, &format!("{keyword}E"));
            let kind = parse(&misspelt).unwrap_err().kind;
            assert_eq!(kind, super::ErrorKind::Grammar, "{misspelt}");
        }
    }
}

#[test]
fn unsupported_features_are_documented() {
    let words: Vec<&str> = include_str!("../../README.md").split_whitespace().collect();
    let documentation = words.join(" ");
    for phrase in unsupported::PARTS {
        assert!(documentation.contains(phrase), "{phrase}");
    }
    for phrase in unsupported::STATEMENTS {
        let object = phrase.split(' ').next_back().unwrap();
        assert!(documentation.contains(object), "{phrase}");
    }
}

#[test]
fn heads_depend_on_protocol() {
    const MODE: &str = "MODE ACK SEQUENTIAL ACK TIMEOUT 20s RETRY POLICY BACKOFF 50ms MAX 2s";
    const ERRORS: &str = "FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG";
    for (new_syntax, old_syntax) in [
        (
            "CREATE PARAMETRIZER b SCHEMA k TTL 10m".to_owned(),
            "CREATE BRANCH b SCHEMA k TTL 10m".to_owned(),
        ),
        ("DROP PARAMETRIZER b".to_owned(), "DROP BRANCH b".to_owned()),
        (
            format!(
                "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA s {MODE} ON QUIESCE SUSPEND \
                     TO r INHERIT ALL WHERE n > 1 BRANCHED BY b SET k = n {ERRORS}"
            ),
            format!(
                "CREATE INGESTOR i FROM CLIENT SCHEMA s {MODE} ON QUIESCE SUSPEND TO r \
                     INHERIT ALL WHERE n > 1 BRANCHED BY b SET k = n {ERRORS}"
            ),
        ),
        (
            format!(
                "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA s {MODE} ON QUIESCE SUSPEND \
                     TIMESTAMP AT t TO r INHERIT ALL UNBRANCHED {ERRORS}"
            ),
            format!(
                "CREATE INGESTOR i FROM CLIENT SCHEMA s {MODE} ON QUIESCE SUSPEND TIMESTAMP \
                     AT t TO r INHERIT ALL UNBRANCHED {ERRORS}"
            ),
        ),
        (
            format!(
                "CREATE CLIENT CONSUMER EMITTER e FROM r DETACHED TO SCHEMA s {MODE} \
                     INHERIT ALL BATCH MAX MESSAGES 1 MAX SIZE 1KiB {ERRORS}"
            ),
            format!(
                "CREATE DETACHED EMITTER e FROM r TO CLIENT SCHEMA s {MODE} INHERIT ALL \
                     BATCH MAX MESSAGES 1 MAX SIZE 1KiB {ERRORS}"
            ),
        ),
    ] {
        assert_eq!(
            parse_as(&new_syntax, ProtocolVersion::Nxel).unwrap(),
            parse_as(&old_syntax, ProtocolVersion::Nxsm).unwrap()
        );
        assert!(
            parse_as(&new_syntax, ProtocolVersion::Nxsm).is_err(),
            "{new_syntax}"
        );
        assert!(
            parse_as(&old_syntax, ProtocolVersion::Nxel).is_err(),
            "{old_syntax}"
        );
    }
}

#[test]
fn prints_newer_syntax() {
    for text in CANONICAL {
        let Ok(Statement::CreateModel { model, .. }) = parse(text) else {
            continue;
        };
        let newer = format!("CREATE {model:#}");
        assert_eq!(printed(&newer), format!("CREATE {model}"));
        for older in ["CREATE BRANCH", "CREATE INGESTOR", "TO CLIENT"] {
            assert!(!newer.contains(older), "{newer}");
        }
    }
}

#[test]
fn labels_are_checked() {
    for (labels, valid) in [
        ("{}", true),
        ("{ 'team/a' = 'prices (net)', '2' = '' }", true),
        ("{ 'Team' = 'a' }", false),
        ("{ 'a' = 'b', 'a' = 'c' }", false),
        ("{ 'a' = 1 }", false),
    ] {
        let text = format!("CREATE SCHEMA s (a U8) LABELS {labels}");
        assert_eq!(
            parse_as(&text, ProtocolVersion::Nxel).is_ok(),
            valid,
            "{labels}"
        );
        assert!(parse_as(&text, ProtocolVersion::Nxsm).is_err(), "{labels}");
    }
}

#[test]
fn deep_nesting_is_refused() {
    let nested_text = |open: &str, close: &str| {
        format!(
            "CREATE SUBSCRIPTION n TO r WHERE {}a{}",
            open.repeat(100_000),
            close.repeat(100_000)
        )
    };
    for text in [
        nested_text("(", ")"),
        nested_text("NOT ", ""),
        nested_text("-", ""),
        nested_text("leak_sensitive(", ")"),
        nested_text("a + ", ""),
        nested_text("", " AS I8"),
        nested_text("a IN (", ")"),
        nested_text("a AND (", ")"),
        format!(
            "CREATE SCHEMA s (a {}U8{})",
            "VEC<".repeat(100_000),
            ">".repeat(100_000)
        ),
        format!("CREATE SCHEMA s (a ARRAY<U8{}>)", ", 1".repeat(100_000)),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.message.contains("deep"), "{}", error.message);
    }
}

#[test]
fn long_chains_do_not_nest() {
    for keyword in [" OR ", " AND "] {
        let terms: Vec<String> = (0..10_000).map(|term| format!("a = {term}")).collect();
        let statement = format!("CREATE SUBSCRIPTION n TO r WHERE {}", terms.join(keyword));
        assert_eq!(printed(&statement), statement);
    }
}

#[test]
fn operators_bind_as_printed() {
    for (text, canonical) in [
        (
            "a or b and not c = d + e * -f",
            "a OR b AND NOT c = d + e * -f",
        ),
        ("((a or (b))) and c", "(a OR b) AND c"),
        ("a - (b - c)", "a - (b - c)"),
        ("(a - b) - c", "a - b - c"),
        ("(a = b) = c", "(a = b) = c"),
        ("not (a and b)", "NOT (a AND b)"),
        ("(-1) as int8 = -(1 as i8)", "(-1) AS I8 = -1 AS I8"),
        ("a > $x$it's$x$ and b < 90s", "a > \"it's\" AND b < 90s"),
        ("leak_sensitive(a or b)", "leak_sensitive(a OR b)"),
    ] {
        let statement = format!("CREATE SUBSCRIPTION n TO r WHERE {text}");
        assert_eq!(
            printed(&statement),
            format!("CREATE SUBSCRIPTION n TO r WHERE {canonical}")
        );
    }
}

#[test]
fn script_statement_spans() {
    let text = "USE a; // one; two\n\nSTART AT '2030-01-01T00:00:00Z';;STOP";
    let span_texts: Vec<&str> = parse_script(text)
        .unwrap()
        .iter()
        .map(|located| &text[located.span.start..located.span.end])
        .collect();
    assert_eq!(
        span_texts,
        ["USE a", "START AT '2030-01-01T00:00:00Z'", "STOP"]
    );
}

#[test]
fn scenarios_round_trip() {
    let crate_dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut read = 0;
    for folder in [
        "../../tests/conformance/probes/scenarios",
        "../../nervix_ffi/conformance/scenarios",
    ] {
        for entry in std::fs::read_dir(crate_dir.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "nspl") {
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            for located in parse_script(&text).unwrap() {
                let printed = located.statement.to_string();
                assert_eq!(parse(&printed).unwrap(), located.statement, "{printed}");
            }
            read += 1;
        }
    }
    assert!(read >= 6, "only {read} scenarios were found");
}

#[test]
fn timestamps_are_exact() {
    for (text, nanos) in [
        ("1970-01-01T00:00:00Z", 0),
        ("2030-01-01T00:00:00Z", 1_893_456_000_000_000_000),
        ("2031-01-01T00:00:00Z", 1_924_992_000_000_000_000),
        ("1677-09-21T00:12:43.145224192Z", i64::MIN),
        ("2262-04-11T23:47:16.854775807Z", i64::MAX),
        ("2000-02-29T12:00:00.120Z", 951_825_600_120_000_000),
        ("1969-12-31T23:59:59.999999Z", -1_000),
    ] {
        assert_eq!(units::parse_timestamp(text), Some(nanos), "{text}");
        assert_eq!(units::print_timestamp(nanos), text);
    }
    assert_eq!(
        units::parse_timestamp("1970-01-01t01:30:00.5+01:30"),
        Some(500_000_000)
    );
    assert_eq!(units::parse_timestamp("1969-12-31T22:00:00-02:00"), Some(0));
    for text in [
        "2262-04-11T23:47:16.854775808Z",
        "1900-02-29T00:00:00Z",
        "2030-01-01",
        "2030-01-01T00:00:00",
        "2030-01-01T24:00:00Z",
        "2030-01-01T00:00:00.Z",
        "2030-01-01T00:00:00Z ",
        "2030-01-01T00:00:00+1:00",
        "+2030-01-01T00:00:00Z",
    ] {
        assert_eq!(units::parse_timestamp(text), None, "{text}");
    }
}

#[test]
fn compound_durations() {
    let reprint = |text: &str| {
        let filter = format!("CREATE SUBSCRIPTION n TO r WHERE a > {text}");
        match parse(&filter).map(|statement| statement.to_string()) {
            Ok(printed) => printed.split_once("> ").unwrap().1.to_owned(),
            Err(error) => filter[error.span.start..error.span.end].to_owned(),
        }
    };
    for (text, printed) in [
        ("1h 30m", "90m"),
        ("1.5h", "90m"),
        ("-1d 2h", "-26h"),
        (
            "106751d 23h 47m 16s 854ms 775us 807ns",
            "9223372036854775807ns",
        ),
    ] {
        assert_eq!(reprint(text), printed);
    }
    for invalid_text in ["1h30m", "1.5ns", "1e3s", "2w", "1H", "106752d"] {
        assert_eq!(reprint(invalid_text), invalid_text);
    }
    for (nanos, text) in [
        (0, "0s"),
        (-93_600_000_000_000, "-1d 2h"),
        (i64::MAX, "106751d 23h 47m 16s 854ms 775us 807ns"),
    ] {
        assert_eq!(units::duration_text(nanos), text);
    }
}

#[test]
fn quantities_print_in_their_largest_exact_unit() {
    for (text, nanos) in [
        ("0ns", 0),
        ("100ms", 100_000_000),
        ("90s", 90_000_000_000),
        ("2h", 7_200_000_000_000),
        ("1001us", 1_001_000),
    ] {
        assert_eq!(units::print_duration(nanos), text);
    }
    for (text, bytes) in [
        ("100B", 100),
        ("1KiB", 1_024),
        ("1536KiB", 1_572_864),
        ("4GiB", 1 << 32),
    ] {
        assert_eq!(units::print_size(bytes), text);
    }
    let emitter = CANONICAL.iter().find(|text| text.contains("100B")).unwrap();
    for spelling in ["100 B", "100b"] {
        assert_eq!(parse(&emitter.replace("100B", spelling)), parse(emitter));
    }
}

#[test]
fn expected_tokens_at_end() {
    let after_create = expected_at_end("CREATE ", nervix_wire::ProtocolVersion::Nxel);
    for keyword in ["SCHEMA", "RELAY", "SUBSCRIPTION", "PACED", "IF"] {
        assert!(
            after_create.contains(&Expected::Keyword(keyword)),
            "{keyword}"
        );
    }
    assert_eq!(
        expected_at_end("STOP; USE ", nervix_wire::ProtocolVersion::Nxel),
        [Expected::Existing(super::ast::Kind::Domain)]
    );
    let after_relay = expected_at_end(
        "CREATE SUBSCRIPTION n TO r ",
        nervix_wire::ProtocolVersion::Nxel,
    );
    for keyword in ["BLOCKING", "DROPPING", "BATCH", "WHERE"] {
        assert!(
            after_relay.contains(&Expected::Keyword(keyword)),
            "{keyword}"
        );
    }
    assert!(after_relay.contains(&Expected::End));
    assert_eq!(
        expected_at_end(
            "UPLOAD RESOURCE x VERSION 'half",
            nervix_wire::ProtocolVersion::Nxel
        ),
        []
    );
    assert_eq!(
        expected_at_end("NONSENSE ", nervix_wire::ProtocolVersion::Nxel),
        []
    );
}

// ---- round-trip properties

fn name(text: String) -> Name {
    Name {
        text,
        span: Span::default(),
    }
}

fn names() -> impl Strategy<Value = String> {
    "[a-z_][a-z0-9_]{0,8}|not|end|null|in"
}

fn types() -> impl Strategy<Value = FieldType> {
    let scalar = proptest::sample::select(Scalar::ALL.to_vec()).prop_map(FieldType::Scalar);
    scalar.prop_recursive(5, 8, 1, |element| {
        (element, proptest::option::of(1..=u32::MAX)).prop_map(|(element, length)| match length {
            Some(length) => FieldType::FixedList {
                element: Box::new(element),
                length,
            },
            None => FieldType::List(Box::new(element)),
        })
    })
}

fn fields() -> impl Strategy<Value = Field> {
    (names(), types(), any::<bool>(), any::<bool>()).prop_map(
        |(text, field_type, optional, sensitive)| Field {
            name: name(text),
            field_type,
            optional,
            sensitive,
        },
    )
}

fn expr(kind: ExprKind) -> Expr {
    Expr {
        kind,
        span: Span::default(),
    }
}

fn expressions() -> impl Strategy<Value = Expr> {
    let leaf = prop_oneof![
        Just(ExprKind::Null),
        any::<bool>().prop_map(ExprKind::Bool),
        (0..=i64::MAX).prop_map(ExprKind::Integer),
        any::<f64>()
            .prop_filter("finite", |value| value.is_finite())
            .prop_map(|value| ExprKind::Float(value.abs())),
        any::<String>().prop_map(ExprKind::Text),
        (0..=i64::MAX as u64).prop_map(ExprKind::Duration),
        (
            names(),
            proptest::sample::select(vec![Source::Bare, Source::Input, Source::Message])
        )
            .prop_map(|(name, source)| ExprKind::Field { source, name }),
        Just(ExprKind::Field {
            source: Source::Error,
            name: "message".to_owned(),
        }),
    ]
    .prop_map(expr);
    let op = proptest::sample::select(vec![
        BinaryOp::Equal,
        BinaryOp::NotEqual,
        BinaryOp::Less,
        BinaryOp::LessEqual,
        BinaryOp::Greater,
        BinaryOp::GreaterEqual,
        BinaryOp::Distinct,
        BinaryOp::NotDistinct,
        BinaryOp::Add,
        BinaryOp::Subtract,
        BinaryOp::Multiply,
        BinaryOp::Divide,
    ]);
    leaf.prop_recursive(6, 40, 2, move |inner| {
        prop_oneof![
            inner
                .clone()
                .prop_map(|operand| expr(ExprKind::Not(Box::new(operand)))),
            inner
                .clone()
                .prop_map(|operand| expr(ExprKind::Negate(Box::new(operand)))),
            (
                proptest::sample::select(Function::ALL.to_vec()),
                proptest::collection::vec(inner.clone(), 0..3)
            )
                .prop_map(|(function, arguments)| expr(ExprKind::Call {
                    function,
                    arguments
                })),
            (
                inner.clone().prop_map(Box::new),
                proptest::sample::select(Scalar::ALL.to_vec())
            )
                .prop_map(|(operand, to)| expr(ExprKind::Cast { operand, to })),
            (
                inner.clone().prop_map(Box::new),
                proptest::collection::vec(inner.clone(), 0..3),
                any::<bool>()
            )
                .prop_map(|(operand, items, negated)| expr(ExprKind::In {
                    operand,
                    items,
                    negated
                })),
            (
                proptest::array::uniform3(inner.clone()).prop_map(Box::new),
                any::<bool>()
            )
                .prop_map(|(operands, negated)| expr(ExprKind::Between { operands, negated })),
            proptest::collection::vec(inner.clone(), 2..5)
                .prop_map(|operands| expr(ExprKind::And(operands))),
            proptest::collection::vec(inner.clone(), 2..5)
                .prop_map(|operands| expr(ExprKind::Or(operands))),
            (op.clone(), inner.clone(), inner).prop_map(|(op, left, right)| expr(
                ExprKind::Binary {
                    op,
                    left: Box::new(left),
                    right: Box::new(right)
                }
            )),
        ]
    })
}

proptest! {
    #[test]
    fn schema_round_trips(text in names(), fields in proptest::collection::vec(fields(), 1..6)) {
        let statement = Statement::CreateModel {
            if_not_exists: false,
            model: Model::Schema(Schema { name: name(text), fields }),
        };
        prop_assert_eq!(parse(&statement.to_string()), Ok(statement));
    }

    #[test]
    fn expression_round_trips(filter in expressions()) {
        let text = format!("CREATE SUBSCRIPTION n TO r WHERE {filter}");
        match parse(&text) {
            Ok(Statement::CreateSubscription(read)) => prop_assert_eq!(read.filter, Some(filter)),
            other => prop_assert!(false, "{}: {:?}", text, other),
        }
    }

    #[test]
    fn error_span_is_within_input(text in ".{0,60}") {
        for text in [text.clone(), format!("CREATE {text}"),
            format!("CREATE SUBSCRIPTION n TO r WHERE {text}")] {
            if let Err(error) = parse(&text) {
                prop_assert!(text.get(error.span.start..error.span.end).is_some(),
                    "{text}: {error}");
            }
        }
    }

    #[test]
    fn timestamp_round_trips(nanos in any::<i64>()) {
        prop_assert_eq!(units::parse_timestamp(&units::print_timestamp(nanos)), Some(nanos));
    }
}
