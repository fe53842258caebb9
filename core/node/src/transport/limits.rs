//! Limit negotiation (F-10): the node's announcement, and a client's offer for an archive call.

use http::{HeaderMap, HeaderName, HeaderValue, Response};
use nervix_wire::{Dialect, Limits, ProtocolVersion};

use crate::transport::grpc::{self, Status};

/// Marks a call that was refused only because of its limits, and had no effect.
const LIMITS_CHANGED_HEADER: HeaderName = HeaderName::from_static("nervix-session-bounds-changed");
/// The header that faults corrupt.
const DEPTH_HEADER: HeaderName = HeaderName::from_static("nervix-session-nesting-depth");

/// An injected defect in the announced limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitsDefect {
    /// Omit the limits in any protocol version.
    None,
    /// Announce the limits in any protocol version.
    All,
    Missing,
    Repeated,
    Malformed,
    Inconsistent,
    /// Announce valid limits that differ from the node's.
    Other,
    /// Send a limits refusal with a malformed marker.
    MalformedMarker,
}

impl LimitsDefect {
    pub(crate) const ALL: &'static [(&'static str, Self)] = &[
        ("none", Self::None),
        ("all", Self::All),
        ("missing", Self::Missing),
        ("repeated", Self::Repeated),
        ("malformed", Self::Malformed),
        ("inconsistent", Self::Inconsistent),
        ("other", Self::Other),
        ("unclear", Self::MalformedMarker),
    ];
}

/// Puts the limits of a dialect into the headers of a response.
pub(crate) fn announce(headers: &mut HeaderMap, dialect: &Dialect, damage: Option<LimitsDefect>) {
    let silent = match damage {
        None => dialect.protocol == ProtocolVersion::Nxsm,
        Some(damage) => damage == LimitsDefect::None,
    };
    if silent {
        return;
    }
    for (key, value) in Limits::KEYS.into_iter().zip(dialect.limits.values()) {
        headers.insert(HeaderName::from_static(key), HeaderValue::from(value));
    }
    match damage {
        None | Some(LimitsDefect::None | LimitsDefect::All) => {}
        Some(LimitsDefect::Missing) => drop(headers.remove(DEPTH_HEADER)),
        Some(LimitsDefect::Repeated) => drop(headers.append(DEPTH_HEADER, HeaderValue::from(64))),
        Some(LimitsDefect::Malformed) => {
            drop(headers.insert(DEPTH_HEADER, HeaderValue::from_static("+64")))
        }
        Some(LimitsDefect::Inconsistent) => {
            drop(headers.insert(DEPTH_HEADER, HeaderValue::from(129)))
        }
        Some(LimitsDefect::Other) => {
            let other = if dialect.limits.depth == 65 { 66 } else { 65 };
            headers.insert(DEPTH_HEADER, HeaderValue::from(other));
        }
        Some(LimitsDefect::MalformedMarker) => {
            if headers.contains_key(LIMITS_CHANGED_HEADER) {
                headers.append(LIMITS_CHANGED_HEADER, HeaderValue::from(1));
            }
        }
    }
}

/// Refuses an archive call whose offered limits differ from the node's. `nxsm` offers none.
pub(crate) fn refuse_offer(
    offered: &HeaderMap,
    dialect: &Dialect,
    damage: Option<LimitsDefect>,
) -> Option<Response<()>> {
    if dialect.protocol == ProtocolVersion::Nxsm {
        return None;
    }
    let values = |key: &str| {
        let values = offered.get_all(key).iter();
        values.map(HeaderValue::as_bytes).collect()
    };
    let malformed = match Limits::announced(values) {
        Ok(Some(limits)) if limits == dialect.limits => return None,
        Ok(Some(_)) => {
            let status = Status::new(grpc::FAILED_PRECONDITION, "this node has other limits");
            let mut response = status.response();
            response
                .headers_mut()
                .insert(LIMITS_CHANGED_HEADER, HeaderValue::from(1));
            announce(response.headers_mut(), dialect, damage);
            return Some(response);
        }
        Ok(None) => "the call offers no limits".to_owned(),
        Err(reason) => reason,
    };
    Some(Status::new(grpc::INVALID_ARGUMENT, malformed).response())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn announced(headers: &HeaderMap) -> Result<Option<Limits>, String> {
        Limits::announced(|key| {
            let values = headers.get_all(key).iter();
            values.map(HeaderValue::as_bytes).collect()
        })
    }

    // rule: F-10
    #[test]
    fn only_nxel_announces_limits_by_default() {
        let limits = Some(Limits::default());
        for (protocol, damage, read) in [
            (ProtocolVersion::Nxsm, None, Some(None)),
            (ProtocolVersion::Nxel, None, Some(limits)),
            (ProtocolVersion::Nxsm, Some(LimitsDefect::All), Some(limits)),
            (ProtocolVersion::Nxel, Some(LimitsDefect::None), Some(None)),
            (ProtocolVersion::Nxel, Some(LimitsDefect::Missing), None),
            (ProtocolVersion::Nxel, Some(LimitsDefect::Repeated), None),
            (ProtocolVersion::Nxel, Some(LimitsDefect::Malformed), None),
            (
                ProtocolVersion::Nxsm,
                Some(LimitsDefect::Inconsistent),
                None,
            ),
        ] {
            let mut headers = HeaderMap::new();
            announce(&mut headers, &Dialect::new(protocol), damage);
            assert_eq!(announced(&headers).ok(), read, "{protocol:?} {damage:?}");
        }
    }

    // rule: F-10
    #[test]
    fn accepts_matching_offer() {
        let nxel = Dialect::new(ProtocolVersion::Nxel);
        let mut offer = HeaderMap::new();
        assert!(refuse_offer(&offer, &Dialect::default(), None).is_none());
        let status = |offer: &HeaderMap| {
            let refusal = refuse_offer(offer, &nxel, None)?;
            let changed = refusal.headers().contains_key(LIMITS_CHANGED_HEADER);
            assert_eq!(announced(refusal.headers()).unwrap().is_some(), changed);
            Some(
                refusal.headers()["grpc-status"]
                    .to_str()
                    .unwrap()
                    .to_owned(),
            )
        };
        assert_eq!(status(&offer), Some("3".to_owned()));
        announce(&mut offer, &nxel, None);
        assert_eq!(status(&offer), None);
        announce(&mut offer, &nxel, Some(LimitsDefect::Other));
        assert_eq!(status(&offer), Some("9".to_owned()));
        announce(&mut offer, &nxel, Some(LimitsDefect::Malformed));
        assert_eq!(status(&offer), Some("3".to_owned()));
    }
}
