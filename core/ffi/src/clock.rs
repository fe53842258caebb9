//! Domain clocks: `nx_clock_event` and `nx_domain_clock`.

use std::sync::Arc;

use nervix_client::{Cancel, Session};
use nervix_engine::{ClockEvent, ClockEventKind, DomainClock, Error};
use nervix_wire::types::{DomainClockAttachmentEndReason, DomainClockObservedState};

use crate::arguments::{export, export_refcount, MaybeOut, MaybeOutBytes, Name, Out, Text};
use crate::event::type_error;

const NX_CLOCK_EVENT_STATE: i32 = 1;
const NX_CLOCK_EVENT_TICK: i32 = 2;
const NX_CLOCK_EVENT_ENDED: i32 = 3;
const NX_CLOCK_EVENT_INTERRUPTED: i32 = 4;
const NX_CLOCK_EVENT_RESTORATION_FAILED: i32 = 5;

const NX_CLOCK_STOPPED: i32 = 1;
const NX_CLOCK_UNINSTALLED: i32 = 2;
const NX_CLOCK_UNPACED: i32 = 3;
const NX_CLOCK_PACED: i32 = 4;

const NX_CLOCK_END_DOMAIN_REMOVED: i32 = 1;

fn state_number(state: &DomainClockObservedState) -> i32 {
    match state {
        DomainClockObservedState::StoppedDomainClock => NX_CLOCK_STOPPED,
        DomainClockObservedState::UninstalledDomainClock => NX_CLOCK_UNINSTALLED,
        DomainClockObservedState::UnpacedDomainClock => NX_CLOCK_UNPACED,
        DomainClockObservedState::PacedDomainClock(_) => NX_CLOCK_PACED,
    }
}

fn missing_field(field: &str) -> Error {
    type_error(format!(
        "the clock event carries no {field}: check its kind first"
    ))
}

