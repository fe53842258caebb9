//! Archive transfers for uploads, backups and restores (U-1 to U-5, A-1 to A-8, W-1 to W-5). This
//! module sequences the steps; the runner performs the I/O.

use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    BackupDownloadFailed, BackupDownloadFailure, CommandDisposition, CommandOutcome,
    LeaderEndpoints, LeaderRedirect, OutcomeOrigin, RestoreDisposition, RestoreReply,
    RestoreUploadFailure, UploadDisposition, UploadFailure, UploadReply,
};
use nervix_wire::{Limits, Violation};

use super::execution::{Attempts, Failure};
use super::outcomes::{outcome, to_outcome};
use super::{CommandContext, Commands, ConnectionChange};
use crate::api::{
    truncate_message, ArchiveEnd, ArchiveStep, Cause, ConnId, Disposition, ErrorKind, ExecutionId,
    Local, Outcome, Output,
};
use crate::invariant::expected;
use crate::origin::Origin;
use crate::statement::{backup_file, Route, TransactionEffect};
use crate::status::{is_temporary, INTERNAL, OUT_OF_RANGE, UNAUTHENTICATED, UNAVAILABLE};

/// The request id of an upload or restore, whose RPC carries a single request.
pub const ARCHIVE_REQUEST_ID: u64 = 1;

/// The progress of an archive transfer.
#[derive(Debug, Default)]
pub(super) struct Archive {
    /// Local preparation has finished.
    pub(super) prepared: bool,
    /// The outcome of a backup whose archive has not been downloaded yet.
    pub(super) backup: Option<Outcome>,
    /// The running step.
    step: Option<ConnId>,
    /// The server of the latest transfer.
    server: Option<Origin>,
    /// The limits that this server asked for instead of those of its exchange (F-10).
    limits: Option<Limits>,
    /// The server to try the next download from, instead of the session's.
    holder: Option<Origin>,
}

impl Commands {
    pub(super) fn archive(&self, id: ExecutionId) -> Option<&Archive> {
        self.executions.get(&id)?.archive.as_deref()
    }

    fn archive_mut(&mut self, id: ExecutionId) -> Option<&mut Archive> {
        Some(
            self.executions
                .get_mut(&id)?
                .archive
                .get_or_insert_default(),
        )
    }

    pub(super) fn has_archive_step(&self, id: ExecutionId) -> bool {
        self.archive(id)
            .is_some_and(|archive| archive.step.is_some())
    }

    /// Starts the local work that must precede sending the command. Returns false if none remains.
    pub(super) fn prepare_archive(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        route: &Route,
    ) -> bool {
        let is_prepared = self.archive(id).is_some_and(|archive| archive.prepared);
        let Some(execution) = self.executions.get(&id).filter(|_| !is_prepared) else {
            return false;
        };
        let local = match route {
            Route::Upload { directory, .. } if execution.domain.is_some() => {
                Some(Local::Directory(directory.clone()))
            }
            Route::Restore { file, .. } => Some(Local::Archive(file.clone())),
            Route::Command(TransactionEffect::Backup) => {
                backup_file(&execution.query).map(Local::Backup)
            }
            _ => None,
        };
        let Some(local) = local else { return false };
        self.begin_step(cx, id, ArchiveStep::Prepare(local));
        true
    }

    /// Starts an attempt at an upload or a restore. Does nothing while connecting.
    pub(super) fn send_archive(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        step: impl FnOnce(Origin) -> ArchiveStep,
    ) {
        let (Some(exchange), Some(execution)) =
            (cx.usable_exchange(), self.executions.get_mut(&id))
        else {
            return;
        };
        let origin = exchange.origin.clone();
        execution.attempts.send();
        let archive = execution.archive.get_or_insert_default();
        if archive.server.replace(origin.clone()).as_ref() != Some(&origin) {
            archive.limits = None;
        }
        self.begin_step(cx, id, step(origin));
    }

