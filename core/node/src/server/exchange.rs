//! The Exchange call: reads a session's requests, executes them in order and writes the replies.

use std::sync::Arc;
use std::time::Duration;

use h2::RecvStream;
use nervix_wire::types::{
    CancelOutcome, CancelState, CancellationStage, ClientMessage, ClientRequest,
    CommandDisposition, CommandOutcome, DomainClockAttachDisposition, DomainClockAttachOutcome,
    DomainClockAttachRefusal, DomainClockAttachRefused, DomainClockDetachDisposition,
    DomainClockDetachOutcome, DomainList, DomainNotFound, DomainSelected, DomainSelection,
    DomainSelectionOutcome, Reply, ReplyBody, RequestCancelled, RequestRejected, RequestRejection,
    ServerBody, SubscribeDisposition, SubscribeOutcome, SubscriptionRefusal, SubscriptionRefused,
    TransactionOperation, UnsubscribeDisposition, UnsubscribeOutcome,
};
use nervix_wire::{Frame, Violation, ViolationKind};
use tokio::sync::{mpsc, Notify};
use tokio::task::JoinSet;

use super::Caller;
use crate::cluster::replies::{begin_delay, finish_request, send_reply, Answer};
use crate::cluster::session::{PendingRequest, Progress, Session, IN_FLIGHT_LIMIT};
use crate::cluster::{rejected, Answered, Cluster};
use crate::faults::corrupt;
use crate::faults::metrics::{Direction, SessionEnd};
use crate::faults::trace::{Event, FaultKind, RequestDetails};
use crate::faults::{FaultSite, FrameFault, LeaderMove, When};
use crate::graph::TransactionEffect;
use crate::transport::connection::ConnectionControl;
use crate::transport::frame_names;
use crate::transport::grpc::{self, CallEnd, Envelope, Incoming, MessageReader, Responder, Status};
use crate::transport::outbox::{Finish, Next};

const MIN_PROGRESS_INTERVAL_MS: u64 = 100;

const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(500);

/// Serves a session from its first frame to its end.
pub(crate) async fn serve(
    cluster: Arc<Cluster>,
    Caller {
        node,
        user,
        dialect,
    }: Caller,
    body: RecvStream,
    call: Responder,
    connection: ConnectionControl,
) {
    let session = cluster.open_session(node, user, dialect);
    let writer = tokio::spawn(write(cluster.clone(), session.clone(), call, connection));
    let reporter = tokio::spawn(report_progress(session.clone()));
    let snapshots = tokio::spawn(repeat_snapshots(cluster.clone(), session.clone()));
    let reader = Reader {
        cluster: cluster.clone(),
        session: session.clone(),
    };
    let end = reader.run(MessageReader::new(body, dialect)).await;
    cluster.close_session(&session, end);
    // The writer ends by itself once the outbox is closed.
    let _ = writer.await;
    reporter.abort();
    snapshots.abort();
}

/// Sends snapshots of the selected domain. The first one accompanies the reply instead.
async fn repeat_snapshots(cluster: Arc<Cluster>, session: Arc<Session>) {
    let mut selected = session.selected.subscribe();
    loop {
        let domain = selected.borrow_and_update().clone();
        tokio::select! {
            _ = selected.changed() => {}
            () = tokio::time::sleep(SNAPSHOT_INTERVAL), if domain.is_some() => {
                if let Some(snapshot) = domain.and_then(|domain| cluster.snapshot(&domain)) {
                    session.outbox.send_message(ServerBody::DomainSnapshotObserved(snapshot));
                }
            }
        }
    }
}

/// Sends progress reports for slow requests until the session ends.
async fn report_progress(session: Arc<Session>) {
    loop {
        for request_id in session.next_reports().await {
            session.outbox.send_message(ServerBody::Reply(Reply {
                request_id,
                body: ReplyBody::RequestProgress,
            }));
        }
    }
}