export! {
    fn nx_session_next_clock_event(
        session: &Session,
        cancel: Option<Cancel>,
        out: Out<*mut ClockEvent>,
    ) -> FfiResult {
        out.put_shared(Arc::new(session.next_clock_event(cancel.as_ref())?))
    }

    fn nx_clock_event_kind_of(event: &ClockEvent) -> i32 {
        match &event.kind {
            ClockEventKind::State(_) => NX_CLOCK_EVENT_STATE,
            ClockEventKind::Tick { .. } => NX_CLOCK_EVENT_TICK,
            ClockEventKind::Ended(_) => NX_CLOCK_EVENT_ENDED,
            ClockEventKind::Interrupted => NX_CLOCK_EVENT_INTERRUPTED,
            ClockEventKind::RestorationFailed { .. } => NX_CLOCK_EVENT_RESTORATION_FAILED,
        }
    }

    fn nxx_clock_event_restoration(
        event: &ClockEvent,
        cause: MaybeOut<i32>,
        (message, message_len): MaybeOutBytes,
        wait_nanos: MaybeOut<u64>,
    ) -> bool {
        let ClockEventKind::RestorationFailed { cause: code, message: text, retry_after_ns } =
            &event.kind
        else {
            return false;
        };
        cause.put(*code as i32);
        message.put(text);
        wait_nanos.put(*retry_after_ns);
        true
    }

    fn nx_clock_event_domain(event: &ClockEvent, (domain, domain_len): Text) {
        domain.put(&*event.domain)
    }

    fn nx_clock_event_generation(event: &ClockEvent, generation: Out<u64>) -> FfiResult {
        match &event.kind {
            ClockEventKind::State(clock) => generation.put(clock.generation),
            ClockEventKind::Tick { generation: number, .. } => generation.put(*number),
            _ => Err(missing_field("generation")),
        }
    }

    fn nx_clock_event_state(event: &ClockEvent, state: Out<i32>) -> FfiResult {
        match &event.kind {
            ClockEventKind::State(clock) => state.put(state_number(&clock.state)),
            _ => Err(missing_field("state")),
        }
    }

    fn nx_clock_event_paced(
        event: &ClockEvent,
        period_nanos: MaybeOut<u64>,
        skew_nanos: MaybeOut<u64>,
        logical_origin: MaybeOut<i64>,
        utc_anchor: MaybeOut<i64>,
        time_rate: MaybeOut<f64>,
    ) -> FfiResult {
        let ClockEventKind::State(clock) = &event.kind else {
            return Err(missing_field("pace"));
        };
        let DomainClockObservedState::PacedDomainClock(paced) = &clock.state else {
            return Err(missing_field("pace"));
        };
        period_nanos.put(paced.period_nanos);
        skew_nanos.put(paced.skew_nanos);
        logical_origin.put(paced.logical_origin_unix_nanos);
        utc_anchor.put(paced.utc_anchor_unix_nanos);
        time_rate.put(paced.time_rate);
        Ok(())
    }

    fn nx_clock_event_tick(
        event: &ClockEvent,
        tick_id: MaybeOut<u64>,
        logical_boundary: MaybeOut<i64>,
        authority_utc: MaybeOut<i64>,
        serving_logical: MaybeOut<i64>,
    ) -> FfiResult {
        let ClockEventKind::Tick { tick, .. } = &event.kind else {
            return Err(missing_field("tick"));
        };
        tick_id.put(tick.id);
        logical_boundary.put(tick.logical_boundary);
        authority_utc.put(tick.authority_utc);
        serving_logical.put(tick.serving_logical);
        Ok(())
    }

    fn nx_clock_event_end_reason(event: &ClockEvent, reason: Out<i32>) -> FfiResult {
        match &event.kind {
            ClockEventKind::Ended(DomainClockAttachmentEndReason::DomainRemoved) => {
                reason.put(NX_CLOCK_END_DOMAIN_REMOVED)
            }
            _ => Err(missing_field("end")),
        }
    }

    fn nx_session_domain_clock(
        session: &Session,
        (domain, domain_len): Name,
        out: Out<*mut DomainClock>,
    ) -> FfiResult {
        out.put_shared(session.domain_clock(&domain.canonical())?.map(Arc::new))
    }

    fn nx_domain_clock_domain(clock: &DomainClock, (domain, domain_len): Text) {
        domain.put(&*clock.domain)
    }

    fn nx_domain_clock_generation(clock: &DomainClock) -> u64 {
        clock.clock.generation
    }

    fn nx_domain_clock_state(clock: &DomainClock) -> i32 {
        state_number(&clock.clock.state)
    }

    fn nx_domain_clock_paced(
        clock: &DomainClock,
        period_nanos: MaybeOut<u64>,
        skew_nanos: MaybeOut<u64>,
        logical_origin: MaybeOut<i64>,
        utc_anchor: MaybeOut<i64>,
        time_rate: MaybeOut<f64>,
    ) -> FfiResult {
        let DomainClockObservedState::PacedDomainClock(paced) = &clock.clock.state else {
            return Err(type_error("the clock is not paced: check its state first"));
        };
        period_nanos.put(paced.period_nanos);
        skew_nanos.put(paced.skew_nanos);
        logical_origin.put(paced.logical_origin_unix_nanos);
        utc_anchor.put(paced.utc_anchor_unix_nanos);
        time_rate.put(paced.time_rate);
        Ok(())
    }

    fn nx_domain_clock_tick(
        clock: &DomainClock,
        tick_id: MaybeOut<u64>,
        logical_boundary: MaybeOut<i64>,
        authority_utc: MaybeOut<i64>,
        serving_logical: MaybeOut<i64>,
    ) -> bool {
        let Some(tick) = &clock.tick else {
            return false;
        };
        tick_id.put(tick.id);
        logical_boundary.put(tick.logical_boundary);
        authority_utc.put(tick.authority_utc);
        serving_logical.put(tick.serving_logical);
        true
    }

    fn nx_domain_clock_logical_time_at(
        clock: &DomainClock,
        utc: i64,
        logical: Out<i64>,
    ) -> FfiResult {
        logical.put(clock.logical_time_at(utc)?)
    }

    fn nx_domain_clock_wall_duration_until(
        clock: &DomainClock,
        utc: i64,
        target: i64,
        wait_nanos: Out<u64>,
    ) -> FfiResult {
        wait_nanos.put(clock.wall_duration_until(utc, target)?)
    }

    fn nx_domain_clock_admission_window(
        clock: &DomainClock,
        utc: i64,
        has_window: Out<bool>,
        earliest_center: MaybeOut<i64>,
        latest_center: MaybeOut<i64>,
    ) -> FfiResult {
        let window = clock.admission_window(utc)?;
        if let Some((earliest, latest)) = window {
            earliest_center.put(earliest);
            latest_center.put(latest);
        }
        has_window.put(window.is_some())
    }

    fn nx_domain_clock_admits(
        clock: &DomainClock,
        utc: i64,
        event: i64,
        admitted: Out<bool>,
    ) -> FfiResult {
        admitted.put(clock.admits(utc, event)?)
    }
}

export_refcount!(nx_clock_event_retain, nx_clock_event_release, ClockEvent);
export_refcount!(nx_domain_clock_retain, nx_domain_clock_release, DomainClock);
