//! Uploads, backups and restores: U-1 to U-5, A-1 to A-8, RP-2 to RP-5.

use nervix_engine::{
    ArchiveEnd, ArchiveStep, Call, CallId, Cause, ConnId, Disposition, ErrorKind, ExecutionId,
    Input, Local, Stop, ARCHIVE_REQUEST_ID,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, ARCHIVE_TIMEOUT, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const UPLOAD: &str = "UPLOAD RESOURCE r VERSION '/data';";
const BACKUP: &str = "BACKUP CLUSTER TO '/backup';";
const RESTORE: &str = "RESTORE CLUSTER FROM '/backup';";

impl Harness {
    fn step(&mut self) -> (ConnId, ArchiveStep) {
        self.steps.pop_front().expect("a step that began")
    }

    fn ends(&mut self, step: ConnId, end: ArchiveEnd) {
        let now = self.time();
        self.engine.input(now, Input::Archived { conn: step, end });
        self.pass(0);
    }

    /// Starts a command and completes its local preparation.
    fn ready(&mut self, query: &str) -> (CallId, ExecutionId, String) {
        let (call, execution, reference) = self.execute(query);
        let (step, action) = self.step();
        assert!(matches!(action, ArchiveStep::Prepare(_)), "{action:?}");
        self.ends(step, ArchiveEnd::Done);
        (call, execution, reference)
    }

    /// Advances time to the command's next step.
    fn next_step(&mut self) -> (ConnId, ArchiveStep) {
        for _ in 0..40 {
            if !self.steps.is_empty() {
                break;
            }
            self.pass(100 * MS);
        }
        self.step()
    }

    /// A backup whose command completed.
    fn backed_up(&mut self, conn: ConnId) -> (CallId, ExecutionId, String) {
        let (call, execution, reference) = self.ready(BACKUP);
        let (id, command) = self.command(conn);
        assert_eq!(command.query, BACKUP);
        self.reply(conn, id, backup_completed(&reference));
        assert!(self.is_waiting(call), "the download is pending (A-1)");
        (call, execution, reference)
    }
}

fn lost_transfer(fully_sent: bool, transferred_bytes: u64) -> ArchiveEnd {
    ArchiveEnd::Lost {
        cause: Cause::Lost("reset".into()),
        transferred_bytes,
        fully_sent,
    }
}

fn upload_reply(id: Option<u64>, disposition: UploadDisposition) -> ArchiveEnd {
    ArchiveEnd::Uploaded(UploadReply {
        request_id: id,
        disposition,
        message: "server message".into(),
        diagnostics: Vec::new(),
    })
}

fn installed(identity: &str) -> UploadDisposition {
    UploadDisposition::ResourceInstalled(ResourceInstalled {
        upload_identity: identity.into(),
        version: 3,
        origin: OutcomeOrigin::Executed,
    })
}

fn upload_failed(failure: UploadFailure) -> UploadDisposition {
    UploadDisposition::UploadFailed(UploadFailed {
        upload_identity: None,
        failure,
        assigned_version: None,
    })
}

fn to_leader() -> LeaderRedirect {
    LeaderRedirect {
        leader: Some(endpoints("other", Some("http://b:2"))),
    }
}

fn summary() -> BackupArchiveSummary {
    BackupArchiveSummary {
        total_bytes: 9,
        digest: Fingerprint { bytes: [7; 32] },
        captured_at: 1,
        retained_until: 2,
        resources: BackupResources::Included,
        users: Some(1),
        domains: Vec::new(),
    }
}

fn backup_completed(reference: &str) -> ReplyBody {
    match completed(reference) {
        ReplyBody::CommandOutcome(outcome) => ReplyBody::CommandOutcome(CommandOutcome {
            backup: Some(summary()),
            ..outcome
        }),
        other => other,
    }
}

fn restored(id: Option<u64>, body: ReplyBody) -> ArchiveEnd {
    let ReplyBody::CommandOutcome(outcome) = body else {
        panic!("no outcome")
    };
    ArchiveEnd::Restored(Box::new(RestoreReply {
        request_id: id,
        disposition: RestoreDisposition::CommandOutcome(outcome),
    }))
}

fn restore_failed(failure: RestoreUploadFailure) -> ArchiveEnd {
    ArchiveEnd::Restored(Box::new(RestoreReply {
        request_id: None,
        disposition: RestoreDisposition::RestoreUploadFailed(RestoreUploadFailed {
            failure,
            message: "server message".into(),
        }),
    }))
}

// rule: U-1, U-2, U-4
#[test]
fn upload_packs_then_sends() {
    let (mut harness, _) = Harness::connected();
    let (call, execution, reference) = harness.execute(UPLOAD);
    let (step, action) = harness.step();
    assert_eq!(
        action,
        ArchiveStep::Prepare(Local::Directory("/data".into()))
    );
    // Packing has no time limit.
    harness.pass(2 * RETRY_TIMEOUT);
    harness.ends(step, ArchiveEnd::Done);
    let (step, action) = harness.step();
    let ArchiveStep::Upload {
        origin,
        domain,
        resource,
        identity,
    } = action
    else {
        panic!("{action:?}")
    };
    assert_eq!(origin.to_string(), "http://a:1");
    assert_eq!((domain.as_str(), resource.as_str()), ("d", "r"));
    assert_eq!(*identity, *reference);
    harness.pass(2 * ARCHIVE_TIMEOUT);
    let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), installed(&reference));
    harness.ends(step, reply);
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert_eq!(outcome.uploaded, Some(3));
    assert_eq!(harness.forgotten, [execution]);
}

