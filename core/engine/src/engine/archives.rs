//! Archive transfers for uploads, backups and restores (U-1 to U-5, A-1 to A-8, RP-1 to RP-5). This
//! module sequences the steps; the runner performs the I/O.

use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    BackupDownloadFailed, BackupDownloadFailure, LeaderEndpoints, LeaderRedirect,
    RestoreDisposition, RestoreReply, RestoreUploadFailure, UploadDisposition, UploadFailure,
    UploadReply,
};
use nervix_wire::Violation;

use super::{describe, Engine, INTERNAL, OUT_OF_RANGE, UNAUTHENTICATED};
use crate::api::{
    truncate_message, ArchiveEnd, ArchiveStep, Cause, ConnId, Disposition, Error, ErrorKind,
    ExecutionId, Local, Now, Outcome, Output,
};
use crate::execution::outcome;
use crate::origin::Origin;
use crate::statement::{backup_file, Route, TransactionEffect};

/// The request id of an upload or restore, whose RPC carries a single request.
pub const ARCHIVE_REQUEST_ID: u64 = 1;

impl Engine {
    /// Returns the local work required before the command can be sent.
    pub(super) fn local_preparation(
        &self,
        execution: ExecutionId,
        route: &Route,
        query: &str,
    ) -> Option<Local> {
        let entry = self.executions.get(&execution)?;
        if entry
            .archive
            .as_ref()
            .is_some_and(|archive| archive.prepared)
        {
            return None;
        }
        match route {
            Route::Upload { directory, .. } if entry.domain.is_some() => {
                Some(Local::Directory(directory.clone()))
            }
            Route::Restore { file, .. } => Some(Local::Archive(file.clone())),
            Route::Command(TransactionEffect::Backup) => backup_file(query).map(Local::Backup),
            _ => None,
        }
    }

    pub(super) fn begin_step(&mut self, execution: ExecutionId, step: ArchiveStep) {
        let conn = ConnId(self.next_conn);
        self.next_conn = self.next_conn.saturating_add(1);
        let exchange = self.current.and_then(|conn| self.exchanges.get(&conn));
        let dialect = exchange
            .map(|exchange| exchange.dialect)
            .unwrap_or_default();
        if let Some(entry) = self.executions.get_mut(&execution) {
            entry.archive.get_or_insert_default().step = Some(conn);
            self.outputs.push_back(Output::Archive {
                conn,
                execution,
                dialect,
                step,
            });
        }
    }

    /// Starts a transfer with the current server. Does nothing while connecting.
    pub(super) fn start_transfer(
        &mut self,
        execution: ExecutionId,
        step: impl FnOnce(Origin) -> ArchiveStep,
    ) {
        let server = self.current.and_then(|conn| self.exchanges.get(&conn));
        let server = server.map(|exchange| exchange.origin.clone());
        if let (Some(origin), None) = (server, &self.attempt) {
            self.begin_step(execution, step(origin));
        }
    }

    pub(super) fn has_archive_step(&self, execution: ExecutionId) -> bool {
        let entry = self.executions.get(&execution);
        entry
            .and_then(|entry| entry.archive.as_ref())
            .is_some_and(|archive| archive.step.is_some())
    }

    /// Returns the outcome of a completed backup whose archive has yet to be downloaded.
    pub(super) fn pending_backup(&self, execution: ExecutionId) -> Option<&Outcome> {
        let entry = self.executions.get(&execution)?;
        entry.archive.as_ref()?.backup.as_ref()
    }

    pub(super) fn is_backup(&self, execution: ExecutionId) -> bool {
        let entry = self.executions.get(&execution);
        entry.is_some_and(|entry| entry.route == Some(Route::Command(TransactionEffect::Backup)))
    }

    /// Holds back a completed backup's outcome until its archive is downloaded.
    pub(super) fn on_backup_completed(
        &mut self,
        now: Now,
        execution: ExecutionId,
        outcome: Outcome,
    ) {
        if let Some(entry) = self.executions.get_mut(&execution) {
            entry.archive.get_or_insert_default().backup = Some(outcome);
        }
        self.extend_deadline(now, execution, self.config.retry_timeout);
    }

    /// Downloads the archive of a completed backup. Returns false for any other command.
    pub(super) fn download(&mut self, execution: ExecutionId) -> bool {
        if self.pending_backup(execution).is_none() {
            return false;
        }
        if let Some(step) = self.download_from(execution) {
            self.start_transfer(execution, step);
        }
        true
    }

