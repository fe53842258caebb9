//! Control actions for version-specific features: limits, subscription refusals and notices.

use nervix_wire::types::{
    ErrorClass, ModelKind, NodeRef, NoticeError, NoticeKind, NoticeLevel, ServerBody, ServerNotice,
    SubscriptionRefusal,
};
use nervix_wire::{Limits, ProtocolVersion};
use serde_json::json;

use super::calls::parse_variant;
use super::{deferred, infallible, names, Control, ControlError, Fields, ParsedAction};
use crate::server::archive_calls;
use crate::server::EXCHANGE;
use crate::transport::limits::Damage;

impl Control {
    /// Changes a node's limits for new calls.
    pub(super) fn limits(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let node = self.node_named(&fields.required::<String>("node")?)?;
        let mut dialect = self.cluster.dialect(node);
        if dialect.protocol == ProtocolVersion::Nxsm {
            let message = "a node that serves nxsm has fixed limits".to_owned();
            return Err(ControlError::BadRequest(message));
        }
        let limits = &mut dialect.limits;
        for (name, limit) in [
            ("frame", &mut limits.frame),
            ("transfer", &mut limits.transfer),
            ("depth", &mut limits.depth),
            ("entries", &mut limits.entries),
            ("string", &mut limits.string),
        ] {
            if let Some(number) = fields.optional::<u64>(name)? {
                *limit = usize::try_from(number).unwrap_or(usize::MAX);
            }
        }
        // Validate them as a client would.
        let texts = limits.values().map(|limit| limit.to_string());
        let known = Limits::KEYS.iter().zip(&texts);
        Limits::announced(|wanted| {
            let values = known.clone().filter(|(key, _)| **key == wanted);
            values.map(|(_, text)| text.as_bytes()).collect()
        })?;
        infallible(move || self.cluster.set_dialect(node, dialect))
    }

    /// Corrupts the limits announced to the next calls.
    pub(super) fn opening(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let name = fields.required::<String>("limits")?;
        let damage = Damage::ALL.iter().find(|(known, _)| *known == name);
        let (_, damage) = damage.ok_or_else(|| {
            format!(
                "`limits` must be one of {}, not `{name}`",
                names(Damage::ALL)
            )
        })?;
        let kind = fields
            .optional::<String>("kind")?
            .unwrap_or_else(|| EXCHANGE.to_owned());
        if kind != EXCHANGE && !archive_calls::KINDS.contains(&kind.as_str()) {
            return Err(ControlError::BadRequest(format!("`{kind}` is not a call")));
        }
        let rule = self.rule(fields, Some(kind), *damage)?;
        infallible(move || self.cluster.faults.arm_opening(rule))
    }

    pub(super) fn refuse_subscribe(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let refusal = match fields.optional::<String>("refusal")? {
            None => SubscriptionRefusal::Unavailable,
            Some(name) => parse_variant(SubscriptionRefusal::ALL, &name).ok_or_else(|| {
                let all = SubscriptionRefusal::ALL;
                format!("`refusal` must be one of {all:?}, not `{name}`")
            })?,
        };
        let message = fields
            .optional::<String>("message")?
            .unwrap_or_else(|| "the subscription is refused for now".to_owned());
        let rule = self.rule(fields, None, (refusal, message))?;
        infallible(move || self.cluster.faults.arm_refused_subscription(rule))
    }

    pub(super) fn notice(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let level = match fields.optional::<String>("level")? {
            None => NoticeLevel::Info,
            Some(name) => parse_variant(NoticeLevel::ALL, &name)
                .ok_or_else(|| format!("`level` is Info, Warning or Error, not `{name}`"))?,
        };
        let kind = match fields.optional::<String>("kind")? {
            None => NoticeKind::ControlPlane,
            Some(name) => parse_variant(NoticeKind::ALL, &name).ok_or_else(|| {
                format!("`kind` must be one of {:?}, not `{name}`", NoticeKind::ALL)
            })?,
        };
        let error = match fields.optional::<String>("class")? {
            None => None,
            Some(name) => {
                let class = parse_variant(ErrorClass::ALL, &name).ok_or_else(|| {
                    format!("`class` must be one of {:?}, not `{name}`", ErrorClass::ALL)
                })?;
                let of = fields.required::<String>("model_kind")?;
                let kind = parse_variant(ModelKind::ALL, &of)
                    .ok_or_else(|| format!("`{of}` is not a kind of model"))?;
                let name = fields.required::<String>("model")?;
                Some(NoticeError {
                    class,
                    node: NodeRef { kind, name },
                })
            }
        };
        let notice = ServerBody::ServerNotice(ServerNotice {
            level,
            message: fields.required::<String>("message")?,
            kind: Some(kind),
            error,
        });
        let scope = self.scope(fields, None)?;
        deferred(move || Ok(json!({ "sessions": self.cluster.broadcast_message(&scope, &notice) })))
    }
}
