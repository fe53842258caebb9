//! Clock events and clocks.

use std::ptr::{null, null_mut};
use std::sync::Arc;

use nervix_engine::{ClockEvent, ClockEventKind, DomainClock, Tick};
use nervix_wire::types::{
    DomainClockAttachmentEndReason, DomainClockObservation, DomainClockObservedState,
    PacedDomainClock,
};

use super::{borrowed, kind, shared, INVALID_ARGUMENT, TYPE};
use crate::clock::*;

const TICK: Tick = Tick {
    id: 4,
    logical_boundary: -3,
    authority_utc: 5,
    serving_logical: i64::MAX,
};

fn paced() -> DomainClockObservedState {
    DomainClockObservedState::PacedDomainClock(PacedDomainClock {
        period_nanos: 10,
        skew_nanos: 2,
        logical_origin_unix_nanos: -50,
        utc_anchor_unix_nanos: 100,
        time_rate: 2.5,
    })
}

fn observation(state: DomainClockObservedState) -> DomainClockObservation {
    DomainClockObservation {
        generation: 9,
        state,
    }
}

fn event(kind: ClockEventKind) -> *mut ClockEvent {
    shared(ClockEvent {
        domain: Arc::from("d"),
        kind,
        arrival: Default::default(),
    })
}

fn clock(state: DomainClockObservedState, tick: Option<Tick>) -> *mut DomainClock {
    shared(DomainClock {
        domain: Arc::from("d"),
        clock: observation(state),
        tick,
    })
}

/// Returns the error kinds of the generation, state, paced, tick and end reason accessors.
unsafe fn access(event: *const ClockEvent) -> [i32; 5] {
    let (mut a, mut b, mut c, mut d, mut e) = (0, 0, 0, 0, 0.0);
    let mut number = 0;
    // SAFETY: the event is valid or NULL, and the outputs are writable.
    unsafe {
        [
            kind(nx_clock_event_generation(event, &mut a)),
            kind(nx_clock_event_state(event, &mut number)),
            kind(nx_clock_event_paced(
                event, &mut a, &mut b, &mut c, &mut d, &mut e,
            )),
            kind(nx_clock_event_tick(event, &mut a, &mut c, &mut d, &mut c)),
            kind(nx_clock_event_end_reason(event, &mut number)),
        ]
    }
}

// rule: B-9
#[test]
fn accessors_depend_on_event_kind() {
    let cases = [
        (
            ClockEventKind::State(observation(paced())),
            1,
            [0, 0, 0, TYPE, TYPE],
        ),
        (
            ClockEventKind::State(observation(DomainClockObservedState::UnpacedDomainClock)),
            1,
            [0, 0, TYPE, TYPE, TYPE],
        ),
        (
            ClockEventKind::Tick {
                generation: 9,
                tick: TICK,
            },
            2,
            [0, TYPE, TYPE, 0, TYPE],
        ),
        (
            ClockEventKind::Ended(DomainClockAttachmentEndReason::DomainRemoved),
            3,
            [TYPE, TYPE, TYPE, TYPE, 0],
        ),
        (ClockEventKind::Interrupted, 4, [TYPE; 5]),
        (
            ClockEventKind::RestorationFailed {
                cause: nervix_engine::RestorationCause::Failed,
                retry_after_ns: 1,
                message: String::new(),
            },
            5,
            [TYPE; 5],
        ),
    ];
    for (payload, number, kinds) in cases {
        let event = event(payload);
        // SAFETY: the event is valid, released as often as it is held.
        unsafe {
            assert_eq!(nx_clock_event_kind_of(event), number);
            assert_eq!(access(event), kinds);
            assert_eq!(nx_clock_event_retain(event), event);
            nx_clock_event_release(event);
            let (mut text, mut len) = (null(), 0);
            nx_clock_event_domain(event, &mut text, &mut len);
            assert_eq!(borrowed(text, len), b"d");
            nx_clock_event_release(event);
        }
    }
}

