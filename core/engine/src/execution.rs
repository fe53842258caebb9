//! Prepared commands, and conversion of replies to outcomes (E-2, E-6 to E-8).

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use nervix_wire::types::{
    CommandDisposition, CommandOutcome, DomainInfo, DomainPace, DomainStatus, StatementDisposition,
    StatementOutcome, TransactionPreviewIdentity,
};

use crate::api::{ConnId, Disposition, ErrorKind, Outcome, SentParams, StatementReport};
use crate::statement::Route;

/// One logical command.
#[derive(Debug)]
pub(crate) struct Execution {
    pub(crate) query: Arc<str>,
    pub(crate) domain: Option<String>,
    pub(crate) reference: Arc<str>,
    /// Chosen on the first execution and fixed afterwards (E-2).
    pub(crate) route: Option<Route>,
    /// The only transaction that it may be sent in, if it was prepared for one.
    pub(crate) required_transaction: Option<Arc<str>>,
    /// The transaction it belongs to.
    pub(crate) transaction: Option<Arc<str>>,
    pub(crate) position: Option<u64>,
    pub(crate) preview: Option<TransactionPreviewIdentity>,
    /// It has been sent at least once, so it may have taken effect.
    pub(crate) written: bool,
    /// An earlier session may have sent it.
    pub(crate) recovered: bool,
    /// The parameters needed to recover it in another session.
    pub(crate) sent: Arc<OnceLock<SentParams>>,
    /// An attempt went unanswered, so a later refusal does not prove that it had no effect.
    pub(crate) in_doubt: bool,
    /// The exchange on which its request is in flight.
    pub(crate) in_flight: Option<ConnId>,
    pub(crate) outcome: Option<Arc<Outcome>>,
    /// Whether a call has received the outcome.
    pub(crate) reported: bool,
    /// The state of its archive transfer, if any.
    pub(crate) archive: Option<Archive>,
    /// Why the last attempt failed.
    pub(crate) cause: Option<(ErrorKind, String)>,
    /// The host has released its handle.
    pub(crate) released: bool,
    /// The server rejected the frame as malformed or oversized; do not retry automatically (T-6).
    pub(crate) malformed: bool,
    /// Set if the host abandoned this BEGIN's transaction. Holds entropy for the REVERT's
    /// reference.
    pub(crate) abandoned: Option<[u8; 10]>,
}

impl Execution {
    pub(crate) fn new(query: &str, domain: Option<String>, reference: Arc<str>) -> Self {
        Self {
            query: Arc::from(query),
            domain,
            reference,
            route: None,
            required_transaction: None,
            transaction: None,
            position: None,
            preview: None,
            written: false,
            recovered: false,
            sent: Arc::default(),
            in_doubt: false,
            in_flight: None,
            outcome: None,
            reported: false,
            archive: None,
            cause: None,
            released: false,
            malformed: false,
            abandoned: None,
        }
    }

    /// Creates an execution that recovers this one's outcome (E-2, E-3).
    pub(crate) fn to_recovery(&self) -> Self {
        Self {
            route: self.route.clone(),
            transaction: self.transaction.clone(),
            position: self.position,
            preview: self.preview.clone(),
            written: true,
            in_doubt: true,
            malformed: self.malformed,
            ..Self::new(
                &self.query,
                self.domain.clone(),
                Arc::clone(&self.reference),
            )
        }
    }

    /// Records the parameters of the first attempt.
    pub(crate) fn record_sent(&self) {
        self.sent.get_or_init(|| SentParams {
            reference: Arc::clone(&self.reference),
            position: self.position,
            preview: self.preview.clone(),
        });
    }

    pub(crate) fn may_have_happened(&self) -> bool {
        let transferring = |archive: &Archive| archive.prepared && archive.step.is_some();
        self.written || self.recovered || self.archive.as_ref().is_some_and(transferring)
    }
}

/// The progress of an archive transfer.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// Local preparation has finished.
    pub(crate) prepared: bool,
    /// The running step.
    pub(crate) step: Option<ConnId>,
    /// The most bytes transferred by any one attempt.
    pub(crate) max_transferred_bytes: u64,
    /// The outcome of a backup whose archive has not been downloaded yet.
    pub(crate) backup: Option<Outcome>,
}

/// Builds an outcome with only a disposition and a message.
pub(crate) fn outcome(disposition: Disposition, message: impl Into<String>) -> Outcome {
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

pub(crate) fn local(disposition: Disposition, message: impl Into<String>) -> Outcome {
    Outcome {
        decided_locally: true,
        ..outcome(disposition, message)
    }
}

pub(crate) fn to_outcome(reply: CommandOutcome) -> Outcome {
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
pub(crate) fn render_domains(domains: &[DomainInfo]) -> String {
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
