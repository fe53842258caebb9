//! Wire-level tests of the differences between protocol versions.

use std::sync::Arc;

use arrow_array::{ArrayRef, DurationNanosecondArray, Int64Array, StringArray};
use nervix_wire::types::{
    BackupDownloadPart, ClientMessage, ClientRequest, CommandDisposition, DomainStatus, ErrorClass,
    ModelKind, NoticeKind, ReplyBody, RequestRejection, ScalarType, ServerBody,
    StateInspectionPage, StateInspectionRefused, StateInspectionRejection, StateInspectionResult,
    SubscribeDisposition, SubscribeRequest, SubscriptionRefusal, UploadDisposition, UploadFailure,
    UploadPart,
};
use nervix_wire::{decode_state_rows, Frame, Limits, ProtocolVersion};
use serde_json::json;

use crate::support::archives::{begin, download, tar, upload, upload_start};
use crate::support::{batches, call_with, command, subscribe, CallEnd, Node, Session};

const UPLOAD: &str = "/nervix.session.Session/UploadResource";

fn completed(disposition: &CommandDisposition) -> bool {
    matches!(disposition, CommandDisposition::CommandCompleted(_))
}

// rule: F-2, F-10
#[tokio::test]
async fn node_announces_limits_before_its_first_frame() {
    for (protocol, limits) in [("nxsm", None), ("nxel", Some(Limits::default()))] {
        let node = Node::spawn(&["--protocol", protocol]).await;
        let mut session = Session::open(&node.address(0)).await;
        assert_eq!(session.limits(), Ok(limits));
        let first = session.raw_frame().await.unwrap();
        assert_eq!(first[4..8].to_ascii_lowercase(), protocol.as_bytes());
    }
}

// rule: F-6, F-7, F-10
#[tokio::test]
async fn session_keeps_initial_limits() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_relay()
        .await;
    let mut before = Session::open_ready(&node.address(0)).await;
    let limits = json!({"node": "node-1", "frame": 1024, "transfer": 100_000, "string": 50_000});
    node.post("limits", limits).await;
    let mut after = Session::open_ready(&node.address(0)).await;
    assert_eq!(before.dialect.limits, Limits::default());
    assert_eq!(after.dialect.limits.frame, 1024);
    // A reply, and rows, that do not fit one frame of the smaller limit.
    let fields: Vec<_> = (0..200).map(|n| format!("field_{n} U8")).collect();
    let schema = format!("CREATE SCHEMA long (\n  {}\n);", fields.join(",\n  "));
    node.execute(Some("d"), &[&schema]).await;
    let show_request = command(Some("d"), "SHOW CREATE SCHEMA long;");
    let id = after
        .send(ClientRequest::CommandRequest(show_request.clone()))
        .await;
    let ReplyBody::TransferPart(part) = after.reply_to(id).await else {
        panic!("no part")
    };
    assert!(part.total_bytes > 1024);
    assert_eq!(before.command(show_request).await.message, schema);
    let mut after = Session::open_ready(&node.address(0)).await;
    after.subscribe("CREATE SUBSCRIPTION s TO r;").await;
    node.publish(&batches::rows(0..100), 1).await;
    let (mut rows, mut frames) = (0, 0);
    while rows < 100 {
        if let ServerBody::SubscriptionRows(batch) = after.event().await {
            rows += batch.row_count();
            frames += 1;
        }
    }
    assert!(frames > 1);
    for invalid_limits in [
        json!({"frame": 1000}),
        json!({"depth": 129}),
        json!({"string": 0}),
    ] {
        let mut body = invalid_limits;
        body["node"] = json!("node-1");
        assert_eq!(node.try_post("limits", body).await.0, 400);
    }
}

// rule: F-10
#[tokio::test]
async fn injected_limit_defects() {
    let node = Node::start(ProtocolVersion::Nxel, &[]).await;
    for damage in ["missing", "repeated", "malformed", "inconsistent"] {
        node.post("opening", json!({"limits": damage})).await;
        assert!(Session::open(&node.address(0)).await.limits().is_err());
    }
    node.post("opening", json!({"limits": "none"})).await;
    let mut session = Session::open(&node.address(0)).await;
    assert_eq!(session.limits(), Ok(None));
    assert_eq!(&session.raw_frame().await.unwrap()[4..8], b"NXEL");
    let nxsm_node = Node::start(ProtocolVersion::Nxsm, &[]).await;
    nxsm_node.post("opening", json!({"limits": "all"})).await;
    let mut session = Session::open(&nxsm_node.address(0)).await;
    assert_eq!(session.limits(), Ok(Some(Limits::default())));
    assert_eq!(&session.raw_frame().await.unwrap()[4..8], b"NXSM");
}