    /// Downloads the archive of a completed backup. Returns false for any other command.
    pub(super) fn download(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) -> bool {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return false;
        };
        let Some(summary) = execution
            .pending_backup()
            .and_then(|outcome| outcome.backup.clone())
        else {
            return false;
        };
        let reference = Arc::clone(&execution.reference);
        let holder = self
            .archive_mut(id)
            .and_then(|archive| archive.holder.take());
        if let Some(origin) = holder.or_else(|| Some(cx.usable_exchange()?.origin.clone())) {
            self.begin_step(
                cx,
                id,
                ArchiveStep::Download {
                    origin,
                    reference,
                    summary,
                },
            );
        }
        true
    }

    /// Starts a step of the command at the front of the queue.
    fn begin_step(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, step: ArchiveStep) {
        let remaining = self
            .queue
            .front()
            .map(|run| run.deadline().since(cx.session.now));
        let Some(archive) = expected(self.archive_mut(id)) else {
            return;
        };
        let conn = ConnId::next(cx.next_conn);
        let mut dialect = cx
            .current_exchange()
            .map(|exchange| exchange.dialect)
            .unwrap_or_default();
        dialect.limits = archive.limits.unwrap_or(dialect.limits);
        archive.step = Some(conn);
        self.archive_steps.insert(conn, id);
        cx.session.outputs.push_back(Output::Archive {
            conn,
            execution: id,
            dialect,
            timeout: remaining.unwrap_or(Duration::ZERO),
            address: cx
                .servers
                .last_used
                .as_ref()
                .filter(|used| Some(&used.origin) == step.origin())
                .and_then(|used| used.address),
            step,
        });
    }

    /// Holds back a completed backup's outcome until its archive is downloaded.
    pub(super) fn on_backup_completed(
        &mut self,
        cx: &CommandContext<'_>,
        id: ExecutionId,
        outcome: Outcome,
    ) {
        if let Some(execution) = self.executions.get_mut(&id) {
            // No refusal of a download undoes the backup.
            execution.attempts = Attempts::InDoubt;
            execution.archive.get_or_insert_default().backup = Some(outcome);
        }
        // A backup that completes just before its deadline still gets time to download.
        let config = cx.session.config;
        let earliest = cx.session.now + config.retry_timeout.min(config.archive_timeout);
        self.queue
            .update_deadlines(id, |deadline| deadline.max(earliest));
    }

    pub(crate) fn on_archive_end(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        end: ArchiveEnd,
    ) {
        let Some(id) = self.archive_steps.remove(&conn) else {
            return;
        };
        let Some(archive) = expected(self.archive_mut(id)) else {
            return;
        };
        archive.step = None;
        match end {
            ArchiveEnd::Done => match archive.backup.take() {
                Some(outcome) => self.settle(cx, id, outcome),
                None => {
                    archive.prepared = true;
                    // Local preparation does not count against the timeout.
                    let deadline = cx.session.now + cx.session.config.archive_timeout;
                    self.queue.update_deadlines(id, |_| deadline);
                }
            },
            ArchiveEnd::Failed(reason) => {
                self.on_refused(id);
                self.fail(cx, id, Failure::Error(ErrorKind::InvalidArgument, reason));
            }
            ArchiveEnd::LimitsChanged(limits) => {
                archive.limits = Some(limits);
                self.on_refused(id);
                self.retry(cx, id, "the server keeps changing its limits".to_owned());
            }
            ArchiveEnd::Uploaded(reply) => self.on_uploaded(cx, id, reply),
            ArchiveEnd::Restored(reply) => self.on_restored(cx, conn, id, *reply),
            ArchiveEnd::Refused(refusal) => self.on_download_refused(cx, id, refusal),
            ArchiveEnd::StoredElsewhere(holder) => self.on_stored_elsewhere(cx, id, &holder),
            ArchiveEnd::Redirected(redirect) => self.on_archive_redirected(cx, id, &redirect),
            ArchiveEnd::Lost { cause, fully_sent } => {
                // A server cannot apply a partial archive.
                if !fully_sent {
                    self.on_refused(id);
                }
                self.on_archive_lost(cx, id, &cause);
            }
        }
    }

    /// Handles the reply to an upload (U-3, U-4).
    fn on_uploaded(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, reply: UploadReply) {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return;
        };
        let is_refused = matches!(reply.disposition, UploadDisposition::UploadFailed(_));
        if !matches_request(reply.request_id, is_refused) {
            return self.on_archive_violation(cx, id, "U-3", "the reply to another upload");
        }
        let failed = Outcome {
            reference: Some(execution.reference.to_string()),
            diagnostics: reply.diagnostics,
            ..outcome(Disposition::Failed, reply.message)
        };
        match reply.disposition {
            UploadDisposition::ResourceInstalled(installed) => {
                if *installed.upload_identity != *execution.reference {
                    return self.on_archive_violation(
                        cx,
                        id,
                        "U-3",
                        "the outcome of another upload",
                    );
                }
                let outcome = Outcome {
                    disposition: Disposition::Completed,
                    uploaded: Some(installed.version),
                    origin: Some(installed.origin),
                    ..failed
                };
                self.settle(cx, id, outcome);
            }
            UploadDisposition::UploadFailed(refusal) => {
                let outcome = Outcome {
                    upload_failure: Some(refusal.failure),
                    ..failed
                };
                match refusal.failure {
                    // This also stands for an installation that could not be confirmed. A
                    // repetition may yet find it completed, so it is not cached.
                    UploadFailure::InstallationFailed => {
                        let outcome = Outcome {
                            disposition: Disposition::OutcomeUnknown,
                            ..outcome
                        };
                        self.finish_all(cx, id, &Ok(Arc::new(outcome)));
                    }
                    // The identity names another archive, so no attempt installed this one. The
                    // archive of an earlier session may be that other one.
                    UploadFailure::IdentityConflict if !execution.recovered => {
                        self.settle(cx, id, outcome);
                    }
                    _ => {
                        self.on_refused(id);
                        self.fail(cx, id, Failure::outcome(outcome));
                    }
                }
            }
            UploadDisposition::LeaderRedirect(redirect) => {
                self.on_archive_redirected(cx, id, &redirect);
            }
        }
    }

    /// Handles the reply to a restore (W-3 to W-5).
    fn on_restored(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        id: ExecutionId,
        reply: RestoreReply,
    ) {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return;
        };
        let is_refused = matches!(
            reply.disposition,
            RestoreDisposition::RestoreUploadFailed(_)
        );
        if !matches_request(reply.request_id, is_refused) {
            return self.on_archive_violation(cx, id, "W-3", "the reply to another restore");
        }
        let refusal = match reply.disposition {
            RestoreDisposition::CommandOutcome(reply) => {
                if *reply.execution_reference != *execution.reference {
                    return self.on_archive_violation(
                        cx,
                        id,
                        "W-3",
                        "the outcome of another restore",
                    );
                }
                if let CommandDisposition::LeaderRedirect(redirect) = &reply.disposition {
                    return self.on_archive_redirected(cx, id, redirect);
                }
                if !refuses_attempt(&reply) {
                    return self.on_disposition(cx, conn, id, reply);
                }
                Failure::outcome(to_outcome(reply))
            }
            RestoreDisposition::RestoreUploadFailed(failed) => {
                let hint = match failed.failure {
                    RestoreUploadFailure::QuotaExceeded | RestoreUploadFailure::StagingFailed => {
                        "; nothing changed, and the same statement may succeed later"
                    }
                    _ => "; nothing changed",
                };
                let outcome = Outcome {
                    reference: Some(execution.reference.to_string()),
                    ..outcome(Disposition::Failed, truncate_message(failed.message))
                };
                Failure::Outcome(Box::new(outcome), hint)
            }
        };
        self.on_refused(id);
        self.fail(cx, id, refusal);
    }

    /// Handles the refusal of a download.
    fn on_download_refused(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        refusal: BackupDownloadFailed,
    ) {
        let reason = match refusal.failure {
            BackupDownloadFailure::InvalidRequest => "the request was not valid",
            BackupDownloadFailure::NotRetained => "the server no longer has it",
            BackupDownloadFailure::Expired => "its retention period has expired",
            BackupDownloadFailure::NotOwner => "it belongs to another user",
            BackupDownloadFailure::ReadFailed => "the server could not read it",
        };
        let reason = format!("{reason} ({})", truncate_message(refusal.message));
        match refusal.failure {
            BackupDownloadFailure::ReadFailed => self.retry(cx, id, reason),
            _ => self.fail(cx, id, Failure::Error(ErrorKind::Rejected, reason)),
        }
    }

    /// Downloads from the server that holds the archive, without moving the session.
    fn on_stored_elsewhere(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        holder: &LeaderEndpoints,
    ) {
        let uri = holder.grpc_uri.as_deref();
        let Some(holder) = uri.and_then(|uri| cx.servers.parse_redirect(uri).ok()) else {
            let reason = "the server that keeps the archive has no address";
            return self.retry(cx, id, reason.to_owned());
        };
        let reason = format!("the server reports that {holder} keeps the archive");
        if let Some(archive) = self.archive_mut(id) {
            archive.holder = Some(holder);
        }
        if let Some(run) = self.queue.first_run_mut(id) {
            run.redirects = run.redirects.saturating_add(1);
            // Avoid a tight loop between servers that name each other.
            if run.redirects > 1 {
                self.retry(cx, id, reason);
            }
        }
    }

    fn on_archive_redirected(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        redirect: &LeaderRedirect,
    ) {
        self.on_refused(id);
        match cx.current {
            Some(conn) => self.on_redirected(cx, conn, id, redirect),
            None => self.retry(cx, id, "no leader accepted the archive".to_owned()),
        }
    }

    fn on_archive_violation(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        rule: &'static str,
        detail: &'static str,
    ) {
        let cause = Cause::Violation(Violation::new(rule, detail).to_string());
        self.on_archive_lost(cx, id, &cause);
    }

    /// Handles a transfer that ended without a reply. Retries start from the first byte (U-5, A-6,
    /// W-5).
    fn on_archive_lost(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, cause: &Cause) {
        let reason = format!("the server {cause}");
        let is_download = self
            .archive(id)
            .is_some_and(|archive| archive.backup.is_some());
        match cause {
            // A violation ends its connection, which makes it a failure in transport too (F-8, T-9).
            Cause::Violation(_)
            | Cause::Status {
                code: UNAVAILABLE, ..
            } => self.retry(cx, id, reason),
            Cause::Unreachable(_) | Cause::Lost(_) => {
                self.retry(cx, id, format!("the transfer failed: {cause}"));
            }
            Cause::Status {
                code: UNAUTHENTICATED,
                ..
            } => {
                self.fail(cx, id, Failure::Error(ErrorKind::Closed, cause.to_string()));
                cx.change = Some(ConnectionChange::CredentialsRefused(cause.to_string()));
            }
            Cause::Status {
                code: OUT_OF_RANGE | INTERNAL,
                ..
            } => self.fail(cx, id, Failure::Malformed(reason)),
            // The archive of a backup is still retained, so its download can be run again.
            Cause::Status { code, .. } if is_download && is_temporary(*code) => {
                self.fail(cx, id, Failure::Error(ErrorKind::Transport, reason));
            }
            Cause::Status { .. } => self.fail(cx, id, Failure::Error(ErrorKind::Rejected, reason)),
        }
    }

    pub(super) fn abort_archive_step(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        let archive = self
            .executions
            .get_mut(&id)
            .and_then(|execution| execution.archive.as_mut());
        if let Some(conn) = archive.and_then(|archive| archive.step.take()) {
            self.archive_steps.remove(&conn);
            cx.session.outputs.push_back(Output::AbortArchive { conn });
        }
    }

    /// Aborts any transfer and releases the runner's state for the archive.
    pub(super) fn forget_archive(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        self.abort_archive_step(cx, id);
        let execution = self.executions.get_mut(&id);
        if execution
            .and_then(|execution| execution.archive.take())
            .is_some()
        {
            cx.session
                .outputs
                .push_back(Output::Forget { execution: id });
        }
    }
}

/// Returns whether a restore's outcome speaks only of this attempt, not of the restore (W-5).
fn refuses_attempt(reply: &CommandOutcome) -> bool {
    match reply.disposition {
        CommandDisposition::CommandCompleted(_)
        | CommandDisposition::OutcomeUnknown(_)
        | CommandDisposition::ExecutionReferenceExpired => false,
        CommandDisposition::RequestFailed => {
            reply.origin == OutcomeOrigin::Executed && reply.restore.is_none()
        }
        _ => true,
    }
}

/// Checks a reply's request id. A refusal may omit it if the server has not read the request yet.
fn matches_request(request: Option<u64>, is_refused: bool) -> bool {
    request.map_or(is_refused, |id| id == ARCHIVE_REQUEST_ID)
}