    fn download_from(&self, execution: ExecutionId) -> Option<impl FnOnce(Origin) -> ArchiveStep> {
        let summary = self.pending_backup(execution)?.backup.clone()?;
        let reference = Arc::clone(&self.executions.get(&execution)?.reference);
        Some(|origin| ArchiveStep::Download {
            origin,
            reference,
            summary,
        })
    }

    /// Downloads from the server that holds the archive, without moving the session.
    fn download_from_holder(&mut self, now: Now, execution: ExecutionId, holder: &LeaderEndpoints) {
        let origin = holder.grpc_uri.as_deref();
        let origin = origin.and_then(|uri| self.servers.parse_redirect(uri).ok());
        match (origin, self.download_from(execution)) {
            (Some(origin), Some(step)) => self.begin_step(execution, step(origin)),
            _ => {
                if let Some(entry) = self.executions.get_mut(&execution) {
                    let text = "the server that keeps the archive has no address".to_owned();
                    entry.cause = Some((ErrorKind::Transport, text));
                }
                self.back_off(now, execution);
            }
        }
    }

    pub(super) fn on_archive_end(&mut self, now: Now, conn: ConnId, end: ArchiveEnd) {
        let owner = self.executions.iter_mut().find_map(|(id, entry)| {
            let archive = entry.archive.as_mut()?;
            archive.step.take_if(|step| *step == conn).map(|_| *id)
        });
        let Some(execution) = owner else { return };
        match end {
            ArchiveEnd::Done => match self.pending_backup(execution).cloned() {
                Some(outcome) => self.settle(execution, outcome),
                None => self.on_archive_prepared(now, execution),
            },
            ArchiveEnd::Failed(reason) => self.on_local_failure(execution, &reason),
            ArchiveEnd::Uploaded(reply) => self.on_uploaded(now, execution, reply),
            ArchiveEnd::Restored(reply) => self.on_restored(now, execution, *reply),
            ArchiveEnd::Refused(refusal) => self.on_download_refused(now, execution, &refusal),
            ArchiveEnd::StoredElsewhere(holder) => {
                self.download_from_holder(now, execution, &holder)
            }
            ArchiveEnd::Redirected(redirect) => {
                self.on_archive_redirected(now, execution, &redirect)
            }
            ArchiveEnd::Lost {
                cause,
                transferred_bytes,
                fully_sent,
            } => self.on_archive_lost(now, execution, cause, transferred_bytes, fully_sent),
        }
    }

    fn on_archive_prepared(&mut self, now: Now, execution: ExecutionId) {
        let Some(entry) = self.executions.get_mut(&execution) else {
            return;
        };
        entry.archive.get_or_insert_default().prepared = true;
        // Local preparation does not count against the timeout.
        self.extend_deadline(now, execution, self.config.archive_timeout);
    }

    /// Extends the deadlines of the command's calls to at least `timeout` from now.
    fn extend_deadline(&mut self, now: Now, execution: ExecutionId, timeout: Duration) {
        let until = now.mono + timeout;
        for run in self
            .runs
            .iter_mut()
            .filter(|run| run.execution == execution)
        {
            run.deadline = run.deadline.max(until);
        }
    }

    fn on_local_failure(&mut self, execution: ExecutionId, reason: &str) {
        let Some(entry) = self.executions.get(&execution) else {
            return;
        };
        let error = if entry.in_doubt {
            self.unknown_outcome_error(execution, ErrorKind::Uncertain, reason)
        } else {
            let message = match self.pending_backup(execution) {
                Some(_) => {
                    format!(
                        "the backup completed, but its archive cannot be saved: {reason}; \
                         {FETCH_HINT}"
                    )
                }
                None => format!("{reason}; the command had no effect"),
            };
            Error::new(ErrorKind::InvalidArgument, message).with_reference(&entry.reference)
        };
        self.fail_runs(execution, &error);
    }

