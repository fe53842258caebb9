//! The control endpoint's actions on what the forms of the protocol differ in: the limits of a node, how a call begins, and notices.

use nervix_wire::types::{
    ErrorClass, ModelKind, NodeRef, NoticeError, NoticeKind, NoticeLevel, ServerBody, ServerNotice,
    SubscriptionRefusal,
};
use nervix_wire::{Limits, ProtocolVersion};
use serde_json::json;

use super::calls::member;
use super::{deed, names, silently, Control, Fields, Problem, Read};
use crate::server::archive_calls;
use crate::server::EXCHANGE;
use crate::transport::limits::Damage;

impl Control {
    /// Changes the limits that a node has for calls that begin from now on.
    pub(super) fn limits(&self, fields: &mut Fields) -> Read<'_> {
        let node = self.node_named(&fields.required::<String>("node")?)?;
        let mut dialect = self.cluster.dialect(node);
        if dialect.protocol == ProtocolVersion::Nxsm {
            let message = "a node that serves nxsm has fixed limits".to_owned();
            return Err(Problem::Bad(message));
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
        // The rules for them are those of a client that reads them.
        let texts = limits.values().map(|limit| limit.to_string());
        let known = Limits::KEYS.iter().zip(&texts);
        Limits::announced(|wanted| {
            let values = known.clone().filter(|(key, _)| **key == wanted);
            values.map(|(_, text)| text.as_bytes()).collect()
        })?;
        silently(move || self.cluster.set_dialect(node, dialect))
    }

    /// Damages what the next calls begin with.
    pub(super) fn opening(&self, fields: &mut Fields) -> Read<'_> {
        let name = fields.required::<String>("limits")?;
        let damage = Damage::ALL.iter().find(|(known, _)| *known == name);
        let (_, damage) = damage
            .ok_or_else(|| format!("`limits` is one of {}, not `{name}`", names(Damage::ALL)))?;
        let kind = fields
            .optional::<String>("kind")?
            .unwrap_or_else(|| EXCHANGE.to_owned());
        if kind != EXCHANGE && !archive_calls::KINDS.contains(&kind.as_str()) {
            return Err(Problem::Bad(format!("`{kind}` is no call")));
        }
        let rule = self.rule(fields, Some(kind), *damage)?;
        silently(move || self.cluster.faults.arm_opening(rule))
    }

    pub(super) fn refuse_subscribe(&self, fields: &mut Fields) -> Read<'_> {
        let refusal = match fields.optional::<String>("refusal")? {
            None => SubscriptionRefusal::Unavailable,
            Some(name) => member(SubscriptionRefusal::ALL, &name).ok_or_else(|| {
                let all = SubscriptionRefusal::ALL;
                format!("`refusal` is one of {all:?}, not `{name}`")
            })?,
        };
        let message = fields
            .optional::<String>("message")?
            .unwrap_or_else(|| "the subscription is refused for now".to_owned());
        let rule = self.rule(fields, None, (refusal, message))?;
        silently(move || self.cluster.faults.arm_refused_subscription(rule))
    }

    pub(super) fn notice(&self, fields: &mut Fields) -> Read<'_> {
        let level = match fields.optional::<String>("level")? {
            None => NoticeLevel::Info,
            Some(name) => member(NoticeLevel::ALL, &name)
                .ok_or_else(|| format!("`level` is Info, Warning or Error, not `{name}`"))?,
        };
        let kind = match fields.optional::<String>("kind")? {
            None => NoticeKind::ControlPlane,
            Some(name) => member(NoticeKind::ALL, &name)
                .ok_or_else(|| format!("`kind` is one of {:?}, not `{name}`", NoticeKind::ALL))?,
        };
        let error = match fields.optional::<String>("class")? {
            None => None,
            Some(name) => {
                let class = member(ErrorClass::ALL, &name).ok_or_else(|| {
                    format!("`class` is one of {:?}, not `{name}`", ErrorClass::ALL)
                })?;
                let of = fields.required::<String>("model_kind")?;
                let kind = member(ModelKind::ALL, &of)
                    .ok_or_else(|| format!("`{of}` is no kind of model"))?;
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
        deed(move || Ok(json!({ "sessions": self.cluster.say(&scope, &notice) })))
    }
}
