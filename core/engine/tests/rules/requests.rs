//! Requests, replies and cancellation: C-1 to C-10.

use nervix_engine::{CallResult, ErrorKind, Stop};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT};

fn page(result: Result<CallResult, nervix_engine::Error>) -> String {
    match result {
        Ok(CallResult::Suggestions(page)) => page.suggestions[0].value.clone(),
        other => panic!("{other:?}"),
    }
}

// rule: C-1, C-5
#[test]
fn request_ids_are_unique_and_nonzero() {
    let (mut harness, conn) = Harness::connected();
    let mut ids = Vec::new();
    for _ in 0..10 {
        let call = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id, suggestions(&["x"]));
        harness.result(call).unwrap();
        ids.push(id);
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 10);
    assert!(!ids.contains(&0));
}

// rule: C-2, C-3
#[test]
fn replies_find_their_requests_in_any_order() {
    let (mut harness, conn) = Harness::connected();
    let calls: Vec<_> = ["a", "b", "c"].map(|input| harness.suggest(input)).into();
    let sent_messages = harness.all_sent(conn);
    assert_eq!(
        sent_messages.len(),
        3,
        "suggestions do not wait for one another"
    );
    for message in sent_messages.iter().rev() {
        let ClientRequest::SuggestRequest(request) = &message.request else {
            panic!("{message:?}")
        };
        harness.reply(conn, message.request_id, suggestions(&[&request.input]));
    }
    let pages: Vec<_> = calls
        .into_iter()
        .map(|call| page(harness.result(call)))
        .collect();
    assert_eq!(pages, ["a", "b", "c"]);
}

// rule: C-3
#[test]
fn unsolicited_bodies_complete_no_request() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    let bodies = [
        notice("hello"),
        leadership(leads_itself()),
        nervix_wire::encode_server(&domains(&["d", "e"])).unwrap(),
        rows("unknown", 1, 1, 0..1),
        delivery_lost("unknown", 1, 3),
        rows_skipped("unknown", 1, 3),
        ended("unknown", 1, SubscriptionEndReason::RelayRemoved),
        server(ServerBody::ClusterObserved(ClusterObserved {
            running_domains: 1,
            graph_nodes: 2,
            relays: 3,
        })),
        server(ServerBody::ProducerEnded(ProducerEnded {
            producer: id,
            reason: ProducerEndReason::DomainStopped,
            message: String::new(),
        })),
        server(ServerBody::DomainClockAttachmentEnded(
            DomainClockAttachmentEnded {
                domain: "d".into(),
                reason: DomainClockAttachmentEndReason::DomainRemoved,
            },
        )),
    ];
    for body in bodies {
        harness.frame(conn, body);
        assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    }
    harness.reply(conn, id, suggestions(&["x"]));
    assert_eq!(page(harness.result(call)), "x");
    harness.no_event();
}

// rule: C-3
#[test]
fn unmatched_reply_is_discarded() {
    let (mut harness, conn) = Harness::connected();
    let cancelled_call = harness.suggest("gone");
    let old = harness.expect_sent(conn).request_id;
    harness.stop(cancelled_call, Stop::Deadline);
    harness.fails(cancelled_call, ErrorKind::Deadline);
    let call = harness.suggest("S");
    let mut id = harness.expect_sent(conn).request_id;
    if id == old + 1 {
        // The first message cancelled the abandoned request.
        let next = harness.all_sent(conn);
        id = next.last().map_or(id, |message| message.request_id);
    }
    harness.reply(conn, old, suggestions(&["late"]));
    harness.reply(conn, 4711, suggestions(&["stray"]));
    harness.reply(
        conn,
        4712,
        completed("018bcfe5-0000-7000-8000-000000000000"),
    );
    assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    harness.reply(conn, id, suggestions(&["mine"]));
    assert_eq!(page(harness.result(call)), "mine");
    // A duplicate reply is ignored.
    harness.reply(conn, id, suggestions(&["again"]));
    assert!(!harness.is_reset(conn));
}

// rule: C-4, D-6
#[test]
fn loss_ends_all_requests() {
    for case in 0..4 {
        let (mut harness, conn) = Harness::connected();
        let first = harness.suggest("a");
        let second = harness.suggest("b");
        let id = harness.expect_sent(conn).request_id;
        match case {
            0 => harness.lose(conn),
            1 => harness.frame(conn, ending(SessionEndReason::ServerShuttingDown)),
            2 => harness.frame(
                conn,
                ending(SessionEndReason::ProtocolViolated(ProtocolViolated {
                    message: "no".into(),
                })),
            ),
            _ => harness.frame(
                conn,
                ending(SessionEndReason::LeaderRedirect(LeaderRedirect {
                    leader: None,
                })),
            ),
        }
        // A late reply is discarded.
        harness.reply(conn, id, suggestions(&["x"]));
        for call in [first, second] {
            if !harness.is_waiting(call) {
                harness.fails(call, ErrorKind::Transport);
            }
        }
        let after = harness.suggest("c");
        let conn = harness.reconnected();
        for message in harness.all_sent(conn) {
            harness.reply(conn, message.request_id, suggestions(&["y"]));
        }
        harness.result(after).unwrap();
    }
}