// rule: F-10
#[tokio::test]
async fn refuses_archive_with_different_limits() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_relay()
        .await;
    node.execute(Some("d"), &["CREATE RESOURCE x;"]).await;
    let address = node.address(0);
    let mut silent = call_with(&address, UPLOAD, None, None).await.unwrap();
    assert_eq!(silent.end().await, CallEnd::Status(3));
    let change_header = "nervix-session-bounds-changed";
    node.post("limits", json!({"node": "node-1", "depth": 32}))
        .await;
    let mut refused_call = begin(&address, "UploadResource").await;
    assert_eq!(refused_call.end().await, CallEnd::Status(9));
    assert_eq!(refused_call.announced[change_header], "1");
    let limits = refused_call.limits().unwrap().unwrap();
    assert_eq!(limits.depth, 32);
    let mut served_call = call_with(&address, UPLOAD, None, Some(limits))
        .await
        .unwrap();
    let archive = tar(&[("a", b"1")]);
    served_call
        .send_upload(UploadPart::UploadStart(upload_start("one", &archive)))
        .await;
    served_call.send_upload_chunks(&archive).await;
    served_call.half_close();
    let reply = served_call.upload_reply().await.unwrap();
    assert!(matches!(
        reply.disposition,
        UploadDisposition::ResourceInstalled(_)
    ));
    assert_eq!(served_call.limits(), Ok(Some(limits)));
    assert_eq!(node.counts().await["calls"]["LimitsRefused"], 2);
}

// rule: U-4
#[tokio::test]
async fn identity_conflict_depends_on_version() {
    for (protocol, failure) in [
        ("nxsm", UploadFailure::InstallationFailed),
        ("nxel", UploadFailure::IdentityConflict),
    ] {
        let node = Node::spawn(&["--protocol", protocol])
            .await
            .with_relay()
            .await;
        node.execute(Some("d"), &["CREATE RESOURCE x;"]).await;
        for content in [b"1", b"2"] {
            let archive = tar(&[("a", content)]);
            let start = upload_start("one", &archive);
            let reply = upload(&node.address(0), &start, &archive).await.unwrap();
            if let UploadDisposition::UploadFailed(failure_details) = reply.disposition {
                assert_eq!(content, b"2");
                assert_eq!(failure_details.failure, failure);
                assert_eq!(failure_details.assigned_version, Some(1));
            }
        }
    }
}

async fn refusal(session: &mut Session, request: ClientRequest) -> SubscriptionRefusal {
    let ReplyBody::SubscribeOutcome(outcome) = session.ask(request).await else {
        panic!("no outcome")
    };
    match outcome.disposition {
        SubscribeDisposition::SubscriptionRefused(rejection) => rejection.refusal,
        other => panic!("{other:?}"),
    }
}

// rule: S-1, S-7
#[tokio::test]
async fn subscription_refusal_reasons() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_relay()
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let opened = session.subscribe("CREATE SUBSCRIPTION s TO r;").await;
    let subscribe_with_schema = |schema| {
        ClientRequest::SubscribeRequest(SubscribeRequest {
            expected_schema: Some(schema),
            ..match subscribe("CREATE SUBSCRIPTION t TO r;") {
                ClientRequest::SubscribeRequest(request) => request,
                _ => unreachable!(),
            }
        })
    };
    let mut other = opened.schema.clone();
    other.fields[0].nullable = true;
    for (request, reason) in [
        (
            subscribe("CREATE SUBSCRIPTION"),
            SubscriptionRefusal::InvalidStatement,
        ),
        (
            subscribe("CREATE SUBSCRIPTION s TO r;"),
            SubscriptionRefusal::NameInUse,
        ),
        (
            subscribe("CREATE SUBSCRIPTION t TO q;"),
            SubscriptionRefusal::RelayNotFound,
        ),
        (
            subscribe("CREATE SUBSCRIPTION t TO r WHERE x > 1;"),
            SubscriptionRefusal::InvalidFilter,
        ),
        (
            subscribe_with_schema(other),
            SubscriptionRefusal::RelayChanged,
        ),
    ] {
        assert_eq!(refusal(&mut session, request).await, reason);
    }
    let ReplyBody::SubscribeOutcome(outcome) =
        session.ask(subscribe_with_schema(opened.schema)).await
    else {
        panic!("no outcome")
    };
    assert!(matches!(
        outcome.disposition,
        SubscribeDisposition::SubscriptionOpened(_)
    ));
    node.post("refuse_subscribe", json!({"refusal": "DomainNotFound"}))
        .await;
    let second_request = subscribe("CREATE SUBSCRIPTION u TO r;");
    assert_eq!(
        refusal(&mut session, second_request.clone()).await,
        SubscriptionRefusal::DomainNotFound
    );
    let begin_outcome = session.command(command(Some("d"), "BEGIN;")).await;
    assert!(completed(&begin_outcome.disposition));
    assert_eq!(
        refusal(&mut session, second_request).await,
        SubscriptionRefusal::InTransaction
    );
}

