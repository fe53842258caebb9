//! Commands and their identity: E-1 to E-8, D-4, L-1, L-2, B-1.

use nervix_engine::{Call, Disposition, ErrorKind, Stop};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::invariants::assert_uuid_v7;
use crate::common::{EPOCH, MS, SEC};
use crate::harness::{Harness, RETRY_TIMEOUT};

const CREATE: &str = "CREATE SCHEMA a (b I64);";

// rule: E-1
#[test]
fn reference_is_uuid_v7_of_prepare_time() {
    let (mut harness, conn) = Harness::connected();
    let mut seen_references = Vec::new();
    for _ in 0..5 {
        harness.advance(7 * MS);
        let millis = EPOCH + harness.now / MS;
        let (call, _, reference) = harness.execute(CREATE);
        assert_uuid_v7(&reference);
        let hex: String = reference.chars().filter(|c| *c != '-').collect();
        assert_eq!(u64::from_str_radix(&hex[..12], 16).unwrap(), millis);
        let (id, command) = harness.expect_command(conn);
        assert_eq!(command.execution_reference, reference);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
        assert!(!seen_references.contains(&reference));
        seen_references.push(reference);
    }
}

// rule: E-2, E-3, D-6, B-1
#[test]
fn lost_command_is_retried_unchanged() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("  CREATE SCHEMA a (b I64) ; // as it is");
    let (_, first) = harness.expect_command(conn);
    assert_eq!(first.query, "  CREATE SCHEMA a (b I64) ; // as it is");
    assert_eq!(first.domain.as_deref(), Some("d"));
    assert_eq!(first.expected_transaction_position, None);
    assert_eq!(first.expected_preview, None);
    let mut conn = conn;
    for _ in 0..3 {
        harness.lose(conn);
        assert!(harness.is_waiting(call));
        conn = harness.reconnected();
        let (_, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, first);
        harness.sends_nothing(conn);
    }
    harness.lose(conn);
    conn = harness.reconnected();
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&reference));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: E-3, B-1
#[test]
fn outcome_is_stable() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    let second = harness.call(Call::Execute(execution));
    harness.reply(conn, id, completed(&reference));
    let outcome = harness.outcome(call);
    for message in harness.all_sent(conn) {
        // Asking again is allowed; the record answers.
        harness.reply(conn, message.request_id, completed(&reference));
    }
    assert_eq!(harness.outcome(second), outcome);
    let third = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(third), outcome);
    harness.sends_nothing(conn);
}

// rule: E-5, F-8
#[test]
fn wrong_reference_is_violation() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, command) = harness.expect_command(conn);
    let suggest = harness.suggest("S");
    harness.reply(conn, id, completed("018bcfe5-0000-7000-8000-000000000000"));
    assert!(harness.is_reset(conn));
    harness.fails(suggest, ErrorKind::Protocol);
    assert!(harness.is_waiting(call), "a violation ends no execute");
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, command);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: E-6
#[test]
fn terminal_dispositions_are_not_retried() {
    let preview = || TransactionPreviewIdentity {
        transaction_id: "t".into(),
        position: 1,
        planning_basis: Fingerprint { bytes: [7; 32] },
    };
    let cases = [
        (
            CommandDisposition::CommandCompleted(CommandCompleted {
                already_existed: true,
            }),
            Disposition::Completed,
        ),
        (CommandDisposition::RequestFailed, Disposition::Failed),
        (
            CommandDisposition::TransactionTakenOver(TransactionTakenOver {
                transaction_id: "t".into(),
            }),
            Disposition::TransactionTakenOver,
        ),
        (
            CommandDisposition::ExecutionReferenceConflict(ExecutionReferenceConflict {
                conflict: ExecutionReferenceConflictKind::Content,
            }),
            Disposition::ExecutionReferenceConflict,
        ),
        (
            CommandDisposition::ExecutionReferenceExpired,
            Disposition::ExecutionReferenceExpired,
        ),
        (
            CommandDisposition::PreviewStale(PreviewStale {
                expected: preview(),
                current: preview(),
            }),
            Disposition::PreviewStale,
        ),
    ];
    for (open_id, expected) in cases {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute(CREATE);
        let (id, _) = harness.expect_command(conn);
        let existed = matches!(open_id, CommandDisposition::CommandCompleted(_));
        let mut body = outcome(&reference, OutcomeOrigin::Executed, open_id, "what it says");
        if let ReplyBody::CommandOutcome(outcome) = &mut body {
            outcome.diagnostics.push(Diagnostic {
                message: "here".into(),
                span: Some(SourceSpan { start: 0, end: 6 }),
            });
        }
        harness.reply(conn, id, body);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, expected);
        assert!(outcome.message.contains("what it says"), "{outcome:?}");
        assert_eq!(outcome.reference.as_deref(), Some(&*reference));
        assert_eq!(outcome.already_existed, existed);
        assert_eq!(outcome.diagnostics.len(), 1);
        assert!(!outcome.decided_locally);
        harness.advance(60 * SEC);
        harness.sends_nothing(conn);
        let retry = harness.call(Call::Execute(execution));
        assert_eq!(harness.outcome(retry), outcome);
        harness.sends_nothing(conn);
    }
}

