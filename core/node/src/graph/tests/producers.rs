use nervix_wire::types::{
    EmitterBatchDecision, EmitterSettlement, OutcomeUncertainty, ProcessingFailure,
    ProducerAdmission, ProducerEndReason, ProducerRefusal, ProducerWindow, SubmissionDisposition,
    SubmissionFailed, SubmissionNotAdmitted, SubmissionOutcomeUnknown, SubmissionRefusal,
};

use super::harness::*;
use super::*;
use crate::graph::{Effect, Opener};

fn open_refusal(
    run: &mut Run,
    opener: Opener,
    change: impl FnOnce(&mut nervix_wire::types::OpenIngestorRequest),
) -> ProducerRefusal {
    let mut request = run.open_ingestor("i", "s", 2);
    change(&mut request);
    let (refusal, message) = run
        .world
        .open_producer(run.now, opener, &request)
        .unwrap_err();
    assert!(!message.is_empty());
    refusal
}

// rule: P-1
#[test]
fn invalid_open_is_refused() {
    let mut run = plain();
    let refusals = [
        open_refusal(&mut run, OPENER, |request| request.domain = "x".to_string()),
        open_refusal(&mut run, OPENER, |request| {
            request.ingestor = "x".to_string();
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.expected_fields[0].name = "x".to_string();
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.expected_fields[0].nullable = true;
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.expected_fields[0].sensitive = true;
        }),
        open_refusal(&mut run, OPENER, |request| {
            let field = request.expected_fields[0].clone();
            request.expected_fields.push(field);
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_batches = 0;
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_batches = 1_025;
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_bytes = 0
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_bytes = (32 << 20) + 1;
        }),
        open_refusal(
            &mut run,
            Opener {
                in_transaction: true,
                ..OPENER
            },
            |_| (),
        ),
        open_refusal(
            &mut run,
            Opener {
                available: false,
                ..OPENER
            },
            |_| (),
        ),
    ];
    assert_eq!(
        refusals,
        [
            ProducerRefusal::DomainNotFound,
            ProducerRefusal::IngestorNotFound,
            ProducerRefusal::SchemaMismatch,
            ProducerRefusal::SchemaMismatch,
            ProducerRefusal::SchemaMismatch,
            ProducerRefusal::SchemaMismatch,
            ProducerRefusal::InvalidLimits,
            ProducerRefusal::InvalidLimits,
            ProducerRefusal::InvalidLimits,
            ProducerRefusal::InvalidLimits,
            ProducerRefusal::InTransaction,
            ProducerRefusal::EndpointUnavailable,
        ]
    );
    run.world
        .force_producer_refusal("d", "i", ProducerRefusal::NotClientIngestor);
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        ProducerRefusal::NotClientIngestor
    );
    run.execute("STOP");
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        ProducerRefusal::DomainStopped
    );
}

// rule: P-1
#[test]
fn sessions_and_nodes_have_limits() {
    let mut run = plain();
    let opener = |session, node| Opener {
        session,
        node,
        ..OPENER
    };
    for _ in 0..32 {
        run.producer("i", "s", 1);
    }
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        ProducerRefusal::TooManyProducers
    );
    let mut request = run.open_ingestor("i", "s", 1);
    request.max_outstanding_bytes = 32 << 20;
    for session in 2..5 {
        let opened = run
            .world
            .open_producer(run.now, opener(session, 1), &request);
        assert!(opened.is_ok());
        assert_eq!(
            open_refusal(&mut run, opener(session, 1), |_| ()),
            ProducerRefusal::SessionCapacityExhausted
        );
    }
    // The node of the sessions has 128 MiB out: 32 of the first session, 96 of the others.
    assert_eq!(
        open_refusal(&mut run, opener(5, 1), |_| ()),
        ProducerRefusal::NodeCapacityExhausted
    );
    let other_node_result = run.world.open_producer(run.now, opener(5, 2), &request);
    assert!(other_node_result.is_ok());
}