// rule: C-6
#[test]
fn at_most_64_requests_are_in_flight() {
    let (mut harness, conn) = Harness::connected();
    let calls: Vec<_> = (0..150).map(|_| harness.suggest("S")).collect();
    let mut waiting: std::collections::VecDeque<_> = harness.all_sent(conn).into();
    assert_eq!(waiting.len(), 64);
    let mut reply_count = 0;
    while let Some(message) = waiting.pop_front() {
        harness.reply(conn, message.request_id, suggestions(&["x"]));
        reply_count += 1;
        waiting.extend(harness.all_sent(conn));
        assert!(waiting.len() <= 64);
    }
    assert_eq!(reply_count, 150);
    for call in calls {
        harness.result(call).unwrap();
    }
}

// rule: C-6, C-9
#[test]
fn cancellations_count_among_64() {
    let (mut harness, conn) = Harness::connected();
    let calls: Vec<_> = (0..64).map(|_| harness.suggest("S")).collect();
    // The invariant checker would reject a 65th.
    for call in calls {
        harness.stop(call, Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
    }
    let call = harness.suggest("T");
    for _ in 0..200 {
        for message in harness.all_sent(conn) {
            match message.request {
                ClientRequest::CancelRequest(cancel) => harness.reply(
                    conn,
                    message.request_id,
                    cancel_outcome(cancel.target_request_id, CancelState::NotInFlight),
                ),
                _ => harness.reply(conn, message.request_id, suggestions(&["x"])),
            }
        }
    }
    harness.result(call).unwrap();
}

// rule: C-6, C-8
#[test]
fn busy_request_is_retried() {
    for refusal in [
        RequestRejection::TooManyRequestsInFlight,
        RequestRejection::ServerBusy,
    ] {
        let (mut harness, conn) = Harness::connected();
        let suggest = harness.suggest("S");
        let first = harness.expect_sent(conn);
        harness.reply(conn, first.request_id, rejected(refusal));
        assert!(harness.is_waiting(suggest));
        harness.advance(2 * SEC);
        let second = harness.expect_sent(conn);
        assert_eq!(second.request, first.request);
        assert_ne!(second.request_id, first.request_id);
        harness.reply(conn, second.request_id, suggestions(&["x"]));
        harness.result(suggest).unwrap();

        let (call, _, _) = harness.execute("CREATE SCHEMA a (b I64);");
        let (id, command) = harness.expect_command(conn);
        harness.reply(conn, id, rejected(refusal));
        assert!(harness.is_waiting(call));
        harness.advance(2 * SEC);
        let (resent_id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, command);
        assert_ne!(resent_id, id);
        harness.reply(conn, resent_id, completed(&command.execution_reference));
        harness.outcome(call);
    }
}

// rule: C-8
#[test]
fn busy_retries_back_off() {
    let (mut harness, conn) = Harness::connected();
    harness.suggest("S");
    let mut times = Vec::new();
    for _ in 0..5 {
        let sent_message = loop {
            if let Some(message) = harness.all_sent(conn).pop() {
                break message;
            }
            harness.advance(10 * MS);
        };
        times.push(harness.now);
        harness.reply(
            conn,
            sent_message.request_id,
            rejected(RequestRejection::ServerBusy),
        );
    }
    let first = times[1] - times[0];
    let last = times[4] - times[3];
    assert!(first >= 20 * MS && last > first, "{times:?}");
}

// rule: C-8
#[test]
fn invalid_request_is_not_retried() {
    for rejection in DEFECTS {
        let (mut harness, conn) = Harness::connected();
        let suggest = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id, rejected(rejection));
        let error = harness.fails(suggest, ErrorKind::Rejected);
        assert!(error.message.contains("not now"), "{error}");
        let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
        let (id, _) = harness.expect_command(conn);
        harness.reply(conn, id, rejected(rejection));
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.reference, Some(reference));
        harness.advance(30 * SEC);
        harness.sends_nothing(conn);
    }
}

