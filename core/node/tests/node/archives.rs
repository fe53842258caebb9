//! Wire-level tests of uploads, backups and restores.

use nervix_wire::types::{
    BackupArchiveStart, BackupArchiveSummary, BackupCutKind, BackupDownloadFailure,
    BackupDownloadPart, BackupResources, CommandDisposition, CommandOutcome, CommandRequest,
    DomainStatus, Fingerprint, OutcomeOrigin, ResourceEntryContent, ResourceInstalled,
    ResourceVersionEntries, RestoreDisposition, RestoreMode, RestorePart, RestoreReply,
    RestoreReport, RestoreStart, RestoreStepKind, RestoreStepOutcome, RestoreUploadFailure,
    UploadDisposition, UploadFailed, UploadFailure, UploadPart, UploadReply, UploadStart,
};
use nervix_wire::ProtocolVersion;
use serde_json::json;

use crate::support::archives::{
    begin, command_as, download, download_as, entry, finish_tar, joined, restore, restore_as,
    restore_start, tar, upload, upload_start,
};
use crate::support::{call, command, CallEnd, Node, Session};

/// A node whose domain `d` declares the resource `x`.
async fn with_resource(protocol: ProtocolVersion, arguments: &[&str]) -> Node {
    let node = Node::start(protocol, arguments).await;
    node.execute(None, &["CREATE UNPACED DOMAIN d;"]).await;
    node.execute(Some("d"), &["CREATE RESOURCE x;"]).await;
    node
}

fn installed(reply: &UploadReply) -> &ResourceInstalled {
    match &reply.disposition {
        UploadDisposition::ResourceInstalled(installed) => installed,
        other => panic!("{other:?}: {}", reply.message),
    }
}

fn upload_failure(reply: &UploadReply) -> &UploadFailed {
    match &reply.disposition {
        UploadDisposition::UploadFailed(failure) => failure,
        other => panic!("{other:?}: {}", reply.message),
    }
}

// rule: U-1, U-3
async fn upload_creates_next_version(protocol: ProtocolVersion) {
    let node = with_resource(protocol, &[]).await;
    let address = node.address(0);
    let long_path = format!("{}/file", "n".repeat(150));
    let archive = finish_tar(vec![
        entry("model/", b'5', b""),
        entry("model/weights", b'0', &[7; 3000]),
        entry("././@LongLink", b'L', format!("{long_path}\0").as_bytes()),
        entry(&long_path[..100], b'0', b"text"),
    ]);
    for version in 1..=2 {
        let start = upload_start(&format!("upload-{version}"), &archive);
        let reply = upload(&address, &start, &archive).await.unwrap();
        assert_eq!(reply.request_id, Some(7));
        let expected = ResourceInstalled {
            upload_identity: start.upload_identity,
            version,
            origin: OutcomeOrigin::Executed,
        };
        assert_eq!(installed(&reply), &expected);
    }
    let mut session = Session::open_ready(&address).await;
    let description = session
        .command(command(Some("d"), "DESCRIBE RESOURCE x;"))
        .await;
    let resource = description.resource.unwrap();
    assert_eq!(resource.latest_version, Some(2));
    let [first, _] = resource.versions.as_slice() else {
        panic!("{resource:?}")
    };
    assert_eq!((first.version, first.file_count), (1, 2));
    assert_eq!(first.total_bytes, 3004);
    let ResourceVersionEntries::ResourceEntriesListed(listing) = &first.entries else {
        panic!("{first:?}")
    };
    let paths: Vec<&str> = listing
        .entries
        .iter()
        .map(|entry| entry.path.as_str())
        .collect();
    assert_eq!(paths, ["model", "model/weights", &long_path]);
    let ResourceEntryContent::ResourceFile(weights) = &listing.entries[1].content else {
        panic!("{listing:?}")
    };
    assert_eq!(weights.size, 3000);
    assert_eq!(weights.checksum, blake3::hash(&[7; 3000]).to_hex().as_str());
}

