//! Transactions, L-3, D-1, D-5, E-2, E-6, E-7, SM-3, and what waits while one is held.

use nervix_engine::{
    Call, CallId, Cause, ConnId, Decision, Disposition, EndpointState, ErrorKind, EventKind,
    ExecutionId, OpenRefusal, PrepareOptions, Role, Stop, TransactionBinding,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::Harness;

const CREATE: &str = "CREATE SCHEMA a (b I64);";

fn harness_in_transaction() -> (Harness, ConnId) {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    (harness, conn)
}

/// Whether the session still holds a transaction: only then is USE refused.
fn is_held(harness: &mut Harness) -> bool {
    let (call, ..) = harness.execute("USE d;");
    let outcome = harness.outcome(call);
    assert!(outcome.decided_locally);
    outcome.disposition == Disposition::Failed
}

/// Asserts that the transaction is lost: commands fail until the host acknowledges it.
fn assert_lost(harness: &mut Harness, conn: ConnId) {
    for query in [CREATE, "COMMIT;", "USE e;", "CREATE SUBSCRIPTION s TO r;"] {
        let (call, ..) = harness.execute(query);
        let outcome = harness.outcome(call);
        assert!(outcome.decided_locally, "{query}");
        assert_ne!(outcome.disposition, Disposition::Completed, "{query}");
    }
    assert_eq!(harness.advance_collecting(conn, 10 * SEC), []);
    let (call, ..) = harness.execute("REVERT;");
    assert!(harness.outcome(call).decided_locally);
    let (command, _) = run(harness, conn, CREATE, completed);
    assert_eq!(command.expected_transaction_position, None);
    assert_eq!(command.domain.as_deref(), Some("d"));
    assert!(!is_held(harness));
}

/// Runs a command and answers it.
fn run(
    harness: &mut Harness,
    conn: ConnId,
    query: &str,
    answer: impl FnOnce(&str) -> ReplyBody,
) -> (CommandRequest, std::sync::Arc<nervix_engine::Outcome>) {
    let (call, _, reference) = harness.execute(query);
    let (id, command) = harness.expect_command(conn);
    harness.reply(conn, id, answer(&reference));
    (command, harness.outcome(call))
}

fn finished(state: TransactionState) -> impl FnOnce(&str) -> ReplyBody {
    move |reference| bound(completed(reference), transaction_in("t", state, 1))
}

// rule, F-5
#[test]
fn append_carries_newest_position() {
    let (mut harness, conn) = Harness::connected();
    let (begin, outcome) = run(&mut harness, conn, "BEGIN;", |reference| {
        bound(completed(reference), transaction("t", 0))
    });
    assert_eq!(begin.domain.as_deref(), Some("d"));
    assert_eq!(begin.expected_transaction_position, None);
    assert_eq!(begin.expected_preview, None);
    assert_eq!(outcome.transaction, Some(transaction("t", 0)));
    let first = harness.append(conn, "t", 1);
    assert_eq!(
        first.expected_transaction_position,
        Some(0),
        "zero, and not absent"
    );
    assert_eq!(first.expected_preview, None);
    // The position comes from the server.
    let second = harness.append(conn, "t", 5);
    assert_eq!(second.expected_transaction_position, Some(1));
    let third = harness.append(conn, "t", 6);
    assert_eq!(third.expected_transaction_position, Some(5));
}

// rule: X-2
#[test]
fn position_follows_reported_status() {
    let (mut harness, conn) = harness_in_transaction();
    harness.append(conn, "t", 1);
    // A failure that reports no status, one that reports the same, and a completion without one.
    run(&mut harness, conn, CREATE, |reference| {
        command_failed(reference, "no")
    });
    run(&mut harness, conn, CREATE, |reference| {
        bound(command_failed(reference, "no"), transaction("t", 1))
    });
    run(&mut harness, conn, "SHOW CLUSTER STATUS;", completed);
    let next = harness.append(conn, "t", 2);
    assert_eq!(next.expected_transaction_position, Some(1));
}

// rule: X-1, F-8
#[test]
fn begin_without_open_transaction_is_violation() {
    let end_states = [
        None,
        Some(TransactionState::TransactionCommitted),
        Some(TransactionState::TransactionExpired),
    ];
    for state in end_states {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute("BEGIN;");
        let (id, _) = harness.expect_command(conn);
        let answer = match &state {
            None => completed(&reference),
            Some(state) => bound(completed(&reference), transaction_in("t", state.clone(), 0)),
        };
        harness.reply(conn, id, answer);
        assert!(harness.is_reset(conn), "{state:?}");
        // It may have begun, and is asked about again.
        assert!(harness.is_waiting(call));
        let conn = harness.reconnected();
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request.execution_reference, reference);
        harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
        harness.outcome(call);
        assert!(is_held(&mut harness));
    }
}

// rule: X-3, F-8
#[test]
fn append_to_wrong_transaction_is_violation() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, appended(&reference, "other", 1, 9));
    assert!(harness.is_reset(conn));
    assert!(harness.is_waiting(call));
}

// rule: X-3
#[test]
fn append_reports_admission() {
    let (mut harness, conn) = harness_in_transaction();
    let (_, outcome) = run(&mut harness, conn, CREATE, |reference| {
        appended(reference, "t", 1, 9)
    });
    assert_eq!(outcome.disposition, Disposition::Completed);
    let admission = outcome.admission.as_ref().unwrap();
    assert_eq!(admission.operation, 1);
    assert_eq!(admission.preview, preview("t", 1, 9));
    assert_eq!(outcome.transaction.as_ref().unwrap().accepted_operations, 1);
    let (_, outcome) = run(&mut harness, conn, CREATE, |reference| {
        bound(command_failed(reference, "no"), transaction("t", 1))
    });
    assert_eq!(
        (outcome.disposition, outcome.admission.clone()),
        (Disposition::Failed, None)
    );
}

// rule: X-2, L-2, E-7
#[test]
fn multiple_statements_share_one_request() {
    let (mut harness, conn) = harness_in_transaction();
    let query = "CREATE SCHEMA a (b I64); CREATE SCHEMA c (d I64);";
    let (call, _, reference) = harness.execute(query);
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.query, query);
    assert_eq!(command.expected_transaction_position, Some(0));
    let mut body = appended(&reference, "t", 2, 1);
    if let ReplyBody::CommandOutcome(outcome) = &mut body {
        outcome.statements = (0..2)
            .map(|number| StatementOutcome {
                disposition: StatementDisposition::CommandCompleted(CommandCompleted {
                    already_existed: number == 1,
                }),
                message: format!("{number}"),
                diagnostics: Vec::new(),
            })
            .collect();
    }
    harness.reply(conn, id, body);
    let outcome = harness.outcome(call);
    let statement_results: Vec<_> = outcome
        .statements
        .iter()
        .map(|statement| (statement.message.as_str(), statement.already_existed))
        .collect();
    assert_eq!(statement_results, [("0", false), ("1", true)]);
    assert_eq!(
        harness.append(conn, "t", 3).expected_transaction_position,
        Some(2)
    );
}

// rule: X-4
#[test]
fn commit_carries_preview_of_last_append() {
    let (mut harness, conn) = harness_in_transaction();
    for (accepted, basis) in [(1, 5), (2, 6)] {
        run(&mut harness, conn, CREATE, |reference| {
            appended(reference, "t", accepted, basis)
        });
    }
    let (commit, outcome) = run(
        &mut harness,
        conn,
        "COMMIT;",
        finished(TransactionState::TransactionCommitted),
    );
    assert_eq!(commit.expected_preview, Some(preview("t", 2, 6)));
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert!(!is_held(&mut harness));
    // Later commands run outside a transaction.
    let (after, _) = run(&mut harness, conn, CREATE, completed);
    assert_eq!(after.expected_transaction_position, None);
    assert_eq!(after.expected_preview, None);
}

// rule: X-4, E-6
#[test]
fn stale_preview_is_not_refreshed() {
    let (mut harness, conn) = harness_in_transaction();
    run(&mut harness, conn, CREATE, |reference| {
        appended(reference, "t", 1, 5)
    });
    let current = preview("t", 1, 77);
    for _ in 0..2 {
        let (commit, reported_outcome) = run(&mut harness, conn, "COMMIT;", |reference| {
            bound(
                outcome(
                    reference,
                    OutcomeOrigin::Executed,
                    CommandDisposition::PreviewStale(PreviewStale {
                        expected: preview("t", 1, 5),
                        current: current.clone(),
                    }),
                    "stale",
                ),
                transaction("t", 1),
            )
        });
        assert_ne!(commit.expected_preview.as_ref(), Some(&current));
        assert_eq!(reported_outcome.disposition, Disposition::PreviewStale);
        harness.advance(5 * SEC);
        harness.sends_nothing(conn);
        assert!(is_held(&mut harness), "the transaction stays open");
    }
    // Another append brings a preview of its own.
    run(&mut harness, conn, CREATE, |reference| {
        appended(reference, "t", 2, 8)
    });
    let (commit, _) = run(
        &mut harness,
        conn,
        "COMMIT;",
        finished(TransactionState::TransactionCommitted),
    );
    assert_eq!(commit.expected_preview, Some(preview("t", 2, 8)));
}