    /// Handles the reply to an upload (U-3, U-4).
    fn on_uploaded(&mut self, now: Now, execution: ExecutionId, reply: UploadReply) {
        let Some(entry) = self.executions.get(&execution) else {
            return;
        };
        let (request_id, in_doubt) = (reply.request_id, entry.in_doubt);
        let build_outcome = |disposition, uploaded, origin| Outcome {
            reference: Some(entry.reference.to_string()),
            diagnostics: reply.diagnostics.clone(),
            origin,
            uploaded,
            ..outcome(disposition, reply.message.clone())
        };
        match reply.disposition {
            ref other
                if !matches_request(
                    request_id,
                    matches!(other, UploadDisposition::UploadFailed(_)),
                ) =>
            {
                self.on_archive_violation(now, execution, "U-3", "the reply to another upload");
            }
            UploadDisposition::ResourceInstalled(installed) => {
                if *installed.upload_identity != *entry.reference {
                    self.on_archive_violation(
                        now,
                        execution,
                        "U-3",
                        "the outcome of another upload",
                    );
                    return;
                }
                let outcome = build_outcome(
                    Disposition::Completed,
                    Some(installed.version),
                    Some(installed.origin),
                );
                self.settle(execution, outcome);
            }
            UploadDisposition::UploadFailed(failed) => {
                // An earlier attempt may still have succeeded.
                if in_doubt && failed.failure != UploadFailure::InstallationFailed {
                    let reason = format!("the server refused another attempt: {}", reply.message);
                    let error =
                        self.unknown_outcome_error(execution, ErrorKind::Uncertain, &reason);
                    self.fail_runs(execution, &error);
                    return;
                }
                let outcome = Outcome {
                    upload_failure: Some(failed.failure),
                    ..build_outcome(Disposition::Failed, None, None)
                };
                if failed.failure != UploadFailure::InstallationFailed {
                    self.settle(execution, outcome);
                    return;
                }
                // The installation may have completed without confirmation, so allow a retry.
                if let Some(entry) = self.executions.get_mut(&execution) {
                    entry.in_doubt = true;
                }
                self.report_provisional(execution, outcome);
            }
            UploadDisposition::LeaderRedirect(redirect) => {
                self.on_archive_redirected(now, execution, &redirect);
            }
        }
    }

    /// Handles the reply to a restore (RP-3, RP-4).
    fn on_restored(&mut self, now: Now, execution: ExecutionId, reply: RestoreReply) {
        let Some(entry) = self.executions.get(&execution) else {
            return;
        };
        let is_refused = matches!(
            reply.disposition,
            RestoreDisposition::RestoreUploadFailed(_)
        );
        if !matches_request(reply.request_id, is_refused) {
            self.on_archive_violation(now, execution, "RP-3", "the reply to another restore");
            return;
        }
        match reply.disposition {
            RestoreDisposition::CommandOutcome(reply) => {
                if *reply.execution_reference != *entry.reference {
                    self.on_archive_violation(
                        now,
                        execution,
                        "RP-3",
                        "the outcome of another restore",
                    );
                    return;
                }
                let conn = self.current.unwrap_or(ConnId(0));
                self.on_disposition(now, conn, execution, reply);
            }
            RestoreDisposition::RestoreUploadFailed(failed) => {
                let hint = match failed.failure {
                    RestoreUploadFailure::QuotaExceeded | RestoreUploadFailure::StagingFailed => {
                        "; nothing changed, and the same statement may succeed later"
                    }
                    _ => "; nothing changed",
                };
                let reason = format!("{}{hint}", truncate_message(failed.message));
                if entry.in_doubt {
                    let reason = format!("the server refused another attempt: {reason}");
                    let error =
                        self.unknown_outcome_error(execution, ErrorKind::Uncertain, &reason);
                    self.fail_runs(execution, &error);
                    return;
                }
                let outcome = Outcome {
                    reference: Some(entry.reference.to_string()),
                    ..outcome(Disposition::Failed, reason)
                };
                self.settle(execution, outcome);
            }
        }
    }

    /// Handles the refusal of a download.
    fn on_download_refused(
        &mut self,
        now: Now,
        execution: ExecutionId,
        refusal: &BackupDownloadFailed,
    ) {
        let reason = match refusal.failure {
            BackupDownloadFailure::InvalidRequest => "the request was not valid",
            BackupDownloadFailure::NotRetained => "the server no longer has it",
            BackupDownloadFailure::Expired => "its retention period has expired",
            BackupDownloadFailure::NotOwner => "it belongs to another user",
            BackupDownloadFailure::ReadFailed => "the server could not read it",
        };
        let reason = format!("{reason} ({})", truncate_message(refusal.message.clone()));
        let Some(entry) = self.executions.get_mut(&execution) else {
            return;
        };
        if refusal.failure == BackupDownloadFailure::ReadFailed {
            entry.cause = Some((ErrorKind::Transport, reason));
            self.back_off(now, execution);
            return;
        }
        let message = format!(
            "the backup completed, but its archive cannot be fetched: {reason}; make another backup"
        );
        let error = Error::new(ErrorKind::Rejected, message).with_reference(&entry.reference);
        self.fail_runs(execution, &error);
    }