// rule: P-1, P-3
#[test]
fn open_describes_ingestor() {
    let mut run = plain();
    let (_, first) = run.opened_producer("i", "s", 7);
    let (_, second) = run.opened_producer("i", "s", 7);
    assert_eq!(first.generation, 1);
    assert_eq!(first.fields, run.fields("s"));
    let ProducerWindow::ParallelProducerWindow(window) = &first.window else {
        panic!("another window");
    };
    assert_eq!(window.max, 8);
    assert_eq!(first.ack_timeout_nanos, 60 * SECOND as u64);
    assert_eq!(first.retry_backoff_nanos, 100 * MS as u64);
    assert_eq!(first.retry_max_backoff_nanos, SECOND as u64);
    assert_eq!((first.granted_batches, first.granted_bytes), (7, 1 << 20));
    assert_eq!(
        (first.max_batch_bytes, first.max_batch_rows),
        (1 << 20, 65_536)
    );
    assert_eq!(first.admission, ProducerAdmission::Open);
    assert_eq!(first.contract, second.contract);
    assert_ne!(first.attachment, second.attachment);
    let mut wide_open = run.open_ingestor("i", "s", 1);
    wide_open.max_outstanding_bytes = 8 << 20;
    let (_, wide_open) = run
        .world
        .open_producer(run.now, OPENER, &wide_open)
        .unwrap();
    assert_eq!(wide_open.max_batch_bytes, (4 << 20) - 256);
    // The contract depends on the declarations, not on the generation.
    run.execute("STOP");
    run.execute("START");
    let (_, second_contract) = run.opened_producer("i", "s", 7);
    assert_eq!(
        (second_contract.generation, &second_contract.contract),
        (2, &first.contract)
    );
    run.execute("DROP EMITTER e");
    run.execute("DROP INGESTOR i");
    run.execute(&ingestor("SEQUENTIAL", IMMEDIATE_ROUTE));
    let (_, other) = run.opened_producer("i", "s", 7);
    assert_ne!(other.contract, first.contract);
    assert_eq!(other.window, ProducerWindow::SequentialProducerWindow);
}

// rule: P-5
#[test]
fn batch_completes_immediately_without_emitters() {
    let mut run = Run::new(&[SCHEMA, RELAY, &ingestor("SEQUENTIAL", IMMEDIATE_ROUTE)]);
    let producer = run.producer("i", "s", 2);
    for rows in [ids(0..3), ids(0..0)] {
        let tag = run.submit(producer, "s", &rows);
        run.assert_outcome(tag, "Completed");
    }
}

// rule: P-5
#[test]
fn batch_completes_after_all_acks() {
    let mut run = plain();
    let producer = run.producer("i", "s", 2);
    let consumer = run.consumer("e", "s", 8);
    let tag = run.submit(producer, "s", &ids(0..40));
    let first = run.delivery(consumer);
    let second = run.delivery(consumer);
    let third = run.delivery(consumer);
    assert_eq!([first.members, second.members, third.members], [16, 16, 8]);
    run.ack(consumer, &second);
    run.ack(consumer, &third);
    run.assert_pending(tag);
    run.ack(consumer, &first);
    run.assert_outcome(tag, "Completed");
}

// rule: P-5
#[test]
fn batch_fails_on_rejection() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 4);
    let rejected = run.submit(producer, "s", &ids(0..1));
    let received = run.delivery(consumer);
    assert_eq!(
        run.settle(consumer, &received, EmitterBatchDecision::Reject, "broken"),
        EmitterSettlement::Confirmed
    );
    let (outcome, message) = run.take_outcome(rejected).unwrap();
    assert_eq!(outcome, "Rejected");
    assert!(message.contains("broken"));
}

