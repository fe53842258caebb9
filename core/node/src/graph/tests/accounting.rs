//! Property test: each admitted row is in exactly one stage, and each batch has one outcome.

use std::collections::BTreeMap;

use nervix_wire::types::{EmitterBatchDecision, EmitterBatchReceived, EmitterSettlement};
use proptest::prelude::*;

use super::harness::*;
use crate::graph::ledger::Queued;
use crate::graph::{ConsumerId, Effect, ProducerId, Tag};

#[derive(Debug, Clone)]
enum Step {
    Submit { producer: usize, rows: u64 },
    Read { consumer: usize },
    Settle { delivery: usize, decision: u8 },
    CloseConsumer { consumer: usize },
    CloseProducer { producer: usize, abandon: bool },
    Advance { nanos: i64 },
    Suspend { suspended: bool },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (0..3_usize, 0..40_u64).prop_map(|(producer, rows)| Step::Submit { producer, rows }),
        6 => (0..3_usize).prop_map(|consumer| Step::Read { consumer }),
        6 => (0..8_usize, 0..5_u8)
            .prop_map(|(delivery, decision)| Step::Settle { delivery, decision }),
        1 => (0..3_usize).prop_map(|consumer| Step::CloseConsumer { consumer }),
        1 => (0..3_usize, any::<bool>())
            .prop_map(|(producer, abandon)| Step::CloseProducer { producer, abandon }),
        3 => prop_oneof![0..300 * MS, 0..12 * SECOND, Just(61 * SECOND)]
            .prop_map(|nanos| Step::Advance { nanos }),
        1 => any::<bool>().prop_map(|suspended| Step::Suspend { suspended }),
    ];
    proptest::collection::vec(step, 1..80)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowOutcome {
    Acknowledged,
    Rejected,
}

struct Tracker {
    run: Run,
    producers: Vec<ProducerId>,
    consumers: Vec<ConsumerId>,
    /// Unsettled deliveries and their consumers.
    open: Vec<(ConsumerId, EmitterBatchReceived)>,
    /// The row numbers of each batch, which are the ids.
    batches: BTreeMap<Tag, std::ops::Range<u64>>,
    /// Batches that were queued when their producer was abandoned.
    dropped: Vec<Tag>,
    outcomes: BTreeMap<Tag, String>,
    row_outcomes: BTreeMap<u64, RowOutcome>,
    next: u64,
}

fn graph() -> Run {
    Run::new(&[
        SCHEMA,
        "CREATE SCHEMA k (id U64)",
        "CREATE PARAMETRIZER b SCHEMA k TTL 10m",
        "CREATE RELAY r SCHEMA s BRANCHED BY b CAPACITY 2",
        &ingestor(
            "PARALLEL MAX 5",
            "BRANCHED BY b SET id = message.id / 7 AS U64 FLUSH EACH 100ms MAX BATCH SIZE 200B \
             ON MESSAGE ERROR LOG",
        ),
        &emitter(
            "ATTACHED",
            "PARALLEL MAX 4",
            "BATCH MAX MESSAGES 5 MAX SIZE 1MiB FLUSH EACH 100ms MAX BATCH SIZE 1MiB ON MESSAGE \
             ERROR LOG",
        ),
    ])
}

impl Tracker {
    fn new() -> Self {
        let mut run = graph();
        let producers = (0..3).map(|_| run.producer("i", "s", 4)).collect();
        let consumers = (0..3).map(|_| run.consumer("e", "s", 3)).collect();
        Self {
            run,
            producers,
            consumers,
            open: Vec::new(),
            batches: BTreeMap::new(),
            dropped: Vec::new(),
            outcomes: BTreeMap::new(),
            row_outcomes: BTreeMap::new(),
            next: 0,
        }
    }

    fn take(&mut self) {
        self.run.gather();
        for effect in std::mem::take(&mut self.run.seen) {
            match effect {
                Effect::Submission {
                    tag, disposition, ..
                } => {
                    let outcome = outcome(&disposition);
                    assert!(self.outcomes.insert(tag, outcome).is_none());
                }
                Effect::Read {
                    consumer,
                    received: Some(received),
                    ..
                } => self.open.push((consumer, received)),
                _ => (),
            }
        }
    }

    fn submit(&mut self, producer: usize, rows: u64) {
        let range = self.next..self.next + rows;
        self.next += rows;
        let stream = self.run.stream("s", &ids(range.clone()));
        let tag = self.run.submit_stream(self.producers[producer], &stream);
        self.batches.insert(tag, range);
        self.take();
    }