// rule: X-4
#[test]
fn commit_uses_matching_inspection_preview() {
    // The transaction that was inspected, its position, and the basis that the commit expects then.
    for (id, accepted, position, expected) in [
        ("t", 2, 2, 7),
        ("t", 2, 1, 5),
        ("u", 2, 2, 5),
        ("u", 1, 1, 5),
    ] {
        let (mut harness, conn) = harness_in_transaction();
        harness.append(conn, "t", 1);
        run(&mut harness, conn, CREATE, |reference| {
            appended(reference, "t", 2, 5)
        });
        let (describe, _) = run(&mut harness, conn, "DESCRIBE TRANSACTION;", |reference| {
            let reported_outcome = inspected(reference, transaction(id, accepted), position, 7);
            bound(reported_outcome, transaction("t", 2))
        });
        assert_eq!(describe.expected_preview, None);
        let (commit, _) = run(
            &mut harness,
            conn,
            "COMMIT;",
            finished(TransactionState::TransactionCommitted),
        );
        let case = format!("{id} with {accepted} at {position}");
        assert_eq!(
            commit.expected_preview,
            Some(preview("t", 2, expected)),
            "{case}"
        );
        assert_eq!(commit.expected_transaction_position, Some(2), "{case}");
    }
}

// rule: X-4
#[test]
fn empty_commit_has_no_preview() {
    let (mut harness, conn) = harness_in_transaction();
    let (commit, _) = run(
        &mut harness,
        conn,
        "COMMIT",
        finished(TransactionState::TransactionCommitted),
    );
    assert_eq!(commit.expected_preview, None);
    // Nor does the next transaction inherit one.
    harness.begin(conn, "u");
    harness.append(conn, "u", 1);
    run(&mut harness, conn, "REVERT;", |reference| {
        bound(
            completed(reference),
            transaction_in("u", TransactionState::TransactionReverted, 1),
        )
    });
    harness.begin(conn, "v");
    let (commit, _) = run(&mut harness, conn, "commit;", completed);
    assert_eq!(commit.expected_preview, None);
}

// rule: X-5, E-2, E-3
#[test]
fn commit_survives_interruptions() {
    let (mut harness, conn) = harness_in_transaction();
    harness.append(conn, "t", 1);
    let (call, _, reference) = harness.execute("COMMIT;");
    let (id, first) = harness.expect_command(conn);
    assert_eq!(first.expected_preview, Some(preview("t", 1, 1)));
    harness.reply(
        conn,
        id,
        bound(
            unknown(&reference),
            transaction_in("t", TransactionState::TransactionCommitting, 1),
        ),
    );
    let resent_messages = harness.advance_collecting(conn, 2 * SEC);
    assert_eq!(resent_messages.len(), 1, "{resent_messages:?}");
    assert_eq!(
        resent_messages[0].request,
        ClientRequest::CommandRequest(first.clone())
    );
    assert!(harness.is_waiting(call));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, id) = harness.expect_transaction_attach(conn);
    assert_eq!(id, "t");
    harness.sends_nothing(conn);
    // The COMMITTED status does not establish this COMMIT's outcome.
    harness.reply(
        conn,
        attach,
        transaction_finished(transaction_in(
            "t",
            TransactionState::TransactionCommitted,
            1,
        )),
    );
    assert!(harness.is_waiting(call));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(
        conn,
        id,
        finished(TransactionState::TransactionCommitted)(&reference),
    );
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(!is_held(&mut harness));
    let (after, _) = run(&mut harness, conn, CREATE, completed);
    assert_eq!(after.expected_transaction_position, None);
}

// rule: X-6, E-2, E-6, D-5
#[test]
fn detached_transaction_is_reattached() {
    let (mut harness, conn) = harness_in_transaction();
    harness.append(conn, "t", 1);
    let (call, _, reference) = harness.execute(CREATE);
    let (id, first) = harness.expect_command(conn);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.advance(2 * SEC);
    let (attach, id) = harness.expect_transaction_attach(conn);
    assert_eq!(id, "t");
    harness.sends_nothing(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 1)));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    assert_eq!(resent_request.expected_transaction_position, Some(1));
    harness.reply(conn, id, appended(&reference, "t", 2, 1));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert_eq!(
        harness.append(conn, "t", 3).expected_transaction_position,
        Some(2)
    );
}

// rule
#[test]
fn reattach_keeps_command_position() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    // It was accepted, and its outcome lost.
    harness.reply(conn, attach, transaction_attached(transaction("t", 1)));
    assert!(harness.is_waiting(call), "not inferred from a count (X-3)");
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first, "its original position");
    harness.reply(conn, id, appended(&reference, "t", 1, 1));
    harness.outcome(call);
    assert_eq!(
        harness.append(conn, "t", 2).expected_transaction_position,
        Some(1)
    );
}

// rule: X-6, L-1
#[test]
fn domain_of_attached_transaction_is_adopted() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, first) = harness.expect_command(conn);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.advance(2 * SEC);
    let (attach, _) = harness.expect_transaction_attach(conn);
    let other_domain_status = |accepted| TransactionStatus {
        domain: "other".into(),
        ..transaction("t", accepted)
    };
    harness.reply(conn, attach, transaction_attached(other_domain_status(0)));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first, "repeated unchanged");
    harness.reply(
        conn,
        id,
        bound(appended(&reference, "t", 1, 1), other_domain_status(1)),
    );
    harness.outcome(call);
    let next = harness.append(conn, "t", 2);
    assert_eq!(next.domain.as_deref(), Some("other"));
}

// rule
#[test]
fn commands_recover_after_failed_attach() {
    let answers = [
        transaction_finished(transaction_in(
            "t",
            TransactionState::TransactionCommitted,
            1,
        )),
        transaction_finished(transaction_in(
            "t",
            TransactionState::TransactionReverted,
            1,
        )),
        transaction_finished(transaction_in("t", TransactionState::TransactionExpired, 1)),
        transaction_finished(transaction_in(
            "t",
            TransactionState::TransactionFailed(TransactionFailed {
                failing_operation: 1,
                error: "no".into(),
            }),
            1,
        )),
        transaction_attach_failed(),
    ];
    for answer in answers {
        let (mut harness, conn) = harness_in_transaction();
        let (call, _, reference) = harness.execute(CREATE);
        let (_, first) = harness.expect_command(conn);
        harness.lose(conn);
        let conn = harness.reconnected();
        let (attach, _) = harness.expect_transaction_attach(conn);
        harness.reply(conn, attach, answer);
        assert!(harness.is_waiting(call), "its state is not its outcome");
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, first);
        harness.reply(conn, id, command_failed(&reference, "never admitted"));
        let outcome = harness.outcome(call);
        assert_eq!(
            (outcome.disposition, &*outcome.message),
            (Disposition::Failed, "never admitted")
        );
        assert_lost(&mut harness, conn);
    }
}

// rule: X-6, E-6
#[test]
fn finished_transaction_is_not_reattached() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, first) = harness.expect_command(conn);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.advance(2 * SEC);
    let (attach, _) = harness.expect_transaction_attach(conn);
    let finished = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, attach, transaction_finished(finished));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, command_failed(&reference, "never admitted"));
    harness.outcome(call);
    assert_lost(&mut harness, conn);
}

// rule: X-6, D-4
#[test]
fn repeated_detach_is_rate_limited() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let start = harness.now;
    let mut commands = 0;
    while harness.is_waiting(call) {
        for message in harness.all_sent(conn) {
            let body = match message.request {
                ClientRequest::CommandRequest(_) => {
                    commands += 1;
                    detached(&reference, "t")
                }
                ClientRequest::AttachTransactionRequest(_) => {
                    transaction_attached(transaction("t", 0))
                }
                other => panic!("{other:?}"),
            };
            harness.reply(conn, message.request_id, body);
            assert!(commands < 2000, "a storm");
        }
        harness.advance(20 * MS);
        assert!(harness.now - start < 100 * SEC);
    }
    harness.fails(call, ErrorKind::Uncertain);
    assert!(commands < 400, "{commands} repetitions");
}

