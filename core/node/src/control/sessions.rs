//! Faults that end sessions or prevent them from opening.

use nervix_wire::types::{ProtocolViolated, SessionEndReason};
use serde::Deserialize;
use serde_json::{json, Value};

use super::rules::take_trigger;
use super::{bad_request, Body, Control, Result};
use crate::faults::replies::lookup;
use crate::faults::{CallFailure, Cut};
use crate::server::{archive_calls, EXCHANGE};
use crate::transport::grpc;
use crate::transport::limits::LimitsDefect;
use crate::transport::outbox::Finish;

#[derive(Deserialize)]
struct CutFields {
    how: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum CutMethod {
    Close,
    Abort,
    Reset {
        code: Option<u32>,
    },
    GoAway {
        code: Option<u32>,
    },
    Status {
        code: Option<u16>,
        message: Option<String>,
    },
}

#[derive(Deserialize)]
struct EndFields {
    reason: String,
    #[serde(default)]
    code: u16,
}

#[derive(Deserialize)]
enum EndReason {
    ServerShuttingDown,
    ProtocolViolated { message: Option<String> },
    LeaderRedirect,
}

#[derive(Deserialize)]
struct AuthFields {
    answer: CallFailure,
}

#[derive(Deserialize)]
struct OpeningFields {
    limits: String,
    kind: Option<String>,
}

/// Takes `how` and the fields that depend on it.
pub(super) fn take_finish(body: &mut Body) -> Result<Finish> {
    let CutFields { how } = body.take()?;
    Ok(
        match body.take_variant(how.as_deref().unwrap_or("close"))? {
            CutMethod::Close => Finish::Close { abort: false },
            CutMethod::Abort => Finish::Close { abort: true },
            CutMethod::Reset { code } => Finish::Reset(code.unwrap_or(h2::Reason::CANCEL.into())),
            CutMethod::GoAway { code } => {
                Finish::GoAway(code.unwrap_or(h2::Reason::NO_ERROR.into()))
            }
            CutMethod::Status { code, message } => Finish::Status {
                code: code.unwrap_or(grpc::UNAVAILABLE),
                message: message.unwrap_or_default(),
            },
        },
    )
}

impl Control {
    pub(super) fn cut(&self, mut body: Body) -> Result<Value> {
        let finish = take_finish(&mut body)?;
        let Some(trigger) = take_trigger(&mut body)? else {
            let scope = self.parse_scope(body)?;
            return Ok(json!({ "sessions": self.cluster.finish(&scope, None, &finish) }));
        };
        let effect = Cut {
            direction: trigger.direction,
            when: trigger.when,
            finish,
        };
        let rule = self.parse_rule(body, trigger.kind, effect)?;
        self.cluster.faults.arm_cut(rule);
        Ok(json!({}))
    }

    pub(super) fn end_sessions(&self, mut body: Body) -> Result<Value> {
        let EndFields { reason, code } = body.take()?;
        let reason = match body.take_variant(&reason)? {
            EndReason::ServerShuttingDown => SessionEndReason::ServerShuttingDown,
            EndReason::ProtocolViolated { message } => {
                SessionEndReason::ProtocolViolated(ProtocolViolated {
                    message: message.unwrap_or_else(|| "the client broke the protocol".to_owned()),
                })
            }
            EndReason::LeaderRedirect => {
                SessionEndReason::LeaderRedirect(self.take_redirect(&mut body)?)
            }
        };
        let scope = self.parse_scope(body)?;
        let finish = Finish::Status {
            code,
            message: String::new(),
        };
        Ok(json!({ "sessions": self.cluster.finish(&scope, Some(reason), &finish) }))
    }

    pub(super) fn fail_authentication(&self, mut body: Body) -> Result<Value> {
        let AuthFields { answer } = body.take()?;
        let rule = self.parse_rule(body, None, answer)?;
        self.cluster.faults.arm_call_failure(rule);
        Ok(json!({}))
    }

    /// Corrupts the limits announced to the next calls.
    pub(super) fn corrupt_limits(&self, mut body: Body) -> Result<Value> {
        let OpeningFields { limits, kind } = body.take()?;
        let defect = lookup(&limits, LimitsDefect::ALL)?;
        let kind = kind.unwrap_or_else(|| EXCHANGE.to_owned());
        if kind != EXCHANGE && !archive_calls::KINDS.contains(&kind.as_str()) {
            return bad_request(format!("`{kind}` is not a call"));
        }
        let rule = self.parse_rule(body, Some(kind), defect)?;
        self.cluster.faults.arm_limits_defect(rule);
        Ok(json!({}))
    }
}