    fn settle(&mut self, delivery: usize, decision: u8) {
        if self.open.is_empty() {
            return;
        }
        let index = delivery % self.open.len();
        let (consumer, received) = self.open.remove(index);
        let (decision, reason, row_outcome) = match decision {
            0..=2 => (
                EmitterBatchDecision::Ack,
                "",
                Some(RowOutcome::Acknowledged),
            ),
            3 => (EmitterBatchDecision::Retry, "", None),
            _ => (
                EmitterBatchDecision::Reject,
                "bad",
                Some(RowOutcome::Rejected),
            ),
        };
        let rows = delivered_ids(&self.run, &received);
        let settlement = self.run.settle(consumer, &received, decision, reason);
        if settlement == EmitterSettlement::Confirmed {
            for row in row_outcome
                .into_iter()
                .flat_map(|row_outcome| rows.iter().map(move |row| (*row, row_outcome)))
            {
                assert!(
                    self.row_outcomes.insert(row.0, row.1).is_none(),
                    "settled twice"
                );
            }
        } else {
            assert!(matches!(
                settlement,
                EmitterSettlement::StaleReference | EmitterSettlement::ConsumerEnded
            ));
        }
        self.take();
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Submit { producer, rows } => self.submit(producer, rows),
            Step::Read { consumer } => {
                self.run.park(self.consumers[consumer]);
            }
            Step::Settle { delivery, decision } => self.settle(delivery, decision),
            Step::CloseConsumer { consumer } => {
                self.run
                    .world
                    .close_consumer(self.run.now, self.consumers[consumer]);
                self.consumers[consumer] = self.run.consumer("e", "s", 3);
            }
            Step::CloseProducer { producer, abandon } => {
                let id = self.producers[producer];
                if abandon {
                    // Its outstanding batches get no outcome.
                    let queued = self.queued().filter(|queued| queued.producer == id);
                    let dropped: Vec<Tag> = queued.map(|queued| queued.tag).collect();
                    self.dropped.extend(dropped);
                    self.run.world.abandon_producer(self.run.now, id);
                } else {
                    self.run.world.close_producer(self.run.now, id);
                }
                self.producers[producer] = self.run.producer("i", "s", 4);
            }
            Step::Advance { nanos } => self.run.advance(nanos),
            Step::Suspend { suspended } => {
                if suspended {
                    self.run.world.suspend_ingestor(self.run.now, "d", "i");
                } else {
                    self.run.world.resume_ingestor(self.run.now, "d", "i");
                }
            }
        }
        self.take();
    }

    fn queued(&self) -> impl Iterator<Item = &Queued> {
        let flow = self.run.world.domains["d"].flow.as_ref().unwrap();
        flow.ledger.queued()
    }

    fn is_admitted(&self, tag: Tag) -> bool {
        let refusals = ["Suspended", "Draining", "CreditExceeded", "ProducerEnded"];
        let outcome = self.outcomes.get(&tag);
        !outcome.is_some_and(|outcome| refusals.contains(&outcome.as_str()))
            && !self.dropped.contains(&tag)
            && self.queued().all(|queued| queued.tag != tag)
    }

    fn admitted_rows(&self) -> u64 {
        self.batches
            .iter()
            .filter(|(tag, _)| self.is_admitted(**tag))
            .map(|(_, range)| range.end - range.start)
            .sum()
    }

    /// Every admitted row is settled, or in one place of the graph.
    fn check(&self) {
        let flow = self.run.world.domains["d"].flow.as_ref().unwrap();
        let census = flow.count_rows_by_stage();
        let settled = self.row_outcomes.len() as u64;
        assert_eq!(
            census.iter().sum::<u64>() + settled,
            self.admitted_rows(),
            "{census:?}, and {settled} settled"
        );
        // Every pending share belongs to a row in the graph.
        assert!(flow.ledger.pending() <= census.iter().sum::<u64>());
        for (tag, range) in &self.batches {
            let row_outcomes = range.clone().map(|row| self.row_outcomes.get(&row));
            match self.outcomes.get(tag).map(String::as_str) {
                Some("Completed") => assert!(row_outcomes
                    .into_iter()
                    .all(|row_outcome| row_outcome == Some(&RowOutcome::Acknowledged))),
                Some("Rejected") => {
                    assert!(row_outcomes
                        .into_iter()
                        .any(|row_outcome| row_outcome == Some(&RowOutcome::Rejected)));
                }
                // The rows are still processed, but their outcome is not reported.
                Some("AckTimedOut" | "UnknownInterrupted") | None => (),
                Some(_) => assert!(row_outcomes
                    .into_iter()
                    .all(|row_outcome| row_outcome.is_none())),
            }
        }
    }

    /// Acknowledges everything that is left.
    fn finish(&mut self) {
        for _ in 0..10_000 {
            self.run.advance(11 * SECOND);
            self.take();
            // All outstanding deliveries have expired by now.
            self.open.clear();
            let consumer = self.run.consumer("e", "s", 1_000);
            let mut has_received = false;
            loop {
                self.run.park(consumer);
                self.take();
                let Some((_, received)) = self.open.pop() else {
                    break;
                };
                has_received = true;
                self.open.push((consumer, received));
                self.settle(0, 0);
            }
            self.run.world.close_consumer(self.run.now, consumer);
            if !has_received && self.queued().next().is_none() {
                return;
            }
        }
        panic!("the graph did not drain");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    // rule: P-5, EC-5
    #[test]
    fn every_row_is_accounted_for(steps in steps()) {
        let mut tracker = Tracker::new();
        for step in &steps {
            tracker.step(step);
            tracker.check();
        }
        for consumer in tracker.consumers.clone() {
            tracker.run.world.close_consumer(tracker.run.now, consumer);
        }
        tracker.take();
        tracker.finish();
        tracker.check();
        prop_assert_eq!(tracker.row_outcomes.len() as u64, tracker.admitted_rows());
        let flow = tracker.run.world.domains["d"].flow.as_ref().unwrap();
        prop_assert_eq!(flow.count_rows_by_stage().iter().sum::<u64>(), 0);
        prop_assert_eq!(flow.ledger.pending(), 0);
        prop_assert_eq!(tracker.queued().count(), 0);
    }
}