// rule: X-7
#[test]
fn session_end_resets_connection() {
    let (mut harness, conn) = harness_in_transaction();
    harness.shut_down();
    assert!(harness.is_reset(conn));
    harness.sends_nothing(conn);
}

// rule: X-8, SM-3
#[test]
fn expired_transaction_is_lost() {
    let (mut harness, conn) = harness_in_transaction();
    let (_, outcome) = run(&mut harness, conn, CREATE, |reference| {
        bound(
            command_failed(reference, "the transaction expired"),
            transaction_in("t", TransactionState::TransactionExpired, 0),
        )
    });
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert_eq!(
        outcome.transaction.as_ref().unwrap().state,
        TransactionState::TransactionExpired
    );
    assert_lost(&mut harness, conn);
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    for message in harness.all_sent(conn) {
        assert!(matches!(message.request, ClientRequest::SuggestRequest(_)));
    }
}

// rule: X-8, L-3, SM-3
#[test]
fn queued_commands_fail_after_expiry() {
    for state in [
        TransactionState::TransactionExpired,
        TransactionState::TransactionReverted,
        TransactionState::TransactionCommitted,
    ] {
        let (mut harness, conn) = harness_in_transaction();
        let (first, _, reference) = harness.execute(CREATE);
        let (id, _) = harness.expect_command(conn);
        // Queued while the client still considers the transaction open.
        let (second, ..) = harness.execute("CREATE SCHEMA other (a I64);");
        let (third, ..) = harness.execute("COMMIT;");
        let finished = transaction_in("t", state, 0);
        let reported_outcome = bound(command_failed(&reference, "it is over"), finished.clone());
        harness.reply(conn, id, reported_outcome);
        assert_eq!(harness.outcome(first).disposition, Disposition::Failed);
        for call in [second, third] {
            let outcome = harness.outcome(call);
            assert!(outcome.decided_locally);
            assert_eq!(outcome.disposition, Disposition::Failed);
            assert_eq!(outcome.transaction.as_ref(), Some(&finished));
        }
        assert_lost(&mut harness, conn);
    }
}

// rule: X-1, L-3, SM-3
#[test]
fn recovered_begin_rebinds_lost_transaction() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute("BEGIN;");
    let (id, begin) = harness.expect_command(conn);
    harness.reply(conn, id, unknown(&reference));
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    // Another command's outcome reveals the transaction.
    run(&mut harness, conn, CREATE, |reference| {
        bound(command_failed(reference, "no"), transaction("t", 0))
    });
    assert!(is_held(&mut harness));
    harness.lose(conn);
    // It waits for the attach.
    let (waiting, ..) = harness.execute(CREATE);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attach_failed());
    assert!(harness.outcome(waiting).decided_locally);
    let call = harness.call(Call::Execute(execution));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, begin);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(is_held(&mut harness));
    let append = harness.append(conn, "t", 1);
    assert_eq!(append.expected_transaction_position, Some(0));
}

// rule: E-3, E-6, X-6
#[test]
fn dropped_transaction_outcome_is_not_cached() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, execution, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attach_failed());
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.reply(conn, id, unknown(&reference));
    harness.fails(call, ErrorKind::Cancelled);
    let (leave, ..) = harness.execute("REVERT;");
    assert!(harness.outcome(leave).decided_locally);
    let retry = harness.call(Call::Execute(execution));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.fails(retry, ErrorKind::Uncertain);
    // Once the transaction is over, the server knows.
    let retry = harness.call(Call::Execute(execution));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, command_failed(&reference, "never admitted"));
    assert_eq!(harness.outcome(retry).disposition, Disposition::Failed);
    let retry = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(retry).message, "never admitted");
}

// rule: E-6, SM-3
#[test]
fn taken_over_transaction_is_not_reattached() {
    let (mut harness, conn) = harness_in_transaction();
    let (_, reported_outcome) = run(&mut harness, conn, CREATE, |reference| {
        outcome(
            reference,
            OutcomeOrigin::Executed,
            CommandDisposition::TransactionTakenOver(TransactionTakenOver {
                transaction_id: "t".into(),
            }),
            "taken over",
        )
    });
    assert_eq!(
        reported_outcome.disposition,
        Disposition::TransactionTakenOver
    );
    let (later_call, ..) = harness.execute(CREATE);
    let later_call = harness.outcome(later_call);
    assert!(later_call.decided_locally);
    assert_eq!(later_call.disposition, Disposition::TransactionTakenOver);
    assert_eq!(harness.advance_collecting(conn, 10 * SEC), []);
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    harness.advance(SEC);
    let sent_messages = harness.all_sent(conn);
    assert!(
        matches!(
            &sent_messages[..],
            [ClientMessage {
                request: ClientRequest::SuggestRequest(_),
                ..
            }]
        ),
        "{sent_messages:?}"
    );
    harness.reply(conn, sent_messages[0].request_id, suggestions(&["x"]));
    assert_lost(&mut harness, conn);
    // A new one may be begun at once, too.
    harness.begin(conn, "u");
    assert_eq!(
        harness.append(conn, "u", 1).expected_transaction_position,
        Some(0)
    );
}

// rule: E-6
#[test]
fn position_conflict_is_not_retried() {
    let (mut harness, conn) = harness_in_transaction();
    let (_, reported_outcome) = run(&mut harness, conn, CREATE, |reference| {
        bound(
            outcome(
                reference,
                OutcomeOrigin::Executed,
                CommandDisposition::ExecutionReferenceConflict(ExecutionReferenceConflict {
                    conflict: ExecutionReferenceConflictKind::Position,
                }),
                "position",
            ),
            transaction("t", 4),
        )
    });
    assert_eq!(
        reported_outcome.disposition,
        Disposition::ExecutionReferenceConflict
    );
    harness.advance(10 * SEC);
    harness.sends_nothing(conn);
    assert!(is_held(&mut harness));
}

// rule: SM-3, X-3
#[test]
fn commit_and_revert_end_transaction() {
    let ends: [(&str, TransactionState); 3] = [
        ("COMMIT;", TransactionState::TransactionCommitted),
        ("REVERT;", TransactionState::TransactionReverted),
        (
            "COMMIT;",
            TransactionState::TransactionFailed(TransactionFailed {
                failing_operation: 1,
                error: "no".into(),
            }),
        ),
    ];
    for (query, state) in ends {
        let (mut harness, conn) = harness_in_transaction();
        let is_failed = matches!(state, TransactionState::TransactionFailed(_));
        let (_, outcome) = run(&mut harness, conn, query, |reference| {
            let body = if is_failed {
                command_failed(reference, "no")
            } else {
                completed(reference)
            };
            bound(body, transaction_in("t", state, 1))
        });
        assert_eq!(outcome.disposition == Disposition::Failed, is_failed);
        assert!(!is_held(&mut harness), "{query}");
    }
    // A completed end without a status also ends it.
    for query in ["COMMIT;", "REVERT;"] {
        let (mut harness, conn) = harness_in_transaction();
        run(&mut harness, conn, query, completed);
        assert!(!is_held(&mut harness), "{query}");
    }
    // A failed end leaves it open.
    for query in ["COMMIT;", "REVERT;"] {
        let (mut harness, conn) = harness_in_transaction();
        run(&mut harness, conn, query, |reference| {
            bound(command_failed(reference, "not now"), transaction("t", 0))
        });
        assert!(is_held(&mut harness), "{query}");
    }
}

// rule, SM-3
#[test]
fn failed_end_without_status_reattaches() {
    for query in ["COMMIT;", "REVERT;"] {
        for is_finished in [false, true] {
            let (mut harness, conn) = harness_in_transaction();
            let (_, outcome) = run(&mut harness, conn, query, |reference| {
                command_failed(reference, "no transaction")
            });
            assert_eq!(outcome.disposition, Disposition::Failed);
            harness.advance(SEC);
            let (attach, id) = harness.expect_transaction_attach(conn);
            assert_eq!(id, "t");
            let answer = if is_finished {
                let state = TransactionState::TransactionExpired;
                transaction_finished(transaction_in("t", state, 0))
            } else {
                transaction_attached(transaction("t", 0))
            };
            harness.reply(conn, attach, answer);
            assert_eq!(is_held(&mut harness), !is_finished);
        }
    }
}

