//! Uploads, backups and restores: U-1 to U-5, A-1 to A-8, W-2 to W-5.

use nervix_engine::{
    ArchiveEnd, ArchiveStep, Call, CallId, Cause, ConnId, Disposition, ErrorKind, ExecutionId,
    Input, Local, Stop, ARCHIVE_REQUEST_ID,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::MS;
use crate::harness::{Harness, ARCHIVE_TIMEOUT, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const UPLOAD: &str = "UPLOAD RESOURCE r VERSION '/data';";
const BACKUP: &str = "BACKUP CLUSTER TO '/backup';";
const RESTORE: &str = "RESTORE CLUSTER FROM '/backup';";
const UNAVAILABLE: u32 = 14;

impl Harness {
    fn expect_step(&mut self) -> (ConnId, ArchiveStep) {
        self.steps.pop_front().expect("a step that began")
    }

    fn ends(&mut self, step: ConnId, end: ArchiveEnd) {
        let now = self.time();
        self.engine.input(now, Input::Archived { conn: step, end });
        self.advance(0);
    }

    /// Starts a command and completes its local preparation.
    fn ready(&mut self, query: &str) -> (CallId, ExecutionId, String) {
        let (call, execution, reference) = self.execute(query);
        let (step, action) = self.expect_step();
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
            self.advance(100 * MS);
        }
        self.expect_step()
    }

    /// A backup whose command completed.
    fn backed_up(&mut self, conn: ConnId) -> (CallId, ExecutionId, String) {
        let (call, execution, reference) = self.ready(BACKUP);
        let (id, command) = self.expect_command(conn);
        assert_eq!(command.query, BACKUP);
        self.reply(conn, id, backup_completed(&reference));
        assert!(self.is_waiting(call), "the download is pending (A-1)");
        (call, execution, reference)
    }
}

fn lost_transfer(fully_sent: bool) -> ArchiveEnd {
    ArchiveEnd::Lost {
        cause: Cause::Lost("reset".into()),
        fully_sent,
    }
}

fn ended_with(code: u32, fully_sent: bool) -> ArchiveEnd {
    let message = "server message".into();
    let cause = Cause::Status { code, message };
    ArchiveEnd::Lost { cause, fully_sent }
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

fn backup_completed(reference: &str) -> ReplyBody {
    match completed(reference) {
        ReplyBody::CommandOutcome(outcome) => ReplyBody::CommandOutcome(CommandOutcome {
            backup: Some(backup_summary()),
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
    let (step, action) = harness.expect_step();
    assert_eq!(
        action,
        ArchiveStep::Prepare(Local::Directory("/data".into()))
    );
    // Packing has no time limit.
    harness.advance(2 * RETRY_TIMEOUT);
    harness.ends(step, ArchiveEnd::Done);
    let (step, action) = harness.expect_step();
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
    harness.advance(2 * ARCHIVE_TIMEOUT);
    let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), installed(&reference));
    harness.ends(step, reply);
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert_eq!(outcome.uploaded, Some(3));
    assert_eq!(harness.forgotten, [execution]);
}

// rule: U-1, A-3, W-2
#[test]
fn local_failure_sends_nothing() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, _) = harness.execute(query);
        let (step, _) = harness.expect_step();
        harness.ends(step, ArchiveEnd::Failed("the disk is full".into()));
        let error = harness.fails(call, ErrorKind::InvalidArgument);
        assert!(error.message.contains("the disk is full"), "{error}");
        // A retry prepares again, and stopping it leaves no state.
        let call = harness.call(Call::Execute(execution));
        let (step, _) = harness.expect_step();
        harness.stop(call, Stop::Cancelled);
        let error = harness.fails(call, ErrorKind::Cancelled);
        assert!(error.message.contains("was not sent"), "{error}");
        assert_eq!(harness.given_up, [step]);
        harness.engine.release(execution);
        harness.advance(0);
        assert_eq!(harness.forgotten, [execution]);
        harness.sends_nothing(conn);
    }
}

