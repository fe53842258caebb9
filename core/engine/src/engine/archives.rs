//! Archives of uploads, backups and restores (U-1 to U-5, A-1 to A-8, RP-1 to RP-5).
//!
//! Owns which step of an archive's way comes next, and what its end means for the command. Files and bytes are the runner's.

use std::sync::Arc;

use nervix_wire::types::{
    BackupDownloadFailed, BackupDownloadFailure, LeaderEndpoints, LeaderRedirect,
    RestoreDisposition, RestoreReply, RestoreUploadFailure, UploadDisposition, UploadFailure,
    UploadReply,
};
use nervix_wire::Violation;

use super::{describe, Engine, INTERNAL, OUT_OF_RANGE, UNAUTHENTICATED};
use crate::api::{
    brief, ArchiveEnd, ArchiveStep, Cause, ConnId, Disposition, Error, ErrorKind, ExecutionId,
    Local, Now, Outcome, Output,
};
use crate::execution::outcome;
use crate::origin::Origin;
use crate::statement::{backup_file, Route, TransactionEffect};

/// The identity of the only request on the call of an upload or a restore.
pub const ARCHIVE_REQUEST: u64 = 1;

impl Engine {
    /// What this machine has to do before anything of the command is sent.
    pub(super) fn to_prepare(
        &self,
        execution: ExecutionId,
        route: &Route,
        query: &str,
    ) -> Option<Local> {
        let held = self.executions.get(&execution)?;
        if held
            .archive
            .as_ref()
            .is_some_and(|archive| archive.prepared)
        {
            return None;
        }
        match route {
            Route::Upload { directory, .. } if held.domain.is_some() => {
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
        if let Some(held) = self.executions.get_mut(&execution) {
            held.archive.get_or_insert_default().step = Some(conn);
            self.outputs.push_back(Output::Archive {
                conn,
                execution,
                dialect,
                step,
            });
        }
    }

    /// Begins a step that calls the server of the session, once there is one.
    pub(super) fn begin_call(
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

    /// Whether a step on the way of the command's archive is under way.
    pub(super) fn moves_archive(&self, execution: ExecutionId) -> bool {
        let held = self.executions.get(&execution);
        held.and_then(|held| held.archive.as_ref())
            .is_some_and(|archive| archive.step.is_some())
    }

    /// The outcome of a backup whose archive is not here yet.
    pub(super) fn backup_of(&self, execution: ExecutionId) -> Option<&Outcome> {
        let held = self.executions.get(&execution)?;
        held.archive.as_ref()?.backup.as_ref()
    }

    pub(super) fn is_backup(&self, execution: ExecutionId) -> bool {
        let held = self.executions.get(&execution);
        held.is_some_and(|held| held.route == Some(Route::Command(TransactionEffect::Backup)))
    }

    /// The command of a backup completed: its archive is next.
    pub(super) fn backed_up(&mut self, now: Now, execution: ExecutionId, outcome: Outcome) {
        if let Some(held) = self.executions.get_mut(&execution) {
            held.archive.get_or_insert_default().backup = Some(outcome);
        }
        self.allow(now, execution, self.config.retry_timeout);
    }

    /// Fetches the archive of a backup that completed; false for any other command.
    pub(super) fn download(&mut self, execution: ExecutionId) -> bool {
        if self.backup_of(execution).is_none() {
            return false;
        }
        if let Some(step) = self.download_from(execution) {
            self.begin_call(execution, step);
        }
        true
    }

    fn download_from(&self, execution: ExecutionId) -> Option<impl FnOnce(Origin) -> ArchiveStep> {
        let summary = self.backup_of(execution)?.backup.clone()?;
        let reference = Arc::clone(&self.executions.get(&execution)?.reference);
        Some(|origin| ArchiveStep::Download {
            origin,
            reference,
            summary,
        })
    }

    /// Another server keeps the archive of a backup. It is asked itself, and the session stays where it is.
    fn archive_held(&mut self, now: Now, execution: ExecutionId, holder: &LeaderEndpoints) {
        let origin = holder.grpc_uri.as_deref();
        let origin = origin.and_then(|uri| self.reach.follow(uri).ok());
        match (origin, self.download_from(execution)) {
            (Some(origin), Some(step)) => self.begin_step(execution, step(origin)),
            _ => {
                if let Some(held) = self.executions.get_mut(&execution) {
                    let text = "the server that keeps the archive has no address".to_owned();
                    held.cause = Some((ErrorKind::Transport, text));
                }
                self.back_off(now, execution);
            }
        }
    }

    pub(super) fn archived(&mut self, now: Now, conn: ConnId, end: ArchiveEnd) {
        let found = self.executions.iter_mut().find_map(|(id, held)| {
            let archive = held.archive.as_mut()?;
            archive.step.take_if(|step| *step == conn).map(|_| *id)
        });
        let Some(execution) = found else { return };
        match end {
            ArchiveEnd::CallResult => match self.backup_of(execution).cloned() {
                Some(outcome) => self.settle(execution, outcome),
                None => self.prepared(now, execution),
            },
            ArchiveEnd::Failed(why) => self.failed_here(execution, &why),
            ArchiveEnd::Uploaded(reply) => self.uploaded(now, execution, reply),
            ArchiveEnd::Restored(reply) => self.restored(now, execution, *reply),
            ArchiveEnd::Refused(refusal) => self.download_refused(now, execution, &refusal),
            ArchiveEnd::Held(holder) => self.archive_held(now, execution, &holder),
            ArchiveEnd::Redirected(redirect) => self.archive_redirected(now, execution, &redirect),
            ArchiveEnd::Lost {
                cause,
                moved,
                whole,
            } => self.archive_lost(now, execution, cause, moved, whole),
        }
    }

    fn prepared(&mut self, now: Now, execution: ExecutionId) {
        let Some(held) = self.executions.get_mut(&execution) else {
            return;
        };
        held.archive.get_or_insert_default().prepared = true;
        // What this machine took is not the server's time.
        self.allow(now, execution, self.config.archive_timeout);
    }

    /// Gives the calls of a command this time from now on, if they have less.
    fn allow(&mut self, now: Now, execution: ExecutionId, time: u64) {
        let until = now.mono.saturating_add(time);
        for run in self
            .runs
            .iter_mut()
            .filter(|run| run.execution == execution)
        {
            run.deadline = run.deadline.max(until);
        }
    }

    /// This machine could not do its part.
    fn failed_here(&mut self, execution: ExecutionId, why: &str) {
        let Some(held) = self.executions.get(&execution) else {
            return;
        };
        let error = if held.doubtful {
            self.unknown_error(execution, ErrorKind::Uncertain, why)
        } else {
            let message = match self.backup_of(execution) {
                Some(_) => {
                    format!("the backup completed, but its archive cannot be kept: {why}; {FETCH}")
                }
                None => format!("{why}; nothing of the command took effect"),
            };
            Error::new(ErrorKind::InvalidArgument, message).of_command(&held.reference)
        };
        self.fail_runs_of(execution, &error);
    }

    /// Acts on the reply to an upload (U-3, U-4).
    fn uploaded(&mut self, now: Now, execution: ExecutionId, reply: UploadReply) {
        let Some(held) = self.executions.get(&execution) else {
            return;
        };
        let (asked, doubtful) = (reply.request_id, held.doubtful);
        let made = |disposition, uploaded, origin| Outcome {
            reference: Some(held.reference.to_string()),
            diagnostics: reply.diagnostics.clone(),
            origin,
            uploaded,
            ..outcome(disposition, reply.message.clone())
        };
        match reply.disposition {
            ref other if !answers(asked, matches!(other, UploadDisposition::UploadFailed(_))) => {
                self.broke_protocol(now, execution, "U-3", "the reply to another upload");
            }
            UploadDisposition::ResourceInstalled(installed) => {
                if *installed.upload_identity != *held.reference {
                    self.broke_protocol(now, execution, "U-3", "the outcome of another upload");
                    return;
                }
                let outcome = made(
                    Disposition::Completed,
                    Some(installed.version),
                    Some(installed.origin),
                );
                self.settle(execution, outcome);
            }
            UploadDisposition::UploadFailed(failed) => {
                // Such a refusal says nothing about an attempt before it.
                if doubtful && failed.failure != UploadFailure::InstallationFailed {
                    let why = format!("the server refused another attempt: {}", reply.message);
                    let error = self.unknown_error(execution, ErrorKind::Uncertain, &why);
                    self.fail_runs_of(execution, &error);
                    return;
                }
                let outcome = Outcome {
                    upload_failure: Some(failed.failure),
                    ..made(Disposition::Failed, None, None)
                };
                if failed.failure != UploadFailure::InstallationFailed {
                    self.settle(execution, outcome);
                    return;
                }
                // It may be that its completion could not be confirmed. The same upload may be asked about again.
                if let Some(held) = self.executions.get_mut(&execution) {
                    held.doubtful = true;
                }
                self.tell(execution, outcome);
            }
            UploadDisposition::LeaderRedirect(redirect) => {
                self.archive_redirected(now, execution, &redirect);
            }
        }
    }

    /// Acts on the reply to a restore (RP-3, RP-4).
    fn restored(&mut self, now: Now, execution: ExecutionId, reply: RestoreReply) {
        let Some(held) = self.executions.get(&execution) else {
            return;
        };
        let refused = matches!(
            reply.disposition,
            RestoreDisposition::RestoreUploadFailed(_)
        );
        if !answers(reply.request_id, refused) {
            self.broke_protocol(now, execution, "RP-3", "the reply to another restore");
            return;
        }
        match reply.disposition {
            RestoreDisposition::CommandOutcome(reply) => {
                if *reply.execution_reference != *held.reference {
                    self.broke_protocol(now, execution, "RP-3", "the outcome of another restore");
                    return;
                }
                let conn = self.current.unwrap_or(ConnId(0));
                self.disposed(now, conn, execution, reply);
            }
            RestoreDisposition::RestoreUploadFailed(failed) => {
                let later = match failed.failure {
                    RestoreUploadFailure::QuotaExceeded | RestoreUploadFailure::StagingFailed => {
                        "; nothing changed, and the same statement may succeed later"
                    }
                    _ => "; nothing changed",
                };
                let why = format!("{}{later}", brief(failed.message));
                if held.doubtful {
                    let why = format!("the server refused another attempt: {why}");
                    let error = self.unknown_error(execution, ErrorKind::Uncertain, &why);
                    self.fail_runs_of(execution, &error);
                    return;
                }
                let outcome = Outcome {
                    reference: Some(held.reference.to_string()),
                    ..outcome(Disposition::Failed, why)
                };
                self.settle(execution, outcome);
            }
        }
    }

    /// Acts on the refusal of a download.
    fn download_refused(
        &mut self,
        now: Now,
        execution: ExecutionId,
        refusal: &BackupDownloadFailed,
    ) {
        let why = match refusal.failure {
            BackupDownloadFailure::InvalidRequest => "the request was not valid",
            BackupDownloadFailure::NotRetained => "the server does not have it any more",
            BackupDownloadFailure::Expired => "the server's time for keeping it is over",
            BackupDownloadFailure::NotOwner => "another user made it",
            BackupDownloadFailure::ReadFailed => "the server could not read it",
        };
        let why = format!("{why} ({})", brief(refusal.message.clone()));
        let Some(held) = self.executions.get_mut(&execution) else {
            return;
        };
        if refusal.failure == BackupDownloadFailure::ReadFailed {
            held.cause = Some((ErrorKind::Transport, why));
            self.back_off(now, execution);
            return;
        }
        let message = format!(
            "the backup completed, but its archive cannot be fetched: {why}; make another backup"
        );
        let error = Error::new(ErrorKind::Rejected, message).of_command(&held.reference);
        self.fail_runs_of(execution, &error);
    }

    fn archive_redirected(&mut self, now: Now, execution: ExecutionId, redirect: &LeaderRedirect) {
        let target = redirect.leader.as_ref().map(|leader| self.learn(leader));
        if let Some(held) = self.executions.get_mut(&execution) {
            let text = "no leader took the archive".to_owned();
            held.cause = Some((ErrorKind::Transport, text));
        }
        match self.current {
            Some(conn) => {
                self.redirected(now, conn, execution, target.and_then(Result::ok));
            }
            None => self.back_off(now, execution),
        }
    }

    fn broke_protocol(
        &mut self,
        now: Now,
        execution: ExecutionId,
        rule: &'static str,
        what: &'static str,
    ) {
        let cause = Cause::Violation(Violation::new(rule, what).to_string());
        self.archive_lost(now, execution, cause, 0, true);
    }

    /// A call ended without an answer: it is made again from the first byte (U-5, A-6, RP-5).
    fn archive_lost(
        &mut self,
        now: Now,
        execution: ExecutionId,
        cause: Cause,
        moved: u64,
        whole: bool,
    ) {
        let text = describe(&cause);
        let fetching = self.backup_of(execution).is_some();
        let Some(held) = self.executions.get_mut(&execution) else {
            return;
        };
        held.written |= !matches!(cause, Cause::Unreachable(_));
        held.doubtful |= whole && !fetching;
        held.cause = Some((ErrorKind::Transport, text.clone()));
        let archive = held.archive.get_or_insert_default();
        // An attempt that came further than those before it earns the command more time.
        let further = moved > archive.moved;
        archive.moved = archive.moved.max(moved);
        match cause {
            Cause::Status {
                code: OUT_OF_RANGE | INTERNAL,
                ..
            } => {
                let error = self.unknown_error(execution, ErrorKind::Transport, &text);
                self.fail_runs_of(execution, &error);
            }
            Cause::Status {
                code: UNAUTHENTICATED,
                ..
            } => self.refused_credentials(&text),
            _ => {
                if further {
                    self.allow(now, execution, self.config.retry_timeout);
                }
                self.back_off(now, execution);
            }
        }
    }

    /// The host stopped waiting for a command: unless another call waits for it, its archive stays where it is.
    pub(super) fn give_up_archive(&mut self, execution: ExecutionId) {
        if self.runs.iter().any(|run| run.execution == execution) {
            return;
        }
        let Some(held) = self.executions.get_mut(&execution) else {
            return;
        };
        let Some(archive) = &mut held.archive else {
            return;
        };
        if let Some(conn) = archive.step.take() {
            if archive.prepared && archive.backup.is_none() {
                held.written = true;
                held.doubtful = true;
            }
            self.outputs.push_back(Output::GiveUp { conn });
        }
    }

    /// Nothing is done for the archive of a command any more.
    pub(super) fn forget_archive(&mut self, execution: ExecutionId) {
        let held = self.executions.get_mut(&execution);
        if let Some(archive) = held.and_then(|held| held.archive.take()) {
            if let Some(conn) = archive.step {
                self.outputs.push_back(Output::GiveUp { conn });
            }
            self.outputs.push_back(Output::Forget { execution });
        }
    }
}

/// What to do about an archive that is not here yet.
pub(super) const FETCH: &str = "execute the same execution again to fetch it";

/// Whether a reply is one to the call's only request; a refusal may be of a stream that was not read so far.
fn answers(request: Option<u64>, refused: bool) -> bool {
    request.map_or(refused, |id| id == ARCHIVE_REQUEST)
}