// rule: U-2, U-4, U-5
async fn upload_identity_is_bound_to_archive(protocol: ProtocolVersion) {
    let node = with_resource(protocol, &[]).await;
    let address = node.address(0);
    let archive = tar(&[("a", b"1")]);
    let start = upload_start("upload", &archive);
    upload(&address, &start, &archive).await.unwrap();
    let retry_reply = upload(&address, &start, &archive).await.unwrap();
    let retry_reply = installed(&retry_reply);
    assert_eq!(
        (retry_reply.version, retry_reply.origin),
        (1, OutcomeOrigin::Recovered)
    );
    let other = upload(&address, &start, &tar(&[("a", b"2")]))
        .await
        .unwrap();
    let other = upload_failure(&other);
    let expected = match protocol == ProtocolVersion::Nxel {
        true => UploadFailure::IdentityConflict,
        false => UploadFailure::InstallationFailed,
    };
    assert_eq!(other.failure, expected);
    assert_eq!(other.assigned_version, Some(1));
}

// rule: U-1, U-4
async fn invalid_upload_installs_nothing(protocol: ProtocolVersion) {
    let node = with_resource(protocol, &[]).await;
    let address = node.address(0);
    let archive = tar(&[("a", b"1")]);
    let start = upload_start("upload", &archive);
    let start_with_size = |total_bytes| UploadStart {
        total_bytes,
        ..start.clone()
    };
    let link = finish_tar(vec![entry("a", b'2', b"")]);
    let escaping_archive = tar(&[("../a", b"1")]);
    let text = vec![b'x'; archive.len()];
    let undeclared = UploadStart {
        resource: "y".to_owned(),
        ..start.clone()
    };
    for (start, archive, failure) in [
        (undeclared, &archive, UploadFailure::ResourceNotDeclared),
        (start_with_size(2049), &archive, UploadFailure::SizeMismatch),
        (start_with_size(2047), &archive, UploadFailure::SizeMismatch),
        (
            start_with_size(1 << 40),
            &archive,
            UploadFailure::QuotaExceeded,
        ),
        (start_with_size(2048), &text, UploadFailure::InvalidStream),
        (
            upload_start("upload", &link),
            &link,
            UploadFailure::InvalidStream,
        ),
        (
            start_with_size(2048),
            &escaping_archive,
            UploadFailure::InvalidStream,
        ),
    ] {
        let reply = upload(&address, &start, archive).await.unwrap();
        assert_eq!(reply.request_id, Some(7));
        assert_eq!(upload_failure(&reply).failure, failure, "{}", reply.message);
    }
    let mut unstarted = begin(&address, "UploadResource").await;
    unstarted.send_upload_chunks(b"x").await;
    let reply = unstarted.upload_reply().await.unwrap();
    assert_eq!(reply.request_id, None);
    assert_eq!(upload_failure(&reply).failure, UploadFailure::InvalidStream);
    let description = node.describe("d", "RESOURCE x").await;
    assert_eq!(description[1], "latest: none");
}

// rule: U-4
async fn follower_redirects_upload_at_start(protocol: ProtocolVersion) {
    let node = with_resource(protocol, &["--nodes", "3"]).await;
    let mut call = begin(&node.address(1), "UploadResource").await;
    let start = upload_start("upload", &[0; 1024]);
    call.send_upload(UploadPart::UploadStart(start)).await;
    let reply = call.upload_reply().await.unwrap();
    let UploadDisposition::LeaderRedirect(redirect) = reply.disposition else {
        panic!("{reply:?}")
    };
    let leader = redirect.leader.unwrap();
    assert_eq!(leader.grpc_uri, Some(format!("http://{}", node.address(0))));
}

// rule: T-4
async fn every_call_needs_credentials(protocol: ProtocolVersion) {
    let node = Node::with_accounts(protocol, &json!({"default": "secret"}));
    for method in ["UploadResource", "DownloadBackup", "RestoreBackup"] {
        let path = format!("/nervix.session.Session/{method}");
        let mut refused_call = call(&node.address(0), &path, None).await.unwrap();
        assert_eq!(refused_call.end().await, CallEnd::Status(16), "{method}");
    }
}

