//! Wire-level tests of fault injection.

use base64::Engine;
use nervix_wire::types::{
    ClientRequest, CommandDisposition, NoticeKind, NoticeLevel, OutcomeOrigin, ReplyBody,
    RequestRejection, ServerBody, ServerMessage, ServerNotice, SessionEndReason,
    UnknownOutcomeCause,
};
use nervix_wire::{decode_server, encode_server_in, ProtocolVersion, Reassembler};
use serde_json::json;

use crate::support::{call, command, CallEnd, Node, Session};

fn show() -> ClientRequest {
    ClientRequest::CommandRequest(command(None, "SHOW CLUSTER STATUS;"))
}

// rule: D-6
async fn cut_modes(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    for (body, expected_end) in [
        (json!({}), CallEnd::Lost),
        (json!({"how": "abort"}), CallEnd::Lost),
        (json!({"how": "reset", "code": 2}), CallEnd::Reset(2)),
        (json!({"how": "goaway", "code": 11}), CallEnd::GoAway(11)),
        (
            json!({"how": "status", "code": 14, "message": "going"}),
            CallEnd::Status(14),
        ),
    ] {
        let mut session = Session::open_ready(&node.address(0)).await;
        assert_eq!(node.post("cut", body.clone()).await["sessions"], 1);
        assert_eq!(session.end().await, expected_end, "{body}");
        node.wait(json!({"sessions": 0})).await;
    }
    assert_eq!(node.counts().await["sessions"]["ended"]["server"], 5);
}

// rule: D-6, E-3
async fn cut_at_frame(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    for (index, (direction, kind, when, cut_mode, is_answered, executed)) in [
        ("in", "CommandRequest", "before", "close", false, false),
        ("in", "CommandRequest", "after", "close", false, true),
        ("out", "CommandOutcome", "before", "close", false, true),
        ("out", "CommandOutcome", "after", "close", true, true),
        ("out", "CommandOutcome", "after", "reset", true, true),
        ("out", "Reply", "after", "goaway", true, true),
    ]
    .into_iter()
    .enumerate()
    {
        let mut session = Session::open_ready(&node.address(0)).await;
        // The second command triggers the cut.
        node.post(
            "cut",
            json!({"how": cut_mode, "direction": direction, "kind": kind, "when": when, "nth": 2}),
        )
        .await;
        session.ask(show()).await;
        let request = command(None, &format!("CREATE UNPACED DOMAIN d{index};"));
        session
            .send(ClientRequest::CommandRequest(request.clone()))
            .await;
        let mut was_seen = false;
        loop {
            match session.frame().await {
                Ok(ServerBody::Reply(_)) => was_seen = true,
                Ok(_) => {}
                Err(_) => break,
            }
        }
        assert_eq!(
            was_seen, is_answered,
            "{direction} {kind} {when} {cut_mode}"
        );
        let ran_once = node.counts().await["executed"][&request.execution_reference] == 1;
        assert_eq!(ran_once, executed, "{direction} {kind} {when} {cut_mode}");
        let mut session = Session::open_ready(&node.address(0)).await;
        let outcome = session.command(request).await;
        let expected = if executed {
            OutcomeOrigin::Recovered
        } else {
            OutcomeOrigin::Executed
        };
        assert_eq!(
            outcome.origin, expected,
            "{direction} {kind} {when} {cut_mode}"
        );
    }
}

// rule: E-3, E-6
async fn dropped_reply_is_recovered(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post("drop_reply", json!({})).await;
    let request = command(None, "CREATE UNPACED DOMAIN d;");
    session
        .send(ClientRequest::CommandRequest(request.clone()))
        .await;
    let outcome = session.command(request.clone()).await;
    assert_eq!(outcome.origin, OutcomeOrigin::Recovered);
    assert_eq!(
        node.post("expire", json!({"reference": request.execution_reference}))
            .await["expired"],
        1
    );
    let expired = session.command(request).await.disposition;
    assert_eq!(expired, CommandDisposition::ExecutionReferenceExpired);
}

// rule: E-6
async fn injected_disposition(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    for (name, execute) in [("a", false), ("b", true)] {
        node.post(
            "disposition",
            json!({"disposition": "OutcomeUnknown", "cause": "StillApplying", "execute": execute}),
        )
        .await;
        let request = command(None, &format!("CREATE UNPACED DOMAIN {name};"));
        let CommandDisposition::OutcomeUnknown(unknown) =
            session.command(request.clone()).await.disposition
        else {
            panic!("another disposition")
        };
        assert_eq!(unknown.cause, UnknownOutcomeCause::StillApplying);
        let recovered = session.command(request).await.origin == OutcomeOrigin::Recovered;
        assert_eq!(recovered, execute);
    }
    for disposition in [
        json!({"disposition": "LeaderRedirect"}),
        json!({"disposition": "LeaderRedirect", "leader": "node-1"}),
        json!({
            "disposition": "LeaderRedirect",
            "leader": "node-7",
            "grpc_uri": "http://127.0.0.1:1",
        }),
        json!({"disposition": "TransactionDetached", "transaction_id": "t"}),
        json!({"disposition": "TransactionTakenOver", "transaction_id": "t"}),
        json!({"disposition": "ExecutionReferenceConflict", "conflict": "Owner"}),
        json!({"disposition": "ExecutionReferenceExpired"}),
        json!({"disposition": "PreviewStale", "transaction_id": "t"}),
        json!({"disposition": "RequestFailed"}),
    ] {
        node.post("disposition", disposition.clone()).await;
        let outcome = session
            .command(command(None, "CREATE UNPACED DOMAIN c;"))
            .await;
        assert!(
            !matches!(outcome.disposition, CommandDisposition::CommandCompleted(_)),
            "{disposition}"
        );
    }
    assert_eq!(
        node.counts().await["executed"].as_object().unwrap().len(),
        2
    );
}