// rule: E-6, E-8a
#[test]
fn unknown_outcome_is_retried() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let (mut id, first) = harness.expect_command(conn);
    let mut waits = Vec::new();
    for _ in 0..6 {
        harness.reply(conn, id, unknown(&reference));
        assert!(harness.is_waiting(call));
        harness.sends_nothing(conn);
        let since = harness.now;
        loop {
            harness.advance(10 * MS);
            if let Some(message) = harness.all_sent(conn).pop() {
                let ClientRequest::CommandRequest(command) = message.request else {
                    panic!()
                };
                assert_eq!(command, first);
                assert_ne!(message.request_id, id);
                id = message.request_id;
                break;
            }
        }
        waits.push(harness.now - since);
    }
    assert!(waits[0] >= 20 * MS && waits[5] > waits[0], "{waits:?}");
    assert!(waits[5] <= 3 * SEC, "{waits:?}");
    harness.reply(conn, id, completed(&reference));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: E-6, D-4, N-4
#[test]
fn unknown_outcome_times_out_as_uncertain() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let start = harness.now;
    while harness.is_waiting(call) {
        for message in harness.all_sent(conn) {
            harness.reply(conn, message.request_id, unknown(&reference));
        }
        harness.advance(100 * MS);
        assert!(harness.now - start < 2 * RETRY_TIMEOUT);
    }
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    assert!(error.message.contains(&reference), "{error}");
    assert!(harness.now - start >= RETRY_TIMEOUT - SEC);
}

// rule: E-3, E-7
#[test]
fn redirect_after_a_completed_statement_is_no_refusal() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    let mut body = redirect(&reference, None);
    if let ReplyBody::CommandOutcome(outcome) = &mut body {
        outcome.statements = vec![StatementOutcome {
            disposition: StatementDisposition::CommandCompleted(CommandCompleted {
                already_existed: false,
            }),
            message: "first".into(),
            diagnostics: Vec::new(),
        }];
    }
    harness.reply(conn, id, body);
    harness.stop(call, Stop::Cancelled);
    let error = harness.fails(call, ErrorKind::Cancelled);
    assert!(error.message.contains("may have happened"), "{error}");
}

// rule: E-7
#[test]
fn reports_each_statement() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    let mut body = outcome(
        &reference,
        OutcomeOrigin::Recovered,
        CommandDisposition::RequestFailed,
        "the second failed",
    );
    if let ReplyBody::CommandOutcome(outcome) = &mut body {
        outcome.statements = vec![
            StatementOutcome {
                disposition: StatementDisposition::CommandCompleted(CommandCompleted {
                    already_existed: true,
                }),
                message: "first".into(),
                diagnostics: Vec::new(),
            },
            StatementOutcome {
                disposition: StatementDisposition::RequestFailed,
                message: "second".into(),
                diagnostics: vec![Diagnostic {
                    message: "no".into(),
                    span: None,
                }],
            },
        ];
    }
    harness.reply(conn, id, body);
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Failed);
    let statement_results: Vec<_> = outcome
        .statements
        .iter()
        .map(|s| (s.disposition, s.already_existed, &*s.message))
        .collect();
    assert_eq!(
        statement_results,
        [
            (Disposition::Completed, true, "first"),
            (Disposition::Failed, false, "second")
        ]
    );
    assert_eq!(outcome.statements[1].diagnostics.len(), 1);
}

// rule: E-8
#[test]
fn recovered_outcome_is_reported() {
    let mut reports = Vec::new();
    for origin in [OutcomeOrigin::Executed, OutcomeOrigin::Recovered] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute(CREATE);
        let (id, _) = harness.expect_command(conn);
        harness.reply(
            conn,
            id,
            outcome(
                &reference,
                origin,
                CommandDisposition::RequestFailed,
                "as it happened",
            ),
        );
        let outcome = harness.outcome(call);
        assert_eq!(outcome.origin, Some(origin));
        reports.push((outcome.disposition, outcome.message.clone()));
    }
    assert_eq!(reports[0], reports[1]);
}