// rule: C-12
#[tokio::test]
async fn slow_request_reports_progress() {
    let node = Node::start(ProtocolVersion::Nxel, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let interval_request = |request_id, interval| ClientMessage {
        request_id,
        request: ClientRequest::ListDomainsRequest,
        progress_interval_ms: Some(interval),
    };
    session.send_message(interval_request(1, 99)).await;
    assert!(matches!(
        session.reply_to(1).await,
        ReplyBody::RequestRejected(rejected) if rejected.rejection == RequestRejection::InvalidRequest
    ));
    node.post(
        "delay",
        json!({"kind": "ListDomainsRequest", "when": "before"}),
    )
    .await;
    session.send_message(interval_request(2, 100)).await;
    for _ in 0..2 {
        assert_eq!(session.reply_to(2).await, ReplyBody::RequestProgress);
    }
    node.post("release", json!({})).await;
    while session.reply_to(2).await == ReplyBody::RequestProgress {}
}

/// Waits for the next observed status of the only domain.
async fn status(session: &mut Session) -> DomainStatus {
    session
        .event_where(|event| match event {
            ServerBody::DomainsObserved(observed) => Some(observed.domains[0].status),
            _ => None,
        })
        .await
}

#[tokio::test]
async fn stop_drains_batches_in_flight() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_endpoints("SEQUENTIAL")
        .await;
    node.publish(&batches::rows([1]), 1).await;
    let mut watcher = Session::open_ready(&node.address(0)).await;
    let mut stop_session = Session::open_ready(&node.address(0)).await;
    let stop = ClientRequest::CommandRequest(command(Some("d"), "STOP;"));
    let stopped = stop_session.send(stop).await;
    assert_eq!(status(&mut watcher).await, DomainStatus::Stopping);
    let start = watcher.command(command(Some("d"), "START;")).await;
    assert_eq!(start.disposition, CommandDisposition::RequestFailed);
    assert!(start.message.contains("stopping"), "{}", start.message);
    // The emitter has no consumer, so drop it together with its last batch.
    node.execute(Some("d"), &["DROP EMITTER e;"]).await;
    assert_eq!(status(&mut watcher).await, DomainStatus::Stopped);
    let ReplyBody::CommandOutcome(outcome) = stop_session.reply_to(stopped).await else {
        panic!("no outcome")
    };
    assert!(completed(&outcome.disposition));
    assert!(completed(
        &watcher
            .command(command(Some("d"), "START;"))
            .await
            .disposition
    ));
}

// rule: X-2
#[tokio::test]
async fn domains_are_stopped_outside_of_transactions() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_relay()
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    session.command(command(Some("d"), "BEGIN;")).await;
    let mut stop = command(Some("d"), "STOP;");
    stop.expected_transaction_position = Some(0);
    let refused_outcome = session.command(stop).await;
    assert_eq!(
        refused_outcome.disposition,
        CommandDisposition::RequestFailed
    );
    assert_eq!(refused_outcome.transaction.unwrap().accepted_operations, 0);
}