async fn write(
    cluster: Arc<Cluster>,
    session: Arc<Session>,
    mut call: Responder,
    connection: ConnectionControl,
) {
    let site = session.fault_site();
    loop {
        let frame = match session.outbox.next().await {
            Next::Closed => break,
            Next::Finish(finish) => {
                connection.finish_call(&finish, &mut call).await;
                break;
            }
            Next::Frame(frame) => frame,
        };
        let cut = cluster.faults.cut(site, Direction::Out, frame.kind);
        if let Some((When::Before, finish)) = &cut {
            record_fault(
                &cluster,
                site,
                FaultKind::Cut,
                Direction::Out,
                frame.kind,
                When::Before,
            );
            session.outbox.finish(finish.clone(), false);
            continue;
        }
        let leader_move = cluster.faults.leader_move(site, Direction::Out, frame.kind);
        if let Some(change) = leader_move.filter(|change| change.when == When::Before) {
            move_leader(&cluster, site, change, frame.kind);
        }
        let envelope = match cluster.faults.frame_fault(site, frame.kind) {
            None => Envelope::plain(frame.bytes),
            Some(FrameFault::Corrupt(corruption)) => {
                let dialect = &session.outbox.dialect;
                Envelope::plain(corrupt::corrupt(
                    frame.kind,
                    &frame.bytes,
                    corruption,
                    dialect,
                ))
            }
            Some(FrameFault::Compressed) => Envelope {
                flag: 1,
                frame: frame.bytes,
            },
        };
        let sent = tokio::select! {
            biased;
            sent = call.send(envelope) => sent,
            () = session.outbox.wait_abandoned() => continue,
        };
        if sent.is_err() {
            // The reader learns how the client's side ended.
            break;
        }
        record_frame(
            &cluster,
            site,
            Direction::Out,
            frame.kind,
            RequestDetails::Nothing,
        );
        if let Some(opened) = &frame.opens {
            session.outbox.resume_lane(opened);
        }
        if let Some(change) = leader_move.filter(|change| change.when == When::After) {
            move_leader(&cluster, site, change, frame.kind);
        }
        if let Some((When::After, finish)) = cut {
            record_fault(
                &cluster,
                site,
                FaultKind::Cut,
                Direction::Out,
                frame.kind,
                When::After,
            );
            session.outbox.finish(finish, false);
        }
    }
    session.outbox.close();
}

/// Records a frame that was written or decoded.
fn record_frame(
    cluster: &Cluster,
    site: FaultSite,
    direction: Direction,
    kind: &'static str,
    details: RequestDetails,
) {
    cluster.counts.frame(direction, kind);
    let event = Event::Frame {
        direction,
        kind,
        details,
    };
    cluster.trace.record(site.session, event);
}

fn record_fault(
    cluster: &Cluster,
    site: FaultSite,
    fault: FaultKind,
    direction: Direction,
    kind: &'static str,
    when: When,
) {
    let event = Event::Fault {
        fault,
        direction,
        kind,
        when,
    };
    cluster.trace.record(site.session, event);
}

fn move_leader(cluster: &Cluster, site: FaultSite, change: LeaderMove, kind: &'static str) {
    record_fault(
        cluster,
        site,
        FaultKind::LeaderMoved,
        change.direction,
        kind,
        change.when,
    );
    cluster.set_leader(change.leader);
}

struct Reader {
    cluster: Arc<Cluster>,
    session: Arc<Session>,
}