// rule: U-3, U-4, U-5
async fn injected_upload_faults(protocol: ProtocolVersion) {
    let node = with_resource(protocol, &[]).await;
    let address = node.address(0);
    let archive = tar(&[("a", b"1")]);
    let mut identities = (1..).map(|number| format!("upload-{number}"));
    let mut next = || upload_start(&identities.next().unwrap(), &archive);
    let arm = |mut fault: serde_json::Value| {
        fault["kind"] = json!("UploadResource");
        node.post("call", fault)
    };

    arm(json!({"with": "InstallationFailed", "version": 9})).await;
    let reply = upload(&address, &next(), &archive).await.unwrap();
    assert_eq!(upload_failure(&reply).assigned_version, Some(9));

    arm(json!({"with": "QuotaExceeded", "frames": 1})).await;
    let mut early_call = begin(&address, "UploadResource").await;
    early_call
        .send_upload(UploadPart::UploadStart(next()))
        .await;
    let reply = early_call.upload_reply().await.unwrap();
    assert_eq!(upload_failure(&reply).failure, UploadFailure::QuotaExceeded);

    arm(json!({"change": "OtherRequest"})).await;
    let reply = upload(&address, &next(), &archive).await.unwrap();
    assert_eq!((reply.request_id, installed(&reply).version), (Some(8), 1));

    // The version is installed only if the cut comes after execution.
    for (fault, origin) in [
        (json!({"how": "reset"}), OutcomeOrigin::Executed),
        (
            json!({"how": "reset", "bytes": 1000}),
            OutcomeOrigin::Executed,
        ),
        (
            json!({"how": "reset", "execute": true}),
            OutcomeOrigin::Recovered,
        ),
    ] {
        arm(fault.clone()).await;
        let start = next();
        let cut = upload(&address, &start, &archive).await;
        assert_eq!(cut.unwrap_err(), CallEnd::Reset(8), "{fault}");
        let retry_reply = upload(&address, &start, &archive).await.unwrap();
        assert_eq!(installed(&retry_reply).origin, origin, "{fault}");
    }

    arm(json!({"hold": true})).await;
    let start = next();
    let (reply, ()) = tokio::join!(upload(&address, &start, &archive), async {
        node.wait(json!({"held": 1})).await;
        node.post("release", json!({})).await;
    });
    assert_eq!(installed(&reply.unwrap()).version, 5);
    assert_eq!(node.counts().await["calls"]["UploadResource"], 10);
}

// ---- backups

/// A cluster with one running domain `d`: a relay, and one version of the resource `x`.
async fn with_content(protocol: ProtocolVersion, arguments: &[&str]) -> Node {
    let node = Node::start(protocol, arguments).await.with_relay().await;
    node.execute(Some("d"), &["CREATE RESOURCE x;"]).await;
    let archive = tar(&[("a", b"1")]);
    let start = upload_start("upload", &archive);
    upload(&node.address(0), &start, &archive).await.unwrap();
    node
}

fn completed(outcome: CommandOutcome) -> CommandOutcome {
    let is_completed = matches!(outcome.disposition, CommandDisposition::CommandCompleted(_));
    assert!(is_completed, "{outcome:?}");
    outcome
}

/// Runs a BACKUP that must complete, and returns its reference and summary.
async fn back_up(node: &Node, statement: &str) -> (String, BackupArchiveSummary) {
    let mut session = Session::open_ready(&node.address(0)).await;
    let outcome = completed(session.command(command(Some("d"), statement)).await);
    (outcome.execution_reference, outcome.backup.unwrap())
}

fn failure(parts: &[BackupDownloadPart]) -> BackupDownloadFailure {
    match parts {
        [BackupDownloadPart::BackupDownloadFailed(failed)] => failed.failure,
        other => panic!("{other:?}"),
    }
}

async fn fetch_archive(node: &Node, statement: &str) -> Vec<u8> {
    let (reference, _) = back_up(node, statement).await;
    let (parts, _) = download(&node.address(0), &reference).await;
    joined(&parts)
}

// rule
async fn backup_downloads_once_and_matches_summary(protocol: ProtocolVersion) {
    let node = with_content(protocol, &["--frozen-time"]).await;
    node.execute(None, &["CREATE UNPACED DOMAIN c;"]).await;
    let (reference, summary) = back_up(&node, "BACKUP CLUSTER TO 'all';").await;
    assert_eq!(summary.users, Some(0));
    assert_eq!(summary.resources, BackupResources::Included);
    assert_eq!(
        summary.retained_until - summary.captured_at,
        900_000_000_000
    );
    let [stopped, running] = summary.domains.as_slice() else {
        panic!("{summary:?}")
    };
    assert_eq!(
        (stopped.domain.as_str(), stopped.cut.kind),
        ("c", BackupCutKind::Stopped)
    );
    assert_eq!(
        (running.domain.as_str(), running.cut.kind),
        ("d", BackupCutKind::Quiesced)
    );
    assert_eq!(running.cut.engaged_at, Some(summary.captured_at));
    assert_eq!((running.revision, running.sections), (3, 2));

    let (parts, call_end) = download(&node.address(0), &reference).await;
    assert_eq!(call_end, CallEnd::Status(0));
    let archive = joined(&parts);
    assert_eq!(archive.len() as u64, summary.total_bytes);
    assert_eq!(blake3::hash(&archive).as_bytes(), &summary.digest.bytes);
    let start = BackupDownloadPart::BackupArchiveStart(BackupArchiveStart {
        total_bytes: summary.total_bytes,
        digest: summary.digest,
    });
    assert_eq!(parts.first(), Some(&start));
    assert_eq!(
        parts.last(),
        Some(&BackupDownloadPart::BackupArchiveComplete)
    );

    let (second_parts, _) = download(&node.address(0), &reference).await;
    assert_eq!(failure(&second_parts), BackupDownloadFailure::NotRetained);
}

