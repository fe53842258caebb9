use nervix_wire::types::{
    ConsumerWindow, EmitterBatchDecision, EmitterOpenRefusal, EmitterSettlement, OpenEmitterRequest,
};

use super::harness::*;
use super::*;
use crate::graph::Opener;

fn open_refusal(
    run: &mut Run,
    opener: Opener,
    change: impl FnOnce(&mut OpenEmitterRequest),
) -> EmitterOpenRefusal {
    let mut request = run.open_emitter("e", "s", 2);
    change(&mut request);
    let (refusal, message) = run
        .world
        .open_consumer(run.now, opener, &request)
        .unwrap_err();
    assert!(!message.is_empty());
    refusal
}

// rule: EC-1
#[test]
fn invalid_open_is_refused() {
    let mut run = plain();
    let refusals = [
        open_refusal(&mut run, OPENER, |request| request.domain = "x".to_string()),
        open_refusal(&mut run, OPENER, |request| {
            request.emitter = "x".to_string()
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.expected_fields[0].sensitive = true;
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_batches = 0;
        }),
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_bytes = (32 << 20) + 1;
        }),
        // One batch of the emitter does not fit.
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_bytes = (1 << 20) - 1;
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
            EmitterOpenRefusal::DomainNotFound,
            EmitterOpenRefusal::EmitterNotFound,
            EmitterOpenRefusal::SchemaMismatch,
            EmitterOpenRefusal::InvalidLimits,
            EmitterOpenRefusal::InvalidLimits,
            EmitterOpenRefusal::InvalidLimits,
            EmitterOpenRefusal::InTransaction,
            EmitterOpenRefusal::EndpointUnavailable,
        ]
    );
    run.world
        .force_consumer_refusal("d", "e", EmitterOpenRefusal::NotClientEmitter);
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        EmitterOpenRefusal::NotClientEmitter
    );
    for _ in 0..31 {
        run.consumer("e", "s", 1);
    }
    assert_eq!(
        open_refusal(&mut run, OPENER, |request| {
            request.max_outstanding_bytes = 2 << 20;
        }),
        EmitterOpenRefusal::SessionCapacityExhausted
    );
    run.consumer("e", "s", 1);
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        EmitterOpenRefusal::TooManyConsumers
    );
    let mut request = run.open_emitter("e", "s", 1);
    request.max_outstanding_bytes = 32 << 20;
    for session in 2..5 {
        let opener = Opener { session, ..OPENER };
        let opened = run.world.open_consumer(run.now, opener, &request);
        assert!(opened.is_ok());
    }
    let opener = Opener {
        session: 5,
        ..OPENER
    };
    assert_eq!(
        open_refusal(&mut run, opener, |_| ()),
        EmitterOpenRefusal::NodeCapacityExhausted
    );
    run.execute("STOP");
    assert_eq!(
        open_refusal(&mut run, OPENER, |_| ()),
        EmitterOpenRefusal::DomainStopped
    );
}

// rule: EC-1, EC-3
#[test]
fn open_describes_emitter() {
    let mut run = plain();
    let (_, opened) = run.opened_consumer("e", "s", 3);
    assert_eq!(
        (opened.domain.as_str(), opened.emitter.as_str()),
        ("d", "e")
    );
    assert_eq!((opened.generation, &opened.fields), (1, &run.fields("s")));
    let ConsumerWindow::ParallelConsumerWindow(window) = &opened.window else {
        panic!("another window");
    };
    assert_eq!(window.max, 4);
    assert_eq!(opened.ack_timeout_nanos, 10 * SECOND as u64);
    assert_eq!((opened.granted_batches, opened.granted_bytes), (3, 1 << 20));
    assert_eq!(
        (opened.max_batch_bytes, opened.max_batch_rows),
        (1 << 20, 16)
    );
}

// rule: EC-2, EC-3
#[test]
fn parked_read_receives_next_batch() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 4);
    let read = run.park(consumer);
    assert_eq!(run.answer(read), None);
    run.submit(producer, "s", &ids(7..9));
    let received = run.answer(read).unwrap().unwrap();
    assert_eq!(delivered_ids(&run, &received), [7, 8]);
    assert_eq!(received.source_relay, "r");
    assert_eq!(received.branch_fingerprint, None);
    assert_eq!(received.execution_now_unix_nanos, run.now.0);
    assert!(!run.world.cancel_read(consumer, read));
    // A cancelled read receives nothing.
    let cancelled = run.park(consumer);
    assert!(run.world.cancel_read(consumer, cancelled));
    run.submit(producer, "s", &ids(9..10));
    assert_eq!(run.answer(cancelled), None);
    assert_eq!(ids_of_next(&mut run, consumer), [9]);
}

