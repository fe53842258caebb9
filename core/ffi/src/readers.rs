//! Dedicated readers: `nxx_subscription` and `nxx_clock`.

use std::sync::Arc;

use nervix_client::{Cancel, Clock, Session, Subscription};
use nervix_engine::{ClockEvent, DomainClock, Event, EventKind};

use crate::arguments::{check_can_block, export, export_free, invalid, Name, Out};

export! {
    fn nxx_session_subscription(
        session: &Session,
        (name, name_len): Name,
        generation: u64,
        out: Out<*mut Subscription>,
    ) -> FfiResult {
        check_can_block()?;
        out.put_boxed(session.subscription(&name.canonical(), generation)?)
    }

    fn nxx_subscription_next(
        subscription: &Subscription,
        cancel: Option<Cancel>,
        out: Out<*mut Event>,
    ) -> FfiResult {
        out.put_shared(subscription.next(cancel.as_ref())?.map(Arc::new))
    }

    fn nxx_subscription_try_next(subscription: &Subscription, out: Out<*mut Event>) -> bool {
        let event = subscription.try_next();
        event.is_some_and(|event| out.put_shared(Arc::new(event)).is_ok())
    }

    fn nxx_event_skip_rows(event: &Event, count: usize, out: Out<*mut Event>) -> FfiResult {
        let rest = match &event.kind {
            EventKind::Rows(rows) => rows.skip(count),
            _ => None,
        };
        let kind = EventKind::Rows(rest.ok_or_else(|| invalid("the event has no further rows"))?);
        out.put_shared(Arc::new(Event { kind, ..event.clone() }))
    }

    fn nxx_subscription_close(subscription: &Subscription) {
        subscription.close()
    }

    fn nxx_session_clock(
        session: &Session,
        (domain, domain_len): Name,
        cancel: Option<Cancel>,
        out: Out<*mut Clock>,
    ) -> FfiResult {
        out.put_boxed(session.clock(&domain.canonical(), cancel.as_ref())?)
    }

    fn nxx_clock_next(
        clock: &Clock,
        cancel: Option<Cancel>,
        out: Out<*mut ClockEvent>,
    ) -> FfiResult {
        out.put_shared(clock.next(cancel.as_ref())?.map(Arc::new))
    }

    fn nxx_session_sleep_until(
        session: &Session,
        planned: &DomainClock,
        center: i64,
        cancel: Option<Cancel>,
        reached: Out<bool>,
    ) -> FfiResult {
        reached.put(session.sleep_until(planned, center, cancel.as_ref())?)
    }
}

export_free!(nxx_subscription_free, Subscription);
export_free!(nxx_clock_free, Clock);
