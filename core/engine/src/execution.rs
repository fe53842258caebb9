//! Prepared commands, and outcomes made from replies (E-2, E-6 to E-8).
//!
//! Owns what must be kept of a command until its outcome is known. Knows nothing of connections.

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use nervix_wire::types::{
    CommandDisposition, CommandOutcome, DomainInfo, DomainPace, DomainStatus, StatementDisposition,
    StatementOutcome, TransactionPreviewIdentity,
};

use crate::api::{ConnId, Disposition, ErrorKind, Outcome, Sent, StatementReport};
use crate::statement::Route;

/// One logical command.
#[derive(Debug)]
pub(crate) struct Execution {
    pub(crate) query: Arc<str>,
    pub(crate) domain: Option<String>,
    pub(crate) reference: Arc<str>,
    /// What it is sent as; decided when it is first executed, and the same ever after (E-2).
    pub(crate) route: Option<Route>,
    /// The only transaction that it may be sent in, if it was prepared for one.
    pub(crate) bound: Option<Arc<str>>,
    /// The transaction it belongs to.
    pub(crate) transaction: Option<Arc<str>>,
    pub(crate) position: Option<u64>,
    pub(crate) preview: Option<TransactionPreviewIdentity>,
    /// It was written to some session, so it may have happened.
    pub(crate) written: bool,
    /// It may have been sent before this session knew of it.
    pub(crate) recovered: bool,
    /// For whoever wants to repeat it in another session.
    pub(crate) sent: Arc<OnceLock<Sent>>,
    /// An attempt ended without an answer, so a later refusal says nothing about the first.
    pub(crate) doubtful: bool,
    /// The exchange that a request of it is in flight on.
    pub(crate) flight: Option<ConnId>,
    pub(crate) outcome: Option<Arc<Outcome>>,
    /// Whether a call has received the outcome.
    pub(crate) reported: bool,
    /// What is known of its archive, if it has one.
    pub(crate) archive: Option<Archive>,
    /// Why the last attempt came to nothing.
    pub(crate) cause: Option<(ErrorKind, String)>,
    /// The host let go of it.
    pub(crate) released: bool,
    /// The server found its frame malformed or oversized: only the host sends it again (T-6).
    pub(crate) malformed: bool,
    /// The host abandoned the transaction that this BEGIN began, or may have begun: random bytes for the reference of a REVERT.
    pub(crate) abandoned: Option<[u8; 10]>,
}

impl Execution {
    pub(crate) fn new(query: &str, domain: Option<String>, reference: Arc<str>) -> Self {
        Self {
            query: Arc::from(query),
            domain,
            reference,
            route: None,
            bound: None,
            transaction: None,
            position: None,
            preview: None,
            written: false,
            recovered: false,
            sent: Arc::default(),
            doubtful: false,
            flight: None,
            outcome: None,
            reported: false,
            archive: None,
            cause: None,
            released: false,
            malformed: false,
            abandoned: None,
        }
    }

    /// The same command as another execution: whatever runs it recovers what this one did (E-2, E-3).
    pub(crate) fn repetition(&self) -> Self {
        Self {
            route: self.route.clone(),
            transaction: self.transaction.clone(),
            position: self.position,
            preview: self.preview.clone(),
            written: true,
            doubtful: true,
            malformed: self.malformed,
            ..Self::new(
                &self.query,
                self.domain.clone(),
                Arc::clone(&self.reference),
            )
        }
    }

    /// Keeps what it was first sent with.
    pub(crate) fn note_sent(&self) {
        self.sent.get_or_init(|| Sent {
            reference: Arc::clone(&self.reference),
            position: self.position,
            preview: self.preview.clone(),
        });
    }

    pub(crate) fn may_have_happened(&self) -> bool {
        let moving = |archive: &Archive| archive.prepared && archive.step.is_some();
        self.written || self.recovered || self.archive.as_ref().is_some_and(moving)
    }
}

/// How far a command's archive is.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// This machine is ready for it.
    pub(crate) prepared: bool,
    /// The step under way.
    pub(crate) step: Option<ConnId>,
    /// The most bytes that one attempt moved.
    pub(crate) moved: u64,
    /// The outcome of a backup whose archive is not here yet.
    pub(crate) backup: Option<Outcome>,
}

/// An outcome of this side of the wire.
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

pub(crate) fn of_command(reply: CommandOutcome) -> Outcome {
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
        statements: reply.statements.into_iter().map(of_statement).collect(),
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

fn of_statement(reply: StatementOutcome) -> StatementReport {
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

/// One domain a line.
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
