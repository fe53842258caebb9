//! Uploads, backups and restores: U-1 to U-5, A-1 to A-8, RP-2 to RP-5.

use nervix_engine::{
    ArchiveEnd, ArchiveStep, Call, CallId, Cause, ConnId, Disposition, ErrorKind, ExecutionId,
    Input, Local, Stop, ARCHIVE_REQUEST,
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

    /// A command whose archive this machine has prepared.
    fn ready(&mut self, query: &str) -> (CallId, ExecutionId, String) {
        let (call, execution, reference) = self.execute(query);
        let (step, what) = self.step();
        assert!(matches!(what, ArchiveStep::Prepare(_)), "{what:?}");
        self.ends(step, ArchiveEnd::CallResult);
        (call, execution, reference)
    }

    /// The step that the same command takes next, after whatever wait.
    fn again(&mut self) -> (ConnId, ArchiveStep) {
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
        self.reply(conn, id, made(&reference));
        assert!(self.is_waiting(call), "its archive is not here (A-1)");
        (call, execution, reference)
    }
}

fn lost(whole: bool, moved: u64) -> ArchiveEnd {
    ArchiveEnd::Lost {
        cause: Cause::Lost("reset".into()),
        moved,
        whole,
    }
}

fn upload_reply(id: Option<u64>, disposition: UploadDisposition) -> ArchiveEnd {
    ArchiveEnd::Uploaded(UploadReply {
        request_id: id,
        disposition,
        message: "as told".into(),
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

fn made(reference: &str) -> ReplyBody {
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
            message: "as told".into(),
        }),
    }))
}

// rule: U-1, U-2, U-4
#[test]
fn an_upload_is_packed_first_and_sent_under_its_reference() {
    let (mut harness, _) = Harness::connected();
    let (call, execution, reference) = harness.execute(UPLOAD);
    let (step, what) = harness.step();
    assert_eq!(what, ArchiveStep::Prepare(Local::Directory("/data".into())));
    // Packing takes as long as it takes.
    harness.pass(2 * RETRY_TIMEOUT);
    harness.ends(step, ArchiveEnd::CallResult);
    let (step, what) = harness.step();
    let ArchiveStep::Upload {
        origin,
        domain,
        resource,
        identity,
    } = what
    else {
        panic!("{what:?}")
    };
    assert_eq!(origin.to_string(), "http://a:1");
    assert_eq!((domain.as_str(), resource.as_str()), ("d", "r"));
    assert_eq!(*identity, *reference);
    harness.pass(2 * ARCHIVE_TIMEOUT);
    let reply = upload_reply(Some(ARCHIVE_REQUEST), installed(&reference));
    harness.ends(step, reply);
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert_eq!(outcome.uploaded, Some(3));
    assert_eq!(harness.forgotten, [execution]);
}

// rule: U-1, A-3, RP-2
#[test]
fn what_this_machine_cannot_do_fails_with_nothing_sent() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, _) = harness.execute(query);
        let (step, _) = harness.step();
        harness.ends(step, ArchiveEnd::Failed("the disk is full".into()));
        let error = harness.fails(call, ErrorKind::InvalidArgument);
        assert!(error.message.contains("the disk is full"), "{error}");
        // Run again, it is prepared anew; stopped, nothing is left of it.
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
fn a_lost_upload_is_sent_again_as_it_was_until_its_outcome_is_known() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(UPLOAD);
    let (step, first) = harness.step();
    harness.ends(step, lost(true, 9));
    let (step, second) = harness.again();
    assert_eq!(first, second);
    // That nothing was admitted now says nothing about the first attempt.
    harness.ends(
        step,
        upload_reply(None, upload_failed(UploadFailure::QuotaExceeded)),
    );
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference, Some(reference));
}

// rule: U-3
#[test]
fn the_reply_to_another_upload_is_no_answer() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(UPLOAD);
    for reply in [
        upload_reply(Some(2), installed(&reference)),
        upload_reply(None, installed(&reference)),
        upload_reply(Some(ARCHIVE_REQUEST), installed("another")),
    ] {
        let (step, _) = harness.again();
        harness.ends(step, reply);
        assert!(harness.is_waiting(call));
    }
    let (step, _) = harness.again();
    let reply = upload_reply(Some(ARCHIVE_REQUEST), installed(&reference));
    harness.ends(step, reply);
    assert_eq!(harness.outcome(call).uploaded, Some(3));
}