fn ids_of_next(run: &mut Run, consumer: crate::graph::ConsumerId) -> Vec<u64> {
    let received = run.delivery(consumer);
    delivered_ids(run, &received)
}

// rule: EC-4, EC-5
#[test]
fn retry_uses_exponential_backoff() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 4);
    run.submit(producer, "s", &ids(0..3));
    let mut received = run.delivery(consumer);
    for backoff in [100, 200, 400, 800, 1_000, 1_000] {
        assert_eq!(
            run.settle(consumer, &received, EmitterBatchDecision::Retry, ""),
            EmitterSettlement::Confirmed
        );
        let read = run.park(consumer);
        run.advance(backoff * MS - 1);
        assert_eq!(run.answer(read), None);
        run.advance(1);
        let redelivery = run.answer(read).unwrap().unwrap();
        assert_eq!(redelivery.identity, received.identity);
        assert_eq!(redelivery.batch, received.batch);
        assert_ne!(redelivery.reference, received.reference);
        assert_eq!(
            run.settle(consumer, &received, EmitterBatchDecision::Ack, ""),
            EmitterSettlement::StaleReference
        );
        received = redelivery;
    }
    run.ack(consumer, &received);
}

// rule: EC-5
#[test]
fn ack_timeout_redelivers() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let (one, two) = (run.consumer("e", "s", 4), run.consumer("e", "s", 4));
    let tag = run.submit(producer, "s", &ids(0..3));
    let first = run.delivery(one);
    let read = run.park(two);
    // The next attempt follows the timeout and the backoff.
    run.advance(10 * SECOND + 100 * MS - 1);
    assert_eq!(run.answer(read), None);
    run.advance(1);
    let second = run.answer(read).unwrap().unwrap();
    assert_eq!(second.identity, first.identity);
    assert_eq!(second.batch, first.batch);
    assert_ne!(second.reference, first.reference);
    assert_eq!(
        run.settle(one, &first, EmitterBatchDecision::Ack, ""),
        EmitterSettlement::StaleReference
    );
    run.ack(two, &second);
    run.assert_outcome(tag, "Completed");
}

// rule: EC-5, EC-6
#[test]
fn closing_consumer_redelivers_to_others() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let one = run.consumer("e", "s", 4);
    let tag = run.submit(producer, "s", &ids(0..3));
    let first = run.delivery(one);
    let parked = run.park(one);
    let lines = ["consumers", "retained batches"];
    assert_eq!(
        run.describe_values("DESCRIBE EMITTER e", &lines),
        ["1", "1"]
    );
    assert!(run.world.close_consumer(run.now, one));
    assert!(!run.world.close_consumer(run.now, one));
    run.gather();
    assert_eq!(run.answer(parked), Some(None));
    assert_eq!(
        run.describe_values("DESCRIBE EMITTER e", &lines),
        ["0", "1"]
    );
    assert_eq!(
        run.settle(one, &first, EmitterBatchDecision::Ack, ""),
        EmitterSettlement::ConsumerEnded
    );
    let late_read = run.park(one);
    assert_eq!(run.answer(late_read), Some(None));
    let two = run.consumer("e", "s", 4);
    let second = run.delivery(two);
    assert_eq!(second.identity, first.identity);
    assert_eq!(second.batch, first.batch);
    assert_ne!(second.reference, first.reference);
    run.ack(two, &second);
    run.assert_outcome(tag, "Completed");
    assert_eq!(
        run.describe_values("DESCRIBE EMITTER e", &lines),
        ["1", "0"]
    );
}