// rule: D-4, N-3, N-4
#[test]
fn deadline_after_send_is_uncertain() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    // No server comes back.
    let start = harness.now;
    while harness.is_waiting(call) {
        let Some((conn, _)) = harness.reopens() else {
            break;
        };
        harness.close(conn, nervix_engine::Cause::Unreachable("refused".into()));
        assert!(harness.now - start <= RETRY_TIMEOUT + 2 * SEC);
    }
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    let retry = harness.call(Call::Execute(execution));
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(retry);
}

// rule: D-4
#[test]
fn unsent_command_fails_with_last_cause() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let (call, _, reference) = harness.execute(CREATE);
    while harness.is_waiting(call) {
        let Some((conn, _)) = harness.reopens() else {
            break;
        };
        harness.close(conn, nervix_engine::Cause::Unreachable("refused".into()));
    }
    let error = harness.fails(call, ErrorKind::Connect);
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    assert!(error.message.contains("refused"), "{error}");
}

// rule: D-4
#[test]
fn stopped_call_reports_connect_error() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let (call, ..) = harness.execute(CREATE);
    let (conn, _) = harness.reopens().expect("the session looks for a server");
    harness.close(conn, nervix_engine::Cause::Unreachable("refused".into()));
    harness.stop(call, nervix_engine::Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("refused"), "{error}");
}

// rule: D-4
#[test]
fn queue_time_counts_against_deadline() {
    let (mut harness, conn) = Harness::connected();
    let (first, _, reference) = harness.execute(CREATE);
    let (second, ..) = harness.execute("CREATE SCHEMA b (b I64);");
    let start = harness.now;
    while harness.is_waiting(first) || harness.is_waiting(second) {
        for message in harness.all_sent(conn) {
            let ClientRequest::CommandRequest(command) = message.request else {
                continue;
            };
            assert_eq!(
                command.execution_reference, reference,
                "commands run one at a time"
            );
            harness.reply(conn, message.request_id, unknown(&reference));
        }
        harness.advance(50 * MS);
        assert!(harness.now - start <= RETRY_TIMEOUT + SEC);
    }
    harness.fails(first, ErrorKind::Uncertain);
    let error = harness.error(second);
    assert_ne!(error.kind, ErrorKind::Uncertain, "it was never sent");
}

#[test]
fn commands_run_one_at_time_in_order() {
    let (mut harness, conn) = Harness::connected();
    let (first, _, one) = harness.execute(CREATE);
    let (second, _, two) = harness.execute("SHOW CLUSTER STATUS;");
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, one);
    harness.sends_nothing(conn);
    harness.reply(conn, id, completed(&one));
    harness.outcome(first);
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, two);
    harness.reply(conn, id, completed(&two));
    harness.outcome(second);
}

// rule: N-3, C-10
#[test]
fn stopped_command_may_have_happened() {
    for (reason, kind) in [
        (Stop::Cancelled, ErrorKind::Cancelled),
        (Stop::Deadline, ErrorKind::Deadline),
    ] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute(CREATE);
        harness.expect_command(conn);
        harness.stop(call, reason);
        let error = harness.fails(call, kind);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
        assert!(error.message.contains(&reference), "{error}");
        // A second stop is a no-op.
        harness.stop(call, reason);
        assert!(harness.is_waiting(call));
    }
}

