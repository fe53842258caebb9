//! Commands that are prepared with more than their text, and what is told of a transaction that ended meanwhile: E-2, E-3,
//!

use nervix_engine::{Call, Cause, Disposition, ErrorKind, ExecutionId, PrepareOptions, Stop};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::invariants::GivenParts;
use crate::harness::Harness;

const REFERENCE: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const OTHER: &str = "01890a5d-ac96-774b-bcce-b302099a8058";

fn prepare(
    harness: &mut Harness,
    query: &str,
    given: PrepareOptions,
) -> Result<ExecutionId, ErrorKind> {
    let now = harness.time();
    let parts = GivenParts {
        position: given.position.is_some(),
        preview: given.preview.is_some(),
    };
    let entropy = [harness.watch.given.len() as u8; 10];
    let (id, reference) = harness
        .engine
        .prepare_with(now, query, entropy, given)
        .map_err(|error| error.kind)?;
    harness.watch.given.insert(reference.to_string(), parts);
    Ok(id)
}

// rule: E-2, E-3
#[test]
fn a_given_reference_and_position_are_sent_and_repeated_as_they_are() {
    let (mut harness, conn) = Harness::connected();
    let given = PrepareOptions {
        reference: Some(REFERENCE.into()),
        position: Some(4),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", given).unwrap();
    let call = harness.call(Call::Execute(execution));
    let (_, first) = harness.command(conn);
    assert_eq!(first.execution_reference, REFERENCE);
    assert_eq!(first.expected_transaction_position, Some(4));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, second) = harness.command(conn);
    assert_eq!(second, first);
    harness.reply(conn, request, completed(REFERENCE));
    assert_eq!(harness.outcome(call).reference.as_deref(), Some(REFERENCE));
}

// rule
#[test]
fn a_given_preview_takes_the_place_of_the_newest_and_leaves_the_position() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    harness.append(conn, "t", 2);
    let reviewed = preview("t", 1, 9);
    let given = PrepareOptions {
        preview: Some(reviewed.clone()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "COMMIT;", given).unwrap();
    harness.call(Call::Execute(execution));
    let (_, commit) = harness.command(conn);
    assert_eq!(commit.expected_preview, Some(reviewed));
    assert_eq!(commit.expected_transaction_position, Some(2));
}

// rule: E-1, X-4
#[test]
fn what_cannot_be_given_is_refused() {
    let (mut harness, conn) = Harness::connected();
    for reference in [
        "",
        "mine",
        "01890a5d-ac96-474b-bcce-b302099a8057",
        "01890A5D-AC96-774B-BCCE-B302099A8057",
        "01890a5d-ac96-774b-ccce-b302099a8057",
    ] {
        let given = PrepareOptions {
            reference: Some(reference.into()),
            ..PrepareOptions::default()
        };
        assert_eq!(
            prepare(&mut harness, "STOP;", given),
            Err(ErrorKind::InvalidArgument),
            "{reference}"
        );
    }
    let given = PrepareOptions {
        preview: Some(preview("t", 1, 1)),
        ..PrepareOptions::default()
    };
    assert_eq!(
        prepare(&mut harness, "REVERT;", given),
        Err(ErrorKind::InvalidArgument)
    );
    harness.sends_nothing(conn);
}

// rule
#[test]
fn outcomes_after_the_end_of_a_transaction_say_how_it_ended() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.lose(conn);
    let (call, _, _) = harness.execute("STOP;");
    let conn = harness.reconnected();
    let (request, _) = harness.transaction_attach(conn);
    let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, request, transaction_finished(expired.clone()));
    // What it was decided to be is not known before the attach was answered, and nothing of it was sent.
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert!(outcome.decided_locally);
    assert_eq!(outcome.transaction, Some(expired.clone()));

    let (call, _, _) = harness.execute("REVERT;");
    assert_eq!(harness.outcome(call).transaction, Some(expired));
    let (call, _, reference) = harness.execute("STOP;");
    let (request, command) = harness.command(conn);
    assert_eq!(command.expected_transaction_position, None);
    harness.reply(conn, request, completed(&reference));
    assert_eq!(harness.outcome(call).transaction, None);
}