// rule: EC-4, EC-6
#[test]
fn settlement_requires_current_attempt_and_consumer() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let (one, two) = (run.consumer("e", "s", 4), run.consumer("e", "s", 4));
    run.submit(producer, "s", &ids(0..1));
    let received = run.delivery(one);
    let (ack, retry, reject) = (
        EmitterBatchDecision::Ack,
        EmitterBatchDecision::Retry,
        EmitterBatchDecision::Reject,
    );
    for (consumer, decision, reason, expected) in [
        (two, ack, "", EmitterSettlement::WrongConsumer),
        (one, reject, "", EmitterSettlement::InvalidReason),
        (
            one,
            reject,
            "x".repeat(1_025).as_str(),
            EmitterSettlement::InvalidReason,
        ),
        (one, ack, "x", EmitterSettlement::InvalidReason),
        (one, retry, "x", EmitterSettlement::InvalidReason),
        (one, ack, "", EmitterSettlement::Confirmed),
        // Repeating the ACK is idempotent; any other decision is stale.
        (one, ack, "", EmitterSettlement::Confirmed),
        (two, ack, "", EmitterSettlement::WrongConsumer),
        (one, retry, "", EmitterSettlement::StaleReference),
        (one, reject, "x", EmitterSettlement::StaleReference),
    ] {
        assert_eq!(run.settle(consumer, &received, decision, reason), expected);
    }
    let mut unknown = received.clone();
    unknown.reference = [7; 16];
    assert_eq!(
        run.settle(one, &unknown, ack, ""),
        EmitterSettlement::StaleReference
    );
    run.world.close_consumer(run.now, two);
    run.submit(producer, "s", &ids(1..2));
    let received = run.delivery(one);
    run.world
        .force_settlement("d", "e", EmitterSettlement::WrongConsumer);
    assert_eq!(
        run.settle(one, &received, ack, ""),
        EmitterSettlement::WrongConsumer
    );
    let longest = "x".repeat(1_024);
    assert_eq!(
        run.settle(one, &received, reject, &longest),
        EmitterSettlement::Confirmed
    );
}

// rule: EC-1, EC-2
#[test]
fn window_and_credit_limit_deliveries() {
    let mut run = plain();
    let producer = run.producer("i", "s", 8);
    let (one, two) = (run.consumer("e", "s", 3), run.consumer("e", "s", 3));
    for id in 0..6 {
        run.submit(producer, "s", &ids(id..id + 1));
    }
    // The window of four is shared in turn, although only one consumer reads.
    let first = run.delivery(one);
    assert_eq!(delivered_ids(&run, &first), [0]);
    assert_eq!(ids_of_next(&mut run, one), [2]);
    assert!(run.idle(one));
    run.ack(one, &first);
    assert_eq!(ids_of_next(&mut run, one), [4]);
    // The other batches move over when their consumer closes, but only within the credit.
    run.world.close_consumer(run.now, two);
    assert_eq!(ids_of_next(&mut run, one), [1]);
    assert!(run.idle(one));
}

#[test]
fn byte_credit_limits_assignments() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        &emitter(
            "ATTACHED",
            "PARALLEL MAX 8",
            "BATCH MAX MESSAGES 100 MAX SIZE 2KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG",
        ),
    ]);
    let producer = run.producer("i", "s", 8);
    let mut request = run.open_emitter("e", "s", 8);
    request.max_outstanding_bytes = 2_048;
    let (consumer, _) = run.world.open_consumer(run.now, OPENER, &request).unwrap();
    run.submit(producer, "s", &ids(0..200));
    let first = run.delivery(consumer);
    assert!(run.idle(consumer));
    run.ack(consumer, &first);
    run.delivery(consumer);
}

// rule: EC-5
#[test]
fn unread_attempt_expires_and_stays_queued() {
    let mut run = plain();
    let producer = run.producer("i", "s", 4);
    let consumer = run.consumer("e", "s", 1);
    let tag = run.submit(producer, "s", &ids(0..1));
    run.advance(10 * SECOND);
    let expired = run.delivery(consumer);
    assert_eq!(
        run.settle(consumer, &expired, EmitterBatchDecision::Ack, ""),
        EmitterSettlement::StaleReference
    );
    assert!(run.idle(consumer));
    run.advance(100 * MS);
    let current = run.delivery(consumer);
    assert_eq!(current.identity, expired.identity);
    run.ack(consumer, &current);
    run.assert_outcome(tag, "Completed");
}

// rule: EC-4
#[test]
fn repeated_settlement_is_confirmed() {
    for (decision, reason) in [
        (EmitterBatchDecision::Ack, ""),
        (EmitterBatchDecision::Retry, ""),
        (EmitterBatchDecision::Reject, "bad"),
    ] {
        let mut run = plain();
        let producer = run.producer("i", "s", 4);
        let consumer = run.consumer("e", "s", 1);
        run.submit(producer, "s", &ids(0..1));
        let received = run.delivery(consumer);
        for _ in 0..2 {
            assert_eq!(
                run.settle(consumer, &received, decision, reason),
                EmitterSettlement::Confirmed
            );
        }
    }
}

