//! Actions on the cluster's wall clock and on domain clocks.

use nervix_wire::types::{
    DomainClockAttachmentEndReason, DomainClockAttachmentEnded, DomainClockObservation,
    DomainClockObserved, DomainClockObservedState, DomainClockTicked, PacedDomainClock, ServerBody,
};
use serde::Deserialize;
use serde_json::{json, Value};

use super::{bad_request, Body, Control, Result};
use crate::config::parse_duration_nanos;

const DEFAULT_PERIOD_NANOS: u64 = 100_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockBody {
    frozen: Option<bool>,
    advance: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockInstalledBody {
    domain: String,
    installed: bool,
}

#[derive(Deserialize)]
struct ClockFrameFields {
    domain: String,
    generation: Option<u64>,
    #[serde(rename = "what")]
    frame: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ClockFrame {
    Tick(TickFields),
    State { state: String },
    Ended,
}

#[derive(Deserialize)]
struct TickFields {
    tick_id: Option<u64>,
    logical_boundary: Option<i64>,
    authority_utc: Option<i64>,
    serving_logical: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ClockState {
    Stopped,
    Uninstalled,
    Unpaced,
    Paced(PaceFields),
}

#[derive(Deserialize)]
struct PaceFields {
    period: Option<u64>,
    skew: Option<u64>,
    origin: Option<i64>,
    anchor: Option<i64>,
    rate: Option<f64>,
}

impl Control {
    pub(super) fn set_clock(&self, body: Body) -> Result<Value> {
        let ClockBody { frozen, advance } = body.parse()?;
        let advance = advance.as_deref().map_or(Ok(0), parse_duration_nanos)?;
        let (now, frozen) = self.cluster.with_clock(|clock| {
            match frozen {
                Some(true) => clock.freeze(),
                Some(false) => clock.unfreeze(),
                None => {}
            }
            clock.advance(advance);
        });
        Ok(json!({ "now_unix_nanos": now, "frozen": frozen }))
    }

    pub(super) fn set_clock_installed(&self, body: Body) -> Result<Value> {
        let ClockInstalledBody { domain, installed } = body.parse()?;
        if !self.cluster.set_clock_installed(&domain, installed) {
            return bad_request(format!("there is no domain `{domain}`"));
        }
        Ok(json!({}))
    }

    /// Injects a clock frame, regardless of the clock's real state.
    pub(super) fn send_clock_frame(&self, mut body: Body) -> Result<Value> {
        let ClockFrameFields {
            domain,
            generation,
            frame,
        } = body.take()?;
        let clock = self.cluster.domain_clock(&domain);
        let generation = generation.unwrap_or(clock.as_ref().map_or(0, |clock| clock.generation));
        let message = match body.take_variant(&frame)? {
            ClockFrame::Tick(tick) => {
                let tick_id = tick.tick_id.unwrap_or(1);
                let boundary = tick
                    .logical_boundary
                    .unwrap_or_else(|| tick_boundary(clock, tick_id));
                ServerBody::DomainClockTicked(DomainClockTicked {
                    domain,
                    generation,
                    tick_id,
                    logical_boundary_unix_nanos: boundary,
                    authority_utc_unix_nanos: tick.authority_utc.unwrap_or_else(|| self.now()),
                    serving_logical_unix_nanos: tick.serving_logical.unwrap_or(boundary),
                })
            }
            ClockFrame::State { state } => {
                let state = self.take_clock_state(&mut body, &state)?;
                let clock = DomainClockObservation { generation, state };
                ServerBody::DomainClockObserved(DomainClockObserved { domain, clock })
            }
            ClockFrame::Ended => {
                ServerBody::DomainClockAttachmentEnded(DomainClockAttachmentEnded {
                    domain,
                    reason: DomainClockAttachmentEndReason::DomainRemoved,
                })
            }
        };
        self.broadcast(body, &message)
    }

    fn take_clock_state(&self, body: &mut Body, name: &str) -> Result<DomainClockObservedState> {
        Ok(match body.take_variant(name)? {
            ClockState::Stopped => DomainClockObservedState::StoppedDomainClock,
            ClockState::Uninstalled => DomainClockObservedState::UninstalledDomainClock,
            ClockState::Unpaced => DomainClockObservedState::UnpacedDomainClock,
            ClockState::Paced(pace) => {
                DomainClockObservedState::PacedDomainClock(PacedDomainClock {
                    period_nanos: pace.period.unwrap_or(DEFAULT_PERIOD_NANOS),
                    skew_nanos: pace.skew.unwrap_or(0),
                    logical_origin_unix_nanos: pace.origin.unwrap_or(0),
                    utc_anchor_unix_nanos: pace.anchor.unwrap_or_else(|| self.now()),
                    time_rate: pace.rate.unwrap_or(1.0),
                })
            }
        })
    }

    fn now(&self) -> i64 {
        self.cluster.with_clock(|_| {}).0
    }
}

/// Returns the logical time of a tick, in Unix nanoseconds.
fn tick_boundary(clock: Option<DomainClockObservation>, tick_id: u64) -> i64 {
    let (origin, period) = match clock.map(|clock| clock.state) {
        Some(DomainClockObservedState::PacedDomainClock(pace)) => {
            (pace.logical_origin_unix_nanos, pace.period_nanos)
        }
        _ => (0, DEFAULT_PERIOD_NANOS),
    };
    let boundary = i128::from(tick_id.saturating_sub(1))
        .saturating_mul(i128::from(period))
        .saturating_add(i128::from(origin));
    i64::try_from(boundary).unwrap_or(i64::MAX)
}