// rule: U-1, A-3, RP-2
#[test]
fn local_failure_sends_nothing() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, _) = harness.execute(query);
        let (step, _) = harness.step();
        harness.ends(step, ArchiveEnd::Failed("the disk is full".into()));
        let error = harness.fails(call, ErrorKind::InvalidArgument);
        assert!(error.message.contains("the disk is full"), "{error}");
        // A retry prepares again, and stopping it leaves no state.
        let call = harness.call(Call::Execute(execution));
        let (step, _) = harness.step();
        harness.stop(call, Stop::Cancelled);
        let error = harness.fails(call, ErrorKind::Cancelled);
        assert!(error.message.contains("was not sent"), "{error}");
        assert_eq!(harness.given_up, [step]);
        harness.engine.release(execution);
        harness.pass(0);
        assert_eq!(harness.forgotten, [execution]);
        harness.sends_nothing(conn);
    }
}

// rule: U-2, U-5
#[test]
fn lost_upload_is_retried() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(UPLOAD);
    let (step, first) = harness.step();
    harness.ends(step, lost_transfer(true, 9));
    let (step, second) = harness.next_step();
    assert_eq!(first, second);
    // This refusal does not resolve the first attempt.
    harness.ends(
        step,
        upload_reply(None, upload_failed(UploadFailure::QuotaExceeded)),
    );
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference, Some(reference));
}

// rule: U-3
#[test]
fn mismatched_upload_reply_is_rejected() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(UPLOAD);
    for reply in [
        upload_reply(Some(2), installed(&reference)),
        upload_reply(None, installed(&reference)),
        upload_reply(Some(ARCHIVE_REQUEST_ID), installed("another")),
    ] {
        let (step, _) = harness.next_step();
        harness.ends(step, reply);
        assert!(harness.is_waiting(call));
    }
    let (step, _) = harness.next_step();
    let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), installed(&reference));
    harness.ends(step, reply);
    assert_eq!(harness.outcome(call).uploaded, Some(3));
}

// rule: U-4
#[test]
fn refused_upload_is_not_retried() {
    for failure in UploadFailure::ALL {
        let (mut harness, _) = Harness::connected();
        let (call, execution, reference) = harness.ready(UPLOAD);
        let (step, _) = harness.step();
        let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), upload_failed(*failure));
        harness.ends(step, reply);
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        let call = harness.call(Call::Execute(execution));
        if *failure == UploadFailure::InstallationFailed {
            // The installation may have completed without confirmation.
            let (step, _) = harness.step();
            let installed_reply = installed(&reference);
            harness.ends(
                step,
                upload_reply(Some(ARCHIVE_REQUEST_ID), installed_reply),
            );
            assert_eq!(harness.outcome(call).uploaded, Some(3));
            continue;
        }
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        assert!(harness.steps.is_empty());
    }
}