// rule: C-8
async fn injected_rejection(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post(
        "reject",
        json!({"kind": "ListDomainsRequest", "reason": "ServerBusy", "count": 2}),
    )
    .await;
    for _ in 0..2 {
        let ReplyBody::RequestRejected(rejected) =
            session.ask(ClientRequest::ListDomainsRequest).await
        else {
            panic!("not rejected")
        };
        assert_eq!(rejected.rejection, RequestRejection::ServerBusy);
    }
    assert!(matches!(
        session.ask(ClientRequest::ListDomainsRequest).await,
        ReplyBody::DomainList(_)
    ));
}

// rule: F-7
async fn interleaved_transfer_parts(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post("parts", json!({"bytes": 16, "notices": true}))
        .await;
    let id = session.send(show()).await;
    let mut reassembler = Reassembler::new(id, session.dialect);
    let reassembled_reply = loop {
        let reply = session.reply().await;
        assert_eq!(reply.request_id, id);
        let ReplyBody::TransferPart(part) = reply.body else {
            panic!("{reply:?}")
        };
        assert!(part.chunk.len() <= 16);
        if let Some(reassembled_reply) = reassembler.push(id, &part).unwrap() {
            break reassembled_reply;
        }
    };
    assert!(!session.events.is_empty());
    let ServerBody::Reply(reply) = reassembled_reply.body else {
        panic!("no reply")
    };
    assert!(matches!(reply.body, ReplyBody::CommandOutcome(_)));
    node.post(
        "parts",
        json!({"bad": "offset_gap", "kind": "CommandOutcome"}),
    )
    .await;
    let id = session.send(show()).await;
    let mut reassembler = Reassembler::new(id, session.dialect);
    let mut is_refused = false;
    for _ in 0..2 {
        let ReplyBody::TransferPart(part) = session.reply().await.body else {
            panic!("no part")
        };
        is_refused |= reassembler.push(id, &part).is_err();
    }
    assert!(is_refused);
}

// rule: F-3, F-4
async fn corrupted_frames(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    for defect in [
        "identifier",
        "union_tag",
        "enum",
        "required",
        "truncated",
        "empty",
        "nesting",
        "tables",
    ] {
        node.post("corrupt", json!({"what": defect, "kind": "CommandOutcome"}))
            .await;
        session.send(show()).await;
        let frame = session.raw_frame().await.unwrap();
        assert!(decode_server(&frame).is_err(), "{defect}");
    }
    node.post("corrupt", json!({"what": "oversize"})).await;
    session.send(show()).await;
    assert_eq!(
        session.raw_frame().await.unwrap().as_slice().len(),
        nervix_wire::FRAME_LIMIT + 1
    );
    assert!(matches!(
        session.ask(show()).await,
        ReplyBody::CommandOutcome(_)
    ));
}

// rule: E-5
async fn wrong_reference(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post("wrong_reference", json!({})).await;
    let request = command(None, "SHOW CLUSTER STATUS;");
    let mismatched_outcome = session.command(request.clone()).await;
    assert_ne!(
        mismatched_outcome.execution_reference,
        request.execution_reference
    );
}

// rule: C-3, F-3
async fn raw_frames_and_notices_are_sent(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let notice = ServerNotice {
        level: NoticeLevel::Warning,
        message: "soon".to_owned(),
        kind: (protocol == ProtocolVersion::Nxel).then_some(NoticeKind::ControlPlane),
        error: None,
    };
    let message = ServerMessage {
        body: ServerBody::ServerNotice(notice.clone()),
    };
    let frame = encode_server_in(&message, &session.dialect).unwrap();
    let frame = base64::engine::general_purpose::STANDARD.encode(frame);
    assert_eq!(
        node.post("inject", json!({"frame": frame})).await["sessions"],
        1
    );
    assert!(matches!(session.event().await, ServerBody::ServerNotice(actual) if actual == notice));
    node.post("notice", json!({"level": "Warning", "message": "soon"}))
        .await;
    assert!(matches!(session.event().await, ServerBody::ServerNotice(actual) if actual == notice));
}