// rule: U-2, U-5
#[test]
fn lost_upload_is_retried() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(UPLOAD);
    let (step, first) = harness.expect_step();
    harness.ends(step, lost_transfer(true));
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
        let (step, _) = harness.expect_step();
        let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), upload_failed(*failure));
        harness.ends(step, reply);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.upload_failure, Some(*failure));
        let call = harness.call(Call::Execute(execution));
        if *failure == UploadFailure::InstallationFailed {
            // The installation may have completed without confirmation.
            assert_eq!(outcome.disposition, Disposition::OutcomeUnknown);
            let (step, _) = harness.expect_step();
            let installed_reply = installed(&reference);
            harness.ends(
                step,
                upload_reply(Some(ARCHIVE_REQUEST_ID), installed_reply),
            );
            assert_eq!(harness.outcome(call).uploaded, Some(3));
            continue;
        }
        assert_eq!(outcome.disposition, Disposition::Failed);
        assert_eq!(harness.outcome(call), outcome);
        assert!(harness.steps.is_empty());
    }
}

// rule: U-4, U-5
#[test]
fn repeating_a_completed_upload_never_denies_it() {
    let (mut harness, _) = Harness::connected();
    let (call, execution, reference) = harness.ready(UPLOAD);
    let (step, _) = harness.expect_step();
    let reply = upload_reply(Some(ARCHIVE_REQUEST_ID), installed(&reference));
    harness.ends(step, reply);
    harness.outcome(call);

    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.expect_step();
    harness.ends(step, ArchiveEnd::Failed("the folder is gone".into()));
    harness.fails(call, ErrorKind::Uncertain);

    // A changed folder is definitely not installed.
    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.expect_step();
    harness.ends(step, ArchiveEnd::Done);
    let (step, _) = harness.expect_step();
    let conflict = upload_failed(UploadFailure::IdentityConflict);
    harness.ends(step, upload_reply(Some(ARCHIVE_REQUEST_ID), conflict));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
}

// rule: W-1, W-5
#[test]
fn transaction_leaves_sent_restore_uncertain() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.ready(RESTORE);
    let (step, _) = harness.expect_step();
    harness.ends(step, lost_transfer(true));
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.begin(conn, "t");
    for _ in 0..2 {
        let next_step = harness.call(Call::Execute(execution));
        harness.fails(next_step, ErrorKind::Uncertain);
    }
}

// rule: U-4, A-5, W-4
#[test]
fn archives_follow_leader() {
    for query in [UPLOAD, BACKUP, RESTORE] {
        let (mut harness, conn) = Harness::connected();
        let reference = if query == BACKUP {
            harness.backed_up(conn).2
        } else {
            harness.ready(query).2
        };
        let (step, _) = harness.expect_step();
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

// rule: U-1
#[test]
fn transfer_starts_at_the_address_of_the_session() {
    let addresses = ["10.0.0.1:1", "10.0.0.2:1"].map(|text| text.parse().unwrap());
    let mut harness = Harness::new(&["http://a:1"]);
    harness.names.insert("a", Some(addresses.to_vec()));
    harness.call(Call::Connect);
    let (first, _) = harness.opened();
    harness.lose(first);
    let conn = harness.reconnected();
    harness.backed_up(conn);
    assert_eq!(harness.step_address, Some(addresses[1]));
    let (step, _) = harness.expect_step();
    let holder = endpoints("other", Some("http://b:2"));
    harness.ends(step, ArchiveEnd::StoredElsewhere(holder));
    assert_eq!(harness.step_address, None);
}

// rule: A-1, A-7
#[test]
fn backup_completes_after_download() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, reference) = harness.ready(BACKUP);
    let (id, _) = harness.expect_command(conn);
    // A backup may exceed the command timeout while the server answers probes.
    for _ in 0..20 {
        harness.advance(REQUEST_TIMEOUT / 2);
        harness.frame(conn, notice("capturing"));
    }
    assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    harness.reply(conn, id, backup_completed(&reference));
    let (step, action) = harness.expect_step();
    let ArchiveStep::Download {
        reference: fetched,
        summary: expected,
        ..
    } = action
    else {
        panic!("{action:?}")
    };
    assert_eq!((&*fetched, expected), (&*reference, backup_summary()));
    assert!(harness.is_waiting(call));
    harness.ends(step, ArchiveEnd::Done);
    assert_eq!(harness.outcome(call).backup, Some(backup_summary()));
    // The archive is not downloaded twice.
    let call = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(call).backup, Some(backup_summary()));
    assert!(harness.steps.is_empty());
}