#[tokio::test]
async fn show_create_uses_session_version() {
    let node = Node::spawn(&["--nodes", "3", "--protocol", "nxsm,nxel,nxsm"]).await;
    let node = node.with_relay().await;
    node.execute(Some("d"), &["CREATE PARAMETRIZER b SCHEMA s TTL 10m;"])
        .await;
    for (index, statement) in [
        "CREATE BRANCH b SCHEMA s TTL 10m;",
        "CREATE PARAMETRIZER b SCHEMA s TTL 10m;",
    ]
    .into_iter()
    .enumerate()
    {
        let mut session = Session::open_ready(&node.address(index)).await;
        let (head, _) = statement.split_once(" SCHEMA").unwrap();
        let show = command(Some("d"), &format!("SHOW {head};"));
        assert_eq!(session.command(show).await.message, statement);
    }
}

// rule: B-17
#[tokio::test]
async fn failed_rows_emit_notice() {
    let node = Node::start(ProtocolVersion::Nxel, &[])
        .await
        .with_relay()
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let emitter = "CREATE CLIENT CONSUMER EMITTER e FROM r TO SCHEMA s
        MODE ACK SEQUENTIAL ACK TIMEOUT 60s
        RETRY POLICY BACKOFF 100ms MAX 1s INHERIT ALL WHERE 1 / n AS I64 > 0
        BATCH MAX MESSAGES 16 MAX SIZE 64KiB FLUSH IMMEDIATE \
         ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;";
    node.execute(Some("d"), &[emitter]).await;
    node.publish(&batches::rows([0]), 1).await;
    let notice = session
        .event_where(|event| match event {
            ServerBody::ServerNotice(notice) => Some(notice),
            _ => None,
        })
        .await;
    assert_eq!(notice.kind, Some(NoticeKind::Runtime));
    let error = notice.error.unwrap();
    assert_eq!(error.class, ErrorClass::Evaluation);
    assert_eq!(
        (error.node.kind, error.node.name),
        (ModelKind::Emitter, "e".to_owned())
    );
    let body = json!({"message": "m", "kind": "Licensing", "level": "Warning"});
    node.post("notice", body).await;
    let ServerBody::ServerNotice(notice) = session.event().await else {
        panic!("no notice")
    };
    assert_eq!(notice.kind, Some(NoticeKind::Licensing));
}

// rule: D-2
#[tokio::test]
async fn restart_changes_protocol() {
    let node = Node::start(ProtocolVersion::Nxsm, &[])
        .await
        .with_relay()
        .await;
    let node_1 = |state: &str| json!({"node": "node-1", "state": state});
    node.post("node", node_1("stopped")).await;
    let mut upgraded = node_1("running");
    upgraded["protocol"] = json!("nxel");
    node.post("node", upgraded).await;
    let session = Session::open_ready(&node.address(0)).await;
    assert_eq!(session.dialect.protocol, ProtocolVersion::Nxel);
}

