//! Encoding and sending replies, with fault injection.

use std::sync::Arc;

use bytes::Bytes;
use nervix_wire::types::{
    NoticeKind, NoticeLevel, Reply, ReplyBody, RequestRejected, RequestRejection, ServerBody,
    ServerMessage, ServerNotice,
};
use nervix_wire::EncodeError;
use tokio::sync::Notify;

use super::{rejected, Cluster};
use crate::cluster::session::Session;
use crate::faults::corrupt;
use crate::faults::{Split, Waiter, When};
use crate::transport::compat;
use crate::transport::frame_names;
use crate::transport::outbox::{LaneId, OutFrame};

/// The part size for replies above the frame limit.
const PART_BYTES: usize = 1024 * 1024;

/// A reply and the frames that follow it.
pub(crate) struct Answer {
    pub body: ReplyBody,
    pub opens: Option<LaneId>,
    pub after: Vec<ServerBody>,
}

impl Answer {
    pub(crate) fn with_lane(body: ReplyBody, opens: Option<LaneId>) -> Self {
        Self {
            opens,
            ..body.into()
        }
    }
}

impl From<ReplyBody> for Answer {
    fn from(body: ReplyBody) -> Self {
        Self {
            body,
            opens: None,
            after: Vec::new(),
        }
    }
}

impl From<RequestRejected> for Answer {
    fn from(rejected: RequestRejected) -> Self {
        ReplyBody::RequestRejected(rejected).into()
    }
}

/// Whether a reply was queued or delayed by a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyStatus {
    Now,
    Delayed,
}

/// Answers a deferred request. If a fault delays the reply, `on_sent` runs after the delay.
pub(crate) fn reply_deferred(
    cluster: &Arc<Cluster>,
    session: &Arc<Session>,
    request_id: u64,
    kind: &'static str,
    body: ReplyBody,
    on_sent: impl FnOnce(&Arc<Cluster>) + Send + 'static,
) -> ReplyStatus {
    let Some(hold) = begin_delay(cluster, session, request_id, When::After, kind) else {
        finish_request(cluster, session, request_id, kind, body.into());
        return ReplyStatus::Now;
    };
    let (cluster, session) = (cluster.clone(), session.clone());
    tokio::spawn(async move {
        hold.wait(&cluster).await;
        finish_request(&cluster, &session, request_id, kind, body.into());
        on_sent(&cluster);
    });
    ReplyStatus::Delayed
}

/// Sends the reply, unless the request was cancelled or a fault drops it.
pub(crate) fn finish_request(
    cluster: &Cluster,
    session: &Session,
    request_id: u64,
    kind: &'static str,
    mut answer: Answer,
) {
    let dropped = cluster.faults.drops_reply(session.fault_site(), kind);
    let pending_request = session.take_in_flight(request_id);
    let cancelled = pending_request.is_none();
    if let Some(forced) = pending_request.and_then(|pending_request| pending_request.forced) {
        answer.body = forced;
    }
    if !cancelled && !dropped {
        send_reply(cluster, session, request_id, answer);
        return;
    }
    match answer.opens {
        // Undo a cancelled attach.
        Some(LaneId::Clock(domain)) if cancelled => {
            cluster.unfollow(session, &domain);
        }
        // The reply is lost, but the lane still opens.
        Some(opened) => session.outbox.resume_lane(&opened),
        None => {}
    }
}

/// An injected delay of a request.
pub(crate) struct ActiveDelay {
    waiter: Waiter,
    cancelled: Arc<Notify>,
}

impl ActiveDelay {
    pub(crate) async fn wait(self, cluster: &Cluster) {
        let _delayed = cluster.counts.track_delayed();
        tokio::select! {
            () = self.waiter.wait() => {}
            () = self.cancelled.notified() => {}
        }
    }
}

/// Starts an injected delay, if one applies. Cancelling the request ends it early.
pub(crate) fn begin_delay(
    cluster: &Cluster,
    session: &Session,
    request_id: u64,
    when: When,
    kind: &str,
) -> Option<ActiveDelay> {
    // A cancelled request must not consume a delay meant for another.
    let cancelled = session.cancellation(request_id)?;
    let delay = cluster.faults.delay(session.fault_site(), when, kind)?;
    Some(ActiveDelay {
        waiter: cluster.faults.waiter(&delay),
        cancelled,
    })
}

pub(crate) fn send_reply(cluster: &Cluster, session: &Session, request_id: u64, answer: Answer) {
    let kind = frame_names::reply_kind(&answer.body);
    let reply = ServerBody::Reply(Reply {
        request_id,
        body: answer.body,
    });
    let message = compat::downgrade_message(reply, &session.outbox.dialect);
    let mut frames = reply_frames(cluster, session, request_id, kind, &message);
    if let Some(last) = frames.last_mut() {
        last.opens = answer.opens;
    }
    for frame in frames {
        session.outbox.send(frame);
    }
    for body in answer.after {
        session.outbox.send_message(body);
    }
}