// rule: A-1
#[test]
fn backup_without_summary_is_violation() {
    let (mut harness, conn) = Harness::connected();
    let (_, _, reference) = harness.ready(BACKUP);
    let (id, _) = harness.expect_command(conn);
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
    let (step, first) = harness.expect_step();
    harness.ends(step, lost_transfer(false));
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
        let (step, _) = harness.expect_step();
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

// rule: A-5, A-6, T-5, T-6
#[test]
fn final_download_status_is_no_transport_error() {
    for code in (0..=17).filter(|code| *code != UNAVAILABLE) {
        let kind = match code {
            0 | 1 | 2 | 4 | 8 | 10 | 17 => ErrorKind::Transport,
            16 => ErrorKind::Closed,
            _ => ErrorKind::Rejected,
        };
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.backed_up(conn);
        let (step, _) = harness.expect_step();
        harness.ends(step, ended_with(code, false));
        let error = harness.fails(call, kind);
        assert!(error.message.contains("the backup completed"), "{error}");
    }
}

// rule: A-6, T-5
#[test]
fn download_of_closed_session_advises_new_session() {
    for is_refused in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, _) = harness.backed_up(conn);
        let (step, _) = harness.expect_step();
        if is_refused {
            harness.ends(step, ended_with(16, false));
        } else {
            harness.engine.shut_down();
            harness.pump();
        }
        for call in [call, harness.call(Call::Execute(execution))] {
            let error = harness.fails(call, ErrorKind::Closed);
            assert!(error.message.contains("the backup completed"), "{error}");
            assert!(error.message.contains("in a new session"), "{error}");
        }
    }
}

// rule: A-6, A-8
#[test]
fn rerun_backup_only_downloads() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.backed_up(conn);
    let (step, _) = harness.expect_step();
    harness.stop(call, Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(error.message.contains("the backup completed"), "{error}");
    assert_eq!(harness.given_up, [step]);
    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.expect_step();
    harness.ends(step, ArchiveEnd::Failed("the disk is full".into()));
    harness.fails(call, ErrorKind::Transport);
    let call = harness.call(Call::Execute(execution));
    let (step, _) = harness.expect_step();
    harness.ends(step, ArchiveEnd::Done);
    assert!(harness.outcome(call).backup.is_some());
    // The command itself went out once.
    harness.sends_nothing(conn);
}

