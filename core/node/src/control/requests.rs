//! Faults that delay or reject a request, or change its reply.

use nervix_wire::types::{
    CommandCompleted, CommandDisposition, ExecutionReferenceConflict,
    ExecutionReferenceConflictKind, Fingerprint, OutcomeUnknown, PreviewStale, RequestRejection,
    SubscriptionRefusal, TransactionDetached, TransactionPreviewIdentity, TransactionTakenOver,
    UnknownOutcomeCause,
};
use serde::Deserialize;
use serde_json::{json, Value};

use super::body::find_variant;
use super::rules::check_frame_kind;
use super::{bad_request, Body, Control, Result};
use crate::faults::metrics::Direction;
use crate::faults::{Delay, InjectedOutcome, Rejection, When};

#[derive(Deserialize)]
struct RequestKind {
    kind: Option<String>,
}

#[derive(Deserialize)]
struct DelayFields {
    when: Option<When>,
    millis: Option<u64>,
}

#[derive(Deserialize)]
struct ReferenceFields {
    reference: Option<String>,
}

#[derive(Deserialize)]
struct RejectFields {
    reason: String,
    field: Option<String>,
    message: Option<String>,
}

#[derive(Deserialize)]
struct RefuseSubscribeFields {
    refusal: Option<String>,
    message: Option<String>,
}

#[derive(Deserialize)]
struct DispositionFields {
    disposition: String,
    message: Option<String>,
    #[serde(default)]
    execute: bool,
}

#[derive(Deserialize)]
enum Disposition {
    CommandCompleted { already_existed: Option<bool> },
    RequestFailed,
    LeaderRedirect,
    TransactionDetached { transaction_id: String },
    TransactionTakenOver { transaction_id: String },
    OutcomeUnknown { cause: Option<String> },
    ExecutionReferenceConflict { conflict: Option<String> },
    ExecutionReferenceExpired,
    PreviewStale { transaction_id: String },
}

fn take_request_kind(body: &mut Body) -> Result<String> {
    let RequestKind { kind } = body.take()?;
    if kind.as_deref() == Some("CancelRequest") {
        return bad_request("faults do not apply to a CancelRequest, which is answered on arrival");
    }
    check_frame_kind(Direction::In, kind.as_deref())?;
    Ok(kind.unwrap_or_else(|| "CommandRequest".to_owned()))
}

impl Control {
    pub(super) fn delay(&self, mut body: Body) -> Result<Value> {
        let DelayFields { when, millis } = body.take()?;
        let when = when.unwrap_or(When::After);
        let kind = take_request_kind(&mut body)?;
        let rule = self.parse_rule(body, Some(kind), Delay { when, millis })?;
        self.cluster.faults.arm_delay(rule);
        Ok(json!({}))
    }

    pub(super) fn drop_reply(&self, mut body: Body) -> Result<Value> {
        let kind = take_request_kind(&mut body)?;
        let rule = self.parse_rule(body, Some(kind), ())?;
        self.cluster.faults.arm_drop(rule);
        Ok(json!({}))
    }

    pub(super) fn override_reference(&self, mut body: Body) -> Result<Value> {
        let ReferenceFields { reference } = body.take()?;
        let reference = reference.unwrap_or_else(|| "another-reference".to_owned());
        let rule = self.parse_rule(body, None, reference)?;
        self.cluster.faults.arm_wrong_reference(rule);
        Ok(json!({}))
    }

    pub(super) fn reject(&self, mut body: Body) -> Result<Value> {
        let RejectFields {
            reason,
            field,
            message,
        } = body.take()?;
        let effect = Rejection {
            rejection: find_variant(RequestRejection::ALL, &reason)?,
            field,
            message: message
                .unwrap_or_else(|| format!("rejected as {reason} by the control endpoint")),
        };
        let kind = take_request_kind(&mut body)?;
        let rule = self.parse_rule(body, Some(kind), effect)?;
        self.cluster.faults.arm_rejection(rule);
        Ok(json!({}))
    }

    pub(super) fn refuse_subscribe(&self, mut body: Body) -> Result<Value> {
        let RefuseSubscribeFields { refusal, message } = body.take()?;
        let refusal = find_variant(
            SubscriptionRefusal::ALL,
            refusal.as_deref().unwrap_or("Unavailable"),
        )?;
        let message = message.unwrap_or_else(|| "the subscription is refused for now".to_owned());
        let rule = self.parse_rule(body, None, (refusal, message))?;
        self.cluster.faults.arm_refused_subscription(rule);
        Ok(json!({}))
    }

    pub(super) fn override_disposition(&self, mut body: Body) -> Result<Value> {
        let fields: DispositionFields = body.take()?;
        let effect = InjectedOutcome {
            disposition: self.take_disposition(&mut body, &fields.disposition)?,
            message: fields.message.unwrap_or(fields.disposition),
            execute: fields.execute,
        };
        let rule = self.parse_rule(body, None, effect)?;
        self.cluster.faults.arm_outcome(rule);
        Ok(json!({}))
    }

    pub(super) fn take_disposition(
        &self,
        body: &mut Body,
        name: &str,
    ) -> Result<CommandDisposition> {
        Ok(match body.take_variant(name)? {
            Disposition::CommandCompleted { already_existed } => {
                CommandDisposition::CommandCompleted(CommandCompleted {
                    already_existed: already_existed.unwrap_or(false),
                })
            }
            Disposition::RequestFailed => CommandDisposition::RequestFailed,
            Disposition::LeaderRedirect => {
                CommandDisposition::LeaderRedirect(self.take_redirect(body)?)
            }
            Disposition::TransactionDetached { transaction_id } => {
                CommandDisposition::TransactionDetached(TransactionDetached { transaction_id })
            }
            Disposition::TransactionTakenOver { transaction_id } => {
                CommandDisposition::TransactionTakenOver(TransactionTakenOver { transaction_id })
            }
            Disposition::OutcomeUnknown { cause } => {
                let name = cause.as_deref().unwrap_or("LeadershipLost");
                let cause = find_variant(UnknownOutcomeCause::ALL, name)?;
                CommandDisposition::OutcomeUnknown(OutcomeUnknown { cause })
            }
            Disposition::ExecutionReferenceConflict { conflict } => {
                let name = conflict.as_deref().unwrap_or("Content");
                let conflict = find_variant(ExecutionReferenceConflictKind::ALL, name)?;
                CommandDisposition::ExecutionReferenceConflict(ExecutionReferenceConflict {
                    conflict,
                })
            }
            Disposition::ExecutionReferenceExpired => CommandDisposition::ExecutionReferenceExpired,
            Disposition::PreviewStale { transaction_id } => {
                let preview = |position: u64, byte: u8| TransactionPreviewIdentity {
                    transaction_id: transaction_id.clone(),
                    position,
                    planning_basis: Fingerprint { bytes: [byte; 32] },
                };
                CommandDisposition::PreviewStale(PreviewStale {
                    expected: preview(0, 0),
                    current: preview(1, 1),
                })
            }
        })
    }
}