// rule: D-6
async fn sessions_are_ended_with_each_reason(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--nodes", "3"]).await;
    for (body, expected) in [
        (
            json!({"reason": "ServerShuttingDown"}),
            "ServerShuttingDown",
        ),
        (
            json!({"reason": "ProtocolViolated", "message": "m"}),
            "ProtocolViolated",
        ),
        (
            json!({"reason": "LeaderRedirect", "leader": "node-2"}),
            "LeaderRedirect",
        ),
    ] {
        let mut session = Session::open_ready(&node.address(0)).await;
        node.post("end", body).await;
        let ServerBody::SessionEnding(ending) = session.event().await else {
            panic!("no ending")
        };
        let name = match ending.reason {
            SessionEndReason::ServerShuttingDown => "ServerShuttingDown",
            SessionEndReason::ProtocolViolated(_) => "ProtocolViolated",
            SessionEndReason::LeaderRedirect(redirect) => {
                assert!(redirect.leader.unwrap().grpc_uri.is_some());
                "LeaderRedirect"
            }
        };
        assert_eq!(name, expected);
        assert_eq!(session.end().await, CallEnd::Status(0));
    }
}

// rule: D-3
async fn nodes_stop_start_and_refuse_connections(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--nodes", "3"]).await;
    let exchange = "/nervix.session.Session/Exchange";
    let mut on_leader = Session::open_ready(&node.address(0)).await;
    let mut follower = Session::open_ready(&node.address(1)).await;
    let health = node
        .post("node", json!({"node": "node-1", "state": "stopped"}))
        .await;
    assert_eq!(health["leader"], json!(null));
    assert_eq!(on_leader.end().await, CallEnd::Lost);
    assert!(matches!(
        follower.event().await,
        ServerBody::LeadershipObserved(_)
    ));
    assert_eq!(
        call(&node.address(0), exchange, None).await.err(),
        Some(None)
    );
    let health = node
        .post("node", json!({"node": "node-1", "state": "running"}))
        .await;
    assert_eq!(health["leader"], "node-1");
    Session::open_ready(&node.address(0)).await;

    node.post("accept", json!({"mode": "refuse", "node": "node-1"}))
        .await;
    assert_eq!(
        call(&node.address(0), exchange, None).await.err(),
        Some(None)
    );
    node.wait(json!({"connections_refused": 1})).await;
    Session::open_ready(&node.address(1)).await;
    node.post("accept", json!({"mode": "accept"})).await;
    Session::open_ready(&node.address(0)).await;
}

async fn clock_freezes_and_advances(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--frozen-time"]).await;
    let before = node.post("clock", json!({})).await;
    assert_eq!(before["frozen"], true);
    let after = node.post("clock", json!({"advance": "2s"})).await;
    let nanos = |body: &serde_json::Value| body["now_unix_nanos"].as_i64().unwrap();
    assert_eq!(nanos(&after) - nanos(&before), 2_000_000_000);
    assert_eq!(
        node.post("clock", json!({"frozen": false})).await["frozen"],
        false
    );
}

// rule: C-4, T-8
async fn silence_stalls_connection(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--nodes", "3"]).await;
    let mut silent = Session::open_ready(&node.address(0)).await;
    let mut other = Session::open_ready(&node.address(1)).await;
    let response = node.post("silence", json!({"node": "node-1"})).await;
    assert_eq!(response["connections"], 1);
    silent.send(show()).await;
    // The other node's sessions, and new ones of the same node, are served.
    other.ask(show()).await;
    let mut later_session = Session::open_ready(&node.address(0)).await;
    later_session.ask(show()).await;
    assert_eq!(node.counts().await["frames"]["in"]["CommandRequest"], 2);
    node.post("silence", json!({"silent": false})).await;
    let first_reply = loop {
        if let ServerBody::Reply(reply) = silent.frame().await.unwrap() {
            break reply;
        }
    };
    assert!(matches!(first_reply.body, ReplyBody::CommandOutcome(_)));
    assert_eq!(node.counts().await["frames"]["in"]["CommandRequest"], 3);

    node.post("silence", json!({"node": "node-1"})).await;
    node.post("cut", json!({"node": "node-1"})).await;
    assert_eq!(silent.end().await, CallEnd::Lost);
}

// rule: C-5, P-7
async fn counts_violations(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post(
        "reject",
        json!({"kind": "CommandRequest", "reason": "InvalidRequest"}),
    )
    .await;
    session.ask(show()).await;
    assert_eq!(node.counts().await["violations"], json!({}));
    session
        .ask(ClientRequest::CommandRequest(command(None, "")))
        .await;
    let counts = node.counts().await;
    assert_eq!(counts["violations"], json!({"InvalidRequest": 1}));
}

test_each_protocol! {
    cut_modes,
    cut_at_frame,
    dropped_reply_is_recovered,
    injected_disposition,
    injected_rejection,
    interleaved_transfer_parts,
    corrupted_frames,
    wrong_reference,
    raw_frames_and_notices_are_sent,
    sessions_are_ended_with_each_reason,
    nodes_stop_start_and_refuse_connections,
    clock_freezes_and_advances,
    silence_stalls_connection,
    counts_violations,
}