// rule: X-1
#[test]
fn begin_requires_domain() {
    let mut harness = Harness::with(&["http://a:1"], None);
    let conn = harness.connect();
    for query in ["BEGIN;", "BEGIN; CREATE SCHEMA a (b I64);"] {
        let (call, ..) = harness.execute(query);
        let outcome = harness.outcome(call);
        assert!(outcome.decided_locally && outcome.message.contains("USE"));
        assert_eq!(outcome.disposition, Disposition::Failed);
        harness.sends_nothing(conn);
    }
    let (call, ..) = harness.execute("USE e;");
    harness.outcome(call);
    let (begin, _) = run(&mut harness, conn, "BEGIN;", |reference| {
        command_failed(reference, "there is no domain e")
    });
    assert_eq!(begin.domain.as_deref(), Some("e"));
    assert!(!is_held(&mut harness));
}

// rule: X-1, SM-3
#[test]
fn failed_begin_starts_no_transaction() {
    let (mut harness, conn) = Harness::connected();
    run(&mut harness, conn, "BEGIN;", |reference| {
        command_failed(reference, "no such domain")
    });
    assert!(!is_held(&mut harness));
}

// rule: L-3, B-12, P-1, EC-1
#[test]
fn forbidden_requests_fail_locally() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.follow(conn, "d", clock(1, paced()));
    harness.begin(conn, "t");
    for query in [
        "USE e;",
        "CREATE SUBSCRIPTION u TO r;",
        "DELETE SUBSCRIPTION s;",
        "DELETE SUBSCRIPTION unknown;",
        "ATTACH DOMAIN CLOCK;",
        "DETACH DOMAIN CLOCK;",
        "BACKUP CLUSTER TO '/tmp/x';",
        "RESTORE CLUSTER FROM '/tmp/x';",
    ] {
        let (call, ..) = harness.execute(query);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Failed, "{query}");
        assert!(outcome.decided_locally && !outcome.message.is_empty());
        harness.sends_nothing(conn);
    }
    for role in [Role::Producer, Role::Consumer] {
        let call = harness.open(role, "x");
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.refusal, Some(OpenRefusal::InTransaction));
        harness.sends_nothing(conn);
    }
    assert_eq!(
        harness.append(conn, "t", 1).domain.as_deref(),
        Some("d"),
        "the selected domain did not move"
    );
    // Existing subscriptions keep working.
    harness.frame(conn, rows("s", 1, 1, 0..1));
    assert!(matches!(harness.event().kind, EventKind::Rows(_)));
    harness.frame(conn, clock_ticked("d", 1, 1));
    harness.clock_event();
    run(
        &mut harness,
        conn,
        "COMMIT;",
        finished(TransactionState::TransactionCommitted),
    );
    let (call, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    let (id, _) = harness.expect_unsubscribe(conn);
    harness.reply(conn, id, deleted("s", 1));
    harness.outcome(call);
}

// rule: L-3
#[test]
fn reads_and_open_endpoints_keep_working() {
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let (consumer, _) = harness.consumer(conn);
    harness.begin(conn, "t");
    let submission = harness.submit(producer, 1);
    let (id, ..) = harness.expect_batch(conn);
    harness.reply(conn, id, batch_completed());
    harness.rejoin(producer, submission);
    let delivery = harness.deliver(conn, consumer, 1, 1);
    let settle = harness.settle(&delivery, Decision::Ack);
    let (id, _) = harness.expect_settlement(conn);
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    harness.settled(settle);
    harness.suggest("S");
    harness.expect_sent(conn);
    let (call, ..) = harness.execute("LIST DOMAINS;");
    let id = harness.expect_sent(conn).request_id;
    harness.reply(conn, id, domain_list(&["d"]));
    harness.outcome(call);
    let (_, outcome) = run(&mut harness, conn, "DESCRIBE TRANSACTION;", completed);
    assert_eq!(outcome.disposition, Disposition::Completed);
}

// rule: D-5, X-6
#[test]
fn restoration_order() {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(1, paced()));
    harness.subscription(conn, "s", 1);
    let (producer, _) = harness.producer(conn);
    let (consumer, _) = harness.consumer(conn);
    harness.begin(conn, "t");
    let (command, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let next = harness.call(Call::NextDelivery(consumer));
    harness.fails(next, ErrorKind::Interrupted);
    let next = harness.call(Call::NextDelivery(consumer));
    let submit = harness.call(Call::Submit(producer, content(1)));
    let conn = harness.reconnected();
    let mut request_order = Vec::new();
    for _ in 0..50 {
        for message in harness.advance_collecting(conn, 0) {
            let id = message.request_id;
            let (label, body) = match message.request {
                ClientRequest::AttachDomainClockRequest(_) => {
                    ("clock", clock_attached("d", clock(1, paced())))
                }
                ClientRequest::SubscribeRequest(_) => ("subscription", opened("s", 2, numbers())),
                ClientRequest::OpenIngestorRequest(_) => {
                    ("endpoint", producer_opened(ingestor("d", "i")))
                }
                ClientRequest::OpenEmitterRequest(_) => {
                    ("endpoint", consumer_opened(emitter("d", "e")))
                }
                ClientRequest::AttachTransactionRequest(attach) => {
                    assert_eq!(attach.transaction_id, "t");
                    ("transaction", transaction_attached(transaction("t", 0)))
                }
                ClientRequest::CommandRequest(_) => ("command", appended(&reference, "t", 1, 1)),
                ClientRequest::ReadEmitterBatchRequest(_) => ("", delivery(1, 1)),
                ClientRequest::SubmitBatchRequest(_) => ("", batch_completed()),
                other => panic!("{other:?}"),
            };
            if !label.is_empty() {
                request_order.push(label);
            }
            harness.reply(conn, id, body);
        }
        harness.advance(20 * MS);
    }
    assert_eq!(
        request_order,
        [
            "clock",
            "subscription",
            "endpoint",
            "endpoint",
            "transaction",
            "command"
        ]
    );
    harness.outcome(command);
    harness.submitted(submit);
    harness.delivery(next);
}

/// Reconnects a session with a clock, a subscription and a transaction. Both restorations are
/// refused and the transaction is reattached.
fn held_with_refused_restorations() -> (Harness, ConnId) {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(1, paced()));
    harness.subscription(conn, "s", 1);
    harness.begin(conn, "t");
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    let mut attached = false;
    for _ in 0..10 {
        for message in harness.advance_collecting(conn, 0) {
            let body = match message.request {
                ClientRequest::AttachDomainClockRequest(_) => clock_attach_failed("not now"),
                ClientRequest::SubscribeRequest(_) => not_opened("not now"),
                ClientRequest::AttachTransactionRequest(_) => {
                    attached = true;
                    transaction_attached(transaction("t", 0))
                }
                ClientRequest::SuggestRequest(_) => suggestions(&["x"]),
                other => panic!("{other:?}"),
            };
            harness.reply(conn, message.request_id, body);
        }
        harness.advance(MS);
    }
    assert!(attached);
    (harness, conn)
}

// rule: L-3, S-7, K-5, D-5
#[test]
fn restoration_retries_wait_for_transaction() {
    let (mut harness, conn) = held_with_refused_restorations();
    assert_eq!(
        harness.advance_collecting(conn, 120 * SEC),
        [],
        "nothing L-3 forbids"
    );
    run(
        &mut harness,
        conn,
        "COMMIT;",
        finished(TransactionState::TransactionCommitted),
    );
    let mut request_order = Vec::new();
    for message in harness.advance_collecting(conn, 30 * SEC) {
        request_order.push(match message.request {
            ClientRequest::AttachDomainClockRequest(_) => "clock",
            ClientRequest::SubscribeRequest(_) => "subscription",
            other => panic!("{other:?}"),
        });
    }
    request_order.sort_unstable();
    request_order.dedup();
    assert_eq!(request_order, ["clock", "subscription"]);
}

// rule: L-3, S-8
#[test]
fn overflow_unsubscribe_waits_for_transaction() {
    let (mut harness, conn) = Harness::with_buffer_limit(64 << 10);
    harness.subscription(conn, "s", 1);
    harness.begin(conn, "t");
    for offset in 0..200 {
        harness.frame(conn, rows("s", 1, 1, offset..offset + 1));
    }
    assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
    assert!(harness
        .events()
        .iter()
        .any(|event| matches!(event.kind, EventKind::Overflow { .. })));
    run(
        &mut harness,
        conn,
        "REVERT;",
        finished(TransactionState::TransactionReverted),
    );
    harness.advance(SEC);
    assert_eq!(harness.expect_unsubscribe(conn).1, "s");
}

