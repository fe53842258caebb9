//! Frame names, as used by the schema and the control endpoint.

use nervix_wire::types::{ClientRequest, ReplyBody, RequestRejection, ServerBody};

macro_rules! names {
    ($function:ident, $all:ident, $type:ident { $($variant:ident $(($ignored:tt))?),+ $(,)? }) => {
        pub(crate) const $all: &[&str] = &[$(stringify!($variant)),+];

        pub(crate) fn $function(value: &$type) -> &'static str {
            match value {
                $($type::$variant $(($ignored))? => stringify!($variant),)+
            }
        }
    };
}

names!(request_kind, REQUESTS, ClientRequest {
    CommandRequest(_), SuggestRequest(_), ListDomainsRequest, SelectDomainRequest(_),
    AttachTransactionRequest(_), InspectTransactionRequest(_), SubscribeRequest(_),
    UnsubscribeRequest(_), CancelRequest(_), ChoiceLookupRequest(_), AttachDomainClockRequest(_),
    DetachDomainClockRequest(_), OpenIngestorRequest(_), SubmitBatchRequest(_),
    CloseIngestorRequest(_), OpenEmitterRequest(_), ReadEmitterBatchRequest(_),
    SettleEmitterBatchRequest(_), CloseEmitterRequest(_),
});

names!(reply_kind, REPLIES, ReplyBody {
    CommandOutcome(_), AttachOutcome(_), SuggestOutcome(_), DomainList(_),
    DomainSelectionOutcome(_), InspectionOutcome(_), SubscribeOutcome(_), UnsubscribeOutcome(_),
    CancelOutcome(_), RequestCancelled(_), RequestRejected(_), TransferPart(_), ChoiceOutcome(_),
    DomainClockAttachOutcome(_), DomainClockDetachOutcome(_), OpenIngestorOutcome(_),
    SubmissionOutcome(_), CloseIngestorOutcome(_), OpenEmitterOutcome(_),
    ReadEmitterBatchOutcome(_), SettleEmitterBatchOutcome(_), CloseEmitterOutcome(_),
    RequestProgress,
});

names!(unsolicited_kind, BODIES, ServerBody {
    Reply(_), ServerNotice(_), LeadershipObserved(_), DomainsObserved(_), DomainSnapshotObserved(_),
    ClusterObserved(_), SubscriptionRows(_), SubscriptionDeliveryLost(_),
    SubscriptionRowsSkipped(_), SubscriptionEnded(_), SessionEnding(_), DomainClockObserved(_),
    DomainClockAttachmentEnded(_), DomainClockTicked(_), ProducerAdmissionChanged(_),
    ProducerEnded(_),
});

/// Returns a server frame's name. A reply is named after its body.
pub(crate) fn body_kind(body: &ServerBody) -> &'static str {
    match body {
        ServerBody::Reply(reply) => reply_kind(&reply.body),
        other => unsolicited_kind(other),
    }
}

/// Returns the name of a rejection.
pub(crate) fn rejection(value: &RequestRejection) -> &'static str {
    match value {
        RequestRejection::InvalidRequest => "InvalidRequest",
        RequestRejection::UnsupportedRequest => "UnsupportedRequest",
        RequestRejection::UnsupportedValue => "UnsupportedValue",
        RequestRejection::DuplicateRequestId => "DuplicateRequestId",
        RequestRejection::ReplyTooLarge => "ReplyTooLarge",
        RequestRejection::TooManyRequestsInFlight => "TooManyRequestsInFlight",
        RequestRejection::ServerBusy => "ServerBusy",
    }
}

/// A client frame that could not be decoded.
pub(crate) const MALFORMED: &str = "Malformed";
/// Raw bytes injected as a server frame.
pub(crate) const INJECTED: &str = "Injected";

/// Matches a frame kind against a filter. `Reply` matches any reply and `None` any frame, except
/// for timer-driven frames, whose number is unpredictable.
pub(crate) fn matches(pattern: Option<&str>, actual: &str) -> bool {
    let is_periodic = matches!(actual, "DomainClockTicked" | "RequestProgress");
    match pattern {
        None => !is_periodic,
        Some("Reply") => REPLIES.contains(&actual) && !is_periodic,
        Some(pattern) => pattern == actual,
    }
}

pub(crate) fn is_request(kind: &str) -> bool {
    REQUESTS.contains(&kind)
}

pub(crate) fn is_server_frame(kind: &str) -> bool {
    REPLIES.contains(&kind) || BODIES.contains(&kind) || kind == INJECTED
}