impl Reader {
    async fn run(&self, mut messages: MessageReader) -> SessionEnd {
        let outbox = &self.session.outbox;
        // Requests that are still queued when the session ends are aborted.
        let mut requests = JoinSet::new();
        let mut lane = || {
            let (lane, mut queue) = mpsc::unbounded_channel::<(u64, ClientRequest)>();
            let (cluster, session) = (self.cluster.clone(), self.session.clone());
            requests.spawn(async move {
                while let Some((request_id, request)) = queue.recv().await {
                    process(&cluster, &session, request_id, request).await;
                }
            });
            lane
        };
        let ordered = lane();
        let batches = lane();
        let reads = lane();
        let end = loop {
            let incoming = tokio::select! {
                biased;
                () = outbox.wait_finished() => break CallEnd::Lost(String::new()),
                Some(_) = requests.join_next() => continue,
                incoming = async {
                    outbox.wait_for_capacity().await;
                    messages.next().await
                } => incoming,
            };
            match incoming {
                Incoming::Message(frame) => {
                    if outbox.is_ending() {
                        continue;
                    }
                    if let Some((request_id, request)) = self.accept(&frame) {
                        // The lanes live as long as this loop.
                        match order(&request) {
                            RequestQueue::Commands => drop(ordered.send((request_id, request))),
                            RequestQueue::Batches => drop(batches.send((request_id, request))),
                            RequestQueue::Reads => drop(reads.send((request_id, request))),
                            RequestQueue::None => {
                                let (cluster, session) =
                                    (self.cluster.clone(), self.session.clone());
                                requests.spawn(async move {
                                    process(&cluster, &session, request_id, request).await
                                });
                            }
                        }
                    }
                }
                Incoming::Refused(status) => {
                    self.record_malformed();
                    self.refuse(status);
                    // There is no way to resynchronize after a framing error.
                    outbox.wait_closed().await;
                    break CallEnd::Lost(String::new());
                }
                Incoming::End(end) => break end,
            }
        };
        let pending_finish = outbox.pending_finish();
        if pending_finish.is_some() || !matches!(end, CallEnd::EndStream) {
            // Let an executing request finish, so that anything it opens is closed with the
            // session.
            requests.shutdown().await;
        }
        if let Some(finish) = pending_finish {
            return SessionEnd::Server(finish.describe());
        }
        match end {
            CallEnd::EndStream => {
                drop((ordered, batches, reads));
                while requests.join_next().await.is_some() {}
                outbox.finish(
                    Finish::Status {
                        code: grpc::OK,
                        message: String::new(),
                    },
                    true,
                );
                outbox.wait_closed().await;
                SessionEnd::EndStream
            }
            CallEnd::Reset(code) => SessionEnd::Reset(code),
            CallEnd::Lost(detail) => SessionEnd::Lost(detail),
        }
    }

    /// Counts a frame that was received.
    fn record_request(&self, kind: &'static str, details: RequestDetails) {
        record_frame(
            &self.cluster,
            self.session.fault_site(),
            Direction::In,
            kind,
            details,
        );
    }

    /// Records a malformed frame or a framing error.
    fn record_malformed(&self) {
        self.record_request(frame_names::MALFORMED, RequestDetails::Nothing);
        self.cluster.counts.count_violation(frame_names::MALFORMED);
    }

    fn refuse(&self, status: Status) {
        self.session.outbox.finish(
            Finish::Status {
                code: status.code,
                message: status.message,
            },
            true,
        );
    }

