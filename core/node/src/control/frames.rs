//! Actions that inject, split or corrupt server frames.

use base64::prelude::{Engine, BASE64_STANDARD};
use nervix_wire::types::{
    DomainClockTicked, ErrorClass, ModelKind, NodeRef, NoticeError, NoticeKind, NoticeLevel,
    ServerBody, ServerNotice,
};
use serde::Deserialize;
use serde_json::{json, Value};

use super::body::find_variant;
use super::rules::check_frame_kind;
use super::{bad_request, Body, Control, Result};
use crate::faults::corrupt::{BadParts, Corruption};
use crate::faults::metrics::Direction;
use crate::faults::replies::lookup;
use crate::faults::{FrameFault, Split};
use crate::transport::frame_names;
use crate::transport::outbox::{Flood, OutFrame};

#[derive(Deserialize)]
struct PartsFields {
    kind: Option<String>,
    bytes: Option<usize>,
    notices: Option<bool>,
    bad: Option<String>,
}

#[derive(Deserialize)]
struct CorruptFields {
    #[serde(rename = "what")]
    defect: String,
    kind: Option<String>,
}

#[derive(Deserialize)]
struct InjectFields {
    frame: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FloodBody {
    session: u64,
    frames: Vec<String>,
    rounds: Option<u64>,
    /// The domain whose clock ticks in each round.
    tick: Option<String>,
    generation: Option<u64>,
    after: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FloodEndBody {
    session: u64,
}

#[derive(Deserialize)]
struct NoticeFields {
    message: String,
    level: Option<String>,
    kind: Option<String>,
    class: Option<String>,
    model_kind: Option<String>,
    model: Option<String>,
}

impl Control {
    pub(super) fn split_reply(&self, mut body: Body) -> Result<Value> {
        let fields: PartsFields = body.take()?;
        let effect = match (fields.bytes, fields.notices, fields.bad) {
            (Some(bytes @ 1..), notices, None) => Split::Parts {
                bytes,
                notices: notices.unwrap_or(false),
            },
            (None, None, Some(name)) => Split::Bad(lookup(&name, BadParts::ALL)?),
            _ => {
                return bad_request("give either `bad`, or `bytes` above 0 and optional `notices`")
            }
        };
        let kind = fields.kind.unwrap_or_else(|| "Reply".to_owned());
        if kind != "Reply" && !frame_names::matches(Some("Reply"), &kind) {
            return bad_request(format!("`{kind}` is not a reply"));
        }
        let rule = self.parse_rule(body, Some(kind), effect)?;
        self.cluster.faults.arm_split(rule);
        Ok(json!({}))
    }

    pub(super) fn corrupt(&self, mut body: Body) -> Result<Value> {
        let CorruptFields { defect, kind } = body.take()?;
        let effect = match defect.as_str() {
            "compressed" => FrameFault::Compressed,
            name => FrameFault::Corrupt(
                lookup(name, Corruption::ALL).map_err(|error| format!("{error}, compressed"))?,
            ),
        };
        check_frame_kind(Direction::Out, kind.as_deref())?;
        let rule = self.parse_rule(body, kind, effect)?;
        self.cluster.faults.arm_frame_fault(rule);
        Ok(json!({}))
    }

    pub(super) fn inject(&self, mut body: Body) -> Result<Value> {
        let InjectFields { frame } = body.take()?;
        let frame = decode_frame(frame)?;
        let scope = self.parse_scope(body)?;
        Ok(json!({ "sessions": self.cluster.broadcast(&scope, &frame) }))
    }

    pub(super) fn flood_frames(&self, body: Body) -> Result<Value> {
        let body: FloodBody = body.parse()?;
        let frames = body
            .frames
            .into_iter()
            .map(decode_frame)
            .collect::<Result<Vec<_>>>()?;
        let tick = match (body.tick, body.generation, body.after) {
            (None, None, None) => None,
            (Some(domain), Some(generation @ 1..), after) => Some(DomainClockTicked {
                domain,
                generation,
                tick_id: after.unwrap_or(0),
                logical_boundary_unix_nanos: 0,
                authority_utc_unix_nanos: 0,
                serving_logical_unix_nanos: 0,
            }),
            _ => return bad_request("ticks need a domain as `tick`, and a `generation` above 0"),
        };
        if frames.is_empty() && tick.is_none() {
            return bad_request("a flood needs a frame or a `tick`");
        }
        let flood = Flood::new(frames, tick, body.rounds);
        let previous = self.cluster.flood(body.session, Some(flood))?;
        Ok(report_flood(&previous.unwrap_or_default()))
    }

    pub(super) fn end_flood(&self, body: Body) -> Result<Value> {
        let FloodEndBody { session } = body.parse()?;
        match self.cluster.flood(session, None)? {
            Some(counts) => Ok(report_flood(&counts)),
            None => bad_request(format!("session {session} is not flooded")),
        }
    }

    pub(super) fn send_notice(&self, mut body: Body) -> Result<Value> {
        let fields: NoticeFields = body.take()?;
        let level = fields.level.as_deref().unwrap_or("Info");
        let kind = fields.kind.as_deref().unwrap_or("ControlPlane");
        let error = match (fields.class, fields.model_kind, fields.model) {
            (None, None, None) => None,
            (Some(class), Some(kind), Some(name)) => Some(NoticeError {
                class: find_variant(ErrorClass::ALL, &class)?,
                node: NodeRef {
                    kind: find_variant(ModelKind::ALL, &kind)?,
                    name,
                },
            }),
            _ => return bad_request("give `class`, `model_kind` and `model` together"),
        };
        let notice = ServerNotice {
            level: find_variant(NoticeLevel::ALL, level)?,
            message: fields.message,
            kind: Some(find_variant(NoticeKind::ALL, kind)?),
            error,
        };
        self.broadcast(body, &ServerBody::ServerNotice(notice))
    }

    /// Sends `message`, even an invalid one, to the sessions that the rest of `body` selects.
    pub(super) fn broadcast(&self, body: Body, message: &ServerBody) -> Result<Value> {
        let scope = self.parse_scope(body)?;
        Ok(json!({ "sessions": self.cluster.broadcast_message(&scope, message) }))
    }
}

fn decode_frame(base64: String) -> Result<OutFrame> {
    let bytes = BASE64_STANDARD
        .decode(base64)
        .map_err(|error| format!("the frame is not base64: {error}"))?;
    Ok(OutFrame {
        kind: frame_names::INJECTED,
        bytes: bytes.into(),
        opens: None,
    })
}

/// Formats a flood's send counts.
fn report_flood(sent: &[u64]) -> Value {
    match sent.split_last() {
        Some((ticks, frames)) => json!({ "sent": frames, "ticks": ticks }),
        None => json!({}),
    }
}
