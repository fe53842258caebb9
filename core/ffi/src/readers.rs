//! Dedicated readers: `nxx_subscription` and `nxx_clock`.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::{Cancel, Clock, Session, Subscription};
use nervix_engine::{ClockEvent, DomainClock, Event};

use crate::arguments::{export, export_free, Name, Out};
use crate::event::join_rows;

export! {
    fn nxx_session_subscription(
        session: &Session,
        (name, name_len): Name,
        generation: u64,
        out: Out<*mut Subscription>,
    ) -> FfiResult {
        out.put_boxed(session.subscription(&name.canonical(), generation)?)
    }

    fn nxx_subscription_position(subscription: &Subscription) -> u64 {
        subscription.position()
    }

    fn nxx_subscription_peek(
        subscription: &Subscription,
        position: u64,
        out: Out<*mut Event>,
    ) -> FfiResult {
        out.put_shared(subscription.peek(position)?.map(Arc::new))
    }

    fn nxx_subscription_peek_rows(
        subscription: &Subscription,
        position: u64,
        count: u64,
        out: Out<*mut Batch>,
    ) -> FfiResult {
        out.put_shared(join_rows(&subscription.peek_rows(position, count)?)?.map(Arc::new))
    }

    fn nxx_subscription_advance(subscription: &Subscription, position: u64, count: u64) -> bool {
        subscription.advance(position, count)
    }

    fn nxx_subscription_wait(
        subscription: &Subscription,
        position: u64,
        cancel: Option<Cancel>,
        arrived: Out<bool>,
    ) -> FfiResult {
        arrived.put(subscription.wait(position, cancel.as_ref())?)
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

    fn nxx_clock_read(clock: &Clock, out: Out<*mut DomainClock>) -> FfiResult {
        out.put_shared(clock.read()?.map(Arc::new))
    }

    fn nxx_clock_next(
        clock: &Clock,
        cancel: Option<Cancel>,
        out: Out<*mut ClockEvent>,
    ) -> FfiResult {
        out.put_shared(clock.next(cancel.as_ref())?.map(Arc::new))
    }

    fn nxx_session_unread(
        session: &Session,
        event: Option<&Event>,
        clock_event: Option<&ClockEvent>,
    ) {
        if let Some(event) = event {
            session.unread_event(event);
        }
        if let Some(event) = clock_event {
            session.unread_clock_event(event);
        }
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