    /// Decodes a frame. Returns its request unless it was answered immediately.
    fn accept(&self, frame: &Frame) -> Option<(u64, ClientRequest)> {
        let ClientMessage {
            request_id,
            request,
            progress_interval_ms,
        } = match nervix_wire::decode_client(frame) {
            Ok(message) => message,
            Err(violation) => {
                self.record_malformed();
                match nervix_wire::client_request_id(frame) {
                    Some(request_id) => {
                        self.answer(request_id, reject_malformed(&violation).into())
                    }
                    None => self.refuse(Status::new(grpc::INTERNAL, violation.to_string())),
                }
                return None;
            }
        };
        let kind = frame_names::request_kind(&request);
        let site = self.session.fault_site();
        let cut = self.cluster.faults.cut(site, Direction::In, kind);
        if let Some((When::Before, finish)) = cut {
            record_fault(
                &self.cluster,
                site,
                FaultKind::Cut,
                Direction::In,
                kind,
                When::Before,
            );
            self.session.outbox.finish(finish, false);
            return None;
        }
        let leader_move = self.cluster.faults.leader_move(site, Direction::In, kind);
        if let Some(change) = leader_move.filter(|change| change.when == When::Before) {
            move_leader(&self.cluster, site, change, kind);
        }
        self.record_request(kind, RequestDetails::request(&request));
        let mut pending_requests = self.session.pending_requests.lock();
        if pending_requests.open.contains_key(&request_id) {
            drop(pending_requests);
            let rejected = rejected(
                RequestRejection::DuplicateRequestId,
                Some("request_id"),
                format!("request {request_id} is still in flight"),
            );
            self.reject(request_id, rejected);
            return None;
        }
        if progress_interval_ms.is_some_and(|interval| interval < MIN_PROGRESS_INTERVAL_MS) {
            drop(pending_requests);
            let rejected = rejected(
                RequestRejection::InvalidRequest,
                Some("progress_interval_ms"),
                format!("progress is reported every {MIN_PROGRESS_INTERVAL_MS} ms at most"),
            );
            self.reject(request_id, rejected);
            return None;
        }
        if let ClientRequest::CancelRequest(cancel) = &request {
            let target = cancel.target_request_id;
            let submission = pending_requests
                .open
                .get(&target)
                .is_some_and(|pending| pending.submission);
            let pending_request = if submission {
                None
            } else {
                pending_requests.remove(target)
            };
            drop(pending_requests);
            if submission {
                let rejected = rejected(
                    RequestRejection::InvalidRequest,
                    Some("target_request_id"),
                    format!("request {target} is a submitted batch, which cannot be cancelled"),
                );
                self.reject(request_id, rejected);
            } else {
                self.cancel(request_id, target, pending_request);
            }
            if let Some(change) = leader_move.filter(|change| change.when == When::After) {
                move_leader(&self.cluster, site, change, kind);
            }
            if let Some((_, finish)) = cut {
                record_fault(
                    &self.cluster,
                    site,
                    FaultKind::Cut,
                    Direction::In,
                    kind,
                    When::After,
                );
                self.session.outbox.finish(finish, false);
            }
            return None;
        }
        let submission = matches!(request, ClientRequest::SubmitBatchRequest(_));
        if !submission && pending_requests.is_full() {
            drop(pending_requests);
            let rejected = rejected(
                RequestRejection::TooManyRequestsInFlight,
                None,
                format!("{IN_FLIGHT_LIMIT} requests are in flight"),
            );
            self.reject(request_id, rejected);
            return None;
        }
        if let Some(rejection) = self.cluster.faults.rejection(site, kind) {
            drop(pending_requests);
            let rejected = rejected(
                rejection.rejection,
                rejection.field.as_deref(),
                rejection.message,
            );
            self.answer(request_id, rejected.into());
            return None;
        }
        pending_requests.insert(
            request_id,
            PendingRequest {
                admitted: false,
                cut: cut.map(|(_, finish)| finish),
                leader_move: leader_move.filter(|change| change.when == When::After),
                cancelled: Arc::new(Notify::new()),
                submission,
                forced: None,
                progress: progress_interval_ms.map(Progress::with_interval),
            },
        );
        Some((request_id, request))
    }

    fn cancel(&self, request_id: u64, target_request_id: u64, target: Option<PendingRequest>) {
        let state = match &target {
            Some(_) => CancelState::Requested,
            None => CancelState::NotInFlight,
        };
        let outcome = CancelOutcome {
            target_request_id,
            state,
        };
        self.answer(request_id, ReplyBody::CancelOutcome(outcome).into());
        if let Some(pending_request) = target {
            // A read that has no delivery yet can be withdrawn.
            let withdrawn = self.cluster.withdraw_read(&self.session, target_request_id);
            let stage = if pending_request.admitted && !withdrawn {
                CancellationStage::AfterAdmission
            } else {
                CancellationStage::BeforeAdmission
            };
            self.answer(
                target_request_id,
                ReplyBody::RequestCancelled(RequestCancelled { stage }).into(),
            );
            pending_request.cancelled.notify_one();
        }
    }