// rule: X-6, E-6
#[test]
fn an_append_that_was_never_admitted_fails_with_the_end_of_its_transaction() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (call, _, reference) = harness.execute("STOP;");
    let (_, append) = harness.command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, _) = harness.transaction_attach(conn);
    let expired = transaction_in("t", TransactionState::TransactionExpired, 0);
    harness.reply(conn, request, transaction_finished(expired.clone()));
    let (request, again) = harness.command(conn);
    assert_eq!(again, append);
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
fn a_command_of_a_given_domain_leaves_the_selected_one() {
    let (mut harness, conn) = Harness::connected();
    let given = PrepareOptions {
        domain: Some("annex".into()),
        ..PrepareOptions::default()
    };
    let there = prepare(&mut harness, "STOP;", given).unwrap();
    let given = PrepareOptions {
        reference: Some(REFERENCE.into()),
        ..PrepareOptions::default()
    };
    let here = prepare(&mut harness, "STOP;", given).unwrap();
    harness.call(Call::Execute(there));
    let (request, command) = harness.command(conn);
    assert_eq!(command.domain.as_deref(), Some("annex"));
    harness.reply(conn, request, completed(&command.execution_reference));
    harness.call(Call::Execute(here));
    assert_ne!(harness.command(conn).1.domain.as_deref(), Some("annex"));
}

// rule: X-2, D-1
#[test]
fn what_was_prepared_for_a_transaction_is_never_sent_outside_of_it() {
    let (mut harness, mut conn) = Harness::connected();
    for (number, ends) in ["COMMIT;", "REVERT;"].into_iter().enumerate() {
        let id = format!("t{number}");
        harness.begin(conn, &id);
        let given = || PrepareOptions {
            transaction: Some(id.clone()),
            ..PrepareOptions::default()
        };
        let late: Vec<ExecutionId> = ["STOP;", "COMMIT;", "REVERT;"]
            .iter()
            .map(|query| prepare(&mut harness, query, given()).unwrap())
            .collect();
        let appended_one = prepare(&mut harness, "STOP;", given()).unwrap();
        let call = harness.call(Call::Execute(appended_one));
        let (request, command) = harness.command(conn);
        assert_eq!(command.expected_transaction_position, Some(0));
        let reply = appended(&command.execution_reference, &id, 1, 1);
        harness.reply(conn, request, reply);
        harness.outcome(call);
        let (call, ..) = harness.execute(ends);
        let (request, command) = harness.command(conn);
        // One waits behind the end of the transaction, the others come later.
        let behind = harness.call(Call::Execute(late[0]));
        harness.reply(conn, request, completed(&command.execution_reference));
        harness.outcome(call);
        let mut refused = vec![behind];
        refused.extend(late.iter().map(|one| harness.call(Call::Execute(*one))));
        harness.begin(conn, "another");
        refused.extend(late.iter().map(|one| harness.call(Call::Execute(*one))));
        for call in refused {
            let outcome = harness.outcome(call);
            assert_eq!(outcome.disposition, Disposition::Failed);
            assert!(outcome.decided_locally);
            assert!(outcome.message.contains(&id), "{}", outcome.message);
        }
        harness.sends_nothing(conn);
        let reading = prepare(&mut harness, "SHOW SCHEMAS;", given()).unwrap();
        harness.call(Call::Execute(reading));
        harness.command(conn);
        (harness, conn) = Harness::connected();
    }
}