// rule: U-4
#[test]
fn a_refused_upload_failed_and_is_not_sent_again() {
    for failure in UploadFailure::ALL {
        let (mut harness, _) = Harness::connected();
        let (call, execution, reference) = harness.ready(UPLOAD);
        let (step, _) = harness.step();
        let reply = upload_reply(Some(ARCHIVE_REQUEST), upload_failed(*failure));
        harness.ends(step, reply);
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        let call = harness.call(Call::Execute(execution));
        if *failure == UploadFailure::InstallationFailed {
            // Perhaps its completion could not be confirmed, and the server knows more by now.
            let (step, _) = harness.step();
            let known = installed(&reference);
            harness.ends(step, upload_reply(Some(ARCHIVE_REQUEST), known));
            assert_eq!(harness.outcome(call).uploaded, Some(3));
            continue;
        }
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        assert!(harness.steps.is_empty());
    }
}

// rule: RP-1, RP-5
#[test]
fn a_restore_that_was_sent_is_not_called_failed_by_a_transaction() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.ready(RESTORE);
    let (step, _) = harness.step();
    harness.ends(step, lost(true, 1));
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.begin(conn, "t");
    for _ in 0..2 {
        let again = harness.call(Call::Execute(execution));
        harness.fails(again, ErrorKind::Uncertain);
    }
}

// rule: U-4, A-5, RP-4
#[test]
fn archives_follow_the_leader() {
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
                Some(ARCHIVE_REQUEST),
                UploadDisposition::LeaderRedirect(to_leader()),
            ),
            BACKUP => ArchiveEnd::Redirected(to_leader()),
            _ => restored(
                Some(ARCHIVE_REQUEST),
                redirect(&reference, to_leader().leader),
            ),
        };
        harness.ends(step, end);
        let (leader, origin) = harness.opened();
        assert_eq!(origin, "http://b:2");
        harness.greet(leader);
        let (_, what) = harness.again();
        let (ArchiveStep::Upload { origin, .. }
        | ArchiveStep::Restore { origin, .. }
        | ArchiveStep::Download { origin, .. }) = what
        else {
            panic!("{what:?}")
        };
        assert_eq!(origin.to_string(), "http://b:2");
    }
}

// rule: A-1, A-7
#[test]
fn a_backup_completes_once_its_archive_is_in_place() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.ready(BACKUP);
    let (id, _) = harness.command(conn);
    // Capturing takes longer than any other command may, while the server answers other things.
    for _ in 0..20 {
        harness.pass(REQUEST_TIMEOUT / 2);
        harness.frame(conn, notice("capturing"));
    }
    assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    harness.reply(conn, id, made(&reference));
    let (step, what) = harness.step();
    let ArchiveStep::Download {
        reference: fetched,
        summary: expected,
        ..
    } = what
    else {
        panic!("{what:?}")
    };
    assert_eq!((&*fetched, expected), (&*reference, summary()));
    assert!(harness.is_waiting(call));
    harness.ends(step, ArchiveEnd::CallResult);
    assert_eq!(harness.outcome(call).backup, Some(summary()));
    // It is in place, and not fetched a second time.
    let call = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(call).backup, Some(summary()));
    assert!(harness.steps.is_empty());
}

// rule: A-1
#[test]
fn a_completed_backup_without_a_summary_breaks_the_protocol() {
    let (mut harness, conn) = Harness::connected();
    let (_, _, reference) = harness.ready(BACKUP);
    let (id, _) = harness.command(conn);
    harness.reply(conn, id, completed(&reference));
    assert!(harness.is_reset(conn));
}