// rule: A-1
async fn backup_uses_requested_cut(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    for (clause, kind, resources, sections) in [
        ("", BackupCutKind::Quiesced, BackupResources::Included, 2),
        (
            " TIMEOUT 5s",
            BackupCutKind::Quiesced,
            BackupResources::Included,
            2,
        ),
        (
            " WITHOUT PAUSE",
            BackupCutKind::Live,
            BackupResources::Included,
            2,
        ),
        (
            " WITHOUT RESOURCES WITHOUT STATE",
            BackupCutKind::ConfigurationOnly,
            BackupResources::Omitted,
            1,
        ),
    ] {
        let (_, summary) = back_up(&node, &format!("BACKUP DOMAIN TO 'd'{clause};")).await;
        assert_eq!((summary.users, summary.resources), (None, resources));
        let [domain] = summary.domains.as_slice() else {
            panic!("{summary:?}")
        };
        assert_eq!(
            (domain.cut.kind, domain.sections),
            (kind, sections),
            "{clause}"
        );
        assert_eq!(
            domain.cut.engaged_at.is_some(),
            kind == BackupCutKind::Quiesced
        );
    }
}

// rule: A-8, E-3
async fn backup_retry_may_change_file_but_not_scope(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let first = command(Some("d"), "BACKUP DOMAIN d TO 'a';");
    let original = completed(session.command(first.clone()).await);
    let other_request = CommandRequest {
        query: "backup domain d to \"b\"".to_owned(),
        ..first.clone()
    };
    let retry_outcome = session.command(other_request).await;
    assert_eq!(
        (retry_outcome.origin, retry_outcome.backup),
        (OutcomeOrigin::Recovered, original.backup)
    );
    let other = CommandRequest {
        query: "BACKUP CLUSTER TO 'a';".to_owned(),
        ..first
    };
    let other = session.command(other).await.disposition;
    assert!(matches!(
        other,
        CommandDisposition::ExecutionReferenceConflict(_)
    ));
}

// rule: A-5
async fn archive_is_retained_for_owner_until_expiry(protocol: ProtocolVersion) {
    let node = with_content(protocol, &["--nodes", "3", "--frozen-time"]).await;
    let (reference, _) = back_up(&node, "BACKUP CLUSTER TO 'all';").await;
    let (redirected_parts, _) = download(&node.address(1), &reference).await;
    assert!(match redirected_parts.as_slice() {
        [BackupDownloadPart::BackupArchiveHolder(_)] => protocol == ProtocolVersion::Nxel,
        [BackupDownloadPart::LeaderRedirect(_)] => protocol == ProtocolVersion::Nxsm,
        _ => false,
    });
    let address = node.address(0);
    // ann:
    let other = download_as(&address, &reference, Some("Basic YW5uOg==")).await;
    assert_eq!(failure(&other.0), BackupDownloadFailure::NotOwner);
    let (unknown_parts, _) = download(&address, &crate::support::reference()).await;
    assert_eq!(failure(&unknown_parts), BackupDownloadFailure::NotRetained);
    let (malformed, _) = download(&address, "no reference").await;
    assert_eq!(failure(&malformed), BackupDownloadFailure::InvalidRequest);
    node.post("clock", json!({"advance": "16m"})).await;
    let (expired_parts, _) = download(&address, &reference).await;
    assert_eq!(failure(&expired_parts), BackupDownloadFailure::Expired);
}

