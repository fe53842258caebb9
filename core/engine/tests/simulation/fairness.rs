//! Credit is first come, first served: no later submit passes a waiter, and each writer at most once.

use std::collections::BTreeSet;
use std::sync::Arc;

use nervix_engine::{CallId, EndpointId, Ticket};
use nervix_wire::types::ProducerAdmission;

use crate::world::World;

pub(crate) struct Waiter {
    producer: EndpointId,
    who: Who,
    /// Submits from this call on came later.
    since: CallId,
    /// The writers that have had credit meanwhile.
    passed_by: BTreeSet<usize>,
}

enum Who {
    Submit(CallId),
    Writer(usize, Arc<Ticket>),
}

impl World {
    /// Notes a submit that is about to start, behind the writers that are ready.
    pub(crate) fn queue_submit(&mut self, producer: EndpointId, call: CallId) {
        let mut arrivals = vec![Who::Submit(call)];
        for index in 0..self.writers.len() {
            let is_known =
                |waiter: &Waiter| matches!(waiter.who, Who::Writer(other, _) if other == index);
            if self.writers[index].producer == producer && !self.waiters.iter().any(is_known) {
                arrivals.extend(
                    self.ready_batch(index)
                        .map(|ticket| Who::Writer(index, ticket)),
                );
            }
        }
        self.waiters.extend(arrivals.into_iter().map(|who| Waiter {
            producer,
            who,
            since: call,
            passed_by: BTreeSet::new(),
        }));
    }

    /// Notes the end of a submit, with or without credit.
    pub(crate) fn dequeue_submit(&mut self, call: CallId, has_credit: bool) {
        let mut waiters = self.waiters.iter();
        let index =
            waiters.position(|waiter| matches!(waiter.who, Who::Submit(other) if other == call));
        let producer = self.waiters.remove(index.unwrap()).producer;
        // A suspension keeps writers back, but not submits.
        let is_open = self.engine.admission(producer) == ProducerAdmission::Open;
        for waiter in self.rivals(producer).filter(|_| has_credit) {
            let may_pass = !is_open && matches!(waiter.who, Who::Writer(..));
            assert!(call < waiter.since || may_pass, "{call:?} passed a waiter");
        }
    }

    /// Notes that a writer's batch was sent for the first time.
    pub(crate) fn dequeue_writer(&mut self, index: usize) {
        self.waiters
            .retain(|waiter| !matches!(waiter.who, Who::Writer(other, _) if other == index));
        let producer = self.writers[index].producer;
        let mut passed = 0;
        for waiter in self.rivals(producer) {
            assert!(
                waiter.passed_by.insert(index),
                "writer {index} passed a waiter twice"
            );
            passed += 1;
        }
        self.counts.passed += passed;
    }

    fn rivals(&mut self, producer: EndpointId) -> impl Iterator<Item = &mut Waiter> {
        let has_failed =
            |who: &Who| matches!(who, Who::Writer(_, batch) if batch.outcome().is_some());
        self.waiters.retain(|waiter| !has_failed(&waiter.who));
        self.waiters
            .iter_mut()
            .filter(move |waiter| waiter.producer == producer)
    }
}