// rule: A-5, A-6
#[test]
fn a_download_begins_again_after_a_loss_and_after_a_failed_reading() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.backed_up(conn);
    let unread = ArchiveEnd::Refused(BackupDownloadFailed {
        failure: BackupDownloadFailure::ReadFailed,
        message: "a disk".into(),
    });
    let (step, first) = harness.step();
    harness.ends(step, lost(false, 4));
    let (step, second) = harness.again();
    assert_eq!(first, second);
    harness.ends(step, unread);
    let (step, _) = harness.again();
    harness.ends(step, ArchiveEnd::CallResult);
    assert!(harness.outcome(call).backup.is_some());
    harness.sends_nothing(conn);
}

// rule: A-5
#[test]
fn an_archive_that_the_server_does_not_give_is_no_failed_backup() {
    use BackupDownloadFailure::{Expired, InvalidRequest, NotOwner, NotRetained};
    for failure in [InvalidRequest, NotRetained, Expired, NotOwner] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.backed_up(conn);
        let (step, _) = harness.step();
        let message = "as told".into();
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
fn a_backup_whose_archive_did_not_come_downloads_it_when_it_is_executed_again() {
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
    harness.ends(step, ArchiveEnd::CallResult);
    assert!(harness.outcome(call).backup.is_some());
    // The command itself went out once.
    harness.sends_nothing(conn);
}

// rule: RP-3, RP-4
#[test]
fn a_restore_is_decided_by_the_disposition_of_its_outcome() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(RESTORE);
    let (step, first) = harness.step();
    harness.ends(step, restored(Some(ARCHIVE_REQUEST), unknown(&reference)));
    for other in [
        restored(Some(2), completed(&reference)),
        restored(Some(ARCHIVE_REQUEST), completed("another")),
    ] {
        let (step, again) = harness.again();
        assert_eq!(first, again);
        harness.ends(step, other);
    }
    let (step, _) = harness.again();
    harness.ends(step, restored(Some(ARCHIVE_REQUEST), completed(&reference)));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
}

// rule: RP-4, RP-5
#[test]
fn a_refused_restore_failed_unless_an_earlier_attempt_may_have_been_whole() {
    for failure in RestoreUploadFailure::ALL {
        for whole in [false, true] {
            let (mut harness, _) = Harness::connected();
            let (call, ..) = harness.ready(RESTORE);
            let (step, _) = harness.step();
            harness.ends(step, lost(whole, 4));
            let (step, _) = harness.again();
            harness.ends(step, restore_failed(*failure));
            if whole {
                harness.fails(call, ErrorKind::Uncertain);
            } else {
                assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
            }
        }
    }
}

// rule: RP-2, RP-5
#[test]
fn a_file_that_changed_leaves_an_earlier_whole_attempt_uncertain() {
    for (whole, kind) in [
        (false, ErrorKind::InvalidArgument),
        (true, ErrorKind::Uncertain),
    ] {
        let (mut harness, _) = Harness::connected();
        let (call, ..) = harness.ready(RESTORE);
        let (step, _) = harness.step();
        harness.ends(step, lost(whole, 4));
        let (step, _) = harness.again();
        harness.ends(step, ArchiveEnd::Failed("the archive changed".into()));
        harness.fails(call, kind);
    }
}

// rule: A-6, RP-5, D-4, T-9
#[test]
fn attempts_that_come_further_go_on_and_others_end_with_the_retry_timeout() {
    let (mut harness, _) = Harness::connected();
    let (call, ..) = harness.ready(RESTORE);
    for moved in 1..9 {
        let (step, _) = harness.again();
        harness.pass(ARCHIVE_TIMEOUT);
        harness.ends(step, lost(false, moved));
        assert!(harness.is_waiting(call), "it came further");
    }
    let began = harness.now;
    while harness.is_waiting(call) {
        let (step, _) = harness.again();
        harness.ends(step, lost(false, 8));
        assert!(harness.now < began + RETRY_TIMEOUT + 2 * SEC);
        harness.pass(SEC);
    }
    harness.fails(call, ErrorKind::Uncertain);
}

// rule: T-6
#[test]
fn an_archive_that_the_server_found_malformed_is_not_sent_again() {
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
                moved: 1,
                whole: false,
            },
        );
        harness.fails(call, ErrorKind::Uncertain);
        harness.pass(RETRY_TIMEOUT);
        assert!(harness.steps.is_empty());
    }
}