// rule: W-3, W-4
#[test]
fn restore_follows_disposition() {
    let (mut harness, _) = Harness::connected();
    let (call, _, reference) = harness.ready(RESTORE);
    let (step, first) = harness.expect_step();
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

// rule: W-4, W-5
#[test]
fn refused_restore_is_uncertain_after_full_attempt() {
    for failure in RestoreUploadFailure::ALL {
        for fully_sent in [false, true] {
            let (mut harness, _) = Harness::connected();
            let (call, ..) = harness.ready(RESTORE);
            let (step, _) = harness.expect_step();
            harness.ends(step, lost_transfer(fully_sent));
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

// rule: W-2, W-5
#[test]
fn changed_file_is_uncertain_after_full_attempt() {
    for (fully_sent, kind) in [
        (false, ErrorKind::InvalidArgument),
        (true, ErrorKind::Uncertain),
    ] {
        let (mut harness, _) = Harness::connected();
        let (call, ..) = harness.ready(RESTORE);
        let (step, _) = harness.expect_step();
        harness.ends(step, lost_transfer(fully_sent));
        let (step, _) = harness.next_step();
        harness.ends(step, ArchiveEnd::Failed("the archive changed".into()));
        harness.fails(call, kind);
    }
}

// rule: A-7, W-5, D-4, T-9
#[test]
fn archive_timeout_limits_retries() {
    for query in [UPLOAD, RESTORE] {
        let (mut harness, _) = Harness::connected();
        let deadline = harness.now + ARCHIVE_TIMEOUT;
        let (call, ..) = harness.ready(query);
        while harness.now < deadline {
            assert!(harness.is_waiting(call));
            let (step, _) = harness.next_step();
            harness.advance(ARCHIVE_TIMEOUT / 4);
            harness.ends(step, ended_with(UNAVAILABLE, true));
        }
        harness.fails(call, ErrorKind::Uncertain);
    }
}

// rule: A-7, C-12
#[test]
fn archive_timeout_limits_backup() {
    // It applies even if the retry timeout is longer, and whatever progress the server reports.
    let mut harness = Harness::with_retry_timeout(2 * ARCHIVE_TIMEOUT);
    let conn = harness.connect();
    let (call, ..) = harness.ready(BACKUP);
    let (id, _) = harness.expect_command(conn);
    for _ in 0..4 {
        assert!(harness.is_waiting(call));
        let progress = Input::Message {
            conn,
            dialect: Default::default(),
            message: Box::new(Ok(reply_message(id, ReplyBody::RequestProgress))),
        };
        harness.engine.input(harness.time(), progress);
        harness.advance_collecting(conn, ARCHIVE_TIMEOUT / 4);
    }
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert!(error.message.contains("archive timeout"), "{error}");
}

// rule: T-6, W-5
#[test]
fn status_is_reported_at_once() {
    let statuses = [
        (3, "INVALID_ARGUMENT"),
        (7, "PERMISSION_DENIED"),
        (13, "INTERNAL"),
    ];
    for query in [UPLOAD, RESTORE] {
        for (code, name) in statuses {
            for (fully_sent, kind) in [(false, ErrorKind::Rejected), (true, ErrorKind::Uncertain)] {
                let (mut harness, _) = Harness::connected();
                let (call, ..) = harness.ready(query);
                let (step, _) = harness.expect_step();
                harness.ends(step, ended_with(code, fully_sent));
                let error = harness.fails(call, kind);
                assert!(error.message.contains(name), "{error}");
                assert_eq!(error.malformed, fully_sent && code == 13);
                harness.advance(RETRY_TIMEOUT);
                assert!(harness.steps.is_empty());
            }
        }
    }
}

// rule: W-5
#[test]
fn only_recorded_failure_settles_restore_in_doubt() {
    for origin in [OutcomeOrigin::Executed, OutcomeOrigin::Recovered] {
        let (mut harness, _) = Harness::connected();
        let (call, _, reference) = harness.ready(RESTORE);
        let (step, _) = harness.expect_step();
        harness.ends(step, lost_transfer(true));
        let (step, _) = harness.next_step();
        let failed = outcome(&reference, origin, CommandDisposition::RequestFailed, "no");
        harness.ends(step, restored(Some(ARCHIVE_REQUEST_ID), failed));
        match origin {
            OutcomeOrigin::Executed => drop(harness.fails(call, ErrorKind::Uncertain)),
            OutcomeOrigin::Recovered => {
                assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
            }
        }
    }
}

// rule: A-5
#[test]
fn holders_that_name_each_other_are_not_followed_in_a_loop() {
    let (mut harness, conn) = Harness::connected();
    harness.backed_up(conn);
    let elsewhere = ArchiveEnd::StoredElsewhere(endpoints("other", Some("http://b:2")));
    let (step, _) = harness.expect_step();
    harness.ends(step, elsewhere.clone());
    let (step, action) = harness.expect_step();
    assert!(matches!(action, ArchiveStep::Download { origin, .. } if origin.host == "b"));
    harness.ends(step, elsewhere);
    assert!(harness.steps.is_empty());
    harness.next_step();
}