// rule
#[test]
fn what_was_sent_into_a_transaction_is_recovered_when_that_is_over() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let given = PrepareOptions {
        transaction: Some("t".into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", given).unwrap();
    let call = harness.call(Call::Execute(execution));
    let (_, first) = harness.command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (attach, _) = harness.transaction_attach(conn);
    let over = transaction_in("t", TransactionState::TransactionReverted, 1);
    harness.reply(conn, attach, transaction_finished(over));
    let (request, again) = harness.command(conn);
    assert_eq!(again, first);
    harness.reply(
        conn,
        request,
        appended(&again.execution_reference, "t", 1, 1),
    );
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: L-1, L-3, X-1
#[test]
fn the_domain_selected_before_a_transaction_is_selected_again_after_it() {
    for ends in ["COMMIT;", "REVERT;", "attach"] {
        let (mut harness, mut conn) = Harness::connected();
        let given = PrepareOptions {
            domain: Some("x".into()),
            ..PrepareOptions::default()
        };
        let begin = prepare(&mut harness, "BEGIN;", given).unwrap();
        let call = harness.call(Call::Execute(begin));
        let (request, command) = harness.command(conn);
        let mut status = transaction("t", 0);
        status.domain = "x".into();
        let reply = bound(completed(&command.execution_reference), status);
        harness.reply(conn, request, reply);
        harness.outcome(call);
        let (inside, _) = harness.prepare("STOP;");
        if ends == "attach" {
            harness.lose(conn);
            let call = harness.call(Call::Execute(inside));
            conn = harness.reconnected();
            let (attach, _) = harness.transaction_attach(conn);
            let mut over = transaction_in("t", TransactionState::TransactionExpired, 0);
            over.domain = "x".into();
            harness.reply(conn, attach, transaction_finished(over));
            assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
            let (call, ..) = harness.execute("REVERT;");
            harness.outcome(call);
        } else {
            let (call, ..) = harness.execute(ends);
            let (request, command) = harness.command(conn);
            assert_eq!(command.domain.as_deref(), Some("x"));
            harness.reply(conn, request, completed(&command.execution_reference));
            harness.outcome(call);
        }
        harness.execute("CREATE SCHEMA a (b I64);");
        let (_, command) = harness.command(conn);
        assert_eq!(command.domain.as_deref(), Some("d"), "after {ends}");
    }
}

// rule: D-4, E-3
#[test]
fn an_error_says_whether_anything_of_its_command_was_ever_sent() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let (execution, _) = harness.prepare("STOP;");
    let call = harness.call(Call::Execute(execution));
    harness.stop(call, Stop::Deadline);
    let unsent = |error: nervix_engine::Error| error.message.contains("was not sent");
    assert!(unsent(harness.fails(call, ErrorKind::Deadline)));
    let call = harness.call(Call::Execute(execution));
    let conn = harness.reconnected();
    harness.command(conn);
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
fn a_given_reference_is_sent_with_what_it_was_given_and_nothing_else() {
    let (mut harness, conn) = Harness::connected();
    let given = |position| PrepareOptions {
        reference: Some(REFERENCE.into()),
        position,
        ..PrepareOptions::default()
    };
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    // It was sent outside of any transaction: it is no part of this one, and what became of it is not known.
    for query in ["STOP;", "COMMIT;", "REVERT;", "BEGIN;"] {
        let execution = prepare(&mut harness, query, given(None)).unwrap();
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
    // Which transaction a position is in, nobody can say.
    let execution = prepare(&mut harness, "STOP;", given(Some(1))).unwrap();
    let call = harness.call(Call::Execute(execution));
    harness.fails(call, ErrorKind::Uncertain);
    harness.sends_nothing(conn);
    // Of a commit the preview says it.
    for (of, sent) in [("u", false), ("t", true)] {
        let given = PrepareOptions {
            preview: Some(preview(of, 1, 1)),
            ..given(Some(1))
        };
        let commit = prepare(&mut harness, "COMMIT;", given).unwrap();
        let call = harness.call(Call::Execute(commit));
        if !sent {
            harness.fails(call, ErrorKind::Uncertain);
            harness.sends_nothing(conn);
            continue;
        }
        let (request, command) = harness.command(conn);
        assert_eq!(command.expected_transaction_position, Some(1));
        assert_eq!(command.expected_preview, Some(preview(of, 1, 1)));
        let status = transaction_in("t", TransactionState::TransactionCommitted, 1);
        harness.reply(conn, request, bound(completed(REFERENCE), status));
        harness.outcome(call);
    }
    // Outside of one it goes as it did.
    let other = PrepareOptions {
        reference: Some(OTHER.into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", other).unwrap();
    harness.call(Call::Execute(execution));
    let (_, sent) = harness.command(conn);
    assert_eq!(sent.expected_transaction_position, None);
}

// rule: E-2, N-2
#[test]
fn a_given_command_that_was_not_sent_may_have_happened_all_the_same() {
    let (mut harness, conn) = Harness::connected();
    harness.lose(conn);
    let given = PrepareOptions {
        reference: Some(REFERENCE.into()),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", given).unwrap();
    let call = harness.call(Call::Execute(execution));
    harness.stop(call, Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("may have happened"), "{error:?}");
}

// rule: E-2
#[test]
fn it_is_told_what_a_command_was_first_sent_with() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    harness.append(conn, "t", 1);
    let (execution, _) = harness.prepare("COMMIT;");
    let told = harness.engine.sent(execution).unwrap();
    assert_eq!(told.get(), None);
    harness.call(Call::Execute(execution));
    let (_, commit) = harness.command(conn);
    let sent = told.get().unwrap();
    assert_eq!(sent.position, commit.expected_transaction_position);
    assert_eq!(sent.preview, commit.expected_preview);
    assert!(sent.preview.is_some());
    // One that is given its reference was sent with what it is given.
    let given = PrepareOptions {
        reference: Some(REFERENCE.into()),
        position: Some(4),
        ..PrepareOptions::default()
    };
    let execution = prepare(&mut harness, "STOP;", given).unwrap();
    let told = harness.engine.sent(execution).unwrap();
    assert_eq!(told.get().map(|sent| sent.position), Some(Some(4)));
}

// rule: X-4, E-7
#[test]
fn a_commit_behind_other_statements_expects_no_preview_that_is_older() {
    for (query, expects) in [
        ("COMMIT;", true),
        ("COMMIT ; // done", true),
        ("STOP; COMMIT;", false),
    ] {
        let (mut harness, conn) = Harness::connected();
        harness.begin(conn, "t");
        harness.append(conn, "t", 1);
        harness.execute(query);
        let (_, commit) = harness.command(conn);
        assert_eq!(commit.expected_transaction_position, Some(1));
        assert_eq!(commit.expected_preview.is_some(), expects, "{query}");
    }
}

// rule: T-6
#[test]
fn a_command_whose_frame_was_found_malformed_waits_for_the_host() {
    for (code, malformed) in [(11, true), (13, true), (14, false)] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute("STOP;");
        harness.command(conn);
        let message = "no good".into();
        harness.close(conn, Cause::Status { code, message });
        if malformed {
            harness.fails(call, ErrorKind::Uncertain);
            assert_eq!(harness.reopens(), None, "nobody asks for it");
            harness.call(Call::Execute(execution));
        }
        let conn = harness.reconnected();
        let (_, command) = harness.command(conn);
        assert_eq!(command.execution_reference, reference);
    }
}

// rule: E-2, L-2
#[test]
fn statements_that_went_together_in_a_transaction_are_repeated_together_outside_of_it() {
    let (mut harness, conn) = Harness::connected();
    for (position, sent) in [(None, false), (Some(2), true)] {
        let given = PrepareOptions {
            reference: Some(if sent { REFERENCE } else { OTHER }.into()),
            position,
            ..PrepareOptions::default()
        };
        let execution = prepare(&mut harness, "STOP; COMMIT;", given).unwrap();
        let call = harness.call(Call::Execute(execution));
        if sent {
            let (_, command) = harness.command(conn);
            assert_eq!(command.expected_transaction_position, position);
        } else {
            let outcome = harness.outcome(call);
            assert!(outcome.decided_locally);
            harness.sends_nothing(conn);
        }
    }
}

// rule: X-6, E-2, X-2
#[test]
fn what_was_part_of_a_transaction_that_was_recovered_is_recovered_in_it() {
    let (mut harness, conn) = Harness::connected();
    let given = |reference: &str, position| PrepareOptions {
        reference: Some(reference.into()),
        position,
        ..PrepareOptions::default()
    };
    let begin = prepare(&mut harness, "BEGIN;", given(OTHER, None)).unwrap();
    let call = harness.call(Call::Execute(begin));
    let (request, _) = harness.command(conn);
    harness.reply(conn, request, bound(completed(OTHER), transaction("t", 0)));
    harness.outcome(call);
    let append = prepare(&mut harness, "STOP;", given(REFERENCE, Some(0))).unwrap();
    harness.call(Call::Execute(append));
    let (_, command) = harness.command(conn);
    assert_eq!(command.execution_reference, REFERENCE);
    assert_eq!(command.expected_transaction_position, Some(0));
}

// rule: X-6, E-2
#[test]
fn what_this_session_sent_in_a_transaction_may_be_given_again() {
    let (mut harness, conn) = Harness::connected();
    harness.begin(conn, "t");
    let (first, _, reference) = harness.execute("STOP;");
    harness.command(conn);
    harness.stop(first, Stop::Deadline);
    harness.fails(first, ErrorKind::Deadline);
    let given = PrepareOptions {
        reference: Some(reference.clone()),
        position: Some(0),
        ..PrepareOptions::default()
    };
    let again = prepare(&mut harness, "STOP;", given).unwrap();
    let call = harness.call(Call::Execute(again));
    harness.lose(conn);
    let conn = harness.reconnected();
    let (request, _) = harness.transaction_attach(conn);
    harness.reply(conn, request, transaction_attached(transaction("t", 0)));
    let (_, command) = harness.command(conn);
    assert_eq!(command.execution_reference, reference);
    assert!(harness.is_waiting(call));
}
