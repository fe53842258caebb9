//! Prepare options, and outcomes after a transaction has ended: E-2, E-3, X-2, X-4, X-6.

use nervix_engine::{Call, Cause, Disposition, ErrorKind, ExecutionId, PrepareOptions, Stop};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::invariants::ExplicitParts;
use crate::harness::Harness;

const REFERENCE: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const OTHER: &str = "01890a5d-ac96-774b-bcce-b302099a8058";

fn prepare(
    harness: &mut Harness,
    query: &str,
    options: PrepareOptions,
) -> Result<ExecutionId, ErrorKind> {
    let now = harness.time();
    let parts = ExplicitParts {
        position: options.position.is_some(),
        preview: options.preview.is_some(),
    };
    let entropy = [harness.watch.explicit_parts.len() as u8; 10];
    let (id, reference) = harness
        .engine
        .prepare(now, query, entropy, options)
        .map_err(|error| error.kind)?;
    harness
        .watch
        .explicit_parts
        .insert(reference.to_string(), parts);
    Ok(id)
}

// rule: E-2, E-3
#[test]
fn reference_and_position_are_sent_unchanged() {
    let (mut harness, conn) = Harness::connected();
    let options = PrepareOptions {
        reference: Some(REFERENCE.into()),
        position: Some(4),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", options).unwrap();
    let call = harness.call(Call::Execute(execution));
    let (_, first) = harness.expect_command(conn);
    assert_eq!(first.execution_reference, REFERENCE);
    assert_eq!(first.expected_transaction_position, Some(4));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, second) = harness.expect_command(conn);
    assert_eq!(second, first);
    harness.reply(conn, request, completed(REFERENCE));
    assert_eq!(harness.outcome(call).reference.as_deref(), Some(REFERENCE));
}

// rule
#[test]
fn explicit_preview_overrides_latest() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    harness.append(conn, "t", 2);
    let reviewed = preview("t", 1, 9);
    let options = PrepareOptions {
        preview: Some(reviewed.clone()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "COMMIT;", options).unwrap();
    harness.call(Call::Execute(execution));
    let (_, commit) = harness.expect_command(conn);
    assert_eq!(commit.expected_preview, Some(reviewed));
    assert_eq!(commit.expected_transaction_position, Some(2));
}

// rule: E-1, X-4
#[test]
fn invalid_options_are_refused() {
    let (mut harness, conn) = Harness::connected();
    for reference in [
        "",
        "mine",
        "01890a5d-ac96-474b-bcce-b302099a8057",
        "01890A5D-AC96-774B-BCCE-B302099A8057",
        "01890a5d-ac96-774b-ccce-b302099a8057",
    ] {
        let options = PrepareOptions {
            reference: Some(reference.into()),
            ..PrepareOptions::default()
        };
        assert_eq!(
            prepare(&mut harness, "STOP;", options),
            Err(ErrorKind::InvalidArgument),
            "{reference}"
        );
    }
    let options = PrepareOptions {
        preview: Some(preview("t", 1, 1)),
        ..PrepareOptions::default()
    };
    assert_eq!(
        prepare(&mut harness, "REVERT;", options),
        Err(ErrorKind::InvalidArgument)
    );
    harness.sends_nothing(conn);
}

// rule
#[test]
fn outcome_reports_final_transaction_status() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.lose(conn);
    let (call, _, _) = harness.execute("STOP;");
    let conn = harness.reconnected();
    let (request, _) = harness.expect_transaction_attach(conn);
    let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, request, transaction_finished(expired.clone()));
    // The command waited for the attach reply, so it was never sent.
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert!(outcome.decided_locally);
    assert_eq!(outcome.transaction, Some(expired.clone()));

    let (call, _, _) = harness.execute("REVERT;");
    assert_eq!(harness.outcome(call).transaction, Some(expired));
    let (call, _, reference) = harness.execute("STOP;");
    let (request, command) = harness.expect_command(conn);
    assert_eq!(command.expected_transaction_position, None);
    harness.reply(conn, request, completed(&reference));
    assert_eq!(harness.outcome(call).transaction, None);
}

// rule: X-6, E-6
#[test]
fn unadmitted_append_reports_final_status() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute("STOP;");
    let (_, append) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, _) = harness.expect_transaction_attach(conn);
    let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, request, transaction_finished(expired.clone()));
    let (request, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, append);
    harness.reply(
        conn,
        request,
        command_failed(&reference, "it was never admitted"),
    );
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert_eq!(outcome.transaction, Some(expired));
}