// rule: RP-1, RP-5
#[test]
fn transaction_leaves_sent_restore_uncertain() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.ready(RESTORE);
    let (step, _) = harness.step();
    harness.ends(step, lost_transfer(true, 1));
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.begin(conn, "t");
    for _ in 0..2 {
        let next_step = harness.call(Call::Execute(execution));
        harness.fails(next_step, ErrorKind::Uncertain);
    }
}

// rule: U-4, A-5, RP-4
#[test]
fn archives_follow_leader() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut harness, conn) = Harness::connected();
        let reference = if query == BACKUP {
            harness.backed_up(conn).2
        } else {
            harness.ready(query).2
        };
        let (step, _) = harness.step();
        let end = match query {
            UPLOAD => upload_reply(
                Some(ARCHIVE_REQUEST_ID),
                UploadDisposition::LeaderRedirect(to_leader()),
            ),
            BACKUP => ArchiveEnd::Redirected(to_leader()),
            _ => restored(
                Some(ARCHIVE_REQUEST_ID),
                redirect(&reference, to_leader().leader),
            ),
        };
        harness.ends(step, end);
        let (leader, origin) = harness.opened();
        assert_eq!(origin, "http://b:2");
        harness.greet(leader);
        let (_, action) = harness.next_step();
        let (ArchiveStep::Upload { origin, .. }
        | ArchiveStep::Restore { origin, .. }
        | ArchiveStep::Download { origin, .. }) = action
        else {
            panic!("{action:?}")
        };
        assert_eq!(origin.to_string(), "http://b:2");
    }
}

// rule: A-1, A-7
#[test]
fn backup_completes_after_download() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.ready(BACKUP);
    let (id, _) = harness.command(conn);
    // A backup may exceed the command timeout while the server answers probes.
    for _ in 0..20 {
        harness.pass(REQUEST_TIMEOUT / 2);
        harness.frame(conn, notice("capturing"));
    }
    assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    harness.reply(conn, id, backup_completed(&reference));
    let (step, action) = harness.step();
    let ArchiveStep::Download {
        reference: fetched,
        summary: expected,
        ..
    } = action
    else {
        panic!("{action:?}")
    };
    assert_eq!((&*fetched, expected), (&*reference, summary()));
    assert!(harness.is_waiting(call));
    harness.ends(step, ArchiveEnd::Done);
    assert_eq!(harness.outcome(call).backup, Some(summary()));
    // The archive is not downloaded twice.
    let call = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(call).backup, Some(summary()));
    assert!(harness.steps.is_empty());
}

// rule: A-1
#[test]
fn backup_without_summary_is_violation() {
    let (mut harness, conn) = Harness::connected();
    let (_, _, reference) = harness.ready(BACKUP);
    let (id, _) = harness.command(conn);
    harness.reply(conn, id, completed(&reference));
    assert!(harness.is_reset(conn));
}

// rule: A-5, A-6
#[test]
fn download_retries_after_loss_or_read_failure() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.backed_up(conn);
    let unread = ArchiveEnd::Refused(BackupDownloadFailed {
        failure: BackupDownloadFailure::ReadFailed,
        message: "a disk".into(),
    });
    let (step, first) = harness.step();
    harness.ends(step, lost_transfer(false, 4));
    let (step, second) = harness.next_step();
    assert_eq!(first, second);
    harness.ends(step, unread);
    let (step, _) = harness.next_step();
    harness.ends(step, ArchiveEnd::Done);
    assert!(harness.outcome(call).backup.is_some());
    harness.sends_nothing(conn);
}

// rule: A-5
#[test]
fn refused_download_reports_completed_backup() {
    use BackupDownloadFailure::{Expired, InvalidRequest, NotOwner, NotRetained};
    for failure in [InvalidRequest, NotRetained, Expired, NotOwner] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.backed_up(conn);
        let (step, _) = harness.step();
        let message = "server message".into();
        harness.ends(
            step,
            ArchiveEnd::Refused(BackupDownloadFailed { failure, message }),
        );
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.reference, Some(reference));
        assert!(error.message.contains("the backup completed"), "{error}");
    }
}