#[test]
fn window_counts_per_relay_and_branch() {
    let mut run = Run::new(&[
        SCHEMA,
        "CREATE PARAMETRIZER b SCHEMA s TTL 10m",
        "CREATE RELAY r SCHEMA s BRANCHED BY b",
        "CREATE RELAY q SCHEMA s BRANCHED BY b",
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16).replace("FROM r", "FROM r, q"),
    ]);
    let consumer = run.consumer("e", "s", 8);
    for (relay, id) in [("r", 1), ("r", 1), ("r", 2), ("q", 1)] {
        publish(&mut run.world, relay, &ids(id..id + 1));
    }
    let first = run.delivery(consumer);
    assert_eq!(ids_of_next(&mut run, consumer), [2]);
    assert_eq!(run.delivery(consumer).source_relay, "q");
    assert!(run.idle(consumer));
    run.ack(consumer, &first);
    assert_eq!(ids_of_next(&mut run, consumer), [1]);
}

// rule: EC-5
#[test]
fn sequential_emitter_keeps_order_on_retry() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "SEQUENTIAL", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 8);
    let consumer = run.consumer("e", "s", 8);
    run.submit(producer, "s", &ids(0..1));
    run.submit(producer, "s", &ids(1..2));
    let first = run.delivery(consumer);
    assert!(run.idle(consumer));
    run.settle(consumer, &first, EmitterBatchDecision::Retry, "");
    assert!(run.idle(consumer));
    run.advance(100 * MS);
    let first = run.delivery(consumer);
    assert_eq!(delivered_ids(&run, &first), [0]);
    run.ack(consumer, &first);
    assert_eq!(ids_of_next(&mut run, consumer), [1]);
}

#[test]
fn competing_consumers_are_served_in_turn() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 100", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "PARALLEL MAX 100", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 100);
    let consumers: Vec<_> = (0..3).map(|_| run.consumer("e", "s", 100)).collect();
    // The first asks for much more than the others.
    let reads: Vec<(usize, _)> = [0, 0, 0, 0, 0, 0, 1, 1, 1, 2, 2, 2]
        .iter()
        .map(|index| (*index, run.park(consumers[*index])))
        .collect();
    for id in 0..9 {
        run.submit(producer, "s", &ids(id..id + 1));
    }
    let mut delivery_counts = [0; 3];
    for (index, read) in reads {
        if run.answer(read).is_some() {
            delivery_counts[index] += 1;
        }
    }
    assert_eq!(delivery_counts, [3, 3, 3]);
}