    /// Rejects a request that violates the protocol.
    fn reject(&self, request_id: u64, rejected: RequestRejected) {
        let violation_kind = frame_names::rejection(&rejected.rejection);
        self.cluster.counts.count_violation(violation_kind);
        self.answer(request_id, rejected.into());
    }

    fn answer(&self, request_id: u64, answer: Answer) {
        send_reply(&self.cluster, &self.session, request_id, answer);
    }
}

/// The queue that a request is ordered in.
enum RequestQueue {
    /// After earlier commands.
    Commands,
    /// After earlier batches. Closing a producer also uses this queue.
    Batches,
    /// After earlier reads have reached their consumers. It does not wait for their replies.
    Reads,
    None,
}

fn order(request: &ClientRequest) -> RequestQueue {
    match request {
        ClientRequest::CommandRequest(_)
        | ClientRequest::AttachTransactionRequest(_)
        | ClientRequest::SubscribeRequest(_)
        | ClientRequest::UnsubscribeRequest(_)
        | ClientRequest::AttachDomainClockRequest(_)
        | ClientRequest::DetachDomainClockRequest(_)
        // An open that was sent before BEGIN must not land inside the transaction.
        | ClientRequest::OpenIngestorRequest(_)
        | ClientRequest::OpenEmitterRequest(_) => RequestQueue::Commands,
        ClientRequest::SubmitBatchRequest(_) | ClientRequest::CloseIngestorRequest(_) => {
            RequestQueue::Batches
        }
        ClientRequest::ReadEmitterBatchRequest(_) => RequestQueue::Reads,
        _ => RequestQueue::None,
    }
}

/// Builds the rejection of a request that has an id but cannot be decoded.
fn reject_malformed(violation: &Violation) -> RequestRejected {
    let rejection = match violation.kind() {
        ViolationKind::UndeclaredMember => RequestRejection::UnsupportedRequest,
        ViolationKind::UndeclaredValue => RequestRejection::UnsupportedValue,
        ViolationKind::Invalid => RequestRejection::InvalidRequest,
    };
    rejected(rejection, violation.field(), violation.message())
}

async fn process(
    cluster: &Arc<Cluster>,
    session: &Arc<Session>,
    request_id: u64,
    request: ClientRequest,
) {
    let kind = frame_names::request_kind(&request);
    if let Some(hold) = begin_delay(cluster, session, request_id, When::Before, kind) {
        hold.wait(cluster).await;
    }
    if !session.admit(request_id) {
        return;
    }
    // Read this now, because the request may no longer be in flight after it executes.
    let (leader_move, cut) = session.post_execution_faults(request_id);
    let forced = cluster.faults.injected_reply(session.fault_site(), kind);
    let stop = stop_reference(&request);
    let mut handled = match forced {
        Some(forced) if !forced.execute => {
            if let (
                ClientRequest::SubmitBatchRequest(request),
                ReplyBody::SubmissionOutcome(outcome),
            ) = (&request, &forced.body)
            {
                cluster.ignore_batch(&request.batch, &outcome.disposition);
            }
            Answered::Now(forced.body.into())
        }
        forced => {
            if let Some(forced) = forced {
                session.force(request_id, forced.body);
            }
            handle(cluster, session, request_id, request)
        }
    };
    if let Some(handover) = leader_move {
        move_leader(cluster, session.fault_site(), handover, kind);
    }
    if let Some(finish) = cut {
        record_fault(
            cluster,
            session.fault_site(),
            FaultKind::Cut,
            Direction::In,
            kind,
            When::After,
        );
        session.outbox.finish(finish, false);
        return;
    }
    if let (Some(reference), Some(outcome), Some(cancelled)) = (
        stop,
        completed_outcome(&mut handled),
        session.cancellation(request_id),
    ) {
        tokio::select! {
            () = cluster.finish_stop(&reference, outcome) => {}
            () = cancelled.notified() => {}
        }
    }
    if let Answered::Now(mut answer) = handled {
        if let Some(change) = cluster
            .faults
            .description_change(session.fault_site(), kind)
        {
            change.apply(&mut answer.body);
        }
        if let Some(hold) = begin_delay(cluster, session, request_id, When::After, kind) {
            hold.wait(cluster).await;
        }
        finish_request(cluster, session, request_id, kind, answer);
    }
}