// rule: P-5
#[test]
fn batch_waits_for_a_consumer_without_limit() {
    let mut run = Run::new(&[
        SCHEMA,
        "CREATE RELAY r SCHEMA s UNBRANCHED CAPACITY 1",
        &ingestor("PARALLEL MAX 100", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 100);
    // More than the emitter and the relay hold.
    let tags: Vec<_> = (0..40)
        .map(|id| run.submit(producer, "s", &ids(id * 16..(id + 1) * 16)))
        .collect();
    run.advance(3_600 * SECOND);
    let consumer = run.consumer("e", "s", 1);
    for tag in tags {
        run.assert_pending(tag);
        let received = run.delivery(consumer);
        run.ack(consumer, &received);
        run.assert_outcome(tag, "Completed");
    }
}

// rule: P-5
#[test]
fn inactive_batch_times_out() {
    let route = "UNBRANCHED FLUSH EACH 5m MAX BATCH SIZE 1MiB ON MESSAGE ERROR LOG";
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 8", route),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 4);
    let tag = run.submit(producer, "s", &ids(0..1));
    run.advance(60 * SECOND - 1);
    run.assert_pending(tag);
    run.advance(1);
    run.assert_outcome(tag, "AckTimedOut");
    // The rows are still delivered, but no longer tracked.
    run.advance(240 * SECOND);
    let consumer = run.consumer("e", "s", 4);
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    assert_eq!(run.take_outcome(tag), None);
}

// rule: P-5, P-6
#[test]
fn queued_batches_are_refused_when_admission_closes() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("SEQUENTIAL", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 2);
    let admitted = run.submit(producer, "s", &ids(0..1));
    let queued = run.submit(producer, "s", &ids(1..2));
    run.world.suspend_ingestor(run.now, "d", "i");
    run.world.resume_ingestor(run.now, "d", "i");
    run.gather();
    run.assert_outcome(queued, "Suspended");
    let queued = run.submit(producer, "s", &ids(1..2));
    run.execute("DROP INGESTOR i");
    run.assert_outcome(admitted, "UnknownInterrupted");
    run.assert_outcome(queued, "ProducerEnded");
}

// rule: P-4, P-5
#[test]
fn batches_beyond_the_window_are_queued() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 2", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let one = run.producer("i", "s", 4);
    let two = run.producer("i", "s", 4);
    let first = run.submit(one, "s", &ids(0..1));
    let second = run.submit(two, "s", &ids(1..2));
    let third = run.submit(one, "s", &ids(2..3));
    run.assert_pending(third);
    let counts = ["producers", "outstanding batches", "admitted batches"];
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &counts),
        ["2", "3", "2"]
    );
    let consumer = run.consumer("e", "s", 4);
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    run.assert_outcome(first, "Completed");
    for _ in 0..2 {
        let received = run.delivery(consumer);
        run.ack(consumer, &received);
    }
    run.assert_outcome(second, "Completed");
    run.assert_outcome(third, "Completed");
    let all = [
        "status",
        "admission",
        "outstanding batches",
        "outstanding bytes",
        "admitted batches",
    ];
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &all),
        ["running", "open", "0", "0", "3"]
    );
    assert!(run.execute("SHOW INGESTORS").starts_with("i "));
}

// rule: P-4
#[test]
fn exceeding_credit_ends_producer() {
    let mut run = plain();
    let producer = run.producer("i", "s", 1);
    let first = run.submit(producer, "s", &ids(0..1));
    let second = run.submit(producer, "s", &ids(1..2));
    run.assert_outcome(second, "CreditExceeded");
    run.assert_outcome(first, "UnknownInterrupted");
    assert!(matches!(
        run.seen.as_slice(),
        [Effect::ProducerEnded {
            reason: ProducerEndReason::ProtocolViolated,
            ..
        }]
    ));
    let third = run.submit(producer, "s", &ids(2..3));
    run.assert_outcome(third, "ProducerEnded");

    let mut request = run.open_ingestor("i", "s", 8);
    request.max_outstanding_bytes = 1_000;
    let (producer, _) = run.world.open_producer(run.now, OPENER, &request).unwrap();
    let large_submission = run.submit(producer, "s", &ids(0..200));
    run.assert_outcome(large_submission, "CreditExceeded");
}

