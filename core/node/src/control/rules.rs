//! The fields that most faults share: which sessions and frames they match, and how often.

use serde::Deserialize;
use serde_json::{json, Value};

use super::{bad_request, Body, Control, Result};
use crate::faults::metrics::Direction;
use crate::faults::{Rule, Scope, When};
use crate::transport::frame_names;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScopeBody {
    node: Option<String>,
    session: Option<u64>,
}

#[derive(Deserialize)]
struct Repetition {
    nth: Option<u64>,
    count: Option<u64>,
}

#[derive(Deserialize)]
struct TriggerDirection {
    direction: Option<Direction>,
}

#[derive(Deserialize)]
struct TriggerFrame {
    when: Option<When>,
    kind: Option<String>,
}

/// The frame that triggers a fault.
pub(super) struct Trigger {
    pub direction: Direction,
    pub when: When,
    pub kind: Option<String>,
}

/// Returns `None` if the body has no `direction`, in which case the action is immediate.
pub(super) fn take_trigger(body: &mut Body) -> Result<Option<Trigger>> {
    let Some(direction) = body.take::<TriggerDirection>()?.direction else {
        return Ok(None);
    };
    let TriggerFrame { when, kind } = body.take()?;
    check_frame_kind(direction, kind.as_deref())?;
    Ok(Some(Trigger {
        direction,
        when: when.unwrap_or(When::After),
        kind,
    }))
}

pub(super) fn check_frame_kind(direction: Direction, kind: Option<&str>) -> Result<()> {
    match (direction, kind) {
        (Direction::In, Some(kind)) if !frame_names::is_request(kind) => {
            bad_request(format!("`{kind}` is not a request"))
        }
        (Direction::Out, Some(kind)) if !frame_names::is_server_frame(kind) => {
            bad_request(format!("`{kind}` is not a server frame"))
        }
        _ => Ok(()),
    }
}

impl Control {
    /// Parses the rest of a body as a scope, and rejects any other field.
    pub(super) fn parse_scope(&self, body: Body) -> Result<Scope> {
        let ScopeBody { node, session } = body.parse()?;
        let node = node.map(|name| self.find_node(&name)).transpose()?;
        Ok(Scope {
            session,
            node,
            kind: None,
        })
    }

    /// Parses the rest of a body as a rule for `effect`, and rejects any other field.
    pub(super) fn parse_rule<T>(
        &self,
        mut body: Body,
        kind: Option<String>,
        effect: T,
    ) -> Result<Rule<T>> {
        let Repetition { nth, count } = body.take()?;
        let (nth, count) = (nth.unwrap_or(1), count.unwrap_or(1));
        if nth == 0 || count == 0 {
            return bad_request("`nth` and `count` begin at 1");
        }
        Ok(Rule {
            scope: Scope {
                kind,
                ..self.parse_scope(body)?
            },
            skip: nth - 1,
            count,
            effect,
        })
    }

    pub(super) fn release(&self, body: Body) -> Result<Value> {
        body.finish()?;
        self.cluster.faults.release();
        Ok(json!({}))
    }

    pub(super) fn clear(&self, body: Body) -> Result<Value> {
        body.finish()?;
        self.cluster.clear_injected_replies();
        self.cluster.faults.clear();
        Ok(json!({}))
    }
}