// rule: C-8, E-3
#[test]
fn invalid_retry_is_uncertain_and_malformed() {
    for rejection in DEFECTS {
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.execute("CREATE SCHEMA a (b I64);");
        harness.expect_command(conn);
        harness.lose(conn);
        let conn = harness.reconnected();
        let (id, _) = harness.expect_command(conn);
        harness.reply(conn, id, rejected(rejection));
        assert!(harness.fails(call, ErrorKind::Uncertain).malformed);
    }
}

// rule: C-8
#[test]
fn invalid_request_is_reported_to_the_next_call() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    harness.reply(conn, id, rejected(RequestRejection::InvalidRequest));
    let retry = harness.call(nervix_engine::Call::Execute(execution));
    harness.fails(retry, ErrorKind::Rejected);
}

// rule: C-8, C-7
#[test]
fn truncation_preserves_advice() {
    let long_rejection = |rejection| {
        ReplyBody::RequestRejected(RequestRejected {
            rejection,
            field: Some("f".repeat(300_000)),
            message: "m".repeat(300_000),
        })
    };
    let (mut harness, conn) = Harness::connected();
    let (call, _, _) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, long_rejection(RequestRejection::InvalidRequest));
    let error = harness.fails(call, ErrorKind::Rejected);
    assert!(error.message.len() < 3000, "{}", error.message.len());
    assert!(error
        .message
        .contains("the request is not valid (field fff"));
    assert!(error.message.contains("): mmm"));

    let (call, _, _) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, long_rejection(RequestRejection::ReplyTooLarge));
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert!(error.message.len() < 3000, "{}", error.message.len());
    assert!(error
        .message
        .ends_with("execute the same execution again to learn its outcome"));
}

// rule: C-8, E-3
#[test]
fn reply_too_large_leaves_command_uncertain() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, command) = harness.expect_command(conn);
    harness.reply(conn, id, rejected(RequestRejection::ReplyTooLarge));
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    assert!(!error.malformed);
    let retry = harness.call(nervix_engine::Call::Execute(execution));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, command);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(retry);

    let suggest = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    harness.reply(conn, id, rejected(RequestRejection::ReplyTooLarge));
    harness.fails(suggest, ErrorKind::Rejected);
}

// rule: C-7
#[test]
fn unread_events_do_not_block_replies() {
    let (mut harness, conn) = Harness::with_buffer_limit(64 << 10);
    harness.subscription(conn, "s", 1);
    let call = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    for offset in 0..10_000 {
        harness.frame(conn, rows("s", 1, 1, offset..offset + 1));
    }
    harness.reply(conn, id, suggestions(&["x"]));
    harness.result(call).unwrap();
    assert!(
        harness.events().len() <= 129,
        "a queue without a bound (C-7)"
    );
}

// rule: C-9
#[test]
fn stop_sends_cancel_request() {
    for order in 0..4 {
        let (mut harness, conn) = Harness::connected();
        let call = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        harness.stop(call, Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
        let cancel = harness.expect_sent(conn);
        assert_ne!(cancel.request_id, id);
        assert_eq!(
            cancel.request,
            ClientRequest::CancelRequest(CancelRequest {
                target_request_id: id
            })
        );
        let outcome = cancel_outcome(id, CancelState::Requested);
        match order {
            0 => {
                harness.reply(conn, cancel.request_id, outcome);
                harness.reply(conn, id, cancelled(CancellationStage::BeforeAdmission));
            }
            1 => {
                harness.reply(conn, id, cancelled(CancellationStage::AfterAdmission));
                harness.reply(conn, cancel.request_id, outcome);
            }
            2 => {
                harness.reply(conn, cancel.request_id, outcome);
                harness.reply(conn, id, suggestions(&["x"]));
            }
            _ => {
                harness.reply(conn, id, suggestions(&["x"]));
                harness.reply(
                    conn,
                    cancel.request_id,
                    cancel_outcome(id, CancelState::NotInFlight),
                );
            }
        }
        assert!(!harness.is_reset(conn));
        assert!(harness.watch.conns[&conn].flights.is_empty());
        // The session is still usable.
        let call = harness.suggest("T");
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id, suggestions(&["y"]));
        harness.result(call).unwrap();
    }
}

// rule: C-9
#[test]
fn cancel_requires_cancel_outcome() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    harness.expect_sent(conn);
    harness.stop(call, Stop::Cancelled);
    let cancel = harness.expect_sent(conn);
    // Another kind of reply under the cancellation's identity breaks the protocol.
    harness.reply(conn, cancel.request_id, suggestions(&["x"]));
    assert!(harness.is_reset(conn));
}