// rule: L-3, P-1, EC-1, P-8
#[test]
fn endpoint_restoration_waits_for_transaction() {
    let (mut harness, conn) = Harness::connected();
    let (producer, open_id) = harness.producer(conn);
    let (consumer, _) = harness.consumer(conn);
    let next = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    harness.begin(conn, "t");
    harness.frame(conn, producer_ended(open_id, ProducerEndReason::Relocated));
    harness.reply(conn, read, consumer_ended());
    harness.fails(next, ErrorKind::Interrupted);
    let submit = harness.call(Call::Submit(producer, content(1)));
    let next = harness.call(Call::NextDelivery(consumer));
    assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
    assert!(harness.is_waiting(submit) && harness.is_waiting(next));
    for endpoint in [producer, consumer] {
        assert_eq!(
            harness.engine.endpoint_state(endpoint),
            EndpointState::Interrupted
        );
    }
    run(
        &mut harness,
        conn,
        "COMMIT;",
        finished(TransactionState::TransactionCommitted),
    );
    for message in harness.advance_collecting(conn, 5 * SEC) {
        let body = match message.request {
            ClientRequest::OpenIngestorRequest(_) => producer_opened(ingestor("d", "i")),
            ClientRequest::OpenEmitterRequest(_) => consumer_opened(emitter("d", "e")),
            other => panic!("{other:?}"),
        };
        harness.reply(conn, message.request_id, body);
    }
    harness.submitted(submit);
    for message in harness.advance_collecting(conn, SEC) {
        if matches!(message.request, ClientRequest::ReadEmitterBatchRequest(_)) {
            harness.reply(conn, message.request_id, delivery(1, 1));
        }
    }
    harness.delivery(next);
}

// rule: D-1, X-6, E-2
#[test]
fn redirect_reattaches_before_retry() {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(1, paced()));
    harness.subscription(conn, "s", 1);
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute(CREATE);
    let (id, first) = harness.expect_command(conn);
    let leader = Some(endpoints("b", Some("http://b:2")));
    harness.reply(conn, id, redirect(&reference, leader));
    let (next, origin) = harness.opened();
    assert_eq!(origin, "http://b:2");
    harness.greet(next);
    let mut request_order = Vec::new();
    for _ in 0..20 {
        for message in harness.advance_collecting(next, 0) {
            let id = message.request_id;
            let (label, body) = match message.request {
                ClientRequest::AttachDomainClockRequest(_) => {
                    ("clock", clock_attached("d", clock(1, paced())))
                }
                ClientRequest::SubscribeRequest(_) => ("subscription", opened("s", 2, numbers())),
                ClientRequest::AttachTransactionRequest(attach) => {
                    assert_eq!(attach.transaction_id, "t");
                    ("transaction", transaction_attached(transaction("t", 0)))
                }
                ClientRequest::CommandRequest(command) => {
                    assert_eq!(command, first);
                    ("command", appended(&reference, "t", 1, 1))
                }
                other => panic!("{other:?}"),
            };
            request_order.push(label);
            harness.reply(next, id, body);
        }
        harness.advance(20 * MS);
    }
    assert_eq!(
        request_order,
        ["clock", "subscription", "transaction", "command"]
    );
    harness.outcome(call);
    // On the session that it left nothing L-3 forbids was sent either.
    harness.sends_nothing(conn);
    assert!(is_held(&mut harness));
}

// rule: D-1, X-6
#[test]
fn attach_is_redirected_too() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(
        conn,
        attach,
        transaction_attach_redirect(Some("http://b:2")),
    );
    let (next, origin) = harness.reopened();
    assert_eq!(origin, "http://b:2");
    harness.greet(next);
    harness.advance(SEC);
    let (attach, _) = harness.expect_transaction_attach(next);
    harness.sends_nothing(next);
    // A redirect without a leader backs off and retries.
    harness.reply(next, attach, transaction_attach_redirect(None));
    let mut is_repeated = false;
    let mut last = next;
    for _ in 0..400 {
        harness.advance(20 * MS);
        if harness.will_open() {
            last = harness.opened().0;
            harness.greet(last);
        }
        if let Some(message) = harness.all_sent(last).pop() {
            assert!(
                matches!(message.request, ClientRequest::AttachTransactionRequest(_)),
                "{message:?}"
            );
            is_repeated = true;
            harness.reply(
                last,
                message.request_id,
                transaction_attached(transaction("t", 0)),
            );
            break;
        }
    }
    assert!(is_repeated);
    harness.advance(5 * SEC);
    let (id, resent_request) = harness.expect_command(last);
    assert_eq!(resent_request, first);
    harness.reply(last, id, appended(&reference, "t", 1, 1));
    harness.outcome(call);
}

// rule: E-2, X-2, X-4
#[test]
fn position_and_preview_are_fixed_at_first_send() {
    let (mut harness, conn) = harness_in_transaction();
    let (early_execution, early_reference) = harness.prepare(CREATE);
    let (commit, commit_reference) = harness.prepare("COMMIT;");
    harness.append(conn, "t", 1);
    // The position is taken when sending, not when preparing.
    let call = harness.call(Call::Execute(early_execution));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(1));
    harness.reply(conn, id, appended(&early_reference, "t", 2, 4));
    harness.outcome(call);
    let call = harness.call(Call::Execute(commit));
    let (_, first) = harness.expect_command(conn);
    assert_eq!(first.expected_preview, Some(preview("t", 2, 4)));
    let mut conn = conn;
    for _ in 0..3 {
        harness.lose(conn);
        conn = harness.reconnected();
        let (attach, _) = harness.expect_transaction_attach(conn);
        harness.reply(conn, attach, transaction_attached(transaction("t", 9)));
        let (_, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, first);
    }
    harness.lose(conn);
    conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 9)));
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        finished(TransactionState::TransactionCommitted)(&commit_reference),
    );
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: X-1, E-3, X-6
#[test]
fn lost_begin_is_recovered() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("BEGIN;");
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    harness.outcome(call);
    assert!(is_held(&mut harness));
    let (call, _, reference) = harness.execute(CREATE);
    let mut attached = false;
    let mut position = None;
    for _ in 0..20 {
        for message in harness.advance_collecting(conn, 0) {
            let body = match message.request {
                ClientRequest::AttachTransactionRequest(_) => {
                    attached = true;
                    transaction_attached(transaction("t", 0))
                }
                ClientRequest::CommandRequest(command) => {
                    let expected = command.expected_transaction_position;
                    assert_eq!(*position.get_or_insert(expected), Some(0));
                    if attached {
                        appended(&reference, "t", 1, 1)
                    } else {
                        detached(&reference, "t")
                    }
                }
                other => panic!("{other:?}"),
            };
            harness.reply(conn, message.request_id, body);
        }
        harness.advance(50 * MS);
    }
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: X-6, D-6, T-8
#[test]
fn unanswered_attach_ends_connection() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    harness.expect_transaction_attach(conn);
    harness.advance(crate::harness::REQUEST_TIMEOUT + SEC);
    assert!(harness.is_reset(conn));
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 0)));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, appended(&reference, "t", 1, 1));
    harness.outcome(call);
}

// rule: X-6, C-6
#[test]
fn busy_attach_is_retried() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(
        conn,
        attach,
        rejected(RequestRejection::TooManyRequestsInFlight),
    );
    harness.advance(2 * SEC);
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.sends_nothing(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 0)));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, appended(&reference, "t", 1, 1));
    harness.outcome(call);
}

// rule: X-6, F-8
#[test]
fn attach_to_wrong_transaction_is_violation() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.advance(2 * SEC);
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("u", 3)));
    assert!(harness.is_reset(conn));
    assert!(harness.is_waiting(call));
}

// rule: X-6, D-5
#[test]
fn reattach_without_pending_command() {
    let (mut harness, conn) = harness_in_transaction();
    harness.lose(conn);
    let suggest: CallId = harness.suggest("S");
    let conn = harness.reconnected();
    let mut attached = false;
    for message in harness.advance_collecting(conn, 100 * MS) {
        let body = match message.request {
            ClientRequest::AttachTransactionRequest(_) => {
                attached = true;
                transaction_attached(transaction("t", 0))
            }
            ClientRequest::SuggestRequest(_) => suggestions(&["x"]),
            other => panic!("{other:?}"),
        };
        harness.reply(conn, message.request_id, body);
    }
    assert!(attached);
    harness.result(suggest).unwrap();
    assert!(is_held(&mut harness));
    assert_eq!(
        harness.append(conn, "t", 1).expected_transaction_position,
        Some(0)
    );
}

