//! Uploads, backups and restores: U-1 to U-5, A-1 to A-8, RP-2 to RP-5.

use nervix_engine::{
    ArchiveEnd, ArchiveStep, Call, CallId, Cause, ConnId, Disposition, ErrorKind, ExecutionId,
    Input, Local, Stop, ARCHIVE_REQUEST,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Bench, ARCHIVE_TIMEOUT, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const UPLOAD: &str = "UPLOAD RESOURCE r VERSION '/data';";
const BACKUP: &str = "BACKUP CLUSTER TO '/backup';";
const RESTORE: &str = "RESTORE CLUSTER FROM '/backup';";

impl Bench {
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
        self.ends(step, ArchiveEnd::Done);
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
    let (mut bench, _) = Bench::connected();
    let (call, execution, reference) = bench.execute(UPLOAD);
    let (step, what) = bench.step();
    assert_eq!(what, ArchiveStep::Prepare(Local::Directory("/data".into())));
    // Packing takes as long as it takes.
    bench.pass(2 * RETRY_TIMEOUT);
    bench.ends(step, ArchiveEnd::Done);
    let (step, what) = bench.step();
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
    bench.pass(2 * ARCHIVE_TIMEOUT);
    let reply = upload_reply(Some(ARCHIVE_REQUEST), installed(&reference));
    bench.ends(step, reply);
    let outcome = bench.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert_eq!(outcome.uploaded, Some(3));
    assert_eq!(bench.forgotten, [execution]);
}

// rule: U-1, A-3, RP-2
#[test]
fn what_this_machine_cannot_do_fails_with_nothing_sent() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut bench, conn) = Bench::connected();
        let (call, execution, _) = bench.execute(query);
        let (step, _) = bench.step();
        bench.ends(step, ArchiveEnd::Failed("the disk is full".into()));
        let error = bench.fails(call, ErrorKind::InvalidArgument);
        assert!(error.message.contains("the disk is full"), "{error}");
        // Run again, it is prepared anew; stopped, nothing is left of it.
        let call = bench.call(Call::Execute(execution));
        let (step, _) = bench.step();
        bench.stop(call, Stop::Cancelled);
        let error = bench.fails(call, ErrorKind::Cancelled);
        assert!(error.message.contains("was not sent"), "{error}");
        assert_eq!(bench.given_up, [step]);
        bench.engine.release(execution);
        bench.pass(0);
        assert_eq!(bench.forgotten, [execution]);
        bench.sends_nothing(conn);
    }
}

// rule: U-2, U-5
#[test]
fn a_lost_upload_is_sent_again_as_it_was_until_its_outcome_is_known() {
    let (mut bench, _) = Bench::connected();
    let (call, _, reference) = bench.ready(UPLOAD);
    let (step, first) = bench.step();
    bench.ends(step, lost(true, 9));
    let (step, second) = bench.again();
    assert_eq!(first, second);
    // That nothing was admitted now says nothing about the first attempt.
    bench.ends(
        step,
        upload_reply(None, upload_failed(UploadFailure::QuotaExceeded)),
    );
    let error = bench.fails(call, ErrorKind::Uncertain);
    assert_eq!(error.reference, Some(reference));
}

// rule: U-3
#[test]
fn the_reply_to_another_upload_is_no_answer() {
    let (mut bench, _) = Bench::connected();
    let (call, _, reference) = bench.ready(UPLOAD);
    for reply in [
        upload_reply(Some(2), installed(&reference)),
        upload_reply(None, installed(&reference)),
        upload_reply(Some(ARCHIVE_REQUEST), installed("another")),
    ] {
        let (step, _) = bench.again();
        bench.ends(step, reply);
        assert!(bench.is_waiting(call));
    }
    let (step, _) = bench.again();
    let reply = upload_reply(Some(ARCHIVE_REQUEST), installed(&reference));
    bench.ends(step, reply);
    assert_eq!(bench.outcome(call).uploaded, Some(3));
}