// rule: A-6, A-8
#[test]
fn rerun_backup_only_downloads() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.backed_up(conn);
    let (step, _) = harness.step();
    harness.stop(call, Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("the backup completed"), "{error}");
    assert_eq!(harness.given_up, [step]);
    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.step();
    harness.ends(step, ArchiveEnd::Failed("the disk is full".into()));
    harness.fails(call, ErrorKind::InvalidArgument);
    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.step();
    harness.ends(step, ArchiveEnd::Done);
    assert!(harness.outcome(call).backup.is_some());
    // The command itself went out once.
    harness.sends_nothing(conn);
}

// rule: RP-3, RP-4
#[test]
fn restore_follows_disposition() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(RESTORE);
    let (step, first) = harness.step();
    harness.ends(
        step,
        restored(Some(ARCHIVE_REQUEST_ID), unknown(&reference)),
    );
    for other in [
        restored(Some(2), completed(&reference)),
        restored(Some(ARCHIVE_REQUEST_ID), completed("another")),
    ] {
        let (step, next_step) = harness.next_step();
        assert_eq!(first, next_step);
        harness.ends(step, other);
    }
    let (step, _) = harness.next_step();
    harness.ends(
        step,
        restored(Some(ARCHIVE_REQUEST_ID), completed(&reference)),
    );
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: RP-4, RP-5
#[test]
fn refused_restore_is_uncertain_after_full_attempt() {
    for failure in RestoreUploadFailure::ALL {
        for fully_sent in [false, true] {
            let (mut harness, _) = Harness::connected();
            let (call, ..) = harness.ready(RESTORE);
            let (step, _) = harness.step();
            harness.ends(step, lost_transfer(fully_sent, 4));
            let (step, _) = harness.next_step();
            harness.ends(step, restore_failed(*failure));
            if fully_sent {
                harness.fails(call, ErrorKind::Uncertain);
            } else {
                assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
            }
        }
    }
}

// rule: RP-2, RP-5
#[test]
fn changed_file_is_uncertain_after_full_attempt() {
    for (fully_sent, kind) in [
        (false, ErrorKind::InvalidArgument),
        (true, ErrorKind::Uncertain),
    ] {
        let (mut harness, _) = Harness::connected();
        let (call, ..) = harness.ready(RESTORE);
        let (step, _) = harness.step();
        harness.ends(step, lost_transfer(fully_sent, 4));
        let (step, _) = harness.next_step();
        harness.ends(step, ArchiveEnd::Failed("the archive changed".into()));
        harness.fails(call, kind);
    }
}

// rule: A-6, RP-5, D-4, T-9
#[test]
fn progress_extends_retry_timeout() {
    let (mut harness, _) = Harness::connected();
    let (call, ..) = harness.ready(RESTORE);
    for transferred_bytes in 1..9 {
        let (step, _) = harness.next_step();
        harness.pass(ARCHIVE_TIMEOUT);
        harness.ends(step, lost_transfer(false, transferred_bytes));
        assert!(harness.is_waiting(call), "the transfer made progress");
    }
    let started_at = harness.now;
    while harness.is_waiting(call) {
        let (step, _) = harness.next_step();
        harness.ends(step, lost_transfer(false, 8));
        assert!(harness.now < started_at + RETRY_TIMEOUT + 2 * SEC);
        harness.pass(SEC);
    }
    harness.fails(call, ErrorKind::Uncertain);
}

// rule: T-6
#[test]
fn malformed_archive_is_not_resent() {
    for query in [UPLOAD, RESTORE] {
        let (mut harness, _) = Harness::connected();
        let (call, ..) = harness.ready(query);
        let (step, _) = harness.step();
        harness.ends(
            step,
            ArchiveEnd::Lost {
                cause: Cause::Status {
                    code: 13,
                    message: "no".into(),
                },
                transferred_bytes: 1,
                fully_sent: false,
            },
        );
        harness.fails(call, ErrorKind::Uncertain);
        harness.pass(RETRY_TIMEOUT);
        assert!(harness.steps.is_empty());
    }
}