// rule: D-5, C-6
#[test]
fn reattach_waits_for_all_subscriptions() {
    let (mut harness, conn) = Harness::connected();
    for number in 0..70 {
        harness.subscription(conn, &format!("s{number}"), 1);
    }
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let mut opening = 0;
    let mut finished_steps = Vec::new();
    for _ in 0..200 {
        let sent_messages = harness.advance_collecting(conn, 0);
        let mut answers = Vec::new();
        for message in sent_messages {
            let body = match message.request {
                ClientRequest::SubscribeRequest(subscribe) => {
                    opening += 1;
                    let name = crate::common::invariants::subscription_name(&subscribe.statement);
                    opened(&name, 2, numbers())
                }
                ClientRequest::AttachTransactionRequest(_) => {
                    finished_steps.push("transaction");
                    assert_eq!(opening, 70, "before every subscription was sent");
                    transaction_attached(transaction("t", 0))
                }
                ClientRequest::CommandRequest(_) => {
                    finished_steps.push("command");
                    appended(&reference, "t", 1, 1)
                }
                other => panic!("{other:?}"),
            };
            answers.push((message.request_id, body));
        }
        // One at a time, so that room comes one at a time.
        for (id, body) in answers {
            harness.reply(conn, id, body);
        }
        harness.advance(MS);
    }
    assert_eq!(finished_steps, ["transaction", "command"]);
    harness.outcome(call);
}

/// A command that was sent in transaction `t` and abandoned, and a session that holds `u` since.
fn holding_another() -> (Harness, ConnId, nervix_engine::ExecutionId, String) {
    let (mut harness, conn) = harness_in_transaction();
    let (call, append, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.lose(conn);
    let (call, _, revert) = harness.execute("REVERT;");
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 0)));
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        finished(TransactionState::TransactionReverted)(&revert),
    );
    harness.outcome(call);
    harness.begin(conn, "u");
    (harness, conn, append, reference)
}

// rule, E-3
#[test]
fn retry_does_not_cross_transactions() {
    let (mut harness, conn, append, reference) = holding_another();
    let call = harness.call(Call::Execute(append));
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    assert!(error.message.contains('u'), "{error}");
    harness.sends_nothing(conn);
    // Once that one is over, it asks for its own outcome.
    run(&mut harness, conn, "REVERT;", completed);
    let call = harness.call(Call::Execute(append));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(0));
    harness.reply(conn, id, command_failed(&reference, "never admitted"));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
}

// rule: X-2, E-3
#[test]
fn outside_command_does_not_join_transaction() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.reply(conn, id, unknown(&reference));
    harness.begin(conn, "t");
    let call = harness.call(Call::Execute(execution));
    harness.fails(call, ErrorKind::Uncertain);
    harness.sends_nothing(conn);
    run(&mut harness, conn, "COMMIT;", completed);
    let call = harness.call(Call::Execute(execution));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: X-1, SM-3
#[test]
fn nested_begin_stays_in_transaction() {
    let (mut harness, conn) = harness_in_transaction();
    harness.append(conn, "t", 1);
    let (call, _, reference) = harness.execute("BEGIN;");
    let (_, first) = harness.expect_command(conn);
    assert_eq!(first.expected_transaction_position, Some(1));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 1)));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(
        conn,
        id,
        bound(
            command_failed(&reference, "one is held"),
            transaction("t", 1),
        ),
    );
    let outcome = harness.outcome(call);
    assert!(!outcome.decided_locally);
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert!(is_held(&mut harness));
    let next = harness.append(conn, "t", 2);
    assert_eq!(next.expected_transaction_position, Some(1));
}

// rule
#[test]
fn nested_begin_after_expiry_may_start_transaction() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, reference) = harness.execute("BEGIN;");
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, attach, transaction_finished(expired));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(
        conn,
        id,
        bound(completed(&reference), transaction("next", 0)),
    );
    harness.outcome(call);
    harness.append(conn, "next", 1);
}

// rule: L-3, L-1
#[test]
fn other_domain_command_is_refused() {
    let (mut harness, conn) = Harness::connected();
    let early_executions: Vec<_> = [CREATE, "BEGIN;", "COMMIT;", "REVERT;"]
        .map(|query| harness.prepare(query).0)
        .into();
    let (read, read_reference) = harness.prepare("SHOW CLUSTER STATUS;");
    let (call, ..) = harness.execute("USE e;");
    harness.outcome(call);
    let (call, _, reference) = harness.execute("BEGIN;");
    let (id, _) = harness.expect_command(conn);
    let mut status = transaction("t", 0);
    status.domain = "e".into();
    harness.reply(conn, id, bound(completed(&reference), status));
    harness.outcome(call);
    for execution in early_executions {
        let call = harness.call(Call::Execute(execution));
        let outcome = harness.outcome(call);
        assert!(outcome.decided_locally, "{outcome:?}");
        assert_eq!(outcome.disposition, Disposition::Failed);
        harness.sends_nothing(conn);
    }
    let call = harness.call(Call::Execute(read));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&read_reference));
    harness.outcome(call);
    assert!(is_held(&mut harness));
}

// rule, L-3
#[test]
fn commands_wait_for_abandoned_begin() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("BEGIN;");
    let (id, _) = harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    let (append, _, append_reference) = harness.execute(CREATE);
    let (subscribe, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let open = harness.open(Role::Producer, "i");
    assert_eq!(harness.advance_collecting(conn, SEC), []);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(0));
    harness.reply(conn, id, appended(&append_reference, "t", 1, 1));
    harness.outcome(append);
    let outcome = harness.outcome(subscribe);
    assert!(outcome.decided_locally, "held by now");
    assert_eq!(harness.advance_collecting(conn, SEC), []);
    assert!(harness.is_waiting(open));
}

// rule: X-2
#[test]
fn abandoned_append_is_awaited_before_next() {
    let (mut harness, conn) = harness_in_transaction();
    let (call, _, first) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    let (call, _, second) = harness.execute("CREATE SCHEMA c (d I64);");
    harness.advance(SEC);
    harness.sends_nothing(conn);
    harness.reply(conn, id, appended(&first, "t", 1, 1));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(1));
    harness.reply(conn, id, appended(&second, "t", 2, 1));
    harness.outcome(call);
}

// rule: L-3
#[test]
fn outside_request_is_not_retried_inside() {
    for query in [
        "CREATE SUBSCRIPTION s TO r;",
        "ATTACH DOMAIN CLOCK;",
        "DETACH DOMAIN CLOCK;",
    ] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, _) = harness.execute(query);
        let id = harness.expect_sent(conn).request_id;
        harness.reply(
            conn,
            id,
            rejected(RequestRejection::TooManyRequestsInFlight),
        );
        harness.stop(call, nervix_engine::Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
        harness.begin(conn, "t");
        let call = harness.call(Call::Execute(execution));
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Failed);
        assert!(outcome.decided_locally, "{query}");
        harness.sends_nothing(conn);
    }
}

// rule, SM-3
#[test]
fn transaction_is_inferred_from_outcome() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("BEGIN;");
    let (id, _) = harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.reply(conn, id, unknown(&reference));
    // Every outcome reports the session's transaction.
    let (command, _) = run(&mut harness, conn, CREATE, |reference| {
        bound(
            command_failed(reference, "a position is missing"),
            transaction("t", 0),
        )
    });
    assert_eq!(command.expected_transaction_position, None);
    assert!(is_held(&mut harness));
    let (revert, _) = run(
        &mut harness,
        conn,
        "REVERT;",
        finished(TransactionState::TransactionReverted),
    );
    assert_eq!(revert.expected_transaction_position, Some(0));
    assert!(!is_held(&mut harness));
}

// rule: E-3, E-6, X-1, SM-3
#[test]
fn uncertain_begin_is_retried_despite_status() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("BEGIN;");
    let (id, first) = harness.expect_command(conn);
    harness.reply(conn, id, bound(unknown(&reference), transaction("t", 0)));
    assert!(harness.is_waiting(call));
    harness.advance(5 * SEC);
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(is_held(&mut harness));
}

// rule: X-2, E-3
#[test]
fn recovered_status_does_not_rewind_position() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (call, first, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    harness.expect_command(conn);
    harness.stop(call, Stop::Deadline);
    harness.error(call);
    harness.lose(conn);
    let (call, _, second) = harness.execute("CREATE SCHEMA c (b I64);");
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 1)));
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(1));
    harness.reply(conn, id, appended(&second, "t", 2, 1));
    harness.outcome(call);
    // The outcome of the first is asked for now, and was recorded then.
    let call = harness.call(Call::Execute(first));
    let (id, _) = harness.expect_command(conn);
    let mut body = appended(&reference, "t", 1, 1);
    if let ReplyBody::CommandOutcome(outcome) = &mut body {
        outcome.origin = OutcomeOrigin::Recovered;
    }
    harness.reply(conn, id, body);
    harness.outcome(call);
    harness.execute("CREATE SCHEMA e (b I64);");
    let (_, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, Some(2));
}