// rule: B-11, K-4
#[test]
fn accessors_accept_null_outputs() {
    let state = event(ClockEventKind::State(observation(paced())));
    let tick = event(ClockEventKind::Tick {
        generation: 9,
        tick: TICK,
    });
    let followed_clock = clock(paced(), Some(TICK));
    let (mut period, mut skew, mut origin, mut anchor, mut rate) = (0, 0, 0, 0, 0.0);
    let (mut id, mut boundary, mut utc, mut logical) = (0, 0, 0, 0);
    let none: *mut u64 = null_mut();
    // SAFETY: the objects are valid, and the outputs are writable or are NULL.
    unsafe {
        let read = nx_clock_event_paced(
            state,
            &mut period,
            &mut skew,
            &mut origin,
            &mut anchor,
            &mut rate,
        );
        assert_eq!(kind(read), 0);
        assert_eq!((period, skew, origin, anchor, rate), (10, 2, -50, 100, 2.5));
        let null_output_error =
            nx_clock_event_paced(state, none, none, null_mut(), null_mut(), null_mut());
        assert_eq!(kind(null_output_error), 0);
        let read = nx_clock_event_tick(tick, &mut id, &mut boundary, &mut utc, &mut logical);
        assert_eq!(kind(read), 0);
        assert_eq!((id, boundary, utc, logical), (4, -3, 5, i64::MAX));
        let null_output_error = nx_clock_event_tick(tick, none, null_mut(), null_mut(), null_mut());
        assert_eq!(kind(null_output_error), 0);
        (period, id) = (0, 0);
        let read = nx_domain_clock_paced(
            followed_clock,
            &mut period,
            none,
            null_mut(),
            null_mut(),
            null_mut(),
        );
        assert_eq!((kind(read), period), (0, 10));
        assert!(nx_domain_clock_tick(
            followed_clock,
            &mut id,
            null_mut(),
            null_mut(),
            null_mut()
        ));
        assert_eq!(id, 4);
        assert_eq!(nx_domain_clock_generation(followed_clock), 9);
        assert_eq!(nx_domain_clock_state(followed_clock), 4);
        for error_kind in [
            kind(nx_clock_event_generation(state, null_mut())),
            kind(nx_clock_event_state(state, null_mut())),
            kind(nx_clock_event_end_reason(state, null_mut())),
            kind(nx_domain_clock_logical_time_at(
                followed_clock,
                0,
                null_mut(),
            )),
            kind(nx_domain_clock_wall_duration_until(
                followed_clock,
                0,
                0,
                null_mut(),
            )),
            kind(nx_domain_clock_admission_window(
                followed_clock,
                0,
                null_mut(),
                null_mut(),
                null_mut(),
            )),
            kind(nx_domain_clock_admits(followed_clock, 0, 0, null_mut())),
        ] {
            assert_eq!(error_kind, INVALID_ARGUMENT);
        }
        nx_clock_event_release(state);
        nx_clock_event_release(tick);
        nx_domain_clock_release(followed_clock);
    }
}