fn reply_frames(
    cluster: &Cluster,
    session: &Session,
    request_id: u64,
    kind: &'static str,
    message: &ServerMessage,
) -> Vec<OutFrame> {
    let dialect = &session.outbox.dialect;
    let encode_result = match cluster.faults.split(session.fault_site(), kind) {
        None => nervix_wire::encode_server_in(message, dialect),
        Some(Split::Bad(defect)) => match nervix_wire::encode_server_in(message, dialect) {
            Ok(reply) => return parts(corrupt::bad_parts(request_id, &reply, defect, dialect)),
            Err(error) => Err(error),
        },
        Some(Split::Parts { bytes, notices }) => {
            let encoded = nervix_wire::encode_server_in(message, dialect).and_then(|frame| {
                nervix_wire::split_reply(request_id, &Bytes::from(frame), dialect, bytes)
            });
            match encoded {
                Ok(encoded) => {
                    let mut frames = parts(encoded);
                    if notices {
                        frames = interleave(session, frames);
                    }
                    return frames;
                }
                Err(error) => Err(error),
            }
        }
    };
    match encode_result {
        Ok(bytes) => vec![OutFrame {
            kind,
            bytes: Bytes::from(bytes),
            opens: None,
        }],
        Err(EncodeError::TooLarge { .. }) => {
            match nervix_wire::encode_server_reply_parts(message, dialect, PART_BYTES) {
                Ok(encoded) => parts(encoded),
                Err(error) => vec![too_large(session, request_id, &error)],
            }
        }
        Err(error) => vec![too_large(session, request_id, &error)],
    }
}

fn parts(encoded: Vec<Vec<u8>>) -> Vec<OutFrame> {
    encoded
        .into_iter()
        .map(|bytes| OutFrame {
            kind: "TransferPart",
            bytes: Bytes::from(bytes),
            opens: None,
        })
        .collect()
}

fn interleave(session: &Session, frames: Vec<OutFrame>) -> Vec<OutFrame> {
    let mut mixed = Vec::with_capacity(frames.len().saturating_mul(2));
    for frame in frames {
        if !mixed.is_empty() {
            let notice = ServerNotice {
                level: NoticeLevel::Info,
                message: "between two parts".to_owned(),
                kind: Some(NoticeKind::ControlPlane),
                error: None,
            };
            mixed.push(session.outbox.frame(ServerBody::ServerNotice(notice)));
        }
        mixed.push(frame);
    }
    mixed
}

fn too_large(session: &Session, request_id: u64, error: &EncodeError) -> OutFrame {
    session.outbox.frame(ServerBody::Reply(Reply {
        request_id,
        body: ReplyBody::RequestRejected(rejected(
            RequestRejection::ReplyTooLarge,
            None,
            format!("the reply cannot be sent: {error}"),
        )),
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use crate::cluster::Lifetimes;
    use nervix_wire::types::{CommandDisposition, CommandOutcome};
    use nervix_wire::{decode_server, Dialect, Frame, ProtocolVersion, Reassembler, FRAME_LIMIT};

    fn reply(message: String) -> ServerMessage {
        let body = ReplyBody::CommandOutcome(CommandOutcome::plain(
            "r",
            CommandDisposition::RequestFailed,
            message,
        ));
        ServerMessage {
            body: ServerBody::Reply(Reply {
                request_id: 9,
                body,
            }),
        }
    }

    fn frames(message: &ServerMessage, dialect: Dialect) -> Vec<OutFrame> {
        let address = "http://127.0.0.1:1".to_owned();
        let nodes = vec![("node-1".to_owned(), address, dialect.protocol)];
        let cluster = Cluster::new(nodes, Vec::new(), Lifetimes::default(), false);
        let session = Session::new(1, 0, "default".to_owned(), dialect);
        reply_frames(&cluster, &session, 9, "CommandOutcome", message)
    }

    // rule: F-6, F-7
    #[test]
    fn splits_reply_above_frame_limit() {
        for dialect in ProtocolVersion::ALL.map(Dialect::new) {
            let message = reply("x".repeat(FRAME_LIMIT));
            let mut reassembler = Reassembler::new(9, dialect);
            let frames = frames(&message, dialect);
            assert!(frames.len() > 1);
            let mut encoded = None;
            for frame in frames {
                assert_eq!(frame.kind, "TransferPart");
                assert!(encoded.is_none());
                let frame = Frame::copy_from(&frame.bytes).in_dialect(dialect);
                let ServerBody::Reply(Reply {
                    body: ReplyBody::TransferPart(part),
                    ..
                }) = decode_server(&frame).unwrap().body
                else {
                    panic!("no part")
                };
                encoded = reassembler.push(9, &part).unwrap();
            }
            assert_eq!(encoded, Some(message));
        }
    }

    // rule: C-8
    #[test]
    fn rejects_reply_above_transfer_limit() {
        let reply = reply("x".repeat(nervix_wire::TRANSFER_LIMIT));
        let frames = frames(&reply, Dialect::default());
        let [frame] = frames.as_slice() else {
            panic!("more than one frame")
        };
        let decoded = decode_server(&Frame::copy_from(&frame.bytes)).unwrap();
        let ServerBody::Reply(reply) = decoded.body else {
            panic!("no reply")
        };
        assert_eq!(reply.request_id, 9);
        assert!(matches!(
            reply.body,
            ReplyBody::RequestRejected(rejected)
                if rejected.rejection == RequestRejection::ReplyTooLarge
        ));
    }
}