// rule: T-6, X-6
#[test]
fn malformed_attach_is_not_resent() {
    for (code, is_resent) in [(11, false), (13, false), (14, true)] {
        let (mut harness, conn) = Harness::connected();
        harness.begin(conn, "t");
        harness.lose(conn);
        harness.call(Call::NextEvent);
        let (call, ..) = harness.execute("CREATE SCHEMA a (b I64);");
        let conn = harness.reconnected();
        harness.expect_transaction_attach(conn);
        let message = "no good".into();
        harness.close(conn, Cause::Status { code, message });
        let conn = harness.reconnected();
        if is_resent {
            harness.expect_transaction_attach(conn);
            continue;
        }
        harness.sends_nothing(conn);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Failed);
        assert!(outcome.message.contains("could not be attached"));
        assert!(outcome.message.contains("no good"));
    }
}

// rule: X-6, E-3
#[test]
fn attach_detach_loop_backs_off() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let started_at = harness.now;
    let mut requests = 0;
    while harness.now < started_at + 10 * SEC {
        let (id, _) = harness.expect_command(conn);
        requests += 1;
        harness.reply(conn, id, detached(&reference, "t"));
        let next = loop {
            if let [message] = &harness.all_sent(conn)[..] {
                break message.request_id;
            }
            harness.advance(10 * MS);
        };
        harness.reply(conn, next, transaction_attached(transaction("t", 0)));
    }
    println!("asked {requests} times in ten seconds");
    assert!((5..=20).contains(&requests), "{requests}");
    // A reply resets the backoff.
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, appended(&reference, "t", 1, 1));
    harness.outcome(call);
    let (_, _, reference) = harness.execute("CREATE SCHEMA c (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, detached(&reference, "t"));
    assert_eq!(harness.advance_collecting(conn, 150 * MS).len(), 1);
}

// rule: X-3
#[test]
fn outcome_of_wrong_transaction_is_violation() {
    for query in ["COMMIT;", "REVERT;", "CREATE SCHEMA a (b I64);"] {
        let (mut harness, conn) = Harness::connected();
        harness.begin(conn, "t");
        let (call, _, reference) = harness.execute(query);
        let (id, _) = harness.expect_command(conn);
        let other = transaction_in("u", TransactionState::TransactionCommitted, 0);
        harness.reply(conn, id, bound(completed(&reference), other));
        assert!(harness.is_reset(conn));
        assert!(harness.is_waiting(call), "it is asked about again");
    }
}

// rule: D-5, C-6, P-1, EC-1
#[test]
fn reattach_waits_for_all_restorations() {
    const CLOCKS: usize = 25;
    const SUBSCRIPTIONS: usize = 50;
    const CONSUMERS: usize = 20;
    let (mut harness, conn) = Harness::connected();
    for number in 0..CLOCKS {
        let domain = format!("c{number}");
        let (call, ..) = harness.execute(&format!("USE {domain};"));
        harness.outcome(call);
        harness.follow(conn, &domain, clock(1, paced()));
    }
    let (call, ..) = harness.execute("USE d;");
    harness.outcome(call);
    for number in 0..SUBSCRIPTIONS {
        harness.subscription(conn, &format!("s{number}"), 1);
    }
    let consumers: Vec<_> = (0..CONSUMERS).map(|_| harness.consumer(conn).0).collect();
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    for consumer in consumers {
        let delivery_call = harness.call(Call::NextDelivery(consumer));
        harness.fails(delivery_call, ErrorKind::Interrupted);
        harness.call(Call::NextDelivery(consumer));
    }
    let conn = harness.reconnected();
    let mut requests = Vec::new();
    let mut waiting = std::collections::VecDeque::new();
    loop {
        waiting.extend(harness.advance_collecting(conn, 0));
        let Some(message) = waiting.pop_front() else {
            break;
        };
        let (label, body) = match &message.request {
            ClientRequest::AttachDomainClockRequest(attach) => {
                ("clock", clock_attached(&attach.domain, clock(1, paced())))
            }
            ClientRequest::SubscribeRequest(subscribe) => {
                let name = crate::common::invariants::subscription_name(&subscribe.statement);
                ("subscription", opened(&name, 2, numbers()))
            }
            ClientRequest::OpenEmitterRequest(_) => {
                ("consumer", consumer_opened(emitter("d", "e")))
            }
            ClientRequest::AttachTransactionRequest(_) => {
                ("transaction", transaction_attached(transaction("t", 0)))
            }
            ClientRequest::CommandRequest(_) => ("command", appended(&reference, "t", 1, 1)),
            // Stays unanswered, and takes room.
            ClientRequest::ReadEmitterBatchRequest(_) => continue,
            other => panic!("{other:?}"),
        };
        requests.push(label);
        harness.reply(conn, message.request_id, body);
    }
    let mut expected = Vec::new();
    for (label, times) in [
        ("clock", CLOCKS),
        ("subscription", SUBSCRIPTIONS),
        ("consumer", CONSUMERS),
        ("transaction", 1),
        ("command", 1),
    ] {
        expected.extend(vec![label; times]);
    }
    assert_eq!(requests, expected);
    harness.outcome(call);
}

/// Sets up two unknown outcomes: a command of a finished transaction, and a later BEGIN.
fn with_a_begin_of_unknown_outcome() -> (Harness, ConnId, [(nervix_engine::ExecutionId, String); 2])
{
    let (mut harness, conn) = harness_in_transaction();
    let (call, append, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, unknown(&reference));
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    run(
        &mut harness,
        conn,
        "REVERT;",
        finished(TransactionState::TransactionReverted),
    );
    let (call, begin, begin_reference) = harness.execute("BEGIN;");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, unknown(&begin_reference));
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    let commands = [(append, reference), (begin, begin_reference)];
    (harness, conn, commands)
}

// rule, E-3
#[test]
fn uncertain_begin_blocks_retry() {
    for begins in [true, false] {
        let (mut harness, conn, [(append, reference), (begin, begin_reference)]) =
            with_a_begin_of_unknown_outcome();
        let call = harness.call(Call::Execute(append));
        let error = harness.fails(call, ErrorKind::Uncertain);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
        assert!(error.message.contains("BEGIN"), "{error}");
        harness.sends_nothing(conn);
        // Recovering the BEGIN reveals whether it started a transaction.
        let call = harness.call(Call::Execute(begin));
        let (id, _) = harness.expect_command(conn);
        if begins {
            let body = bound(completed(&begin_reference), transaction("u", 0));
            harness.reply(conn, id, body);
            harness.outcome(call);
            let call = harness.call(Call::Execute(append));
            harness.fails(call, ErrorKind::Uncertain);
            harness.sends_nothing(conn);
            run(&mut harness, conn, "REVERT;", |reference| {
                bound(
                    completed(reference),
                    transaction_in("u", TransactionState::TransactionReverted, 0),
                )
            });
        } else {
            harness.reply(conn, id, command_failed(&begin_reference, "no"));
            harness.outcome(call);
        }
        let call = harness.call(Call::Execute(append));
        let (id, command) = harness.expect_command(conn);
        assert_eq!(command.expected_transaction_position, Some(0));
        harness.reply(conn, id, command_failed(&reference, "never admitted"));
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
    }
}

// rule, E-3
#[test]
fn uncertain_begin_on_lost_exchange_does_not_block() {
    let (mut harness, conn, [(append, reference), _]) = with_a_begin_of_unknown_outcome();
    harness.lose(conn);
    let call = harness.call(Call::Execute(append));
    let conn = harness.reconnected();
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, reference);
    harness.reply(conn, id, command_failed(&reference, "never admitted"));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
}

/// A session that holds transaction `t`, and the BEGIN of that.
fn harness_after_begin() -> (Harness, ConnId, ExecutionId) {
    let (mut harness, conn) = Harness::connected();
    let (call, begin, reference) = harness.execute("BEGIN;");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    harness.outcome(call);
    (harness, conn, begin)
}

/// Answers the REVERT that the engine sends by itself, and returns its reference.
fn reverted(harness: &mut Harness, conn: ConnId) -> String {
    let (id, revert) = harness.expect_command(conn);
    assert_eq!(revert.query, "REVERT;");
    let reference = revert.execution_reference;
    let answer = finished(TransactionState::TransactionReverted)(&reference);
    harness.reply(conn, id, answer);
    reference
}