// rule: A-5
#[tokio::test]
async fn download_redirects_to_holder() {
    let node = Node::spawn(&["--nodes", "3", "--protocol", "nxel"]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let backup = command(None, "BACKUP CLUSTER TO 'all';");
    let reference = backup.execution_reference.clone();
    assert!(completed(&session.command(backup).await.disposition));
    node.post("holder", json!({"node": "node-2"})).await;
    let (parts, _) = download(&node.address(0), &reference).await;
    let [BackupDownloadPart::BackupArchiveHolder(holder)] = parts.as_slice() else {
        panic!("{parts:?}")
    };
    assert_eq!(holder.holder.node, "node-2");
    let (parts, _) = download(&node.address(1), &reference).await;
    assert_eq!(
        parts.last(),
        Some(&BackupDownloadPart::BackupArchiveComplete)
    );
    let (parts, _) = download(&node.address(0), &reference).await;
    assert!(matches!(
        parts.as_slice(),
        [BackupDownloadPart::BackupDownloadFailed(_)]
    ));
}

/// The answer to SHOW RELAY r MATERIALIZED STATE with these clauses.
async fn show_state(session: &mut Session, clauses: &str) -> (String, StateInspectionResult) {
    let show = format!("SHOW RELAY r MATERIALIZED STATE {clauses};");
    let outcome = session.command(command(Some("d"), &show)).await;
    (outcome.message, outcome.state.unwrap().result)
}

fn page(result: StateInspectionResult) -> StateInspectionPage {
    match result {
        StateInspectionResult::StateInspectionPage(page) => page,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn materialized_state_is_paged() {
    let node = Node::start(ProtocolVersion::Nxel, &[]).await;
    node.execute(None, &["CREATE DOMAIN d;"]).await;
    let statements = [
        "CREATE SCHEMA k (desk STRING);",
        "CREATE SCHEMA s (desk STRING, amount I64 OPTIONAL, held DURATION, code STRING SENSITIVE);",
        "CREATE PARAMETRIZER b SCHEMA k TTL 10m;",
        "CREATE RELAY r SCHEMA s BRANCHED BY b WITH MATERIALIZED STATE LAST BY TIMESTAMP;",
        "CREATE RELAY q SCHEMA s BRANCHED BY b;",
        "START;",
    ];
    node.execute(Some("d"), &statements).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (_, empty) = show_state(&mut session, "").await;
    assert_eq!(page(empty).counts.rows, 0);
    let fields = [
        batches::field("desk", batches::scalar(ScalarType::String)),
        batches::nullable("amount", batches::scalar(ScalarType::I64)),
        batches::field("held", batches::scalar(ScalarType::Duration)),
        batches::field("code", batches::scalar(ScalarType::String)),
    ];
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from(vec!["fx", "fx", "eq"])),
        Arc::new(Int64Array::from(vec![1, 12, 3])),
        Arc::new(DurationNanosecondArray::from(vec![5_400_000_000_000; 3])),
        Arc::new(StringArray::from(vec!["x"; 3])),
    ];
    let rows = batches::stream(&fields, columns);
    node.publish(&rows, 1).await;
    let (text, all) = show_state(&mut session, "").await;
    let fx = concat!(
        r#"{"branch":{"desk":"fx"},"#,
        r#""fields":{"desk":"fx","amount":12,"held":"1h 30m","code":"<masked>"}}"#
    );
    assert!(text.starts_with("owner: node-1\n"), "{text}");
    assert!(text.lines().any(|line| line == fx), "{text}");
    let all = page(all);
    assert_eq!((all.counts.branches, all.counts.rows), (2, 2));
    let section = &all.units[0].sections[0];
    let frame = Frame::copy_from(&section.frames[0].data).in_dialect(session.dialect);
    let batch = decode_state_rows(&frame).unwrap();
    assert_eq!(batch.rows[0].cells.len(), section.schema.fields.len());
    assert_eq!(section.watermarks.as_ref().unwrap().low, 4);

    let key = "FOR BRANCH KEY { desk = 'fx' } FORMAT JSON";
    let (json, single) = show_state(&mut session, key).await;
    assert_eq!(page(single).counts.rows, 1);
    assert!(json.contains(r#""outcome":"page""#), "{json}");
    let (_, first) = show_state(&mut session, "LIMIT 1").await;
    let token = page(first).continuation.unwrap();
    let rest = format!("LIMIT 1 AFTER '{token}'");
    let (_, last) = show_state(&mut session, &rest).await;
    assert_eq!(page(last).continuation, None);
    node.publish(&rows, 1).await;
    for (clauses, reason) in [
        (rest.as_str(), StateInspectionRejection::StaleContinuation),
        ("FOR UNBRANCHED", StateInspectionRejection::InvalidSelection),
        (
            "FOR BRANCH KEY { x = 1 }",
            StateInspectionRejection::InvalidSelection,
        ),
        ("LIMIT 10001", StateInspectionRejection::InvalidLimit),
    ] {
        let (_, refused_result) = show_state(&mut session, clauses).await;
        assert_eq!(
            refused_result,
            StateInspectionResult::StateInspectionRefused(StateInspectionRefused { reason })
        );
    }
    for (relay, rejection) in [("q", "not_materialized"), ("z", "unknown_entity")] {
        let show = format!("SHOW RELAY {relay} MATERIALIZED STATE FORMAT JSON;");
        let outcome = session.command(command(Some("d"), &show)).await;
        assert_eq!(outcome.disposition, CommandDisposition::RequestFailed);
        assert!(outcome.message.contains(rejection), "{}", outcome.message);
    }
}

#[tokio::test]
async fn nxsm_refuses_newer_types() {
    let node = Node::start(ProtocolVersion::Nxsm, &[])
        .await
        .with_relay()
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let schema = "CREATE SCHEMA t (held VEC<DURATION>);";
    let refused_outcome = session.command(command(Some("d"), schema)).await;
    assert_eq!(
        refused_outcome.disposition,
        CommandDisposition::RequestFailed
    );
    assert!(
        refused_outcome.diagnostics[0].message.contains("nxel"),
        "{}",
        refused_outcome.message
    );
}