// rule: U-4
#[test]
fn a_refused_upload_failed_and_is_not_sent_again() {
    for failure in UploadFailure::ALL {
        let (mut bench, _) = Bench::connected();
        let (call, execution, reference) = bench.ready(UPLOAD);
        let (step, _) = bench.step();
        let reply = upload_reply(Some(ARCHIVE_REQUEST), upload_failed(*failure));
        bench.ends(step, reply);
        assert_eq!(bench.outcome(call).disposition, Disposition::Failed);
        let call = bench.call(Call::Execute(execution));
        if *failure == UploadFailure::InstallationFailed {
            // Perhaps its completion could not be confirmed, and the server knows more by now.
            let (step, _) = bench.step();
            let known = installed(&reference);
            bench.ends(step, upload_reply(Some(ARCHIVE_REQUEST), known));
            assert_eq!(bench.outcome(call).uploaded, Some(3));
            continue;
        }
        assert_eq!(bench.outcome(call).disposition, Disposition::Failed);
        assert!(bench.steps.is_empty());
    }
}

// rule: RP-1, RP-5
#[test]
fn a_restore_that_was_sent_is_not_called_failed_by_a_transaction() {
    let (mut bench, conn) = Bench::connected();
    let (call, execution, _) = bench.ready(RESTORE);
    let (step, _) = bench.step();
    bench.ends(step, lost(true, 1));
    bench.stop(call, Stop::Cancelled);
    bench.fails(call, ErrorKind::Cancelled);
    bench.begin(conn, "t");
    for _ in 0..2 {
        let again = bench.call(Call::Execute(execution));
        bench.fails(again, ErrorKind::Uncertain);
    }
}

// rule: U-4, A-5, RP-4
#[test]
fn archives_follow_the_leader() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut bench, conn) = Bench::connected();
        let reference = if query == BACKUP {
            bench.backed_up(conn).2
        } else {
            bench.ready(query).2
        };
        let (step, _) = bench.step();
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
        bench.ends(step, end);
        let (leader, origin) = bench.opened();
        assert_eq!(origin, "http://b:2");
        bench.greet(leader);
        let (_, what) = bench.again();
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
    let (mut bench, conn) = Bench::connected();
    let (call, execution, reference) = bench.ready(BACKUP);
    let (id, _) = bench.command(conn);
    // Capturing takes longer than any other command may, while the server answers other things.
    for _ in 0..20 {
        bench.pass(REQUEST_TIMEOUT / 2);
        bench.frame(conn, notice("capturing"));
    }
    assert!(bench.is_waiting(call) && !bench.is_reset(conn));
    bench.reply(conn, id, made(&reference));
    let (step, what) = bench.step();
    let ArchiveStep::Download {
        reference: fetched,
        summary: expected,
        ..
    } = what
    else {
        panic!("{what:?}")
    };
    assert_eq!((&*fetched, expected), (&*reference, summary()));
    assert!(bench.is_waiting(call));
    bench.ends(step, ArchiveEnd::Done);
    assert_eq!(bench.outcome(call).backup, Some(summary()));
    // It is in place, and not fetched a second time.
    let call = bench.call(Call::Execute(execution));
    assert_eq!(bench.outcome(call).backup, Some(summary()));
    assert!(bench.steps.is_empty());
}

// rule: A-1
#[test]
fn a_completed_backup_without_a_summary_breaks_the_protocol() {
    let (mut bench, conn) = Bench::connected();
    let (_, _, reference) = bench.ready(BACKUP);
    let (id, _) = bench.command(conn);
    bench.reply(conn, id, completed(&reference));
    assert!(bench.is_reset(conn));
}

// rule: A-5, A-6
#[test]
fn a_download_begins_again_after_a_loss_and_after_a_failed_reading() {
    let (mut bench, conn) = Bench::connected();
    let (call, ..) = bench.backed_up(conn);
    let unread = ArchiveEnd::Refused(BackupDownloadFailed {
        failure: BackupDownloadFailure::ReadFailed,
        message: "a disk".into(),
    });
    let (step, first) = bench.step();
    bench.ends(step, lost(false, 4));
    let (step, second) = bench.again();
    assert_eq!(first, second);
    bench.ends(step, unread);
    let (step, _) = bench.again();
    bench.ends(step, ArchiveEnd::Done);
    assert!(bench.outcome(call).backup.is_some());
    bench.sends_nothing(conn);
}

// rule: A-5
#[test]
fn an_archive_that_the_server_does_not_give_is_no_failed_backup() {
    use BackupDownloadFailure::{Expired, InvalidRequest, NotOwner, NotRetained};
    for failure in [InvalidRequest, NotRetained, Expired, NotOwner] {
        let (mut bench, conn) = Bench::connected();
        let (call, _, reference) = bench.backed_up(conn);
        let (step, _) = bench.step();
        let message = "as told".into();
        bench.ends(
            step,
            ArchiveEnd::Refused(BackupDownloadFailed { failure, message }),
        );
        let error = bench.fails(call, ErrorKind::Rejected);
        assert_eq!(error.reference, Some(reference));
        assert!(error.message.contains("the backup completed"), "{error}");
    }
}

