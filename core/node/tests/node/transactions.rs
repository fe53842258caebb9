//! Wire-level tests of transactions: appends, previews, commits and attachment.

use nervix_wire::types::{
    AttachDisposition, AttachDomainClockRequest, AttachOutcome, AttachTransactionRequest,
    ClientRequest, CommandDisposition, CommandOutcome, CommandRequest, ConfigurationTransition,
    DetachDomainClockRequest, DomainClockAttachDisposition, DomainClockDetachDisposition,
    InspectTransactionRequest, InspectionDisposition, InspectionRejection, InspectionTarget,
    OpenIngestorDisposition, OpenIngestorRequest, OutcomeOrigin, ProducerRefusal, ReplyBody,
    RowField, ScalarType, StatementDisposition, SubscribeDisposition, TransactionById,
    TransactionOperation, TransactionState, TransactionStatus, UnsubscribeDisposition,
    UnsubscribeRequest,
};
use nervix_wire::ProtocolVersion;
use serde_json::{json, Value};

use crate::support::{command, subscribe, Node, Session};

/// A statement that a transaction accepts in this protocol version.
fn allowed_operation(protocol: ProtocolVersion) -> &'static str {
    if protocol == ProtocolVersion::Nxel {
        "CREATE RESOURCE z"
    } else {
        "STOP"
    }
}

const SCHEMA: &str = "CREATE SCHEMA t (n U8);";
const RELAY: &str = "CREATE RELAY tr SCHEMA t UNBRANCHED;";

async fn started(protocol: ProtocolVersion) -> (Node, Session) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let session = Session::open_ready(&node.address(0)).await;
    (node, session)
}

fn command_at(position: u64, query: &str) -> CommandRequest {
    CommandRequest {
        expected_transaction_position: Some(position),
        ..command(Some("d"), query)
    }
}

fn completed(outcome: &CommandOutcome) -> bool {
    matches!(outcome.disposition, CommandDisposition::CommandCompleted(_))
}

fn is_failure(outcome: &CommandOutcome) -> bool {
    outcome.disposition == CommandDisposition::RequestFailed
}

fn status(outcome: &CommandOutcome) -> TransactionStatus {
    outcome.transaction.clone().expect("a transaction's status")
}

async fn begin(session: &mut Session) -> String {
    let outcome = session.command(command(Some("d"), "BEGIN;")).await;
    assert!(completed(&outcome), "{}", outcome.message);
    let status = status(&outcome);
    assert_eq!(
        (status.domain.as_str(), status.accepted_operations),
        ("d", 0)
    );
    assert_eq!(status.state, TransactionState::TransactionOpen);
    status.transaction_id
}

async fn append(session: &mut Session, position: u64, query: &str) -> CommandOutcome {
    let outcome = session.command(command_at(position, query)).await;
    assert!(completed(&outcome), "{}", outcome.message);
    outcome
}

