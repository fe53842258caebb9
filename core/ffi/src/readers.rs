//! Subscriptions and clocks that are read by themselves: nxx_subscription, nxx_clock.
//!
//! Owns nothing but the handles.

use std::sync::Arc;

use nervix_client::{Cancel, Clock, Session, Subscription};
use nervix_engine::{ClockEvent, DomainClock, Event, EventKind};

use crate::arguments::{export, freed, invalid, may_block, Name, Out};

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

    fn nxx_subscription_try_next(subscription: &Subscription, out: Out<*mut Event>) -> bool {
        let event = subscription.arrived();
        event.is_some_and(|event| out.share(Arc::new(event)).is_ok())
    }

    fn nxx_event_skip_rows(event: &Event, count: usize, out: Out<*mut Event>) -> Outcome {
        let rest = match &event.kind {
            EventKind::Rows(rows) => rows.skip(count),
            _ => None,
        };
        let kind = EventKind::Rows(rest.ok_or_else(|| invalid("the event has no further rows"))?);
        out.share(Arc::new(Event { kind, ..event.clone() }))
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