// rule: L-1
#[test]
fn domain_is_fixed_at_prepare() {
    let mut harness = Harness::with(&["http://a:1"], None);
    let conn = harness.connect();
    let run = |harness: &mut Harness, query: &str| {
        let (call, _, reference) = harness.execute(query);
        let (id, command) = harness.expect_command(conn);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
        command.domain
    };
    assert_eq!(run(&mut harness, CREATE), None);
    let (early_execution, reference) = harness.prepare(CREATE);
    let (call, ..) = harness.execute("USE orders;");
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert!(outcome.decided_locally);
    harness.sends_nothing(conn);
    assert_eq!(run(&mut harness, CREATE).as_deref(), Some("orders"));
    let call = harness.call(Call::Execute(early_execution));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.domain, None, "prepared before");
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
    // The server keeps no selection: it is the same on the next session.
    harness.lose(conn);
    let (call, _, reference) = harness.execute(CREATE);
    let conn = harness.reconnected();
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.domain.as_deref(), Some("orders"));
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: L-2
#[test]
fn standalone_statements_cannot_be_combined() {
    let (mut harness, conn) = Harness::connected();
    for query in [
        "USE a; SHOW CLUSTER STATUS;",
        "SHOW CLUSTER STATUS; USE a",
        "LIST DOMAINS; LIST DOMAINS;",
        "CREATE SUBSCRIPTION s TO r; CREATE SCHEMA a (b I64);",
        "DELETE SUBSCRIPTION s; DELETE SUBSCRIPTION t;",
        "ATTACH DOMAIN CLOCK; SHOW CLUSTER STATUS;",
        "SHOW CLUSTER STATUS; DETACH DOMAIN CLOCK;",
        "UPLOAD RESOURCE r VERSION '/tmp/x'; SHOW CLUSTER STATUS;",
        "SHOW CLUSTER STATUS; BACKUP CLUSTER TO '/tmp/x';",
        "RESTORE CLUSTER FROM '/tmp/x'; SHOW CLUSTER STATUS;",
        "CREATE SCHEMA a (b I64); CREATE SCHEMA c (b I64);",
        "DESCRIBE TRANSACTION; SHOW TRANSACTIONS;",
        "BEGIN; DESCRIBE TRANSACTION;",
        "use a; show cluster status;",
    ] {
        let (call, _, _) = harness.execute(query);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Failed, "{query}");
        assert!(outcome.decided_locally && !outcome.message.is_empty());
        harness.sends_nothing(conn);
    }
}

// rule: L-2
#[test]
fn statement_boundaries() {
    let (mut harness, conn) = Harness::connected();
    for query in [
        "CREATE SCHEMA a (b I64)",
        ";; CREATE SCHEMA a (b I64) ;;",
        "SHOW CREATE RELAY 'a;b';",
        "SHOW CREATE RELAY 'it''s; one';",
        "SHOW CLUSTER STATUS; // and; nothing; more",
        "// USE a;\nSHOW CLUSTER STATUS;",
        "DESCRIBE TRANSACTION;",
        "SHOW TRANSACTIONS",
    ] {
        let (call, _, reference) = harness.execute(query);
        let (id, command) = harness.expect_command(conn);
        assert_eq!(command.query, query);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
    }
    for query in ["use  other ;", "USE // which\n other;", "\n\tUSE other"] {
        let (call, ..) = harness.execute(query);
        assert!(harness.outcome(call).decided_locally, "{query}");
        harness.sends_nothing(conn);
    }
}

// rule: L-2, W-4a
#[test]
fn list_domains_uses_dedicated_request() {
    {
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.execute("LIST DOMAINS;");
        let message = harness.expect_sent(conn);
        assert_eq!(message.request, ClientRequest::ListDomainsRequest);
        let body = domain_list(&["first", "second"]);
        let message = reply_message(message.request_id, body);
        harness.frame(conn, nervix_wire::encode_server(&message).unwrap());
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Completed);
        let lines: Vec<_> = outcome.message.lines().collect();
        assert_eq!(lines.len(), 2);
        for (line, name) in lines.iter().zip(["first", "second"]) {
            let lower = line.to_lowercase();
            assert!(lower.contains(name) && lower.contains("running"), "{line}");
            assert!(lower.contains("unpaced") && lower.contains('7'), "{line}");
        }
    }
}

// rule: B-1
#[test]
fn released_execution_may_still_be_running() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.engine.release(execution);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: E-3, D-4
#[test]
fn outcome_wins_over_deadline() {
    for has_second_call in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute("CREATE SCHEMA a (b I64);");
        let (id, _) = harness.expect_command(conn);
        let second_call = has_second_call.then(|| harness.call(Call::Execute(execution)));
        // Simulate a suspended process.
        harness.now += RETRY_TIMEOUT;
        harness.reply(conn, id, completed(&reference));
        for call in [Some(call), second_call].into_iter().flatten() {
            assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
        }
    }
}

// rule: X-2, D-4
#[test]
fn queued_command_times_out_as_unsent() {
    let mut harness = Harness::with_retry_timeout(2 * SEC);
    let conn = harness.connect();
    harness.begin(conn, "t");
    let (call, ..) = harness.execute("CREATE SCHEMA a (b I64);");
    harness.expect_command(conn);
    harness.stop(call, Stop::Deadline);
    harness.error(call);
    let (call, ..) = harness.execute("CREATE SCHEMA c (b I64);");
    assert!(harness.advance_collecting(conn, 2 * SEC).is_empty());
    let error = harness.fails(call, ErrorKind::Transport);
    assert!(error.message.contains("was not sent"), "{error:?}");
    assert!(error.message.contains("earlier requests"), "{error:?}");
}
