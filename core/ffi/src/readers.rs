//! Subscriptions and clocks that are read by themselves: nxx_subscription, nxx_clock.
//!
//! Owns nothing but the handles.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::{Cancel, Clock, Session, Subscription};
use nervix_engine::{ClockEvent, DomainClock, Event};

use crate::arguments::{export, freed, may_block, Name, Out};
use crate::batch::refused;

export! {
    fn nxx_session_subscription(
        session: &Session,
        (name, name_len): Name,
        generation: u64,
        out: Out<*mut Subscription>,
    ) -> Outcome {
        may_block()?;
        out.give(session.subscription(&name.canonical(), generation)?)
    }

    fn nxx_subscription_next(subscription: &Subscription, cancel: Option<Cancel>, out: Out<*mut Event>) -> Outcome {
        out.share(subscription.next(cancel.as_ref())?.map(Arc::new))
    }

    fn nxx_subscription_arrived(subscription: &Subscription, out: Out<*mut Event>) -> bool {
        let event = subscription.arrived();
        event.is_some_and(|event| out.share(Arc::new(event)).is_ok())
    }

    fn nxx_subscription_rows(subscription: &Subscription, enough: usize, out: Out<*mut Batch>) -> Outcome {
        let rows = subscription.arrived_rows(enough);
        if rows.is_empty() {
            return out.share(None);
        }
        let batch = Batch::of_events(&rows.iter().collect::<Vec<_>>()).map_err(refused)?;
        out.share(Arc::new(batch))
    }

    fn nxx_subscription_close(subscription: &Subscription) {
        subscription.close()
    }

    fn nxx_session_clock(
        session: &Session,
        (domain, domain_len): Name,
        cancel: Option<Cancel>,
        out: Out<*mut Clock>,
    ) -> Outcome {
        out.give(session.clock(&domain.canonical(), cancel.as_ref())?)
    }

    fn nxx_clock_next(clock: &Clock, cancel: Option<Cancel>, out: Out<*mut ClockEvent>) -> Outcome {
        out.share(clock.next(cancel.as_ref())?.map(Arc::new))
    }

    fn nxx_session_sleep_until(
        session: &Session,
        planned: &DomainClock,
        center: i64,
        cancel: Option<Cancel>,
        came: Out<bool>,
    ) -> Outcome {
        came.put(session.sleep_until(planned, center, cancel.as_ref())?)
    }
}

freed!(nxx_subscription_free, Subscription);
freed!(nxx_clock_free, Clock);