/// Returns the execution reference of a STOP, whose reply waits until the domain has drained.
fn stop_reference(request: &ClientRequest) -> Option<String> {
    let ClientRequest::CommandRequest(request) = request else {
        return None;
    };
    let stops = matches!(
        TransactionEffect::classify(request.domain.as_deref(), &request.query),
        TransactionEffect::Operation(TransactionOperation::StopDomainOperation(_))
    );
    stops.then(|| request.execution_reference.clone())
}

fn completed_outcome(response: &mut Answered<Answer>) -> Option<&mut CommandOutcome> {
    let Answered::Now(Answer {
        body: ReplyBody::CommandOutcome(outcome),
        ..
    }) = response
    else {
        return None;
    };
    matches!(outcome.disposition, CommandDisposition::CommandCompleted(_)).then_some(outcome)
}

fn handle(
    cluster: &Arc<Cluster>,
    session: &Arc<Session>,
    request_id: u64,
    request: ClientRequest,
) -> Answered<Answer> {
    if let Some(refusal) = refuse_in_transaction(cluster, session, &request) {
        return Answered::Now(refusal.into());
    }
    let response = match request {
        ClientRequest::SubmitBatchRequest(request) => {
            let response = cluster.submit_batch(session, request_id, &request);
            return response.map(|outcome| ReplyBody::SubmissionOutcome(outcome).into());
        }
        ClientRequest::CloseIngestorRequest(request) => {
            let response = cluster.close_ingestor(session, request_id, request.producer);
            return response.map(|outcome| ReplyBody::CloseIngestorOutcome(outcome).into());
        }
        ClientRequest::ReadEmitterBatchRequest(request) => {
            let response = cluster.read_emitter(session, request_id, request.consumer);
            return response.map(|outcome| ReplyBody::ReadEmitterBatchOutcome(outcome).into());
        }
        ClientRequest::CommandRequest(request) => {
            cluster.command(session, &request).map(|mut outcome| {
                if let Some(reference) = cluster.faults.wrong_reference(session.fault_site()) {
                    outcome.execution_reference = reference;
                }
                ReplyBody::CommandOutcome(outcome).into()
            })
        }
        ClientRequest::AttachTransactionRequest(request) => {
            let outcome = cluster.attach_transaction(session, &request);
            Ok(ReplyBody::AttachOutcome(outcome).into())
        }
        ClientRequest::InspectTransactionRequest(request) => {
            let outcome = cluster.inspect_transaction(session, &request);
            Ok(ReplyBody::InspectionOutcome(outcome).into())
        }
        ClientRequest::SuggestRequest(request) => cluster
            .suggest(session, &request)
            .map(|outcome| ReplyBody::SuggestOutcome(outcome).into()),
        ClientRequest::ListDomainsRequest => Ok(ReplyBody::DomainList(DomainList {
            domains: cluster.domains(),
        })
        .into()),
        ClientRequest::SelectDomainRequest(request) => select(cluster, session, request.domain),
        ClientRequest::SubscribeRequest(request) => {
            cluster.subscribe(session, &request).map(|subscribed| {
                Answer::with_lane(
                    ReplyBody::SubscribeOutcome(subscribed.outcome),
                    subscribed.opens,
                )
            })
        }
        ClientRequest::UnsubscribeRequest(request) => cluster
            .unsubscribe(session, &request.subscription)
            .map(|outcome| ReplyBody::UnsubscribeOutcome(outcome).into()),
        ClientRequest::AttachDomainClockRequest(request) => cluster
            .attach_clock(session, &request)
            .map(|(outcome, opens)| {
                Answer::with_lane(ReplyBody::DomainClockAttachOutcome(outcome), opens)
            }),
        ClientRequest::DetachDomainClockRequest(request) => cluster
            .detach_clock(session, &request)
            .map(|outcome| ReplyBody::DomainClockDetachOutcome(outcome).into()),
        ClientRequest::OpenIngestorRequest(request) => cluster
            .open_ingestor(session, request_id, &request)
            .map(|(outcome, opens)| {
                Answer::with_lane(ReplyBody::OpenIngestorOutcome(outcome), opens)
            }),
        ClientRequest::OpenEmitterRequest(request) => cluster
            .open_emitter(session, request_id, &request)
            .map(|outcome| ReplyBody::OpenEmitterOutcome(outcome).into()),
        ClientRequest::SettleEmitterBatchRequest(request) => Ok(
            ReplyBody::SettleEmitterBatchOutcome(cluster.settle_batch(session, &request)).into(),
        ),
        ClientRequest::CloseEmitterRequest(request) => Ok(ReplyBody::CloseEmitterOutcome(
            cluster.close_emitter(session, request.consumer),
        )
        .into()),
        other => Err(rejected(
            RequestRejection::UnsupportedRequest,
            None,
            format!(
                "this node does not serve {}",
                frame_names::request_kind(&other)
            ),
        )),
    };
    Answered::Now(response.unwrap_or_else(|rejected| {
        let violation_kind = frame_names::rejection(&rejected.rejection);
        cluster.counts.count_violation(violation_kind);
        rejected.into()
    }))
}