// rule: C-9
#[test]
fn server_cancellation_is_reported() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, command) = harness.expect_command(conn);
    harness.reply(conn, id, cancelled(CancellationStage::AfterAdmission));
    let error = harness.error(call);
    assert!(
        matches!(error.kind, ErrorKind::Cancelled | ErrorKind::Uncertain),
        "{error:?}"
    );
    assert_eq!(error.reference.as_deref(), Some(&*reference));
    // It may still take effect, so it is recovered with the same reference.
    let call = harness.call(nervix_engine::Call::Execute(execution));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, command);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: C-10, C-3, E-3, B-1
#[test]
fn stopped_command_is_recovered() {
    for is_late in [true, false] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute("CREATE SCHEMA a (b I64);");
        let (id, command) = harness.expect_command(conn);
        harness.stop(call, Stop::Cancelled);
        let error = harness.fails(call, ErrorKind::Cancelled);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
        for message in harness.all_sent(conn) {
            let ClientRequest::CancelRequest(cancel) = message.request else {
                panic!("{message:?}")
            };
            assert_eq!(cancel.target_request_id, id);
            harness.reply(
                conn,
                message.request_id,
                cancel_outcome(id, CancelState::Requested),
            );
        }
        if is_late {
            harness.reply(conn, id, cancelled(CancellationStage::AfterAdmission));
        }
        let retry = harness.call(nervix_engine::Call::Execute(execution));
        if !is_late {
            // The reply to the abandoned request does not answer the new one with a cancellation.
            harness.reply(conn, id, cancelled(CancellationStage::AfterAdmission));
        }
        assert!(
            harness.is_waiting(retry),
            "late {is_late}: {:?}",
            harness.result(retry)
        );
        harness.advance(SEC);
        let (new, resent_request) = harness.expect_command(conn);
        assert_ne!(new, id);
        assert_eq!(resent_request, command);
        harness.reply(
            conn,
            new,
            outcome(
                &reference,
                OutcomeOrigin::Recovered,
                CommandDisposition::CommandCompleted(CommandCompleted {
                    already_existed: false,
                }),
                "done",
            ),
        );
        assert_eq!(harness.outcome(retry).message, "done");
    }
}

// rule: C-3, C-11, F-8
#[test]
fn wrong_reply_type_is_violation() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    harness.reply(conn, id, domain_list(&["d"]));
    harness.fails(call, ErrorKind::Protocol);
    assert!(harness.is_reset(conn));

    let conn = {
        harness.suggest("T");
        harness.reconnected()
    };
    let (call, _, _) = harness.execute("LIST DOMAINS;");
    let id = harness.all_sent(conn).last().unwrap().request_id;
    harness.reply(conn, id, suggestions(&["x"]));
    assert!(harness.is_reset(conn));
    assert!(
        harness.is_waiting(call),
        "it is asked again on the next session"
    );
}

/// Replies to request types that the engine never sends.
fn unrequested_replies() -> Vec<ReplyBody> {
    let choice = Choice {
        value: ChoiceValue::LatestResourceVersion,
        presentation: ChoicePresentation {
            label: "the newest".into(),
            detail: None,
            group: None,
        },
    };
    let statuses = ChoiceStatus::ALL.iter().map(|status| {
        ReplyBody::ChoiceOutcome(ChoiceOutcome {
            status: *status,
            choices: vec![choice.clone()],
            page_cursor: None,
        })
    });
    let rejected = InspectionRejected {
        rejection: InspectionRejection::TransactionNotFound,
        message: "no".into(),
    };
    let selected = DomainNotFound { domain: "d".into() };
    statuses
        .chain([
            ReplyBody::InspectionOutcome(InspectionOutcome {
                disposition: InspectionDisposition::InspectionRejected(rejected),
            }),
            ReplyBody::DomainSelectionOutcome(DomainSelectionOutcome {
                selection: DomainSelection::DomainNotFound(selected),
            }),
        ])
        .collect()
}

// rule, CF-1, C-3, F-8
#[test]
fn unrequested_replies_complete_nothing() {
    for body in unrequested_replies() {
        let (mut harness, conn) = Harness::connected();
        let call = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id + 1, body.clone());
        assert!(harness.is_waiting(call) && !harness.is_reset(conn));
        harness.no_event();
        // Under the identity of another request it breaks the protocol.
        harness.reply(conn, id, body);
        harness.fails(call, ErrorKind::Protocol);
        assert!(harness.is_reset(conn));
    }
}

// rule: T-8, C-4
#[test]
fn request_timeout_ends_connection() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    harness.expect_sent(conn);
    harness.advance(REQUEST_TIMEOUT - 1);
    assert!(!harness.is_reset(conn));
    // Other traffic is no reply.
    harness.frame(conn, notice("still here"));
    harness.advance(2 * MS);
    assert!(harness.is_reset(conn));
    if !harness.is_waiting(call) {
        harness.fails(call, ErrorKind::Transport);
    }
}
