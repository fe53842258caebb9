//! One prepared command, whether it may have run, and how its failures are reported (E-2, E-3).

use std::sync::{Arc, OnceLock};

use nervix_wire::types::TransactionPreviewIdentity;

use super::archives::Archive;
use super::outcomes::local;
use crate::api::{
    single_line, truncate_message, Disposition, Error, ErrorKind, Outcome, SentParams,
    SubscriptionId,
};
use crate::statement::{Route, TransactionEffect};
use crate::subscriptions::Subscriptions;

/// The possible effect of the attempts at a command.
///
/// An attempt counts as having run from the moment it is sent until [`Attempts::refuse`] proves
/// otherwise. A path that forgets to update this state therefore errs towards uncertainty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempts {
    Unsent,
    /// Every attempt was refused without effect.
    Refused,
    /// The latest attempt may have run, but no earlier one did.
    Sent,
    /// An earlier attempt may have run, whatever happens to the latest one.
    InDoubt,
}

impl Attempts {
    pub(super) fn send(&mut self) {
        *self = match self.may_have_run() {
            true => Self::InDoubt,
            false => Self::Sent,
        };
    }

    /// Records that the latest attempt had no effect.
    pub(super) fn refuse(&mut self) {
        if *self == Self::Sent {
            *self = Self::Refused;
        }
    }

    pub(super) fn may_have_run(self) -> bool {
        matches!(self, Self::Sent | Self::InDoubt)
    }
}

/// A reason to end a call without the command's own outcome. Its text describes the problem only:
/// [`Execution::report`] adds what is known about the command.
#[derive(Debug)]
pub(super) enum Failure {
    /// The call was cancelled, or the host's deadline passed.
    Stopped(ErrorKind, String),
    /// The client has given up waiting for an outcome.
    Unresolved(ErrorKind, String),
    /// The latest attempt failed, or another cannot be made.
    Error(ErrorKind, String),
    /// The server found the request defective, so it must not be sent again (T-6, C-8).
    Malformed(String),
    /// The same as `Error`, for a refusal that hosts receive as an outcome. The hint is appended to
    /// its message if it is definite.
    Outcome(Box<Outcome>, &'static str),
}

impl Failure {
    pub(super) fn outcome(outcome: Outcome) -> Self {
        Self::Outcome(Box::new(outcome), "")
    }

    /// Returns a refusal by the client itself.
    pub(super) fn local(message: impl Into<String>) -> Self {
        Self::outcome(local(Disposition::Failed, message))
    }

    /// Returns the error kind and the problem, truncated so that advice after it stays visible.
    fn cause(&self) -> Error {
        let (kind, reason) = match self {
            Self::Stopped(kind, reason)
            | Self::Unresolved(kind, reason)
            | Self::Error(kind, reason) => (*kind, reason),
            Self::Malformed(reason) => (ErrorKind::Rejected, reason),
            Self::Outcome(outcome, _) => (ErrorKind::Rejected, &outcome.message),
        };
        Error::new(kind, single_line(&truncate_message(reason.clone())))
    }
}

/// One logical command.
#[derive(Debug)]
pub(super) struct Execution {
    pub(super) query: Arc<str>,
    pub(super) domain: Option<String>,
    pub(super) reference: Arc<str>,
    /// Set when a request is first sent. A command's route is fixed from then on (E-2).
    pub(super) route: Option<Route>,
    /// The only transaction that it may be sent in, if it was prepared for one.
    pub(super) required_transaction: Option<Arc<str>>,
    /// The transaction it belongs to.
    pub(super) transaction: Option<Arc<str>>,
    pub(super) position: Option<u64>,
    pub(super) preview: Option<TransactionPreviewIdentity>,
    /// The host supplied the reference, so the transaction of the first attempt is not known.
    pub(super) recovered: bool,
    /// The parameters needed to recover it in another session.
    pub(super) sent: Arc<OnceLock<SentParams>>,
    pub(super) attempts: Attempts,
    pub(super) outcome: Option<Arc<Outcome>>,
    /// Whether a call has received the outcome.
    pub(super) reported: bool,
    /// The state of its archive transfer, if any.
    pub(super) archive: Option<Box<Archive>>,
    /// Why the last attempt failed.
    pub(super) cause: Option<(ErrorKind, String)>,
    /// The host has released its handle.
    pub(super) released: bool,
    /// The server rejected the frame as malformed or oversized; do not retry automatically (T-6).
    pub(super) malformed: bool,
    /// A `Failure::Malformed` that no call waited for. The next call reports it and sends nothing.
    pub(super) unreported_defect: Option<String>,
    /// Set if the host abandoned this BEGIN's transaction. Holds entropy for the REVERT's
    /// reference.
    pub(super) abandoned: Option<[u8; 10]>,
}

impl Execution {
    pub(super) fn new(query: &str, domain: Option<String>, reference: Arc<str>) -> Self {
        Self {
            query: Arc::from(query),
            domain,
            reference,
            route: None,
            required_transaction: None,
            transaction: None,
            position: None,
            preview: None,
            recovered: false,
            sent: Arc::default(),
            attempts: Attempts::Unsent,
            outcome: None,
            reported: false,
            archive: None,
            cause: None,
            released: false,
            malformed: false,
            unreported_defect: None,
            abandoned: None,
        }
    }

