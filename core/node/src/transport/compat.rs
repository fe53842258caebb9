//! The node thinks in the words of the newest form of the protocol. Owns what an older form says instead, and the frames that come of
//! it. Must not know who is spoken to.

use nervix_wire::types::{
    DomainClockAttachDisposition, DomainInfo, DomainStatus, ReplyBody, ServerBody, ServerMessage,
    SubscribeDisposition, TransactionOperation, UploadDisposition, UploadFailure,
};
use nervix_wire::{Dialect, ProtocolVersion};

/// The message of a body, in the words that the dialect has.
pub fn message(mut body: ServerBody, dialect: &Dialect) -> ServerMessage {
    if dialect.protocol == ProtocolVersion::Nxsm {
        match &mut body {
            ServerBody::DomainsObserved(observed) => say_domains(&mut observed.domains),
            ServerBody::Reply(reply) => say_reply(&mut reply.body),
            _ => {}
        }
    }
    ServerMessage { body }
}

fn say_domains(domains: &mut [DomainInfo]) {
    for domain in domains {
        if domain.status == DomainStatus::Stopping {
            domain.status = DomainStatus::Running;
        }
    }
}

fn say_reply(body: &mut ReplyBody) {
    match body {
        ReplyBody::DomainList(list) => say_domains(&mut list.domains),
        ReplyBody::SubscribeOutcome(outcome) => {
            if let SubscribeDisposition::SubscriptionRefused(_) = outcome.disposition {
                outcome.disposition = SubscribeDisposition::RequestFailed;
            }
        }
        ReplyBody::DomainClockAttachOutcome(outcome) => {
            if let DomainClockAttachDisposition::DomainClockAttachRefused(_) = outcome.disposition {
                outcome.disposition = DomainClockAttachDisposition::RequestFailed;
            }
        }
        _ => {}
    }
}

/// Whether a transaction may hold this operation: domains are started and stopped outside of one since the newer form.
pub fn has_operation(protocol: ProtocolVersion, operation: &TransactionOperation) -> bool {
    protocol == ProtocolVersion::Nxsm
        || !matches!(
            operation,
            TransactionOperation::StartDomainOperation(_)
                | TransactionOperation::StopDomainOperation(_)
        )
}

/// The same for what an upload comes to.
pub fn upload(mut disposition: UploadDisposition, dialect: &Dialect) -> UploadDisposition {
    if let (ProtocolVersion::Nxsm, UploadDisposition::UploadFailed(failed)) =
        (dialect.protocol, &mut disposition)
    {
        if failed.failure == UploadFailure::IdentityConflict {
            failed.failure = UploadFailure::InstallationFailed;
        }
    }
    disposition
}
