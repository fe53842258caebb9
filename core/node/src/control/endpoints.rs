//! Control actions for clocks, producers and consumers.

use nervix_wire::types::{
    DomainClockAttachmentEndReason, DomainClockAttachmentEnded, DomainClockObservation,
    DomainClockObserved, DomainClockObservedState, DomainClockTicked, PacedDomainClock,
    ProducerAdmission, ProducerAdmissionChanged, ProducerEnded, ReplyBody, ServerBody,
};
use serde::Deserialize;
use serde_json::json;

use super::{deferred, infallible, Control, ControlError, Fields, ParsedAction};
use crate::cluster::ForcedAt;
use crate::faults::replies::{self, pick};
use crate::faults::Forced;

/// The default period in an injected clock frame.
const PERIOD_NANOS: u64 = 100_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SuspendBody {
    domain: String,
    ingestor: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockInstalledBody {
    domain: String,
    installed: bool,
}

impl Control {
    pub(super) fn suspend(&self, fields: &mut Fields, suspended: bool) -> ParsedAction<'_> {
        let SuspendBody { domain, ingestor } = fields.parse()?;
        deferred(move || {
            if !self.cluster.suspend_ingestor(&domain, &ingestor, suspended) {
                return Err(ControlError::BadRequest(format!(
                    "`{domain}` has no client ingestor `{ingestor}` that supports this action"
                )));
            }
            Ok(json!({}))
        })
    }

    pub(super) fn end_producer(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let name = fields
            .optional::<String>("reason")?
            .unwrap_or_else(|| "OwnerLost".to_owned());
        let reason = pick(&name, replies::END_REASONS)?;
        let producer = fields.optional::<u64>("producer")?;
        let scope = self.scope(fields, None)?;
        deferred(move || {
            let ended = self.cluster.end_producers(&scope, producer, reason);
            Ok(json!({ "producers": ended }))
        })
    }

    pub(super) fn end_consumer(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let consumer = fields.optional::<u64>("consumer")?;
        let scope = self.scope(fields, None)?;
        deferred(move || {
            let ended = self.cluster.end_consumers(&scope, consumer);
            Ok(json!({ "consumers": ended }))
        })
    }

    /// Injects a reply for the requests in a scope, or for those to one endpoint.
    pub(super) fn answer_with(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let kind = fields.required::<String>("kind")?;
        let name = fields.required::<String>("with")?;
        let message = fields
            .optional::<String>("message")?
            .unwrap_or_else(|| format!("answered {name} by the control endpoint"));
        let domain = fields.optional::<String>("domain")?;
        let endpoint = match (
            fields.optional::<String>("ingestor")?,
            fields.optional::<String>("emitter")?,
        ) {
            (None, None) => None,
            (Some(endpoint), None) | (None, Some(endpoint)) => Some(endpoint),
            (Some(_), Some(_)) => {
                return Err(ControlError::BadRequest(
                    "an answer is for an `ingestor` or an `emitter`".to_owned(),
                ))
            }
        };
        let body = replies::answer(&kind, &name, domain.clone(), message)?;
        let Some(endpoint) = endpoint else {
            let execute = fields.optional("execute")?.unwrap_or(false);
            let rule = self.rule(fields, Some(kind), Forced { body, execute })?;
            return infallible(move || self.cluster.faults.arm_forced(rule));
        };
        let domain = domain.ok_or_else(|| "the endpoint's `domain` is needed".to_owned())?;
        let count = fields.optional::<u64>("count")?.unwrap_or(1);
        let forced = match body {
            ReplyBody::OpenIngestorOutcome(_) => {
                ForcedAt::OpenIngestor(pick(&name, replies::PRODUCER_REFUSALS)?)
            }
            ReplyBody::OpenEmitterOutcome(_) => {
                ForcedAt::OpenEmitter(pick(&name, replies::EMITTER_REFUSALS)?)
            }
            ReplyBody::SubmissionOutcome(outcome) => ForcedAt::Submission(outcome.disposition),
            ReplyBody::SettleEmitterBatchOutcome(outcome) => {
                ForcedAt::Settlement(outcome.disposition)
            }
            _ => {
                return Err(ControlError::BadRequest(format!(
                    "`{kind}` is not answered by an endpoint; leave it out"
                )))
            }
        };
        infallible(move || {
            for _ in 0..count {
                self.cluster.force_at(&domain, &endpoint, &forced);
            }
        })
    }

    pub(super) fn describe_otherwise(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let change = pick(&fields.required::<String>("change")?, replies::CHANGES)?;
        let kind = match fields.required::<String>("kind")?.as_str() {
            kind @ ("OpenIngestorRequest" | "OpenEmitterRequest") => kind.to_owned(),
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`kind` is OpenIngestorRequest or OpenEmitterRequest, not `{other}`"
                )))
            }
        };
        let rule = self.rule(fields, Some(kind), change)?;
        infallible(move || self.cluster.faults.arm_change(rule))
    }

    pub(super) fn clock_installed(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let ClockInstalledBody { domain, installed } = fields.parse()?;
        deferred(move || {
            if !self.cluster.set_clock_installed(&domain, installed) {
                return Err(ControlError::BadRequest(format!(
                    "there is no domain `{domain}`"
                )));
            }
            Ok(json!({}))
        })
    }

    /// Injects a clock frame, regardless of the clock's real state.
    pub(super) fn clock_frame(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let domain = fields.required::<String>("domain")?;
        let installed = self.cluster.clock_of(&domain);
        let (installed_generation, paced) = match installed {
            Some(DomainClockObservation {
                generation,
                state: DomainClockObservedState::PacedDomainClock(paced),
            }) => (generation, Some(paced)),
            Some(clock) => (clock.generation, None),
            None => (0, None),
        };
        let generation = fields
            .optional::<u64>("generation")?
            .unwrap_or(installed_generation);
        let body = match fields.required::<String>("what")?.as_str() {
            "tick" => {
                let tick_id = fields.optional::<u64>("tick_id")?.unwrap_or(1);
                let origin = paced
                    .as_ref()
                    .map_or(0, |paced| paced.logical_origin_unix_nanos);
                let period = paced.map_or(PERIOD_NANOS, |paced| paced.period_nanos);
                let elapsed = i128::from(tick_id.saturating_sub(1))
                    .saturating_mul(i128::from(period))
                    .saturating_add(i128::from(origin));
                let boundary = i64::try_from(elapsed).unwrap_or(i64::MAX);
                let boundary = fields.optional("logical_boundary")?.unwrap_or(boundary);
                ServerBody::DomainClockTicked(DomainClockTicked {
                    domain: domain.clone(),
                    generation,
                    tick_id,
                    logical_boundary_unix_nanos: boundary,
                    authority_utc_unix_nanos: fields
                        .optional("authority_utc")?
                        .unwrap_or_else(|| self.cluster.with_clock(|_| {}).0),
                    serving_logical_unix_nanos: fields
                        .optional("serving_logical")?
                        .unwrap_or(boundary),
                })
            }
            "state" => {
                let state = match fields.required::<String>("state")?.as_str() {
                    "stopped" => DomainClockObservedState::StoppedDomainClock,
                    "uninstalled" => DomainClockObservedState::UninstalledDomainClock,
                    "unpaced" => DomainClockObservedState::UnpacedDomainClock,
                    "paced" => DomainClockObservedState::PacedDomainClock(PacedDomainClock {
                        period_nanos: fields.optional::<u64>("period")?.unwrap_or(PERIOD_NANOS),
                        skew_nanos: fields.optional::<u64>("skew")?.unwrap_or(0),
                        logical_origin_unix_nanos: fields.optional("origin")?.unwrap_or(0),
                        utc_anchor_unix_nanos: fields
                            .optional("anchor")?
                            .unwrap_or_else(|| self.cluster.with_clock(|_| {}).0),
                        time_rate: fields.optional("rate")?.unwrap_or(1.0),
                    }),
                    other => {
                        return Err(ControlError::BadRequest(format!(
                            "`state` must be stopped, uninstalled, unpaced or paced, not `{other}`"
                        )))
                    }
                };
                ServerBody::DomainClockObserved(DomainClockObserved {
                    domain: domain.clone(),
                    clock: DomainClockObservation { generation, state },
                })
            }
            "ended" => ServerBody::DomainClockAttachmentEnded(DomainClockAttachmentEnded {
                domain: domain.clone(),
                reason: DomainClockAttachmentEndReason::DomainRemoved,
            }),
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`what` must be tick, state or ended, not `{other}`"
                )))
            }
        };
        self.send_frame(fields, body)
    }

    /// Injects a producer frame, even if the producer does not exist.
    pub(super) fn producer_frame(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let producer = fields.required("producer")?;
        let admission = |admission| {
            ServerBody::ProducerAdmissionChanged(ProducerAdmissionChanged {
                producer,
                admission,
            })
        };
        let body = match fields.required::<String>("what")?.as_str() {
            "open" => admission(ProducerAdmission::Open),
            "suspended" => admission(ProducerAdmission::Suspended),
            "ended" => {
                let name = fields
                    .optional::<String>("reason")?
                    .unwrap_or_else(|| "OwnerLost".to_owned());
                ServerBody::ProducerEnded(ProducerEnded {
                    producer,
                    reason: pick(&name, replies::END_REASONS)?,
                    message: "injected by the control endpoint".to_owned(),
                })
            }
            other => {
                return Err(ControlError::BadRequest(format!(
                    "`what` must be open, suspended or ended, not `{other}`"
                )))
            }
        };
        self.send_frame(fields, body)
    }

    fn send_frame(&self, fields: &mut Fields, body: ServerBody) -> ParsedAction<'_> {
        // Invalid frames are sent too, if the encoder accepts them.
        let scope = self.scope(fields, None)?;
        deferred(move || Ok(json!({ "sessions": self.cluster.broadcast_message(&scope, &body) })))
    }
}