// rule
async fn injected_download_faults(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let address = node.address(0);
    let (reference, summary) = back_up(&node, "BACKUP CLUSTER TO 'all';").await;
    let arm = |mut fault: serde_json::Value| {
        fault["kind"] = json!("DownloadBackup");
        node.post("call", fault)
    };

    arm(json!({"with": "ReadFailed"})).await;
    let (refusal_parts, _) = download(&address, &reference).await;
    assert_eq!(failure(&refusal_parts), BackupDownloadFailure::ReadFailed);

    arm(json!({"with": "ReadFailed", "frames": 3})).await;
    let (interrupted, _) = download(&address, &reference).await;
    assert_eq!(interrupted.len(), 4);
    assert_eq!(
        failure(&interrupted[3..]),
        BackupDownloadFailure::ReadFailed
    );

    arm(json!({"how": "status", "code": 0, "frames": 3})).await;
    let (truncated, call_end) = download(&address, &reference).await;
    assert_eq!((truncated.len(), call_end), (3, CallEnd::Status(0)));

    // A download that is cut before its last frame leaves the archive.
    for change in ["TamperedChunk", "Short", "Long"] {
        let (reference, summary) = back_up(&node, "BACKUP CLUSTER TO 'all';").await;
        arm(json!({"change": change})).await;
        let archive = joined(&download(&address, &reference).await.0);
        assert_ne!(
            blake3::hash(&archive).as_bytes(),
            &summary.digest.bytes,
            "{change}"
        );
    }
    let archive = joined(&download(&address, &reference).await.0);
    assert_eq!(blake3::hash(&archive).as_bytes(), &summary.digest.bytes);
}

// ---- restores