/// Refuses requests that are not allowed during a transaction. Endpoint opens check separately.
fn refuse_in_transaction(
    cluster: &Cluster,
    session: &Session,
    request: &ClientRequest,
) -> Option<ReplyBody> {
    let forbidden = || cluster.transaction_refusal(session, frame_names::request_kind(request));
    Some(match request {
        ClientRequest::SubscribeRequest(_) => ReplyBody::SubscribeOutcome(SubscribeOutcome {
            message: forbidden()?,
            disposition: SubscribeDisposition::SubscriptionRefused(SubscriptionRefused {
                refusal: SubscriptionRefusal::InTransaction,
            }),
            diagnostics: Vec::new(),
        }),
        ClientRequest::UnsubscribeRequest(_) => ReplyBody::UnsubscribeOutcome(UnsubscribeOutcome {
            message: forbidden()?,
            disposition: UnsubscribeDisposition::RequestFailed,
            diagnostics: Vec::new(),
        }),
        ClientRequest::AttachDomainClockRequest(_) => {
            ReplyBody::DomainClockAttachOutcome(DomainClockAttachOutcome {
                message: forbidden()?,
                disposition: DomainClockAttachDisposition::DomainClockAttachRefused(
                    DomainClockAttachRefused {
                        refusal: DomainClockAttachRefusal::InTransaction,
                    },
                ),
            })
        }
        ClientRequest::DetachDomainClockRequest(_) => {
            ReplyBody::DomainClockDetachOutcome(DomainClockDetachOutcome {
                message: forbidden()?,
                disposition: DomainClockDetachDisposition::RequestFailed,
            })
        }
        _ => return None,
    })
}

fn select(cluster: &Cluster, session: &Session, domain: String) -> Result<Answer, RequestRejected> {
    if domain.is_empty() {
        return Err(rejected(
            RequestRejection::InvalidRequest,
            Some("domain"),
            "the domain's name is empty",
        ));
    }
    let mut after = Vec::new();
    let selection = if let Some(snapshot) = cluster.snapshot(&domain) {
        session.selected.send_replace(Some(domain.clone()));
        after.push(ServerBody::DomainSnapshotObserved(snapshot));
        after.push(ServerBody::ClusterObserved(cluster.observe()));
        DomainSelection::DomainSelected(DomainSelected { domain })
    } else {
        DomainSelection::DomainNotFound(DomainNotFound { domain })
    };
    Ok(Answer {
        body: ReplyBody::DomainSelectionOutcome(DomainSelectionOutcome { selection }),
        opens: None,
        after,
    })
}