// rule: L-1
#[test]
fn domain_option_keeps_selection() {
    let (mut harness, conn) = Harness::connected();
    let options = PrepareOptions {
        domain: Some("annex".into()),
        ..PrepareOptions::default()
    };
    let other_domain_execution = prepare(&mut harness, "STOP;", options).unwrap();
    let options = PrepareOptions {
        reference: Some(REFERENCE.into()),
        ..PrepareOptions::default()
    };
    let same_domain_execution = prepare(&mut harness, "STOP;", options).unwrap();
    harness.call(Call::Execute(other_domain_execution));
    let (request, command) = harness.expect_command(conn);
    assert_eq!(command.domain.as_deref(), Some("annex"));
    harness.reply(conn, request, completed(&command.execution_reference));
    harness.call(Call::Execute(same_domain_execution));
    assert_ne!(
        harness.expect_command(conn).1.domain.as_deref(),
        Some("annex")
    );
}

// rule: X-2, D-1
#[test]
fn bound_command_never_runs_outside_transaction() {
    let (mut harness, mut conn) = Harness::connected();
    for (number, ends) in ["COMMIT;", "REVERT;"].into_iter().enumerate() {
        let id = format!("t{number}");
        harness.begin(conn, &id);
        let options = || PrepareOptions {
            transaction: Some(id.clone()),
            ..PrepareOptions::default()
        };
        let late_executions: Vec<ExecutionId> = ["STOP;", "COMMIT;", "REVERT;"]
            .iter()
            .map(|query| prepare(&mut harness, query, options()).unwrap())
            .collect();
        let appended_one = prepare(&mut harness, "STOP;", options()).unwrap();
        let call = harness.call(Call::Execute(appended_one));
        let (request, command) = harness.expect_command(conn);
        assert_eq!(command.expected_transaction_position, Some(0));
        let reply = appended(&command.execution_reference, &id, 1, 1);
        harness.reply(conn, request, reply);
        harness.outcome(call);
        let (call, ..) = harness.execute(ends);
        let (request, command) = harness.expect_command(conn);
        // One waits behind the end of the transaction, the others come later.
        let queued_call = harness.call(Call::Execute(late_executions[0]));
        harness.reply(conn, request, completed(&command.execution_reference));
        harness.outcome(call);
        let mut refused_calls = vec![queued_call];
        refused_calls.extend(
            late_executions
                .iter()
                .map(|one| harness.call(Call::Execute(*one))),
        );
        harness.begin(conn, "another");
        refused_calls.extend(
            late_executions
                .iter()
                .map(|one| harness.call(Call::Execute(*one))),
        );
        for call in refused_calls {
            let outcome = harness.outcome(call);
            assert_eq!(outcome.disposition, Disposition::Failed);
            assert!(outcome.decided_locally);
            assert!(outcome.message.contains(&id), "{}", outcome.message);
        }
        harness.sends_nothing(conn);
        let read_execution = prepare(&mut harness, "SHOW SCHEMAS;", options()).unwrap();
        harness.call(Call::Execute(read_execution));
        harness.expect_command(conn);
        (harness, conn) = Harness::connected();
    }
}