// rule: P-8
#[test]
fn close_follows_all_outcomes() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 4);
    let tag = run.submit(producer, "s", &ids(0..1));
    assert!(run.world.close_producer(run.now, producer));
    assert!(!run.world.close_producer(run.now, producer));
    let late_submission = run.submit(producer, "s", &ids(1..2));
    run.assert_outcome(late_submission, "Draining");
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    assert!(matches!(
        run.seen.as_slice(),
        [Effect::Submission { .. }, Effect::ProducerClosed { .. }]
    ));
    run.assert_outcome(tag, "Completed");
    let late_submission = run.submit(producer, "s", &ids(1..2));
    run.assert_outcome(late_submission, "ProducerEnded");
    // An idle producer closes immediately.
    run.seen.clear();
    let idle = run.producer("i", "s", 1);
    assert!(run.world.close_producer(run.now, idle));
    run.gather();
    assert!(matches!(
        run.seen.as_slice(),
        [Effect::ProducerClosed { .. }]
    ));
}

// rule: P-8
#[test]
fn batches_survive_session_loss() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let tag = run.submit(producer, "s", &ids(0..1));
    run.world.abandon_producer(run.now, producer);
    run.gather();
    let counts = ["producers", "outstanding batches"];
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &counts),
        ["0", "1"]
    );
    let consumer = run.consumer("e", "s", 4);
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    assert_eq!(run.take_outcome(tag), None);
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &counts),
        ["0", "0"]
    );
    assert!(run.seen.is_empty());
}

// rule: P-6
#[test]
fn suspend_and_resume_ingestor() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 4);
    let before = run.submit(producer, "s", &ids(0..1));
    assert!(run.world.suspend_ingestor(run.now, "d", "i"));
    assert!(run.world.suspend_ingestor(run.now, "d", "i"));
    let interim_submission = run.submit(producer, "s", &ids(1..2));
    run.assert_outcome(interim_submission, "Suspended");
    let (_, opened) = run.opened_producer("i", "s", 1);
    assert_eq!(opened.admission, ProducerAdmission::Suspended);
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &["admission"]),
        ["suspended"]
    );
    // Admitted batches are still processed.
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    run.assert_outcome(before, "Completed");
    assert!(run.world.resume_ingestor(run.now, "d", "i"));
    run.gather();
    let admissions: Vec<ProducerAdmission> = run
        .seen
        .iter()
        .filter_map(|effect| match effect {
            Effect::Admission {
                producer: subject,
                admission,
            } if *subject == producer => Some(*admission),
            _ => None,
        })
        .collect();
    assert_eq!(
        admissions,
        [ProducerAdmission::Suspended, ProducerAdmission::Open]
    );
    let after = run.submit(producer, "s", &ids(1..2));
    run.assert_pending(after);
    assert!(!run.world.suspend_ingestor(run.now, "d", "x"));
}

// rule: P-5
#[test]
fn injected_outcomes() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let dispositions = [
        SubmissionDisposition::SubmissionNotAdmitted(SubmissionNotAdmitted {
            refusal: SubmissionRefusal::Busy,
        }),
        SubmissionDisposition::SubmissionNotAdmitted(SubmissionNotAdmitted {
            refusal: SubmissionRefusal::Busy,
        }),
        SubmissionDisposition::SubmissionFailed(SubmissionFailed {
            failure: ProcessingFailure::AckTimedOut,
        }),
        SubmissionDisposition::SubmissionOutcomeUnknown(SubmissionOutcomeUnknown {
            cause: OutcomeUncertainty::OwnerLost,
        }),
    ];
    for disposition in dispositions {
        run.world.force_submission("d", "i", disposition);
    }
    for expected in ["Busy", "Busy", "AckTimedOut", "UnknownOwnerLost"] {
        let tag = run.submit(producer, "s", &ids(0..1));
        run.assert_outcome(tag, expected);
    }
    let tag = run.submit(producer, "s", &ids(0..1));
    run.assert_pending(tag);
    assert!(run
        .world
        .end_producer(run.now, producer, ProducerEndReason::OwnerLost));
    run.gather();
    run.assert_outcome(tag, "UnknownOwnerLost");
    assert!(matches!(
        run.seen.as_slice(),
        [Effect::ProducerEnded {
            reason: ProducerEndReason::OwnerLost,
            ..
        }]
    ));
}