async fn attach(session: &mut Session, id: &str) -> AttachOutcome {
    let request = AttachTransactionRequest {
        transaction_id: id.to_owned(),
    };
    match session
        .ask(ClientRequest::AttachTransactionRequest(request))
        .await
    {
        ReplyBody::AttachOutcome(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

async fn attached(session: &mut Session, id: &str) -> TransactionStatus {
    match attach(session, id).await.disposition {
        AttachDisposition::TransactionAttached(attached) => attached.transaction,
        other => panic!("{other:?}"),
    }
}

async fn inspect(
    session: &mut Session,
    id: Option<&str>,
    operation: Option<u64>,
) -> InspectionDisposition {
    let request = InspectTransactionRequest {
        target: match id {
            None => InspectionTarget::AttachedTransaction,
            Some(id) => InspectionTarget::TransactionById(TransactionById {
                transaction_id: id.to_owned(),
            }),
        },
        operation,
    };
    match session
        .ask(ClientRequest::InspectTransactionRequest(request))
        .await
    {
        ReplyBody::InspectionOutcome(outcome) => outcome.disposition,
        other => panic!("{other:?}"),
    }
}

async fn exists(node: &Node, target: &str) -> bool {
    let statement = format!("SHOW CREATE {target};");
    let body = json!({"domain": "d", "statement": statement});
    node.try_post("execute", body).await.0 == 200
}

async fn only_transaction(node: &Node) -> Value {
    node.get("transactions").await["transactions"][0].clone()
}

// rule: X-1
async fn begin_requires_domain_and_no_open_transaction(protocol: ProtocolVersion) {
    let (_node, mut session) = started(protocol).await;
    for domain in [None, Some("nowhere")] {
        let outcome = session.command(command(domain, "BEGIN;")).await;
        assert!(is_failure(&outcome) && outcome.transaction.is_none());
    }
    begin(&mut session).await;
    let second_begin = session.command(command(Some("d"), "BEGIN;")).await;
    assert!(is_failure(&second_begin));
    assert_eq!(
        status(&second_begin).state,
        TransactionState::TransactionOpen
    );
}

// rule
async fn commit_applies_appends_in_order(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    let id = begin(&mut session).await;
    let first = append(&mut session, 0, SCHEMA).await;
    assert!(!exists(&node, "SCHEMA t").await);
    // This depends on the uncommitted schema.
    let second = append(&mut session, 1, RELAY).await;
    let admission = second.transaction_admission.clone().unwrap();
    assert_eq!((admission.operation, admission.preview.position), (2, 2));
    assert_eq!(admission.preview.transaction_id, id);
    assert_ne!(
        first.transaction_admission.unwrap().preview.planning_basis,
        admission.preview.planning_basis
    );
    let mut commit = command_at(2, "COMMIT;");
    commit.expected_preview = Some(admission.preview);
    let outcome = session.command(commit).await;
    assert!(completed(&outcome), "{}", outcome.message);
    let status = status(&outcome);
    assert_eq!(status.state, TransactionState::TransactionCommitted);
    assert_eq!(
        (status.accepted_operations, status.applied_operations),
        (2, 2)
    );
    assert!(exists(&node, "RELAY tr").await);
    let counts = node.counts().await;
    assert_eq!(counts["applied"][&first.execution_reference], 1);
    assert_eq!(counts["applied"][&second.execution_reference], 1);
    assert_eq!(counts["forbidden_in_transaction"], json!({}));
}

// rule
async fn refused_append_changes_nothing(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    begin(&mut session).await;
    append(&mut session, 0, SCHEMA).await;
    for (request, fragment) in [
        (command_at(1, SCHEMA), None),
        (command_at(1, "CREATE NONSENSE;"), None),
        (command_at(1, "CREATE UNPACED DOMAIN e;"), None),
        (command_at(0, RELAY), Some("position")),
        (command_at(2, RELAY), Some("position")),
        (command(Some("d"), RELAY), Some("position")),
        (
            CommandRequest {
                domain: None,
                ..command_at(1, RELAY)
            },
            Some("domain"),
        ),
    ] {
        let before = node.counts().await["forbidden_in_transaction"].clone();
        let outcome = session.command(request.clone()).await;
        assert!(is_failure(&outcome), "{}", request.query);
        assert!(outcome.transaction_admission.is_none());
        let status = status(&outcome);
        assert_eq!(
            (status.state, status.accepted_operations),
            (TransactionState::TransactionOpen, 1)
        );
        let after = node.counts().await["forbidden_in_transaction"].clone();
        match fragment {
            None => assert_eq!(before, after),
            Some(target) => assert_eq!(
                after[target].as_u64().unwrap(),
                before[target].as_u64().unwrap_or(0) + 1
            ),
        }
    }
    append(&mut session, 1, RELAY).await;
}

// rule: E-7, L-2
async fn several_statements_are_reported_one_by_one(protocol: ProtocolVersion) {
    let operation = allowed_operation(protocol);
    let (node, mut session) = started(protocol).await;
    let query = format!("BEGIN; {SCHEMA} {RELAY}");
    let outcome = session.command(command(Some("d"), &query)).await;
    assert!(completed(&outcome), "{}", outcome.message);
    assert_eq!(outcome.statements.len(), 3);
    assert_eq!(status(&outcome).accepted_operations, 2);
    assert_eq!(outcome.transaction_admission.unwrap().operation, 2);

    let relays = "CREATE RELAY x SCHEMA t UNBRANCHED; CREATE RELAY tr SCHEMA t UNBRANCHED;";
    let query = format!("{relays} {operation};");
    let outcome = session.command(command_at(2, &query)).await;
    assert!(is_failure(&outcome));
    let dispositions: Vec<_> = outcome
        .statements
        .iter()
        .map(|statement| statement.disposition.clone())
        .collect();
    assert!(matches!(
        dispositions.as_slice(),
        [
            StatementDisposition::CommandCompleted(_),
            StatementDisposition::RequestFailed
        ]
    ));
    // Its diagnostics point into the whole text.
    let span = outcome.diagnostics[0].span.unwrap();
    assert_eq!(&query[span.start as usize..span.end as usize], "tr");
    assert_eq!(status(&outcome).accepted_operations, 3);

    for query in [
        format!("SHOW TRANSACTIONS; {operation};"),
        format!("{operation}; DESCRIBE TRANSACTION;"),
    ] {
        assert!(is_failure(&session.command(command_at(3, &query)).await));
    }
    let commit = command_at(3, &format!("{operation}; COMMIT;"));
    let outcome = session.command(commit).await;
    assert!(completed(&outcome), "{}", outcome.message);
    assert_eq!(
        status(&outcome).state,
        TransactionState::TransactionCommitted
    );
    assert!(exists(&node, "RELAY x").await);
    let script_outcome = session.command(command(Some("d"), "START; STOP;")).await;
    assert!(is_failure(&script_outcome) && script_outcome.transaction.is_none());
}

// rule: X-4
async fn stale_preview_leaves_transaction_open(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    begin(&mut session).await;
    let old = append(&mut session, 0, SCHEMA).await;
    let old = old.transaction_admission.unwrap().preview;
    let new = append(&mut session, 1, RELAY).await;
    let new = new.transaction_admission.unwrap().preview;
    let mut commit = command_at(2, "COMMIT;");
    commit.expected_preview = Some(old.clone());
    let outcome = session.command(commit).await;
    let CommandDisposition::PreviewStale(stale_preview) = &outcome.disposition else {
        panic!("{outcome:?}")
    };
    assert_eq!(
        (&stale_preview.expected, &stale_preview.current),
        (&old, &new)
    );
    assert_eq!(status(&outcome).state, TransactionState::TransactionOpen);
    assert!(!exists(&node, "SCHEMA t").await);
    let mut commit = command_at(2, "COMMIT;");
    commit.expected_preview = Some(new);
    assert!(completed(&session.command(commit).await));
}

// rule: X-3, N-2
async fn failed_commit_names_operation(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    begin(&mut session).await;
    append(&mut session, 0, SCHEMA).await;
    append(&mut session, 1, "CREATE RELAY x SCHEMA s UNBRANCHED;").await;
    node.execute(Some("d"), &["CREATE RELAY x SCHEMA s UNBRANCHED;"])
        .await;
    let outcome = session.command(command_at(2, "COMMIT;")).await;
    assert!(is_failure(&outcome));
    let status = status(&outcome);
    let TransactionState::TransactionFailed(reason) = status.state else {
        panic!("{status:?}")
    };
    assert_eq!(
        (reason.failing_operation, status.applied_operations),
        (2, 0)
    );
    assert!(!exists(&node, "SCHEMA t").await);
    assert!(completed(
        &session.command(command(Some("d"), SCHEMA)).await
    ));
}

// rule: X-7
async fn reverts_on_request_or_clean_close(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    begin(&mut session).await;
    append(&mut session, 0, SCHEMA).await;
    let outcome = session.command(command_at(1, "REVERT;")).await;
    assert_eq!(
        status(&outcome).state,
        TransactionState::TransactionReverted
    );
    assert!(!exists(&node, "SCHEMA t").await);

    for (clean, state) in [(true, "REVERTED"), (false, "OPEN")] {
        let mut session = Session::open_ready(&node.address(0)).await;
        let id = begin(&mut session).await;
        if clean {
            session.half_close();
        } else {
            session.reset();
        }
        let _ = session.end().await;
        node.wait(json!({"sessions": {"exactly": 1}})).await;
        let list = node.get("transactions").await;
        let entry = list["transactions"]
            .as_array()
            .unwrap()
            .iter()
            .find(|entry| entry["id"] == id.as_str())
            .unwrap()
            .clone();
        assert_eq!(
            (&entry["state"], &entry["session"]),
            (&json!(state), &Value::Null)
        );
    }
}

// rule: X-8
async fn transaction_expires_unless_it_is_renewed(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--frozen-time", "--transaction-idle", "10m"])
        .await
        .with_relay()
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let id = begin(&mut session).await;
    node.post("clock", json!({"advance": "9m"})).await;
    append(&mut session, 0, SCHEMA).await;
    node.post("clock", json!({"advance": "9m"})).await;
    let mut other = Session::open_ready(&node.address(0)).await;
    attached(&mut other, &id).await;
    node.post("clock", json!({"advance": "9m"})).await;
    // An inspection does not renew it.
    assert!(matches!(
        inspect(&mut other, None, None).await,
        InspectionDisposition::TransactionInspected(_)
    ));
    assert_eq!(only_transaction(&node).await["state"], "OPEN");
    node.post("clock", json!({"advance": "1m"})).await;
    assert_eq!(only_transaction(&node).await["state"], "EXPIRED");
    let outcome = other.command(command_at(1, RELAY)).await;
    assert!(is_failure(&outcome));
    assert_eq!(status(&outcome).state, TransactionState::TransactionExpired);
    assert!(!exists(&node, "SCHEMA t").await);
    // Once the expiry is reported, the next command runs outside a transaction.
    assert!(completed(&other.command(command(Some("d"), SCHEMA)).await));
}

// rule
async fn transaction_survives_session_loss(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    let started = command(Some("d"), "BEGIN;");
    let id = status(&session.command(started.clone()).await).transaction_id;
    let first = command_at(0, SCHEMA);
    let executed = session.command(first.clone()).await;
    drop(session);
    node.wait(json!({"sessions": 0})).await;

    // Recovering BEGIN does not attach the transaction.
    let mut session = Session::open_ready(&node.address(0)).await;
    let recovered = session.command(started).await;
    assert_eq!(recovered.origin, OutcomeOrigin::Recovered);
    let outcome = session.command(command_at(1, RELAY)).await;
    assert!(matches!(
        &outcome.disposition,
        CommandDisposition::TransactionDetached(detached) if detached.transaction_id == id
    ));
    let status = attached(&mut session, &id).await;
    assert_eq!(
        (status.domain.as_str(), status.accepted_operations),
        ("d", 1)
    );
    let recovered = session.command(first.clone()).await;
    assert_eq!(
        CommandOutcome {
            origin: OutcomeOrigin::Executed,
            ..recovered
        },
        executed
    );
    // The position is part of the reference's content.
    let moved_request = CommandRequest {
        expected_transaction_position: Some(1),
        ..first
    };
    let outcome = session.command(moved_request).await;
    assert!(matches!(
        outcome.disposition,
        CommandDisposition::ExecutionReferenceConflict(_)
    ));
    append(&mut session, 1, RELAY).await;
    assert!(completed(&session.command(command_at(2, "COMMIT;")).await));
    let counts = node.counts().await;
    assert_eq!(counts["applied"][&executed.execution_reference], 1);
}

// rule: X-6
async fn takeover_is_reported_once(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    let id = begin(&mut session).await;
    let mut other = Session::open_ready(&node.address(0)).await;
    attached(&mut other, &id).await;
    let outcome = session.command(command_at(0, SCHEMA)).await;
    assert!(matches!(
        &outcome.disposition,
        CommandDisposition::TransactionTakenOver(takeover) if takeover.transaction_id == id
    ));
    assert!(completed(
        &session.command(command(Some("d"), SCHEMA)).await
    ));
    append(&mut other, 0, "CREATE SCHEMA u (n U8);").await;

    node.post("transaction", json!({"action": "take_over"}))
        .await;
    let outcome = other.command(command_at(1, "COMMIT;")).await;
    assert!(matches!(
        outcome.disposition,
        CommandDisposition::TransactionTakenOver(_)
    ));
    assert_eq!(only_transaction(&node).await["session"], 0);
}

// rule: X-6
async fn attach_refusal_reasons(protocol: ProtocolVersion) {
    let node = Node::with_accounts(protocol, &json!({"ann": "a", "bob": "b"}))
        .with_relay()
        .await;
    let path = "/nervix.session.Session/Exchange";
    // ann:a and bob:b
    let mut ann = crate::support::call(&node.address(0), path, Some("Basic YW5uOmE="))
        .await
        .unwrap_or_else(|status| panic!("{status:?}"));
    let mut bob = crate::support::call(&node.address(0), path, Some("Basic Ym9iOmI="))
        .await
        .unwrap_or_else(|status| panic!("{status:?}"));
    let id = begin(&mut ann).await;
    for (session, id) in [(&mut bob, id.as_str()), (&mut ann, "nothing")] {
        let outcome = attach(session, id).await;
        // A session cannot attach a second transaction, an unknown one, or another user's.
        assert_eq!(outcome.disposition, AttachDisposition::RequestFailed);
    }
    assert!(matches!(
        inspect(&mut bob, Some(&id), None).await,
        InspectionDisposition::InspectionRejected(rejected)
            if rejected.rejection == InspectionRejection::NotOwner
    ));
    assert!(completed(&ann.command(command_at(0, "COMMIT;")).await));
    let AttachDisposition::TransactionAlreadyFinished(finished) =
        attach(&mut ann, &id).await.disposition
    else {
        panic!("not finished")
    };
    assert_eq!(
        finished.transaction.state,
        TransactionState::TransactionCommitted
    );
    // A command that was never admitted fails permanently.
    assert!(is_failure(&ann.command(command_at(0, SCHEMA)).await));
}

// rule: X-6, D-1
async fn leader_change_detaches_transaction(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--nodes", "3"])
        .await
        .with_relay()
        .await;
    let mut first = Session::open_ready(&node.address(0)).await;
    let id = begin(&mut first).await;
    append(&mut first, 0, SCHEMA).await;
    node.post("leader", json!({"leader": "node-2"})).await;
    let outcome = first.command(command_at(1, RELAY)).await;
    assert!(matches!(
        outcome.disposition,
        CommandDisposition::LeaderRedirect(_)
    ));
    assert!(matches!(
        attach(&mut first, &id).await.disposition,
        AttachDisposition::LeaderRedirect(_)
    ));
    assert!(matches!(
        inspect(&mut first, None, None).await,
        InspectionDisposition::LeaderRedirect(_)
    ));
    let mut second = Session::open_ready(&node.address(1)).await;
    // Without an attach the session holds nothing.
    assert!(is_failure(&second.command(command_at(1, RELAY)).await));
    attached(&mut second, &id).await;
    append(&mut second, 1, RELAY).await;
    node.post("leader", json!({"leader": "node-1"})).await;
    // The first session is still open but has lost the transaction.
    let outcome = first.command(command_at(2, "COMMIT;")).await;
    assert!(matches!(
        outcome.disposition,
        CommandDisposition::TransactionTakenOver(_)
    ));
    let mut third = Session::open_ready(&node.address(0)).await;
    attached(&mut third, &id).await;
    assert!(completed(&third.command(command_at(2, "COMMIT;")).await));
    assert!(exists(&node, "RELAY tr").await);
}

// rule: X-6
async fn detached_is_reported_until_attach(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    let id = begin(&mut session).await;
    node.post("transaction", json!({"action": "detach"})).await;
    for _ in 0..2 {
        let outcome = session.command(command_at(0, SCHEMA)).await;
        assert!(matches!(
            outcome.disposition,
            CommandDisposition::TransactionDetached(_)
        ));
    }
    attached(&mut session, &id).await;
    append(&mut session, 0, SCHEMA).await;
    node.post("transaction", json!({"action": "expire", "id": id}))
        .await;
    assert!(is_failure(&session.command(command_at(1, "COMMIT;")).await));
    let (code, _) = node
        .try_post("transaction", json!({"action": "detach"}))
        .await;
    assert_eq!(code, 400);
}

// rule: L-3, P-1, EC-1
async fn refuses_and_counts_forbidden_requests(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[])
        .await
        .with_endpoints("PARALLEL MAX 4")
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    session.subscribe("CREATE SUBSCRIPTION a TO r;").await;
    begin(&mut session).await;
    let ReplyBody::SubscribeOutcome(outcome) =
        session.ask(subscribe("CREATE SUBSCRIPTION b TO r;")).await
    else {
        panic!("no outcome")
    };
    assert!(!matches!(
        outcome.disposition,
        SubscribeDisposition::SubscriptionOpened(_)
    ));
    let request = UnsubscribeRequest {
        subscription: "a".to_owned(),
    };
    let ReplyBody::UnsubscribeOutcome(outcome) = session
        .ask(ClientRequest::UnsubscribeRequest(request))
        .await
    else {
        panic!("no outcome")
    };
    assert_eq!(outcome.disposition, UnsubscribeDisposition::RequestFailed);
    let domain = "d".to_owned();
    let request = AttachDomainClockRequest {
        domain: domain.clone(),
    };
    let ReplyBody::DomainClockAttachOutcome(outcome) = session
        .ask(ClientRequest::AttachDomainClockRequest(request))
        .await
    else {
        panic!("no outcome")
    };
    assert!(matches!(
        outcome.disposition,
        DomainClockAttachDisposition::RequestFailed
            | DomainClockAttachDisposition::DomainClockAttachRefused(_)
    ));
    let request = DetachDomainClockRequest {
        domain: domain.clone(),
    };
    let ReplyBody::DomainClockDetachOutcome(outcome) = session
        .ask(ClientRequest::DetachDomainClockRequest(request))
        .await
    else {
        panic!("no outcome")
    };
    assert_eq!(
        outcome.disposition,
        DomainClockDetachDisposition::RequestFailed
    );
    let request = OpenIngestorRequest {
        domain,
        ingestor: "i".to_owned(),
        expected_fields: vec![RowField {
            name: "n".to_owned(),
            field_type: crate::support::batches::scalar(ScalarType::U32),
            nullable: false,
            sensitive: false,
        }],
        max_outstanding_batches: 1,
        max_outstanding_bytes: 1024,
    };
    let ReplyBody::OpenIngestorOutcome(outcome) = session
        .ask(ClientRequest::OpenIngestorRequest(request))
        .await
    else {
        panic!("no outcome")
    };
    assert!(matches!(
        outcome.disposition,
        OpenIngestorDisposition::ProducerRefused(refused)
            if refused.refusal == ProducerRefusal::InTransaction
    ));
    assert_eq!(
        node.counts().await["forbidden_in_transaction"],
        json!({
            "SubscribeRequest": 1,
            "UnsubscribeRequest": 1,
            "AttachDomainClockRequest": 1,
            "DetachDomainClockRequest": 1,
            "OpenIngestorRequest": 1,
        })
    );
    assert!(completed(&session.command(command_at(0, "COMMIT;")).await));
    session.subscribe("CREATE SUBSCRIPTION b TO r;").await;
}

// rule: X-4
async fn inspection_lists_operations(protocol: ProtocolVersion) {
    let operation = allowed_operation(protocol);
    let (_node, mut session) = started(protocol).await;
    assert!(matches!(
        inspect(&mut session, None, None).await,
        InspectionDisposition::InspectionRejected(rejected)
            if rejected.rejection == InspectionRejection::NoAttachedTransaction
    ));
    let id = begin(&mut session).await;
    append(&mut session, 0, SCHEMA).await;
    let outcome = append(&mut session, 1, &format!("{operation};")).await;
    let preview = outcome.transaction_admission.unwrap().preview;
    let InspectionDisposition::TransactionInspected(inspected) =
        inspect(&mut session, Some(&id), Some(2)).await
    else {
        panic!("not inspected")
    };
    assert_eq!(inspected.report.planning_basis, preview.planning_basis);
    assert_eq!(
        (inspected.report.position, inspected.operation),
        (2, Some(2))
    );
    // Newer servers encode operations differently, and they are not decoded.
    if let Some(operations) = &inspected.report.operations.0 {
        assert!(matches!(
            operations[1].operation,
            TransactionOperation::StopDomainOperation(_)
        ));
        let created = &operations[0].contribution;
        assert!(matches!(
            &created.changed_configuration[0].transition,
            ConfigurationTransition::ConfigurationCreated(created) if created.node.name == "t"
        ));
    }
    for (id, operation, reason) in [
        (
            Some("nothing"),
            None,
            InspectionRejection::TransactionNotFound,
        ),
        (None, Some(3), InspectionRejection::OperationNotFound),
    ] {
        assert!(matches!(
            inspect(&mut session, id, operation).await,
            InspectionDisposition::InspectionRejected(rejected) if rejected.rejection == reason
        ));
    }
    let description = session
        .command(command(Some("d"), "DESCRIBE TRANSACTION;"))
        .await;
    assert_eq!(description.inspection.unwrap().report, inspected.report);
    let head = format!("transaction: {id}\ndomain: d\nstate: OPEN\noperations: 2 accepted");
    assert!(description.message.starts_with(&head));
    assert!(description
        .message
        .contains("operation 1: CREATE_CONFIGURATION kind=schema name=t"));
    let show_outcome = session.command(command(None, "SHOW TRANSACTIONS;")).await;
    assert!(
        show_outcome.message.contains(&id) && show_outcome.message.contains("OPEN, accepted 2")
    );
    // Other reads are refused and leave the position unchanged.
    assert!(!completed(
        &session.command(command(Some("d"), "SHOW INGESTORS;")).await
    ));
    assert_eq!(status(&show_outcome).accepted_operations, 2);
}

// rule: X-5, E-6
async fn recovers_unknown_commit(protocol: ProtocolVersion) {
    let (node, mut session) = started(protocol).await;
    begin(&mut session).await;
    append(&mut session, 0, SCHEMA).await;
    let unknown =
        json!({"disposition": "OutcomeUnknown", "cause": "StillApplying", "execute": true});
    node.post("disposition", unknown).await;
    let commit = command_at(1, "COMMIT;");
    let outcome = session.command(commit.clone()).await;
    assert_eq!(
        status(&outcome).state,
        TransactionState::TransactionCommitting
    );
    let outcome = session.command(commit).await;
    assert!(completed(&outcome));
    assert_eq!(outcome.origin, OutcomeOrigin::Recovered);
    assert_eq!(
        status(&outcome).state,
        TransactionState::TransactionCommitted
    );
}

test_each_protocol! {
    begin_requires_domain_and_no_open_transaction,
    commit_applies_appends_in_order,
    refused_append_changes_nothing,
    several_statements_are_reported_one_by_one,
    stale_preview_leaves_transaction_open,
    failed_commit_names_operation,
    reverts_on_request_or_clean_close,
    transaction_expires_unless_it_is_renewed,
    transaction_survives_session_loss,
    takeover_is_reported_once,
    attach_refusal_reasons,
    leader_change_detaches_transaction,
    detached_is_reported_until_attach,
    refuses_and_counts_forbidden_requests,
    inspection_lists_operations,
    recovers_unknown_commit,
}
