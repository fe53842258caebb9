//! Converts replies to outcomes (E-6 to E-8).

use std::fmt::Write as _;

use nervix_wire::types::{
    CommandDisposition, CommandOutcome, DomainInfo, DomainPace, DomainStatus, StatementDisposition,
    StatementOutcome,
};

use crate::api::{Disposition, Outcome, StatementReport};

/// Builds an outcome with only a disposition and a message.
pub(super) fn outcome(disposition: Disposition, message: impl Into<String>) -> Outcome {
    Outcome {
        disposition,
        message: message.into(),
        reference: None,
        diagnostics: Vec::new(),
        statements: Vec::new(),
        origin: None,
        already_existed: false,
        decided_locally: false,
        subscription: None,
        backup: None,
        restore: None,
        uploaded: None,
        upload_failure: None,
        domains: None,
        transaction: None,
        inspection: None,
        admission: None,
        state: None,
    }
}

pub(super) fn local(disposition: Disposition, message: impl Into<String>) -> Outcome {
    Outcome {
        decided_locally: true,
        ..outcome(disposition, message)
    }
}

pub(super) fn to_outcome(reply: CommandOutcome) -> Outcome {
    let (disposition, already_existed) = match &reply.disposition {
        CommandDisposition::CommandCompleted(completed) => {
            (Disposition::Completed, completed.already_existed)
        }
        CommandDisposition::RequestFailed => (Disposition::Failed, false),
        CommandDisposition::LeaderRedirect(_) => (Disposition::NotLeader, false),
        CommandDisposition::TransactionDetached(_) => (Disposition::TransactionDetached, false),
        CommandDisposition::TransactionTakenOver(_) => (Disposition::TransactionTakenOver, false),
        CommandDisposition::OutcomeUnknown(_) => (Disposition::OutcomeUnknown, false),
        CommandDisposition::ExecutionReferenceConflict(_) => {
            (Disposition::ExecutionReferenceConflict, false)
        }
        CommandDisposition::ExecutionReferenceExpired => {
            (Disposition::ExecutionReferenceExpired, false)
        }
        CommandDisposition::PreviewStale(_) => (Disposition::PreviewStale, false),
    };
    Outcome {
        reference: Some(reply.execution_reference),
        diagnostics: reply.diagnostics,
        statements: reply
            .statements
            .into_iter()
            .map(to_statement_report)
            .collect(),
        origin: Some(reply.origin),
        already_existed,
        backup: reply.backup,
        restore: reply.restore,
        transaction: reply.transaction,
        inspection: reply.inspection.map(Box::new),
        admission: reply.transaction_admission,
        state: reply.state.map(|state| state.result),
        ..outcome(disposition, reply.message)
    }
}

fn to_statement_report(reply: StatementOutcome) -> StatementReport {
    let (disposition, already_existed) = match &reply.disposition {
        StatementDisposition::CommandCompleted(completed) => {
            (Disposition::Completed, completed.already_existed)
        }
        StatementDisposition::RequestFailed => (Disposition::Failed, false),
        StatementDisposition::LeaderRedirect(_) => (Disposition::NotLeader, false),
    };
    StatementReport {
        disposition,
        already_existed,
        message: reply.message,
        diagnostics: reply.diagnostics,
    }
}

/// Formats one domain per line.
pub(super) fn render_domains(domains: &[DomainInfo]) -> String {
    let mut text = String::new();
    for info in domains {
        if !text.is_empty() {
            text.push('\n');
        }
        let status = match info.status {
            DomainStatus::Stopped => "stopped",
            DomainStatus::Running => "running",
            DomainStatus::Paused => "paused",
            DomainStatus::Stopping => "stopping",
        };
        // Writing to a String cannot fail.
        let _ = match &info.pace {
            DomainPace::UnpacedDomain => write!(text, "{}: {status}, unpaced", info.domain),
            DomainPace::PacedDomain(pace) => write!(
                text,
                "{}: {status}, paced with period {} ns and skew {} ns",
                info.domain, pace.period_nanos, pace.skew_nanos
            ),
        };
        let _ = write!(text, ", start version {}", info.start_version);
    }
    text
}