// rule
#[test]
fn append_is_recovered_after_transaction_ends() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let options = PrepareOptions {
        transaction: Some("t".into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", options).unwrap();
    let call = harness.call(Call::Execute(execution));
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.expect_transaction_attach(conn);
    let finished = transaction_in("t", TransactionState::TransactionReverted, 1);
    harness.reply(conn, attach, transaction_finished(finished));
    let (request, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(
        conn,
        request,
        appended(&resent_request.execution_reference, "t", 1, 1),
    );
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: L-1, L-3, X-1
#[test]
fn selection_is_restored_after_transaction() {
    for ends in ["COMMIT;", "REVERT;", "attach"] {
        let (mut harness, mut conn) = Harness::connected();
        let options = PrepareOptions {
            domain: Some("x".into()),
            ..PrepareOptions::default()
        };
        let begin = prepare(&mut harness, "BEGIN;", options).unwrap();
        let call = harness.call(Call::Execute(begin));
        let (request, command) = harness.expect_command(conn);
        let mut status = transaction("t", 0);
        status.domain = "x".into();
        let reply = bound(completed(&command.execution_reference), status);
        harness.reply(conn, request, reply);
        harness.outcome(call);
        let (transaction_execution, _) = harness.prepare("STOP;");
        if ends == "attach" {
            harness.lose(conn);
            let call = harness.call(Call::Execute(transaction_execution));
            conn = harness.reconnected();
            let (attach, _) = harness.expect_transaction_attach(conn);
            let mut finished = transaction_in("t", TransactionState::TransactionExpired, 0);
            finished.domain = "x".into();
            harness.reply(conn, attach, transaction_finished(finished));
            assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
            let (call, ..) = harness.execute("REVERT;");
            harness.outcome(call);
        } else {
            let (call, ..) = harness.execute(ends);
            let (request, command) = harness.expect_command(conn);
            assert_eq!(command.domain.as_deref(), Some("x"));
            harness.reply(conn, request, completed(&command.execution_reference));
            harness.outcome(call);
        }
        harness.execute("CREATE SCHEMA a (b I64);");
        let (_, command) = harness.expect_command(conn);
        assert_eq!(command.domain.as_deref(), Some("d"), "after {ends}");
    }
}

// rule: D-4, E-3
#[test]
fn error_reports_whether_command_was_sent() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let (execution, _) = harness.prepare("STOP;");
    let call = harness.call(Call::Execute(execution));
    harness.stop(call, Stop::Deadline);
    let unsent = |error: nervix_engine::Error| error.message.contains("was not sent");
    assert!(unsent(harness.fails(call, ErrorKind::Deadline)));
    let call = harness.call(Call::Execute(execution));
    let conn = harness.reconnected();
    harness.expect_command(conn);
    harness.stop(call, Stop::Deadline);
    assert!(!unsent(harness.fails(call, ErrorKind::Deadline)));
    harness.lose(conn);
    let call = harness.call(Call::Execute(execution));
    harness.stop(call, Stop::Cancelled);
    assert!(
        !unsent(harness.fails(call, ErrorKind::Cancelled)),
        "it was sent before"
    );
}

// rule: E-2, X-2
#[test]
fn recovery_sends_only_supplied_parameters() {
    let (mut harness, conn) = Harness::connected();
    let options = |position| PrepareOptions {
        reference: Some(REFERENCE.into()),
        position,
        ..PrepareOptions::default()
    };
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    // It was first sent outside a transaction, so it cannot be recovered inside this one.
    for query in ["STOP;", "COMMIT;", "REVERT;", "BEGIN;"] {
        let execution = prepare(&mut harness, query, options(None)).unwrap();
        let call = harness.call(Call::Execute(execution));
        let error = harness.fails(call, ErrorKind::Uncertain);
        assert!(error.message.contains("may have happened"), "{error:?}");
        assert!(
            error
                .message
                .contains("not known to belong to transaction t"),
            "{error:?}"
        );
        harness.sends_nothing(conn);
    }
    // A position alone does not identify a transaction.
    let execution = prepare(&mut harness, "STOP;", options(Some(1))).unwrap();
    let call = harness.call(Call::Execute(execution));
    harness.fails(call, ErrorKind::Uncertain);
    harness.sends_nothing(conn);
    // A COMMIT's preview does.
    for (transaction_id, is_sent) in [("u", false), ("t", true)] {
        let options = PrepareOptions {
            preview: Some(preview(transaction_id, 1, 1)),
            ..options(Some(1))
        };
        let commit = prepare(&mut harness, "COMMIT;", options).unwrap();
        let call = harness.call(Call::Execute(commit));
        if !is_sent {
            harness.fails(call, ErrorKind::Uncertain);
            harness.sends_nothing(conn);
            continue;
        }
        let (request, command) = harness.expect_command(conn);
        assert_eq!(command.expected_transaction_position, Some(1));
        assert_eq!(
            command.expected_preview,
            Some(preview(transaction_id, 1, 1))
        );
        let status = transaction_in("t", TransactionState::TransactionCommitted, 1);
        harness.reply(conn, request, bound(completed(REFERENCE), status));
        harness.outcome(call);
    }
    // Outside a transaction it is resent unchanged.
    let other = PrepareOptions {
        reference: Some(OTHER.into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", other).unwrap();
    harness.call(Call::Execute(execution));
    let (_, sent_command) = harness.expect_command(conn);
    assert_eq!(sent_command.expected_transaction_position, None);
}

// rule: E-2, N-2
#[test]
fn unsent_recovery_is_uncertain() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let options = PrepareOptions {
        reference: Some(REFERENCE.into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", options).unwrap();
    let call = harness.call(Call::Execute(execution));
    harness.stop(call, Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("may have happened"), "{error:?}");
}

// rule: E-2
#[test]
fn sent_parameters_are_reported() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    let (execution, _) = harness.prepare("COMMIT;");
    let sent_cell = harness.engine.sent_params(execution).unwrap();
    assert_eq!(sent_cell.get(), None);
    harness.call(Call::Execute(execution));
    let (_, commit) = harness.expect_command(conn);
    let sent = sent_cell.get().unwrap();
    assert_eq!(sent.position, commit.expected_transaction_position);
    assert_eq!(sent.preview, commit.expected_preview);
    assert!(sent.preview.is_some());
    // A recovered execution reports the supplied parameters.
    let options = PrepareOptions {
        reference: Some(REFERENCE.into()),
        position: Some(4),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", options).unwrap();
    let sent_cell = harness.engine.sent_params(execution).unwrap();
    assert_eq!(sent_cell.get().map(|sent| sent.position), Some(Some(4)));
}

// rule: X-4, E-7
#[test]
fn combined_commit_omits_preview() {
    for (query, expects) in [
        ("COMMIT;", true),
        ("COMMIT ; // done", true),
        ("STOP; COMMIT;", false),
    ] {
        let (mut harness, conn) = Harness::connected();
        harness.begin(conn, "t");
        harness.append(conn, "t", 1);
        harness.execute(query);
        let (_, commit) = harness.expect_command(conn);
        assert_eq!(commit.expected_transaction_position, Some(1));
        assert_eq!(commit.expected_preview.is_some(), expects, "{query}");
    }
}

// rule: T-6
#[test]
fn malformed_command_is_not_retried() {
    for (code, malformed) in [(11, true), (13, true), (14, false)] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute("STOP;");
        harness.expect_command(conn);
        let message = "no good".into();
        harness.close(conn, Cause::Status { code, message });
        if malformed {
            harness.fails(call, ErrorKind::Uncertain);
            assert_eq!(harness.reopens(), None, "no call needs a connection");
            harness.call(Call::Execute(execution));
        }
        let conn = harness.reconnected();
        let (_, command) = harness.expect_command(conn);
        assert_eq!(command.execution_reference, reference);
    }
}

// rule: E-2, L-2
#[test]
fn combined_statements_recover_outside_transaction() {
    let (mut harness, conn) = Harness::connected();
    for (position, is_sent) in [(None, false), (Some(2), true)] {
        let options = PrepareOptions {
            reference: Some(if is_sent { REFERENCE } else { OTHER }.into()),
            position,
            ..PrepareOptions::default()
        };
        let execution = prepare(&mut harness, "STOP; COMMIT;", options).unwrap();
        let call = harness.call(Call::Execute(execution));
        if is_sent {
            let (_, command) = harness.expect_command(conn);
            assert_eq!(command.expected_transaction_position, position);
        } else {
            // It may have run in a transaction of the earlier session.
            harness.fails(call, ErrorKind::Uncertain);
            harness.sends_nothing(conn);
        }
    }
}

// rule: X-6, E-2, X-2
#[test]
fn append_recovers_in_recovered_transaction() {
    let (mut harness, conn) = Harness::connected();
    let options = |reference: &str, position| PrepareOptions {
        reference: Some(reference.into()),
        position,
        ..PrepareOptions::default()
    };
    let begin = prepare(&mut harness, "BEGIN;", options(OTHER, None)).unwrap();
    let call = harness.call(Call::Execute(begin));
    let (request, _) = harness.expect_command(conn);
    harness.reply(conn, request, bound(completed(OTHER), transaction("t", 0)));
    harness.outcome(call);
    let append = prepare(&mut harness, "STOP;", options(REFERENCE, Some(0))).unwrap();
    harness.call(Call::Execute(append));
    let (_, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, REFERENCE);
    assert_eq!(command.expected_transaction_position, Some(0));
}

// rule: X-6, E-2
#[test]
fn own_append_can_be_recovered() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (first, _, reference) = harness.execute("STOP;");
    harness.expect_command(conn);
    harness.stop(first, Stop::Deadline);
    harness.fails(first, ErrorKind::Deadline);
    let options = PrepareOptions {
        reference: Some(reference.clone()),
        position: Some(0),
        ..PrepareOptions::default()
    };
    let second_execution = prepare(&mut harness, "STOP;", options).unwrap();
    let call = harness.call(Call::Execute(second_execution));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, _) = harness.expect_transaction_attach(conn);
    harness.reply(conn, request, transaction_attached(transaction("t", 0)));
    let (_, command) = harness.expect_command(conn);
    assert_eq!(command.execution_reference, reference);
    assert!(harness.is_waiting(call));
}
