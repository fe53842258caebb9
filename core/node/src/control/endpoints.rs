//! Actions on producers and consumers.

use nervix_wire::types::{
    ProducerAdmission, ProducerAdmissionChanged, ProducerEndReason, ProducerEnded, ReplyBody,
    ServerBody,
};
use serde::Deserialize;
use serde_json::{json, Value};

use super::{bad_request, Body, Control, Result};
use crate::cluster::EndpointReply;
use crate::faults::replies::{self, lookup};
use crate::faults::InjectedReply;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IngestorBody {
    domain: String,
    ingestor: String,
}

#[derive(Deserialize)]
struct EndProducerFields {
    producer: Option<u64>,
    reason: Option<String>,
}

#[derive(Deserialize)]
struct EndConsumerFields {
    consumer: Option<u64>,
}

#[derive(Deserialize)]
struct ReplyFields {
    kind: String,
    with: String,
    message: Option<String>,
    domain: Option<String>,
    ingestor: Option<String>,
    emitter: Option<String>,
}

#[derive(Deserialize)]
struct SessionReplyFields {
    #[serde(default)]
    execute: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EndpointReplyBody {
    count: Option<u64>,
}

#[derive(Deserialize)]
struct DescriptionFields {
    kind: String,
    change: String,
}

#[derive(Deserialize)]
struct ProducerFrameFields {
    producer: u64,
    #[serde(rename = "what")]
    frame: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ProducerFrame {
    Open,
    Suspended,
    Ended { reason: Option<String> },
}

fn parse_end_reason(name: Option<&str>) -> Result<ProducerEndReason> {
    Ok(lookup(name.unwrap_or("OwnerLost"), replies::END_REASONS)?)
}

impl Control {
    pub(super) fn set_suspended(&self, body: Body, suspended: bool) -> Result<Value> {
        let IngestorBody { domain, ingestor } = body.parse()?;
        if !self.cluster.suspend_ingestor(&domain, &ingestor, suspended) {
            return bad_request(format!(
                "`{domain}` has no client ingestor `{ingestor}` that supports this action"
            ));
        }
        Ok(json!({}))
    }

    pub(super) fn time_out_batches(&self, body: Body) -> Result<Value> {
        let IngestorBody { domain, ingestor } = body.parse()?;
        match self.cluster.time_out_batches(&domain, &ingestor) {
            Some(batches) => Ok(json!({ "batches": batches })),
            None => bad_request(format!("`{domain}` has no running ingestor `{ingestor}`")),
        }
    }

    pub(super) fn end_producer(&self, mut body: Body) -> Result<Value> {
        let EndProducerFields { producer, reason } = body.take()?;
        let reason = parse_end_reason(reason.as_deref())?;
        let scope = self.parse_scope(body)?;
        Ok(json!({ "producers": self.cluster.end_producers(&scope, producer, reason) }))
    }

    pub(super) fn end_consumer(&self, mut body: Body) -> Result<Value> {
        let EndConsumerFields { consumer } = body.take()?;
        let scope = self.parse_scope(body)?;
        Ok(json!({ "consumers": self.cluster.end_consumers(&scope, consumer) }))
    }

    /// Injects a reply for the requests in a scope, or for those to one endpoint.
    pub(super) fn override_reply(&self, mut body: Body) -> Result<Value> {
        let fields: ReplyFields = body.take()?;
        let (kind, name) = (fields.kind, fields.with);
        let message = fields
            .message
            .unwrap_or_else(|| format!("answered {name} by the control endpoint"));
        let reply = replies::build_reply(&kind, &name, fields.domain.clone(), message)?;
        let endpoint = match (fields.ingestor, fields.emitter) {
            (Some(_), Some(_)) => return bad_request("give `ingestor` or `emitter`, not both"),
            (Some(endpoint), None) | (None, Some(endpoint)) => endpoint,
            (None, None) => {
                let SessionReplyFields { execute } = body.take()?;
                let effect = InjectedReply {
                    body: reply,
                    execute,
                };
                let rule = self.parse_rule(body, Some(kind), effect)?;
                self.cluster.faults.arm_reply(rule);
                return Ok(json!({}));
            }
        };
        let Some(domain) = fields.domain else {
            return bad_request("give the endpoint's `domain`");
        };
        let EndpointReplyBody { count } = body.parse()?;
        let forced = match reply {
            ReplyBody::OpenIngestorOutcome(_) => {
                EndpointReply::OpenIngestor(lookup(&name, replies::PRODUCER_REFUSALS)?)
            }
            ReplyBody::OpenEmitterOutcome(_) => {
                EndpointReply::OpenEmitter(lookup(&name, replies::EMITTER_REFUSALS)?)
            }
            ReplyBody::SubmissionOutcome(outcome) => EndpointReply::Submission(outcome.disposition),
            ReplyBody::SettleEmitterBatchOutcome(outcome) => {
                EndpointReply::Settlement(outcome.disposition)
            }
            _ => return bad_request(format!("`{kind}` takes no `ingestor` or `emitter`")),
        };
        for _ in 0..count.unwrap_or(1) {
            self.cluster
                .inject_endpoint_reply(&domain, &endpoint, &forced);
        }
        Ok(json!({}))
    }

    pub(super) fn override_description(&self, mut body: Body) -> Result<Value> {
        let DescriptionFields { kind, change } = body.take()?;
        let change = lookup(&change, replies::CHANGES)?;
        if !matches!(kind.as_str(), "OpenIngestorRequest" | "OpenEmitterRequest") {
            return bad_request(format!(
                "`kind` must be OpenIngestorRequest or OpenEmitterRequest, not `{kind}`"
            ));
        }
        let rule = self.parse_rule(body, Some(kind), change)?;
        self.cluster.faults.arm_change(rule);
        Ok(json!({}))
    }

    /// Injects a producer frame, even if the producer does not exist.
    pub(super) fn send_producer_frame(&self, mut body: Body) -> Result<Value> {
        let ProducerFrameFields { producer, frame } = body.take()?;
        let admission = |admission| {
            ServerBody::ProducerAdmissionChanged(ProducerAdmissionChanged {
                producer,
                admission,
            })
        };
        let message = match body.take_variant(&frame)? {
            ProducerFrame::Open => admission(ProducerAdmission::Open),
            ProducerFrame::Suspended => admission(ProducerAdmission::Suspended),
            ProducerFrame::Ended { reason } => ServerBody::ProducerEnded(ProducerEnded {
                producer,
                reason: parse_end_reason(reason.as_deref())?,
                message: "injected by the control endpoint".to_owned(),
            }),
        };
        self.broadcast(body, &message)
    }
}