// rule: A-6, A-8
#[test]
fn a_backup_whose_archive_did_not_come_downloads_it_when_it_is_executed_again() {
    let (mut bench, conn) = Bench::connected();
    let (call, execution, _) = bench.backed_up(conn);
    let (step, _) = bench.step();
    bench.stop(call, Stop::Deadline);
    let error = bench.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("the backup completed"), "{error}");
    assert_eq!(bench.given_up, [step]);
    let call = bench.call(Call::Execute(execution));
    let (step, _) = bench.step();
    bench.ends(step, ArchiveEnd::Failed("the disk is full".into()));
    bench.fails(call, ErrorKind::InvalidArgument);
    let call = bench.call(Call::Execute(execution));
    let (step, _) = bench.step();
    bench.ends(step, ArchiveEnd::Done);
    assert!(bench.outcome(call).backup.is_some());
    // The command itself went out once.
    bench.sends_nothing(conn);
}

// rule: RP-3, RP-4
#[test]
fn a_restore_is_decided_by_the_disposition_of_its_outcome() {
    let (mut bench, _) = Bench::connected();
    let (call, _, reference) = bench.ready(RESTORE);
    let (step, first) = bench.step();
    bench.ends(step, restored(Some(ARCHIVE_REQUEST), unknown(&reference)));
    for other in [
        restored(Some(2), completed(&reference)),
        restored(Some(ARCHIVE_REQUEST), completed("another")),
    ] {
        let (step, again) = bench.again();
        assert_eq!(first, again);
        bench.ends(step, other);
    }
    let (step, _) = bench.again();
    bench.ends(step, restored(Some(ARCHIVE_REQUEST), completed(&reference)));
    assert_eq!(bench.outcome(call).disposition, Disposition::Completed);
}

// rule: RP-4, RP-5
#[test]
fn a_refused_restore_failed_unless_an_earlier_attempt_may_have_been_whole() {
    for failure in RestoreUploadFailure::ALL {
        for whole in [false, true] {
            let (mut bench, _) = Bench::connected();
            let (call, ..) = bench.ready(RESTORE);
            let (step, _) = bench.step();
            bench.ends(step, lost(whole, 4));
            let (step, _) = bench.again();
            bench.ends(step, restore_failed(*failure));
            if whole {
                bench.fails(call, ErrorKind::Uncertain);
            } else {
                assert_eq!(bench.outcome(call).disposition, Disposition::Failed);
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
        let (mut bench, _) = Bench::connected();
        let (call, ..) = bench.ready(RESTORE);
        let (step, _) = bench.step();
        bench.ends(step, lost(whole, 4));
        let (step, _) = bench.again();
        bench.ends(step, ArchiveEnd::Failed("the archive changed".into()));
        bench.fails(call, kind);
    }
}

// rule: A-6, RP-5, D-4, T-9
#[test]
fn attempts_that_come_further_go_on_and_others_end_with_the_retry_timeout() {
    let (mut bench, _) = Bench::connected();
    let (call, ..) = bench.ready(RESTORE);
    for moved in 1..9 {
        let (step, _) = bench.again();
        bench.pass(ARCHIVE_TIMEOUT);
        bench.ends(step, lost(false, moved));
        assert!(bench.is_waiting(call), "it came further");
    }
    let began = bench.now;
    while bench.is_waiting(call) {
        let (step, _) = bench.again();
        bench.ends(step, lost(false, 8));
        assert!(bench.now < began + RETRY_TIMEOUT + 2 * SEC);
        bench.pass(SEC);
    }
    bench.fails(call, ErrorKind::Uncertain);
}

// rule: T-6
#[test]
fn an_archive_that_the_server_found_malformed_is_not_sent_again() {
    for query in [UPLOAD, RESTORE] {
        let (mut bench, _) = Bench::connected();
        let (call, ..) = bench.ready(query);
        let (step, _) = bench.step();
        bench.ends(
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
        bench.fails(call, ErrorKind::Uncertain);
        bench.pass(RETRY_TIMEOUT);
        assert!(bench.steps.is_empty());
    }
}