    /// Creates an execution that recovers this one's outcome (E-2, E-3).
    pub(super) fn to_recovery(&self) -> Self {
        Self {
            route: self.route.clone(),
            transaction: self.transaction.clone(),
            position: self.position,
            preview: self.preview.clone(),
            attempts: Attempts::InDoubt,
            malformed: self.malformed,
            ..Self::new(
                &self.query,
                self.domain.clone(),
                Arc::clone(&self.reference),
            )
        }
    }

    /// Records the parameters of the first attempt.
    pub(super) fn record_sent(&self) {
        self.sent.get_or_init(|| SentParams {
            reference: Arc::clone(&self.reference),
            position: self.position,
            preview: self.preview.clone(),
        });
    }

    /// Returns the effect on the transaction, if it has been sent as a command request.
    pub(super) fn effect(&self) -> Option<TransactionEffect> {
        match self.route {
            Some(Route::Command(effect)) => Some(effect),
            _ => None,
        }
    }

    /// Returns the subscription that it opened, while the session knows it.
    pub(super) fn subscription(&self, subscriptions: &Subscriptions) -> Option<SubscriptionId> {
        let opened = self.outcome.as_ref()?.subscription.as_ref()?;
        subscriptions.opened_by(&opened.name, &self.query)
    }

    /// Returns the outcome of a completed backup whose archive has yet to be downloaded.
    pub(super) fn pending_backup(&self) -> Option<&Outcome> {
        self.archive.as_ref()?.backup.as_ref()
    }

    /// Decides what the host is told about a failure. Every failure of a command passes through
    /// here, so none is definite while an attempt may have run (E-3, D-4, W-5).
    pub(super) fn report(&self, failure: Failure) -> Result<Outcome, Error> {
        const RECOVER: &str = "execute the same execution again to learn its outcome";
        const CHECK: &str = "do not send it again unchanged, and check for its effects";
        const ELSEWHERE: &str = "recover it in a new session, by its reference";
        let reference = &self.reference;
        if self.pending_backup().is_some() {
            return Err(describe_download_failure(&failure).with_reference(reference));
        }
        let cause = failure.cause();
        let malformed = matches!(failure, Failure::Malformed(_));
        let is_definite = !self.attempts.may_have_run();
        let (kind, message) = match failure {
            Failure::Stopped(kind, reason) => {
                const RUN: &str = "execute the same execution again to run it";
                let effect = match self.attempts {
                    Attempts::Unsent => format!("the command was not sent; {RUN}"),
                    Attempts::Refused if kind == ErrorKind::Cancelled => {
                        format!("the command had no effect; {RUN}")
                    }
                    _ => format!("the command may have happened or may still happen; {RECOVER}"),
                };
                (kind, format!("{reason}: {effect} (reference {reference})"))
            }
            // D-4 makes this uncertain even if every attempt so far was refused.
            Failure::Unresolved(kind, reason) if self.attempts == Attempts::Unsent => {
                let reason = truncate_message(reason);
                (kind, format!("the command was not sent: {reason}"))
            }
            Failure::Error(kind, reason) if is_definite => {
                (kind, format!("{reason}; the command had no effect"))
            }
            Failure::Malformed(reason) if is_definite => (
                ErrorKind::Rejected,
                format!("{reason}; the command had no effect"),
            ),
            Failure::Outcome(mut outcome, hint) if is_definite => {
                outcome.message.push_str(hint);
                return Ok(*outcome);
            }
            _ => {
                let reason = &cause.message;
                let advice = match cause.kind {
                    _ if malformed => CHECK,
                    ErrorKind::Closed => ELSEWHERE,
                    _ => RECOVER,
                };
                let message = format!(
                    "the outcome of command {reference} is unknown; it may have happened: \
                     {reason}; {advice}"
                );
                (ErrorKind::Uncertain, message)
            }
        };
        Err(Error {
            malformed: malformed && kind == ErrorKind::Uncertain,
            cause: Some(Box::new(cause)),
            ..Error::new(kind, message).with_reference(reference)
        })
    }
}

/// A failed download is never presented as a failure of the backup itself.
fn describe_download_failure(failure: &Failure) -> Error {
    const FETCH: &str = "execute the same execution again to fetch it";
    let is_stopped = matches!(failure, Failure::Stopped(..));
    let cause = failure.cause();
    let (kind, advice) = match cause.kind {
        ErrorKind::Rejected => (cause.kind, "make another backup"),
        ErrorKind::Closed => (
            cause.kind,
            "recover the command in a new session to fetch it",
        ),
        _ if is_stopped => (cause.kind, FETCH),
        _ => (ErrorKind::Transport, FETCH),
    };
    let reason = &cause.message;
    let message =
        format!("the backup completed, but its archive was not downloaded: {reason}; {advice}");
    Error {
        // A cause with CLOSED would say that the command had no effect.
        cause: is_stopped.then(|| Box::new(cause)),
        ..Error::new(kind, message)
    }
}
