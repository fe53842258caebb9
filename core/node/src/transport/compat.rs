//! Downgrades messages from the newest protocol version, which the node uses internally.

use nervix_wire::types::{
    DomainClockAttachDisposition, DomainInfo, DomainStatus, ReplyBody, ServerBody, ServerMessage,
    SubscribeDisposition, TransactionOperation, UploadDisposition, UploadFailure,
};
use nervix_wire::{Dialect, ProtocolVersion};

/// Builds a message, replacing values that the dialect lacks.
pub(crate) fn downgrade_message(mut body: ServerBody, dialect: &Dialect) -> ServerMessage {
    if dialect.protocol == ProtocolVersion::Nxsm {
        match &mut body {
            ServerBody::DomainsObserved(observed) => downgrade_domains(&mut observed.domains),
            ServerBody::Reply(reply) => downgrade_reply(&mut reply.body),
            _ => {}
        }
    }
    ServerMessage { body }
}

fn downgrade_domains(domains: &mut [DomainInfo]) {
    for domain in domains {
        if domain.status == DomainStatus::Stopping {
            domain.status = DomainStatus::Running;
        }
    }
}

fn downgrade_reply(body: &mut ReplyBody) {
    match body {
        ReplyBody::DomainList(list) => downgrade_domains(&mut list.domains),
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

/// Whether a transaction may contain this operation. `nxel` excludes START and STOP.
pub(crate) fn has_operation(protocol: ProtocolVersion, operation: &TransactionOperation) -> bool {
    protocol == ProtocolVersion::Nxsm
        || !matches!(
            operation,
            TransactionOperation::StartDomainOperation(_)
                | TransactionOperation::StopDomainOperation(_)
        )
}

/// Downgrades an upload's disposition.
pub(crate) fn downgrade_upload(
    mut disposition: UploadDisposition,
    dialect: &Dialect,
) -> UploadDisposition {
    if let (ProtocolVersion::Nxsm, UploadDisposition::UploadFailed(failed)) =
        (dialect.protocol, &mut disposition)
    {
        if failed.failure == UploadFailure::IdentityConflict {
            failed.failure = UploadFailure::InstallationFailed;
        }
    }
    disposition
}