    fn on_archive_redirected(
        &mut self,
        now: Now,
        execution: ExecutionId,
        redirect: &LeaderRedirect,
    ) {
        let target = redirect
            .leader
            .as_ref()
            .map(|leader| self.learn_leader(leader));
        if let Some(entry) = self.executions.get_mut(&execution) {
            let text = "no leader accepted the archive".to_owned();
            entry.cause = Some((ErrorKind::Transport, text));
        }
        match self.current {
            Some(conn) => {
                self.on_redirected(now, conn, execution, target.and_then(Result::ok));
            }
            None => self.back_off(now, execution),
        }
    }

    fn on_archive_violation(
        &mut self,
        now: Now,
        execution: ExecutionId,
        rule: &'static str,
        detail: &'static str,
    ) {
        let cause = Cause::Violation(Violation::new(rule, detail).to_string());
        self.on_archive_lost(now, execution, cause, 0, true);
    }

    /// Handles a transfer that ended without a reply. Retries start from the first byte (U-5, A-6,
    /// RP-5).
    fn on_archive_lost(
        &mut self,
        now: Now,
        execution: ExecutionId,
        cause: Cause,
        transferred_bytes: u64,
        fully_sent: bool,
    ) {
        let text = describe(&cause);
        let is_download = self.pending_backup(execution).is_some();
        let Some(entry) = self.executions.get_mut(&execution) else {
            return;
        };
        entry.written |= !matches!(cause, Cause::Unreachable(_));
        entry.in_doubt |= fully_sent && !is_download;
        entry.cause = Some((ErrorKind::Transport, text.clone()));
        let archive = entry.archive.get_or_insert_default();
        // Extend the deadline if this attempt transferred more than any earlier one.
        let progressed = transferred_bytes > archive.max_transferred_bytes;
        archive.max_transferred_bytes = archive.max_transferred_bytes.max(transferred_bytes);
        match cause {
            Cause::Status {
                code: OUT_OF_RANGE | INTERNAL,
                ..
            } => {
                let error = self.unknown_outcome_error(execution, ErrorKind::Transport, &text);
                self.fail_runs(execution, &error);
            }
            Cause::Status {
                code: UNAUTHENTICATED,
                ..
            } => self.on_credentials_refused(&text),
            _ => {
                if progressed {
                    self.extend_deadline(now, execution, self.config.retry_timeout);
                }
                self.back_off(now, execution);
            }
        }
    }

    /// Aborts the transfer unless another call is waiting for the command.
    pub(super) fn abort_transfer(&mut self, execution: ExecutionId) {
        if self.runs.iter().any(|run| run.execution == execution) {
            return;
        }
        let Some(entry) = self.executions.get_mut(&execution) else {
            return;
        };
        let Some(archive) = &mut entry.archive else {
            return;
        };
        if let Some(conn) = archive.step.take() {
            if archive.prepared && archive.backup.is_none() {
                entry.written = true;
                entry.in_doubt = true;
            }
            self.outputs.push_back(Output::AbortArchive { conn });
        }
    }

    /// Aborts any transfer and releases the runner's state for the archive.
    pub(super) fn forget_archive(&mut self, execution: ExecutionId) {
        let entry = self.executions.get_mut(&execution);
        if let Some(archive) = entry.and_then(|entry| entry.archive.take()) {
            if let Some(conn) = archive.step {
                self.outputs.push_back(Output::AbortArchive { conn });
            }
            self.outputs.push_back(Output::Forget { execution });
        }
    }
}

pub(super) const FETCH_HINT: &str = "execute the same execution again to fetch it";

/// Checks a reply's request id. A refusal may omit it if the server has not read the request yet.
fn matches_request(request: Option<u64>, is_refused: bool) -> bool {
    request.map_or(is_refused, |id| id == ARCHIVE_REQUEST_ID)
}