// rule: B-11
#[test]
fn projections() {
    let (mut logical, mut wait, mut has, mut first, mut last, mut admits) =
        (0, 0, false, 7, 7, false);
    let fast_clock = clock(paced(), None);
    let unpaced = clock(DomainClockObservedState::UnpacedDomainClock, None);
    // SAFETY: the clocks are valid, and the outputs are writable.
    unsafe {
        // 30 ns of wall time are 75 of logical time.
        assert_eq!(
            kind(nx_domain_clock_logical_time_at(
                fast_clock,
                130,
                &mut logical
            )),
            0
        );
        assert_eq!(logical, 25);
        assert_eq!(
            kind(nx_domain_clock_wall_duration_until(
                fast_clock, 130, 50, &mut wait
            )),
            0
        );
        assert_eq!(wait, 10);
        let window =
            nx_domain_clock_admission_window(fast_clock, 130, &mut has, &mut first, &mut last);
        assert_eq!((kind(window), has, first, last), (0, true, -50, 20));
        assert_eq!(
            kind(nx_domain_clock_admits(fast_clock, 130, 22, &mut admits)),
            0
        );
        assert!(admits);
        assert_eq!(
            kind(nx_domain_clock_admits(fast_clock, 130, 23, &mut admits)),
            0
        );
        assert!(!admits);
        let overflow_error = nx_domain_clock_logical_time_at(fast_clock, i64::MAX, &mut logical);
        assert_eq!(kind(overflow_error), INVALID_ARGUMENT);
        let window = nx_domain_clock_admission_window(unpaced, 0, &mut has, &mut first, &mut last);
        assert_eq!((kind(window), has, first, last), (0, false, -50, 20));
        assert_eq!(
            kind(nx_domain_clock_admits(unpaced, 0, 1 << 60, &mut admits)),
            0
        );
        assert!(admits);
        let mut period = 0;
        let paced = nx_domain_clock_paced(
            unpaced,
            &mut period,
            null_mut(),
            null_mut(),
            null_mut(),
            null_mut(),
        );
        assert_eq!(kind(paced), TYPE);
        assert!(!nx_domain_clock_tick(
            unpaced,
            null_mut(),
            null_mut(),
            null_mut(),
            null_mut()
        ));
        nx_domain_clock_release(fast_clock);
        nx_domain_clock_release(unpaced);
        for (state, number) in [
            (DomainClockObservedState::StoppedDomainClock, 1),
            (DomainClockObservedState::UninstalledDomainClock, 2),
        ] {
            let clock = clock(state, None);
            assert_eq!(nx_domain_clock_state(clock), number);
            assert_eq!(
                kind(nx_domain_clock_logical_time_at(clock, 0, &mut logical)),
                TYPE
            );
            assert_eq!(
                kind(nx_domain_clock_wall_duration_until(clock, 0, 0, &mut wait)),
                TYPE
            );
            let window =
                nx_domain_clock_admission_window(clock, 0, &mut has, &mut first, &mut last);
            assert_eq!(kind(window), TYPE);
            assert_eq!(kind(nx_domain_clock_admits(clock, 0, 0, &mut admits)), TYPE);
            nx_domain_clock_release(clock);
        }
    }
}

#[test]
fn null_handles() {
    // SAFETY: these functions check for NULL.
    unsafe {
        assert_eq!(access(null()), [INVALID_ARGUMENT; 5]);
        assert_eq!(nx_clock_event_kind_of(null()), 0);
        assert!(nx_clock_event_retain(null_mut()).is_null());
        nx_clock_event_release(null_mut());
        nx_clock_event_domain(null(), null_mut(), null_mut());
        assert_eq!(nx_domain_clock_generation(null()), 0);
        assert_eq!(nx_domain_clock_state(null()), 0);
        assert!(nx_domain_clock_retain(null_mut()).is_null());
        nx_domain_clock_release(null_mut());
        nx_domain_clock_domain(null(), null_mut(), null_mut());
        let none = null_mut();
        assert!(!nx_domain_clock_tick(null(), null_mut(), none, none, none));
        let (mut logical, mut wait, mut flag) = (0, 0, false);
        for error_kind in [
            kind(nx_domain_clock_paced(
                null(),
                null_mut(),
                null_mut(),
                none,
                none,
                null_mut(),
            )),
            kind(nx_domain_clock_logical_time_at(null(), 0, &mut logical)),
            kind(nx_domain_clock_wall_duration_until(null(), 0, 0, &mut wait)),
            kind(nx_domain_clock_admission_window(
                null(),
                0,
                &mut flag,
                none,
                none,
            )),
            kind(nx_domain_clock_admits(null(), 0, 0, &mut flag)),
        ] {
            assert_eq!(error_kind, INVALID_ARGUMENT);
        }
        let (mut event, mut clock) = (null_mut(), null_mut());
        for error_kind in [
            kind(nx_session_next_clock_event(null_mut(), null(), &mut event)),
            kind(nx_session_next_clock_event(null_mut(), null(), null_mut())),
            kind(nx_session_domain_clock(
                null(),
                b"d".as_ptr(),
                1,
                &mut clock,
            )),
            kind(nx_session_domain_clock(null(), null(), 0, null_mut())),
        ] {
            assert_eq!(error_kind, INVALID_ARGUMENT);
        }
    }
}