fn relay_flow(tail: &str) -> Vec<String> {
    vec![
        "CREATE SCHEMA t (id U64, at DATETIME, amount I32 OPTIONAL, tags VEC<STRING> OPTIONAL)"
            .to_string(),
        "CREATE SCHEMA u (id U64, at DATETIME, amount I32 OPTIONAL, tags VEC<STRING> OPTIONAL, \
         twice I32 OPTIONAL, seen DATETIME, label STRING)"
            .to_string(),
        "CREATE SCHEMA bad (id U64, code STRING, text STRING)".to_string(),
        "CREATE RELAY r SCHEMA u UNBRANCHED".to_string(),
        "CREATE RELAY rejected SCHEMA bad UNBRANCHED".to_string(),
        format!(
            "CREATE CLIENT PRODUCER INGESTOR i FROM SCHEMA t MODE ACK PARALLEL MAX 8 ACK \
             TIMEOUT 60s RETRY POLICY BACKOFF 100ms MAX 1s ON QUIESCE SUSPEND TIMESTAMP AT at TO \
             r INHERIT ALL SET twice = input.amount * 2 AS I32, seen = now(), label = 'in', \
             twice = message.twice + 1 AS I32 {tail} ON GENERAL ERROR LOG"
        ),
        "CREATE SUBSCRIPTION".to_string(),
    ]
}

fn start_flow(domain: &str, tail: &str) -> (Run, OpenedSubscription, OpenedSubscription) {
    let statements = relay_flow(tail);
    let statements: Vec<&str> = statements[..6].iter().map(String::as_str).collect();
    let mut run = Run::stopped(domain, &statements);
    run.execute("START");
    let rows = subscribe(&mut run.world, "CREATE SUBSCRIPTION a TO r");
    let errors = subscribe(&mut run.world, "CREATE SUBSCRIPTION b TO rejected");
    (run, rows, errors)
}

fn rows_seen(run: &mut Run, opened: &OpenedSubscription) -> Vec<String> {
    run.gather();
    run.seen
        .iter()
        .filter_map(|effect| match effect {
            Effect::Rows(delivery) if delivery.subscription == opened.id => {
                Some(row_lines(delivery, &opened.schema))
            }
            _ => None,
        })
        .flatten()
        .collect()
}

#[test]
fn rows_are_inherited_set_in_order_and_filtered() {
    let tail = "WHERE message.twice > 3 AS I32 OR is_null(amount) \
        UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG";
    let (mut run, rows, _) = start_flow("CREATE UNPACED DOMAIN d", tail);
    let producer = run.producer("i", "t", 4);
    let tag = run.submit(
        producer,
        "t",
        r#"[{"id": 1, "at": 5, "amount": 1, "tags": ["a"]},
            {"id": 2, "at": 6, "amount": 2, "tags": ["b", ""]}, {"id": 3, "at": 7}]"#,
    );
    run.assert_outcome(tag, "Completed");
    let now = run.now.0;
    assert_eq!(
        rows_seen(&mut run, &rows),
        [
            format!(
                "ROW [] id=u64:2 at=datetime:6 amount=i32:2 tags=[str:62,str:] twice=i32:5 \
                     seen=datetime:{now} label=str:696e"
            ),
            format!(
                "ROW [] id=u64:3 at=datetime:7 amount=null tags=null twice=null \
                     seen=datetime:{now} label=str:696e"
            ),
        ]
    );
}

#[test]
fn routes_read_the_input_and_fail_independently() {
    let tail = "UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR IGNORE \
        TO rejected SET id = id + id, id = id * input.id, code = '', text = output.code \
        WHERE id > 2 AS U64 UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG";
    let (mut run, first, second) = start_flow("CREATE DOMAIN d", tail);
    let tag = submit_bad_rows(&mut run);
    run.assert_outcome(tag, "Completed");
    assert_eq!(rows_seen(&mut run, &first).len(), 2);
    assert_eq!(
        rows_seen(&mut run, &second),
        [8, 18].map(|id| format!("ROW [] id=u64:{id} code=str: text=str:"))
    );
}