#[test]
fn batches_do_not_mix_branches() {
    let mut run = Run::new(&[
        SCHEMA,
        "CREATE PARAMETRIZER b SCHEMA s TTL 10m",
        "CREATE RELAY r SCHEMA s BRANCHED BY b",
        "CREATE RELAY q SCHEMA s UNBRANCHED",
        &ingestor(
            "PARALLEL MAX 8",
            "BRANCHED BY b SET id = message.id FLUSH IMMEDIATE ON MESSAGE ERROR LOG",
        ),
        "CREATE CLIENT CONSUMER EMITTER e FROM r, q TO SCHEMA s MODE ACK PARALLEL MAX 8 ACK \
         TIMEOUT 10s RETRY POLICY BACKOFF 100ms MAX 1s INHERIT ALL BATCH MAX MESSAGES 3 MAX SIZE \
         1MiB FLUSH EACH 100ms MAX BATCH SIZE 1MiB ON MESSAGE ERROR LOG ON GENERAL ERROR LOG",
    ]);
    let producer = run.producer("i", "s", 8);
    let consumer = run.consumer("e", "s", 8);
    run.submit(producer, "s", r#"[{"id": 1}, {"id": 2}, {"id": 1}]"#);
    run.submit(producer, "s", r#"[{"id": 2}, {"id": 1}, {"id": 1}]"#);
    publish(&mut run.world, "q", r#"[{"id": 1}]"#);
    // Branch 1 has a full batch; the others wait for the flush interval.
    let full = run.delivery(consumer);
    assert_eq!(delivered_ids(&run, &full), [1, 1, 1]);
    assert!(run.idle(consumer));
    run.advance(100 * MS - 1);
    assert!(run.idle(consumer));
    run.advance(1);
    let others: Vec<_> = (0..3).map(|_| run.delivery(consumer)).collect();
    let actual: Vec<(Vec<u64>, &str, bool)> = others
        .iter()
        .map(|received| {
            (
                delivered_ids(&run, received),
                received.source_relay.as_str(),
                received.branch_fingerprint == full.branch_fingerprint,
            )
        })
        .collect();
    assert!(actual.contains(&(vec![2, 2], "r", false)));
    assert!(actual.contains(&(vec![1], "r", true)));
    assert!(actual.contains(&(vec![1], "q", false)));
    let unbranched = others
        .iter()
        .find(|received| received.source_relay == "q")
        .unwrap();
    assert_eq!(unbranched.branch_fingerprint, None);
    // Fingerprints are opaque.
    assert_eq!(full.branch_fingerprint.unwrap().len(), 32);
    assert_eq!(full.execution_now_unix_nanos, NOW.0);
    assert_eq!(others[0].execution_now_unix_nanos, NOW.0 + 100 * MS);
}

#[test]
fn batches_respect_size_limit() {
    let mut run = Run::new(&[
        "CREATE SCHEMA s (id U64, text STRING)",
        RELAY,
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        &emitter(
            "ATTACHED",
            "PARALLEL MAX 100",
            "BATCH MAX MESSAGES 100 MAX SIZE 2KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG",
        ),
    ]);
    let producer = run.producer("i", "s", 8);
    let consumer = run.consumer("e", "s", 100);
    let rows: Vec<String> = (0..50)
        .map(|id| format!(r#"{{"id": {id}, "text": "{}"}}"#, "x".repeat(id * 7 % 200)))
        .collect();
    let tag = run.submit(producer, "s", &format!("[{}]", rows.join(",")));
    let mut observations = Vec::new();
    while observations.len() < 50 {
        let received = run.delivery(consumer);
        assert!(received.batch.len() <= 2_048);
        observations.extend(delivered_ids(&run, &received));
        run.ack(consumer, &received);
    }
    assert_eq!(observations, (0..50).collect::<Vec<u64>>());
    run.assert_outcome(tag, "Completed");
    // A row that fits no batch is refused by itself.
    let oversized_rows = format!(
        r#"[{{"id": 0, "text": ""}}, {{"id": 1, "text": "{}"}}]"#,
        "x".repeat(3_000)
    );
    let tag = run.submit(producer, "s", &oversized_rows);
    let received = run.delivery(consumer);
    assert_eq!(delivered_ids(&run, &received), [0]);
    run.assert_outcome(tag, "Rejected");
}

#[test]
fn full_emitter_applies_backpressure() {
    let mut run = Run::new(&[
        SCHEMA,
        "CREATE RELAY r SCHEMA s UNBRANCHED CAPACITY 1",
        &ingestor("PARALLEL MAX 100", IMMEDIATE_ROUTE),
        &emitter(
            "DETACHED",
            "SEQUENTIAL",
            "BATCH MAX MESSAGES 1 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG",
        ),
    ]);
    let producer = run.producer("i", "s", 100);
    let tags: Vec<_> = (0..40)
        .map(|id| run.submit(producer, "s", &ids(id..id + 1)))
        .collect();
    let completed = |run: &mut Run, from: usize| {
        tags[from..]
            .iter()
            .take_while(|tag| run.take_outcome(**tag).is_some())
            .count()
    };
    // A detached emitter needs no ACKs, but its buffers and the relay's are bounded.
    let completed_count = completed(&mut run, 0);
    assert!(completed_count < 40, "{completed_count}");
    let retained = run.describe_values("DESCRIBE EMITTER e", &["retained batches"]);
    assert_eq!(retained, ["32"]);
    let consumer = run.consumer("e", "s", 1);
    for _ in 0..5 {
        let received = run.delivery(consumer);
        run.ack(consumer, &received);
    }
    // Five batches were acknowledged, and a sixth is assigned.
    assert_eq!(completed(&mut run, completed_count), 6);
}

#[test]
fn emitter_applies_where_set_and_leak_sensitive() {
    let mut run = Run::new(&[
        "CREATE SCHEMA s (id U64, secret STRING SENSITIVE, at DATETIME OPTIONAL)",
        "CREATE SCHEMA t (id U64, leaked STRING, at DATETIME, rest I64)",
        "CREATE RELAY r SCHEMA s UNBRANCHED",
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        "CREATE CLIENT CONSUMER EMITTER e FROM r TO SCHEMA t MODE ACK PARALLEL MAX 8 ACK \
         TIMEOUT 10s RETRY POLICY BACKOFF 100ms MAX 1s INHERIT id SET leaked = \
         leak_sensitive(input.secret), at = now(), rest = 10 / 2 WHERE id != 2 AS U64 BATCH MAX \
         MESSAGES 16 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG",
    ]);
    let producer = run.producer("i", "s", 8);
    let consumer = run.consumer("e", "t", 8);
    let tag = run.submit(
        producer,
        "s",
        r#"[{"id": 1, "secret": "a"}, {"id": 2, "secret": "b"}, {"id": 3, "secret": "c"}]"#,
    );
    let received = run.delivery(consumer);
    let batch = decode_batch(&run, "t", &received);
    use arrow_array::cast::AsArray;
    use arrow_array::types::{Int64Type, TimestampNanosecondType, UInt64Type};
    assert_eq!(
        batch.column(0).as_primitive::<UInt64Type>().values(),
        &[1, 3]
    );
    let leaked: Vec<_> = batch.column(1).as_string::<i32>().iter().collect();
    assert_eq!(leaked, [Some("a"), Some("c")]);
    assert_eq!(
        batch
            .column(2)
            .as_primitive::<TimestampNanosecondType>()
            .values(),
        &[run.now.0; 2]
    );
    assert_eq!(
        batch.column(3).as_primitive::<Int64Type>().values(),
        &[5, 5]
    );
    run.assert_pending(tag);
    run.ack(consumer, &received);
    run.assert_outcome(tag, "Completed");
    // A batch completes if all its rows are filtered out.
    let tag = run.submit(producer, "s", r#"{"id": 2, "secret": ""}"#);
    run.assert_outcome(tag, "Completed");
}

#[test]
fn rejected_rows_follow_on_message_error() {
    for (policy, expected) in [
        ("LOG", "Rejected"),
        ("IGNORE", "Completed"),
        (
            "SEND TO q SET id = input.id, code = error.code, text = error.message",
            "Completed",
        ),
    ] {
        let mut run = Run::new(&[
            SCHEMA,
            "CREATE SCHEMA bad (id U64, code STRING, text STRING)",
            RELAY,
            "CREATE RELAY q SCHEMA bad UNBRANCHED",
            &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
            &emitter(
                "ATTACHED",
                "PARALLEL MAX 4",
                &format!(
                    "BATCH MAX MESSAGES 16 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR \
                          {policy}"
                ),
            ),
            "CREATE CLIENT CONSUMER EMITTER notices FROM q TO SCHEMA bad MODE ACK SEQUENTIAL \
             ACK TIMEOUT 10s RETRY POLICY BACKOFF 100ms MAX 1s INHERIT ALL BATCH MAX MESSAGES 16 \
             MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG",
        ]);
        let producer = run.producer("i", "s", 8);
        let consumer = run.consumer("e", "s", 8);
        let tag = run.submit(producer, "s", &ids(0..2));
        let received = run.delivery(consumer);
        run.settle(consumer, &received, EmitterBatchDecision::Reject, "no good");
        let (outcome, _) = run.take_outcome(tag).unwrap();
        assert_eq!(outcome, expected);
        let notices = run.consumer("notices", "bad", 1);
        if policy.starts_with("SEND") {
            let received = run.delivery(notices);
            let batch = decode_batch(&run, "bad", &received);
            use arrow_array::cast::AsArray;
            assert_eq!(batch.column(1).as_string::<i32>().value(1), "rejected");
            assert_eq!(batch.column(2).as_string::<i32>().value(1), "no good");
        } else {
            assert!(run.idle(notices));
        }
    }
}

#[test]
fn detached_emitter_does_not_delay_outcome() {
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        &emitter("DETACHED", "PARALLEL MAX 4", BATCHES_OF_16),
    ]);
    let producer = run.producer("i", "s", 8);
    let tag = run.submit(producer, "s", &ids(0..2));
    run.assert_outcome(tag, "Completed");
    let consumer = run.consumer("e", "s", 8);
    assert_eq!(ids_of_next(&mut run, consumer), [0, 1]);
}

#[test]
fn each_attached_emitter_has_to_acknowledge() {
    let other =
        emitter("ATTACHED", "PARALLEL MAX 4", BATCHES_OF_16).replace("EMITTER e", "EMITTER f");
    let mut run = Run::new(&[
        SCHEMA,
        RELAY,
        &ingestor("PARALLEL MAX 8", IMMEDIATE_ROUTE),
        &emitter("ATTACHED", "PARALLEL MAX 4", BATCHES_OF_16),
        &other,
    ]);
    let producer = run.producer("i", "s", 8);
    let (one, two) = (run.consumer("e", "s", 8), run.consumer("f", "s", 8));
    let tag = run.submit(producer, "s", &ids(0..2));
    let (first, second) = (run.delivery(one), run.delivery(two));
    assert_ne!(first.identity, second.identity);
    run.ack(two, &second);
    run.assert_pending(tag);
    run.ack(one, &first);
    run.assert_outcome(tag, "Completed");
}

/// The conformance graph: every type through ingestor, branch and emitter.
// rule: P-3, EC-3
#[test]
fn all_types_round_trip() {
    let text = file(SCENARIOS, "io.plexus");
    let mut world = World::new();
    assert_eq!(load(&mut world, &text).as_deref(), Some("conformance"));
    let domain = world.domains.remove("conformance").unwrap();
    // The harness calls its domain `d`.
    world.domains.insert("d".to_string(), domain);
    let mut run = Run::from_world(world);
    let rows = r#"[
      {"id": 1, "tenant": "acme", "u8v": 255, "i8v": 127, "u16v": 65535, "i16v": 32767,
          "u32v": 4294967295, "i32v": 2147483647,
       "u64v": 18446744073709551615, "i64v": 9223372036854775807, "f32v": {"bits": "7f7fffff"},
           "f64v": {"bits": "7fefffffffffffff"},
       "flag": true, "text": "héllo 世界 🚀", "raw": {"hex": "00fffe8000"},
           "at": 9223372036854775807, "tags": ["a", "", "héllo"],
       "grid": [[1, -2], [32767, -32768]], "spans": [[-9223372036854775808, 9223372036854775807]],
           "secret": "s1"},
      {"id": 2, "tenant": "acme", "u8v": 0, "i8v": -128, "u16v": 0, "i16v": -32768, "u32v": 0,
          "i32v": -2147483648,
       "u64v": 0, "i64v": -9223372036854775808, "f32v": {"bits": "80000000"},
           "f64v": {"bits": "7ff8000000000001"},
       "flag": false, "text": "a\u0000b", "raw": {"hex": ""}, "at": -9223372036854775808,
           "maybe": 0, "tags": [],
       "grid": [[0, 0], [0, 0]], "secret": "s2"},
      {"id": 3, "tenant": "other", "u8v": 1, "i8v": -1, "u16v": 1, "i16v": -1, "u32v": 1,
          "i32v": -1,
       "u64v": 9007199254740993, "i64v": -9007199254740993, "f32v": 1.5, "f64v": 0.1,
       "flag": true, "at": 1, "maybe": 9007199254740992, "tags": ["x"],
       "grid": [[-1, 1], [2, -2]], "spans": [], "secret": "s3"}
    ]"#;
    let producer = run.producer("typed_in", "typed_in_row", 2);
    let consumer = run.consumer("typed_out", "typed_out_row", 4);
    let tag = run.submit(producer, "typed_in_row", rows);
    let input = run.stream("typed_in_row", rows);
    let input = {
        let fields = &run.world.domains["d"]
            .catalog
            .schema("typed_in_row")
            .unwrap()
            .fields;
        let schema = super::super::fields::arrow_schema(fields);
        super::super::ipc::read_batch(&schema, 10, &input).unwrap()
    };
    let mut offset = 0;
    for members in [2, 1] {
        let received = run.delivery(consumer);
        assert_eq!(received.members, members);
        assert_eq!(received.source_relay, "typed_rows");
        assert!(received.branch_fingerprint.is_some());
        let batch = decode_batch(&run, "typed_out_row", &received);
        let input = input.slice(offset, batch.num_rows());
        for (column, input) in input.columns().iter().enumerate() {
            assert_eq!(batch.column(column).to_data(), input.to_data(), "{column}");
        }
        // echo is the id again.
        assert_eq!(batch.column(21), batch.column(0));
        offset += batch.num_rows();
        run.ack(consumer, &received);
    }
    run.assert_outcome(tag, "Completed");
}