fn restored(reply: RestoreReply) -> CommandOutcome {
    match reply.disposition {
        RestoreDisposition::CommandOutcome(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

fn steps(report: &RestoreReport) -> Vec<(RestoreStepKind, RestoreStepOutcome)> {
    let steps = report.steps.iter();
    steps.map(|step| (step.kind, step.outcome)).collect()
}

// rule: W-1, W-3, W-4
async fn restore_resumes_generation(protocol: ProtocolVersion) {
    let from = with_content(protocol, &[]).await;
    from.execute(Some("d"), &["STOP;", "START;"]).await;
    let archive = fetch_archive(&from, "BACKUP CLUSTER TO 'all';").await;
    let node = Node::start(protocol, &[]).await;
    let address = node.address(0);

    let planned = restore_start("RESTORE CLUSTER FROM 'all' RESUME DRY RUN;", &archive);
    let planned = restored(restore(&address, &planned, &archive).await.unwrap());
    let planned = completed(planned).restore.unwrap();
    assert_eq!(planned.mode, RestoreMode::DryRun);
    let models = planned.domains[0].planned_models.as_ref().unwrap();
    if let Some(operations) = &models.operations.0 {
        assert_eq!(operations.len(), 2);
    }
    assert!(planned
        .steps
        .iter()
        .all(|step| step.outcome == RestoreStepOutcome::Planned));

    let start = restore_start("RESTORE CLUSTER FROM 'all' RESUME;", &archive);
    let reply = restore(&address, &start, &archive).await.unwrap();
    assert_eq!(reply.request_id, Some(start.request_id));
    let outcome = completed(restored(reply));
    assert_eq!(outcome.execution_reference, start.execution_reference);
    let report = outcome.restore.unwrap();
    assert_eq!(
        steps(&report),
        [
            (RestoreStepKind::Users, RestoreStepOutcome::Applied),
            (RestoreStepKind::CreateDomain, RestoreStepOutcome::Applied),
            (
                RestoreStepKind::ImportResources,
                RestoreStepOutcome::Applied
            ),
            (RestoreStepKind::ApplyModels, RestoreStepOutcome::Applied),
        ]
    );
    let domain = &report.domains[0];
    assert_eq!(
        (domain.status, domain.start_version),
        (DomainStatus::Running, 2)
    );
    assert_eq!((domain.resource_versions, domain.models), (1, 2));
    let description = node.describe("d", "DOMAIN").await;
    assert_eq!(description[1..3], ["status: running", "start version: 2"]);
    let description = node.describe("d", "RESOURCE x").await;
    assert_eq!(description[1], "latest: 1");
}

// rule: W-2, W-4, W-5
async fn restore_is_recovered_at_start(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let address = node.address(0);
    let archive = fetch_archive(&node, "BACKUP DOMAIN d TO 'd';").await;
    let start = restore_start("RESTORE DOMAIN d AS e FROM 'd';", &archive);
    let first = completed(restored(restore(&address, &start, &archive).await.unwrap()));
    assert!(first.message.contains("run USE e; and START;"));
    let report = first.restore.unwrap();
    let domain = &report.domains[0];
    assert_eq!((domain.source.as_str(), domain.domain.as_str()), ("d", "e"));
    assert_eq!(domain.status, DomainStatus::Stopped);

    let mut call = begin(&address, "RestoreBackup").await;
    call.send_restore(RestorePart::RestoreStart(start.clone()))
        .await;
    let retry_reply = restored(call.restore_reply().await.unwrap());
    assert_eq!(
        (retry_reply.origin, retry_reply.restore),
        (OutcomeOrigin::Recovered, Some(report))
    );

    let other = RestoreStart {
        statement: "RESTORE DOMAIN d AS f FROM 'd';".to_owned(),
        ..start
    };
    let other = restored(restore(&address, &other, &archive).await.unwrap());
    let conflict = matches!(
        other.disposition,
        CommandDisposition::ExecutionReferenceConflict(_)
    );
    assert!(conflict, "{other:?}");
}

// rule: W-1, W-4
async fn invalid_restore_changes_nothing(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let address = node.address(0);
    let archive = fetch_archive(&node, "BACKUP DOMAIN d TO 'd';").await;
    let statement = "RESTORE DOMAIN d AS e FROM $$it's$$;";
    let start = |statement| restore_start(statement, &archive);
    let wrong_size_start = RestoreStart {
        total_bytes: 10,
        ..start(statement)
    };
    let wrong_digest_start = RestoreStart {
        digest: Fingerprint { bytes: [1; 32] },
        ..start(statement)
    };
    for (start, failure) in [
        (
            start("restore DOMAIN d FROM 'd';"),
            RestoreUploadFailure::InvalidStatement,
        ),
        (
            start("RESTORE DOMAIN d FROM 'd'"),
            RestoreUploadFailure::InvalidStatement,
        ),
        (
            start("RESTORE CLUSTER FROM 'd' ON EXISTING USER FAIL;"),
            RestoreUploadFailure::InvalidStatement,
        ),
        (start("STOP;"), RestoreUploadFailure::InvalidStatement),
        (wrong_size_start, RestoreUploadFailure::SizeMismatch),
        (wrong_digest_start, RestoreUploadFailure::DigestMismatch),
    ] {
        let reply = restore(&address, &start, &archive).await.unwrap();
        let RestoreDisposition::RestoreUploadFailed(failure_details) = reply.disposition else {
            panic!("{reply:?}")
        };
        assert_eq!(
            failure_details.failure, failure,
            "{}: {}",
            start.statement, failure_details.message
        );
    }
    let foreign = tar(&[("a", b"1")]);
    let start = restore_start(statement, &foreign);
    let refused_outcome = restored(restore(&address, &start, &foreign).await.unwrap());
    assert_eq!(
        refused_outcome.disposition,
        CommandDisposition::RequestFailed
    );
    assert!(refused_outcome
        .message
        .contains("not a nervix-loopback backup"));
    let (status, _) = node
        .try_post(
            "execute",
            json!({"domain": "e", "statement": "DESCRIBE DOMAIN;"}),
        )
        .await;
    assert_eq!(status, 400);
}

// rule: W-4
async fn failed_restore_keeps_only_applied_steps(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let address = node.address(0);
    let archive = fetch_archive(&node, "BACKUP DOMAIN d TO 'd';").await;

    let start = restore_start("RESTORE DOMAIN d FROM 'd';", &archive);
    let exists = restored(restore(&address, &start, &archive).await.unwrap());
    assert_eq!(exists.disposition, CommandDisposition::RequestFailed);
    let outcomes = steps(&exists.restore.unwrap())
        .into_iter()
        .map(|(_, outcome)| outcome);
    assert_eq!(
        outcomes.collect::<Vec<_>>(),
        [
            RestoreStepOutcome::Failed,
            RestoreStepOutcome::NotAttempted,
            RestoreStepOutcome::NotAttempted,
        ]
    );

    node.post("call", json!({"kind": "RestoreBackup", "failed_step": 2}))
        .await;
    let start = restore_start("RESTORE DOMAIN d AS e FROM 'd' RESUME;", &archive);
    let failed_restore = restored(restore(&address, &start, &archive).await.unwrap());
    assert_eq!(
        failed_restore.disposition,
        CommandDisposition::RequestFailed
    );
    let report = failed_restore.restore.unwrap();
    let outcomes = steps(&report).into_iter().map(|(_, outcome)| outcome);
    assert_eq!(
        outcomes.collect::<Vec<_>>(),
        [
            RestoreStepOutcome::Applied,
            RestoreStepOutcome::Failed,
            RestoreStepOutcome::NotAttempted,
        ]
    );
    assert_eq!(report.domains[0].status, DomainStatus::Stopped);
    assert_eq!(node.describe("e", "DOMAIN").await[1], "status: stopped");
}

// rule: W-4
async fn restore_handles_existing_users(protocol: ProtocolVersion) {
    let accounts = json!({"default": "a", "ann": "b"});
    // default:a
    let default = Some("Basic ZGVmYXVsdDph");
    let from = Node::with_accounts(protocol, &accounts);
    let archive = {
        let outcome = command_as(&from, default, "BACKUP CLUSTER TO 'all';").await;
        assert_eq!(outcome.backup.unwrap().users, Some(2));
        let reference = outcome.execution_reference;
        joined(&download_as(&from.address(0), &reference, default).await.0)
    };
    let node = Node::with_accounts(protocol, &json!({"default": "a"}));
    for (clause, expected) in [
        ("", None),
        (" ON EXISTING USER SKIP", Some((1, 1, 0))),
        (" ON EXISTING USER REPLACE", Some((0, 0, 2))),
    ] {
        let start = restore_start(&format!("RESTORE CLUSTER FROM 'all'{clause};"), &archive);
        let reply = restore_as(&node.address(0), &start, &archive, default).await;
        let outcome = restored(reply.unwrap());
        let is_completed = matches!(outcome.disposition, CommandDisposition::CommandCompleted(_));
        assert_eq!(is_completed, expected.is_some(), "{clause}");
        if let Some(expected) = expected {
            let users = outcome.restore.unwrap().users.unwrap();
            assert_eq!((users.created, users.skipped, users.replaced), expected);
        }
    }
    // ann:b
    let path = "/nervix.session.Session/Exchange";
    assert!(call(&node.address(0), path, Some("Basic YW5uOmI="))
        .await
        .is_ok());
}

// rule: W-3, W-4, W-5
async fn injected_restore_faults(protocol: ProtocolVersion) {
    let node = with_content(protocol, &[]).await;
    let address = node.address(0);
    let archive = fetch_archive(&node, "BACKUP DOMAIN d TO 'd';").await;
    let start = restore_start("RESTORE DOMAIN d AS e FROM 'd';", &archive);
    let arm = |mut fault: serde_json::Value| {
        fault["kind"] = json!("RestoreBackup");
        node.post("call", fault)
    };

    arm(json!({"with": "StagingFailed"})).await;
    let reply = restore(&address, &start, &archive).await.unwrap();
    let RestoreDisposition::RestoreUploadFailed(failure) = reply.disposition else {
        panic!("{reply:?}")
    };
    assert_eq!(failure.failure, RestoreUploadFailure::StagingFailed);

    arm(json!({"with": "OutcomeUnknown", "cause": "StillApplying", "execute": true})).await;
    let unknown = restored(restore(&address, &start, &archive).await.unwrap());
    assert!(matches!(
        unknown.disposition,
        CommandDisposition::OutcomeUnknown(_)
    ));

    arm(json!({"change": "OtherIdentity"})).await;
    let retry_reply = restored(restore(&address, &start, &archive).await.unwrap());
    assert_ne!(retry_reply.execution_reference, start.execution_reference);
    assert_eq!(completed(retry_reply).origin, OutcomeOrigin::Recovered);
}

test_each_protocol! {
    upload_creates_next_version,
    upload_identity_is_bound_to_archive,
    invalid_upload_installs_nothing,
    follower_redirects_upload_at_start,
    every_call_needs_credentials,
    injected_upload_faults,
    backup_downloads_once_and_matches_summary,
    backup_uses_requested_cut,
    backup_retry_may_change_file_but_not_scope,
    archive_is_retained_for_owner_until_expiry,
    injected_download_faults,
    restore_resumes_generation,
    restore_is_recovered_at_start,
    invalid_restore_changes_nothing,
    failed_restore_keeps_only_applied_steps,
    restore_handles_existing_users,
    injected_restore_faults,
}