/// A row too old for the window, one whose arithmetic overflows, and one in order.
fn submit_bad_rows(run: &mut Run) -> crate::graph::Tag {
    let producer = run.producer("i", "t", 4);
    let now = run.now.0;
    let rows = format!(
        r#"[{{"id": 1, "at": {}}}, {{"id": 2, "at": {now}, "amount": 2147483647}},
            {{"id": 3, "at": {now}, "amount": 1}}]"#,
        now - 11 * MS
    );
    run.submit(producer, "t", &rows)
}

const PACED: &str = "CREATE PACED DOMAIN d WITH PERIOD 100ms SKEW 10ms";

#[test]
fn failed_rows_follow_error_policy() {
    for (policy, expected) in [("LOG", "Rejected"), ("IGNORE", "Completed")] {
        let tail = format!("UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR {policy}");
        let (mut run, rows, _) = start_flow(PACED, &tail);
        let tag = submit_bad_rows(&mut run);
        run.assert_outcome(tag, expected);
        assert_eq!(rows_seen(&mut run, &rows).len(), 1, "{policy}");
    }
    let tail = "UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR SEND TO rejected SET id = input.id, \
                code = error.code, text = error.message";
    let (mut run, rows, errors) = start_flow(PACED, tail);
    let tag = submit_bad_rows(&mut run);
    run.assert_outcome(tag, "Completed");
    assert_eq!(rows_seen(&mut run, &rows).len(), 1);
    let hex = |text: &str| {
        text.bytes()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let errors = rows_seen(&mut run, &errors);
    assert_eq!(errors.len(), 2);
    assert!(errors[0].starts_with(&format!(
        "ROW [] id=u64:1 code=str:{} text=str:",
        hex("validation")
    )));
    assert!(errors[1].starts_with(&format!(
        "ROW [] id=u64:2 code=str:{} text=str:",
        hex("evaluation")
    )));
}

#[test]
fn unpaced_domain_admits_every_time() {
    let (mut run, rows, _) = start_flow("CREATE UNPACED DOMAIN d", IMMEDIATE_ROUTE);
    let producer = run.producer("i", "t", 4);
    let tag = run.submit(producer, "t", r#"{"id": 1, "at": -9223372036854775808}"#);
    run.assert_outcome(tag, "Completed");
    assert_eq!(rows_seen(&mut run, &rows).len(), 1);
}

#[test]
fn branches_flush_by_time_or_size() {
    let statements = [
        "CREATE SCHEMA s (id U64)",
        "CREATE SCHEMA k (id U64)",
        "CREATE PARAMETRIZER b SCHEMA k TTL 10m",
        "CREATE RELAY r SCHEMA s BRANCHED BY b",
        &ingestor(
            "PARALLEL MAX 8",
            "BRANCHED BY b SET id = input.id FLUSH EACH 200ms MAX BATCH SIZE 32B ON MESSAGE \
             ERROR LOG",
        ),
    ];
    let mut run = Run::stopped("CREATE PACED DOMAIN d WITH PERIOD 1s SKEW 1s", &statements);
    run.execute("START AT NOW TIME RATE 4.0");
    let opened = subscribe(&mut run.world, "CREATE SUBSCRIPTION a TO r");
    let producer = run.producer("i", "s", 8);
    run.seen.clear();
    let rows = r#"[{"id": 1}, {"id": 2}, {"id": 1}]"#;
    let first = run.submit(producer, "s", rows);
    run.advance(30 * MS);
    let second = run.submit(producer, "s", r#"{"id": 1}"#);
    assert!(rows_seen(&mut run, &opened).is_empty());
    // The branch of 1 is full with its fourth row.
    let third = run.submit(producer, "s", r#"{"id": 1}"#);
    assert_eq!(
        rows_seen(&mut run, &opened),
        vec!["ROW [id=u64:1] id=u64:1"; 4]
    );
    run.assert_outcome(second, "Completed");
    run.assert_outcome(third, "Completed");
    run.assert_pending(first);
    // 200 ms of the domain's time are 50 ms of UTC.
    run.advance(20 * MS - 1);
    run.assert_pending(first);
    run.advance(1);
    run.assert_outcome(first, "Completed");
    assert_eq!(rows_seen(&mut run, &opened)[4], "ROW [id=u64:2] id=u64:2");
}

// rule: P-3
#[test]
fn defective_batches_are_refused() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("SEQUENTIAL", IMMEDIATE_ROUTE),
        "CREATE SCHEMA other (id U32)",
    ]);
    let opened = subscribe(&mut run.world, "CREATE SUBSCRIPTION a TO r");
    let mut request = run.open_ingestor("i", "s", 8);
    request.max_outstanding_bytes = 32 << 20;
    let (producer, _) = run.world.open_producer(run.now, OPENER, &request).unwrap();
    let valid_stream = run.stream("s", &ids(0..2));
    let mut corrupt = valid_stream.clone();
    corrupt.truncate(valid_stream.len() - 8);
    let mut trailing = valid_stream.clone();
    trailing.push(0);
    let schema_only = {
        // The stream without its record batch: what comes before the second message, and the end.
        let metadata = i32::from_le_bytes(valid_stream[4..8].try_into().unwrap()) as usize;
        let mut stream = valid_stream[..8 + metadata].to_vec();
        stream.extend([0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        stream
    };
    let metadata = i32::from_le_bytes(valid_stream[4..8].try_into().unwrap()) as usize;
    let (head, rest) = valid_stream.split_at(8 + metadata);
    let (body, end) = rest.split_at(rest.len() - 8);
    let two_batches = [head, body, body, end].concat();
    let two_schemas = [head, head, body, end].concat();
    let too_many_rows = {
        use arrow_array::{RecordBatch, UInt64Array};
        use std::sync::Arc;
        let schema = arrow_schema::Schema::new(vec![arrow_schema::Field::new(
            "id",
            arrow_schema::DataType::UInt64,
            false,
        )]);
        let ids = UInt64Array::from_iter_values(0..65_537);
        let batch = RecordBatch::try_new(Arc::new(schema), vec![Arc::new(ids)]).unwrap();
        super::super::ipc::write_stream(&batch).unwrap()
    };
    let large_payload = vec![0; (4 << 20) - 255];
    for (stream, expected) in [
        (&corrupt, "MalformedBatch"),
        (&trailing, "MalformedBatch"),
        (&Vec::from(b"not a stream"), "MalformedBatch"),
        (&schema_only, "NotOneBatch"),
        (&two_batches, "NotOneBatch"),
        (&two_schemas, "UnexpectedMessage"),
        (&run.stream("other", &ids(0..2)), "SchemaMismatch"),
        (&too_many_rows, "TooManyRows"),
        (&large_payload, "BatchTooLarge"),
    ] {
        let tag = run.submit_stream(producer, stream);
        run.assert_outcome(tag, expected);
    }
    assert!(rows_seen(&mut run, &opened).is_empty());
    let counts = ["outstanding batches", "admitted batches"];
    assert_eq!(
        run.describe_values("DESCRIBE INGESTOR i", &counts),
        ["0", "0"]
    );
    let tag = run.submit_stream(producer, &valid_stream);
    run.assert_outcome(tag, "Completed");
}

/// A stream whose record batch says that it is compressed.
fn compressed(plain_stream: &[u8]) -> Vec<u8> {
    use arrow_ipc::{
        BodyCompressionBuilder, CompressionType, MessageBuilder, MessageHeader, MetadataVersion,
        RecordBatchBuilder,
    };
    let mut builder = flatbuffers::FlatBufferBuilder::new();
    let mut compression = BodyCompressionBuilder::new(&mut builder);
    compression.add_codec(CompressionType::ZSTD);
    let compression = compression.finish();
    let mut batch = RecordBatchBuilder::new(&mut builder);
    batch.add_length(0);
    batch.add_compression(compression);
    let batch = batch.finish();
    let mut message = MessageBuilder::new(&mut builder);
    message.add_version(MetadataVersion::V5);
    message.add_header_type(MessageHeader::RecordBatch);
    message.add_header(batch.as_union_value());
    let message = message.finish();
    builder.finish(message, None);
    let mut metadata = builder.finished_data().to_vec();
    metadata.resize(metadata.len().next_multiple_of(8), 0);
    let schema = i32::from_le_bytes(plain_stream[4..8].try_into().unwrap()) as usize;
    let mut stream = plain_stream[..8 + schema].to_vec();
    stream.extend([0xff; 4]);
    stream.extend((metadata.len() as i32).to_le_bytes());
    stream.extend(metadata);
    stream.extend([0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    stream
}

// rule: P-3
#[test]
fn invalid_data_is_refused() {
    let mut run = Run::new(&[
        "CREATE SCHEMA s (text STRING, n I64 OPTIONAL)",
        RELAY,
        &ingestor("SEQUENTIAL", IMMEDIATE_ROUTE),
    ]);
    let producer = run.producer("i", "s", 8);
    let valid_stream = run.stream("s", r#"[{"text": "abcd"}, {"text": "efgh"}]"#);
    let find_offset = |needle: &[u8]| {
        valid_stream
            .windows(needle.len())
            .position(|window| window == needle)
            .unwrap()
    };
    let corrupt = |offset: usize, bytes: &[u8]| {
        let mut stream = valid_stream.clone();
        stream[offset..offset + bytes.len()].copy_from_slice(bytes);
        stream
    };
    let offsets = find_offset(&[0, 0, 0, 0, 4, 0, 0, 0, 8, 0, 0, 0]);
    let text_length = find_offset(&12_i64.to_le_bytes()) + 16;
    for (stream, expected) in [
        (corrupt(find_offset(b"abcd"), &[0xff]), "InvalidData"),
        (corrupt(offsets + 4, &[9, 0, 0, 0]), "InvalidData"),
        (corrupt(offsets + 8, &[99, 0, 0, 0]), "InvalidData"),
        // The length of the text buffer reaches past the body.
        (corrupt(text_length, &[0, 0, 0, 1]), "MalformedBatch"),
        (compressed(&valid_stream), "CompressedBatch"),
    ] {
        let tag = run.submit_stream(producer, &stream);
        run.assert_outcome(tag, expected);
    }
}

// rule: P-3, EC-3
#[test]
fn null_fixed_list_may_have_null_padding() {
    use arrow_array::{Array, ArrayRef, FixedSizeListArray, Int16Array, RecordBatch};
    use arrow_buffer::NullBuffer;
    use std::sync::Arc;
    let mut run = Run::new(&[
        "CREATE SCHEMA s (grid ARRAY<I16, 2, 2> OPTIONAL)",
        RELAY,
        &ingestor("SEQUENTIAL", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let item = |array: &dyn Array| {
        Arc::new(arrow_schema::Field::new(
            "item",
            array.data_type().clone(),
            false,
        ))
    };
    let grids = |outer: [bool; 2], inner: [bool; 4], numbers: [Option<i16>; 8]| {
        let numbers = Int16Array::from(numbers.to_vec());
        let inner = FixedSizeListArray::try_new(
            item(&numbers),
            2,
            Arc::new(numbers),
            Some(NullBuffer::from(inner.to_vec())),
        )
        .unwrap();
        let outer_nulls = Some(NullBuffer::from(outer.to_vec()));
        let field = item(&inner);
        let grid = FixedSizeListArray::try_new(field, 2, Arc::new(inner), outer_nulls).unwrap();
        let schema = arrow_schema::Schema::new(vec![arrow_schema::Field::new(
            "grid",
            grid.data_type().clone(),
            true,
        )]);
        let batch =
            RecordBatch::try_new(Arc::new(schema), vec![Arc::new(grid) as ArrayRef]).unwrap();
        super::super::ipc::write_stream(&batch).unwrap()
    };
    let one = Some(1);
    let stream = grids(
        [true, false],
        [true, true, false, false],
        [one, one, one, one, None, None, None, one],
    );
    let producer = run.producer("i", "s", 1);
    let consumer = run.consumer("e", "s", 1);
    let tag = run.submit_stream(producer, &stream);
    let received = run.delivery(consumer);
    run.ack(consumer, &received);
    run.assert_outcome(tag, "Completed");
    let batch = decode_batch(&run, "s", &received);
    assert_eq!(batch.column(0).null_count(), 1);
}