// rule: X-1, L-3
#[test]
fn abandoned_transaction_is_reverted_first() {
    let (mut harness, conn, begin) = harness_after_begin();
    assert_eq!(
        harness.engine.transaction_binding(begin),
        TransactionBinding::Bound
    );
    let (append, _, append_reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.abandon(begin);
    let (call, _, reference) = harness.execute(CREATE);
    harness.sends_nothing(conn);
    // The in-flight command completes first.
    harness.reply(conn, id, appended(&append_reference, "t", 1, 1));
    harness.outcome(append);
    reverted(&mut harness, conn);
    let (id, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, reference);
    assert_eq!(command.expected_transaction_position, None);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
    assert_eq!(
        harness.engine.transaction_binding(begin),
        TransactionBinding::Unbound
    );
}

// rule: L-1, X-1
#[test]
fn transaction_domain_applies_until_end() {
    for abandoned in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let options = PrepareOptions {
            domain: Some("e".into()),
            ..PrepareOptions::default()
        };
        let (begin, reference) = harness.prepare_with("BEGIN;", options);
        let call = harness.call(Call::Execute(begin));
        let (id, _) = harness.expect_command(conn);
        let status = TransactionStatus {
            domain: "e".into(),
            ..transaction("t", 0)
        };
        harness.reply(conn, id, bound(completed(&reference), status));
        harness.outcome(call);
        assert_eq!(harness.engine.domain(), Some("e"));
        if abandoned {
            harness.abandon(begin);
            assert_eq!(harness.engine.domain(), Some("d"));
            let (_, revert) = harness.expect_command(conn);
            assert_eq!(revert.domain.as_deref(), Some("e"));
        } else {
            run(&mut harness, conn, "REVERT;", completed);
            assert_eq!(harness.engine.domain(), Some("d"));
        }
    }
}

// rule: X-5, E-3, X-6
#[test]
fn abandon_resolves_uncertain_commit() {
    for committed in [true, false] {
        let (mut harness, conn, begin) = harness_after_begin();
        let (call, commit, reference) = harness.execute("COMMIT;");
        harness.expect_command(conn);
        harness.stop(call, Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        harness.engine.release(commit);
        harness.abandon(begin);
        harness.lose(conn);
        let conn = harness.reconnected();
        let (id, _) = harness.expect_transaction_attach(conn);
        harness.reply(conn, id, transaction_attached(transaction("t", 0)));
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request.execution_reference, reference);
        if committed {
            let answer = finished(TransactionState::TransactionCommitted)(&reference);
            harness.reply(conn, id, answer);
        } else {
            // It is known now, and the transaction is still open.
            let answer = bound(command_failed(&reference, "no"), transaction("t", 0));
            harness.reply(conn, id, answer);
            reverted(&mut harness, conn);
        }
        assert!(!is_held(&mut harness));
        harness.sends_nothing(conn);
    }
}

// rule: X-1, E-3
#[test]
fn abandoned_uncertain_begin_is_reverted() {
    let (mut harness, conn) = Harness::connected();
    let (call, begin, reference) = harness.execute("BEGIN;");
    harness.expect_command(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.abandon(begin);
    harness.engine.release(begin);
    let (next, ..) = harness.execute(CREATE);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request.execution_reference, reference);
    harness.reply(conn, id, bound(completed(&reference), transaction("t", 0)));
    reverted(&mut harness, conn);
    let (_, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, None);
    assert!(harness.is_waiting(next));
}

// rule: X-1
#[test]
fn abandoned_unsent_begin_is_dropped() {
    let (mut harness, conn) = Harness::connected();
    let (begin, _) = harness.prepare("BEGIN;");
    harness.abandon(begin);
    let call = harness.call(Call::Execute(begin));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
    harness.sends_nothing(conn);
}

// rule: X-1, E-3
#[test]
fn abandoned_refused_begin_is_not_resent() {
    for is_in_flight in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let (call, begin, reference) = harness.execute("BEGIN;");
        let (id, _) = harness.expect_command(conn);
        if is_in_flight {
            harness.abandon(begin);
        }
        harness.reply(conn, id, redirect(&reference, None));
        if !is_in_flight {
            harness.abandon(begin);
        }
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        harness.advance(5 * SEC);
        harness.sends_nothing(conn);
        harness.execute(CREATE);
        assert_eq!(harness.expect_command(conn).1.query, CREATE);
    }
}

// rule: T-6
#[test]
fn abandon_does_not_resend_malformed_command() {
    for query in ["BEGIN;", "COMMIT;", "REVERT;"] {
        let (mut harness, conn, begin) = if query == "BEGIN;" {
            let (mut harness, conn) = Harness::connected();
            let (begin, _) = harness.prepare(query);
            (harness, conn, begin)
        } else {
            harness_after_begin()
        };
        let (execution, reference) = match query {
            "BEGIN;" => (begin, None),
            _ => {
                let (execution, reference) = harness.prepare(query);
                (execution, Some(reference))
            }
        };
        let call = harness.call(Call::Execute(execution));
        harness.expect_command(conn);
        let (code, message) = (13, "no good".into());
        harness.close(conn, Cause::Status { code, message });
        harness.fails(call, ErrorKind::Uncertain);
        // A second one aliases the first, which only the host may retry.
        if let Some(reference) = reference {
            let (call, ..) = harness.execute(query);
            let error = harness.fails(call, ErrorKind::Uncertain);
            assert_eq!(error.reference, Some(reference));
        }
        harness.abandon(begin);
        let (call, _, reference) = harness.execute(CREATE);
        let conn = harness.reconnected();
        let (id, command) = harness.expect_command(conn);
        assert_eq!(command.execution_reference, reference, "{query}");
        assert_eq!(command.expected_transaction_position, None);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
    }
}

// rule: D-4, X-6
#[test]
fn command_is_uncertain_until_transaction_expires() {
    let (mut harness, conn, begin) = harness_after_begin();
    let (call, append, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    harness.stop(call, nervix_engine::Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.abandon(begin);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, attach, transaction_attached(transaction("t", 0)));
    // The REVERT of the engine is found malformed, so the transaction is left to expire.
    harness.expect_command(conn);
    let (code, message) = (13, "no good".into());
    harness.close(conn, Cause::Status { code, message });
    let call = harness.call(Call::Execute(append));
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, detached(&reference, "t"));
    harness.fails(call, ErrorKind::Uncertain);
    let call = harness.call(Call::Execute(append));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, command_failed(&reference, "it expired"));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
}

// rule: X-1, L-3
#[test]
fn failed_revert_drops_connection() {
    let (mut harness, conn, begin) = harness_after_begin();
    harness.abandon(begin);
    let (next, ..) = harness.execute(CREATE);
    let mut references = std::collections::BTreeSet::new();
    for _ in 0..3 {
        let (id, revert) = harness.expect_command(conn);
        let reference = revert.execution_reference;
        let refused_outcome = bound(command_failed(&reference, "no"), transaction("t", 0));
        harness.reply(conn, id, refused_outcome);
        references.insert(reference);
    }
    assert_eq!(references.len(), 3, "each is a command of its own (E-1)");
    assert!(harness.is_reset(conn));
    let conn = harness.reconnected();
    let (_, command) = harness.expect_command(conn);
    assert_eq!(command.query, CREATE);
    assert_eq!(command.expected_transaction_position, None);
    assert!(harness.is_waiting(next));
}

// rule: SM-3, E-6, X-8
#[test]
fn ended_transaction_is_lost_until_abandoned() {
    let (mut harness, conn, begin) = harness_after_begin();
    let (_, outcome) = run(&mut harness, conn, CREATE, |reference| {
        let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
        bound(command_failed(reference, "it expired"), expired)
    });
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert_eq!(
        harness.engine.transaction_binding(begin),
        TransactionBinding::Lost
    );
    harness.abandon(begin);
    assert_eq!(
        harness.engine.transaction_binding(begin),
        TransactionBinding::Unbound
    );
    let (command, _) = run(&mut harness, conn, CREATE, completed);
    assert_eq!(command.expected_transaction_position, None);
}

// rule: E-3, X-5
#[test]
fn second_commit_retries_uncertain_commit() {
    for (first, second, other) in [
        ("COMMIT;", "commit // now", "REVERT;"),
        ("REVERT;", "revert", "COMMIT;"),
    ] {
        let (mut harness, conn, _) = harness_after_begin();
        let (call, execution, reference) = harness.execute(first);
        let (id, command) = harness.expect_command(conn);
        harness.stop(call, Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        harness.engine.release(execution);
        harness.reply(conn, id, unknown(&reference));
        let (refused_call, _, refused_reference) = harness.execute(other);
        let error = harness.fails(refused_call, ErrorKind::InvalidArgument);
        assert!(error.message.contains(&reference), "{error}");
        assert_eq!(error.reference, Some(refused_reference));
        let (call, ..) = harness.execute(second);
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, command);
        harness.reply(conn, id, completed(&reference));
        assert_eq!(harness.outcome(call).reference, Some(reference));
        assert!(!is_held(&mut harness));
    }
}
