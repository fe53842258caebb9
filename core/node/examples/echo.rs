//! A minimal server for benchmarking the client: it delivers each submitted batch back unchecked.
//!
//! Its argument is the number of rows per batch. It prints its port and exits at end of input.

#![allow(clippy::indexing_slicing)]

#[allow(dead_code)]
#[path = "../src/transport/grpc.rs"]
mod grpc;

use std::collections::VecDeque;
use std::error::Error;
use std::future::poll_fn;
use std::io::Read;

use bytes::{BufMut, Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use nervix_wire::types::*;
use nervix_wire::Dialect;
use tokio::net::{TcpListener, TcpStream};

use crate::grpc::{Incoming, MessageReader};

// The system allocator is up to 25% slower on large batches, which would skew the benchmark.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Failure = Box<dyn Error>;

const WINDOW: u32 = 64 << 20;
/// Replies up to this size are sent in one write.
const MAX_COALESCED_BYTES: usize = 16 << 10;

// A single thread avoids cross-thread wakeups.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let rows = std::env::args()
        .nth(1)
        .ok_or("usage: echo ROWS_PER_BATCH")?;
    let rows: u32 = rows.parse()?;
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?.port());
    let local = tokio::task::LocalSet::new();
    local
        .run_until(async {
            loop {
                let (stream, _) = listener.accept().await?;
                tokio::task::spawn_local(connection(stream, rows));
            }
        })
        .await
}

async fn connection(stream: TcpStream, rows: u32) {
    let _ = stream.set_nodelay(true);
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_frame_size(1 << 20)
        .max_send_buffer_size(WINDOW as usize);
    let Ok(mut connection) = builder.handshake::<_, Bytes>(stream).await else {
        return;
    };
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::task::spawn_local(async move {
            if let Err(error) = session(request.into_body(), respond, rows).await {
                eprintln!("a session ended: {error}");
            }
        });
    }
}

async fn session(
    body: RecvStream,
    mut respond: SendResponse<Bytes>,
    rows: u32,
) -> Result<(), Failure> {
    let mut out = respond.send_response(grpc::ok_response(), false)?;
    let node = "echo".to_owned();
    let leadership = Leadership::LeaderIsServingNode(LeaderIsServingNode { node });
    let domains = Vec::new();
    for body in [
        ServerBody::LeadershipObserved(LeadershipObserved { leadership }),
        ServerBody::DomainsObserved(DomainsObserved { domains }),
    ] {
        send(&mut out, &[encode(body)?]).await?;
    }

    let mut messages = MessageReader::new(body, Dialect::default());
    let mut batches: VecDeque<Bytes> = VecDeque::new();
    let mut reads: VecDeque<u64> = VecDeque::new();
    let mut template = ReplyTemplate::default();
    while let Incoming::Message(frame) = messages.next().await {
        let message = nervix_wire::decode_client(&frame)?;
        let reply = match message.request {
            ClientRequest::SubmitBatchRequest(request) => {
                batches.push_back(request.batch);
                Some(ReplyBody::SubmissionOutcome(SubmissionOutcome {
                    disposition: SubmissionDisposition::SubmissionCompleted,
                    message: String::new(),
                }))
            }
            ClientRequest::ReadEmitterBatchRequest(_) => {
                reads.push_back(message.request_id);
                None
            }
            request => Some(answer(request)?),
        };
        if let Some(body) = reply {
            let request_id = message.request_id;
            let reply = encode(ServerBody::Reply(Reply { request_id, body }))?;
            send(&mut out, &[reply]).await?;
        }
        while let (Some(batch), Some(read)) = (batches.front(), reads.front()) {
            if template.size != batch.len() {
                template = ReplyTemplate::new(batch.len(), rows)?;
            }
            send(&mut out, &template.frame_parts(batch.clone(), *read)).await?;
            batches.pop_front();
            reads.pop_front();
        }
    }
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from(grpc::OK));
    // The client may already have disconnected.
    let _ = out.send_trailers(trailers);
    Ok(())
}

/// Answers requests other than submits and reads.
fn answer(request: ClientRequest) -> Result<ReplyBody, Failure> {
    const NANOS: u64 = 1_000_000_000;
    let message = String::new();
    let contract = Fingerprint { bytes: [1; 32] };
    Ok(match request {
        ClientRequest::CommandRequest(request) => ReplyBody::CommandOutcome(CommandOutcome::plain(
            request.execution_reference,
            CommandDisposition::CommandCompleted(CommandCompleted {
                already_existed: false,
            }),
            message,
        )),
        ClientRequest::SelectDomainRequest(SelectDomainRequest { domain }) => {
            ReplyBody::DomainSelectionOutcome(DomainSelectionOutcome {
                selection: DomainSelection::DomainSelected(DomainSelected { domain }),
            })
        }
        ClientRequest::OpenIngestorRequest(request) => {
            let max = request.max_outstanding_batches.into();
            let opened = ProducerOpened {
                domain: request.domain,
                ingestor: request.ingestor,
                fields: request.expected_fields,
                generation: 1,
                contract,
                attachment: [1; 16],
                window: ProducerWindow::ParallelProducerWindow(ParallelProducerWindow { max }),
                ack_timeout_nanos: 60 * NANOS,
                retry_backoff_nanos: NANOS,
                retry_max_backoff_nanos: NANOS,
                granted_batches: request.max_outstanding_batches,
                granted_bytes: request.max_outstanding_bytes,
                max_batch_bytes: request.max_outstanding_bytes.min(4_000_000),
                max_batch_rows: u32::MAX,
                admission: ProducerAdmission::Open,
            };
            ReplyBody::OpenIngestorOutcome(OpenIngestorOutcome {
                disposition: OpenIngestorDisposition::ProducerOpened(opened),
                message,
            })
        }
        ClientRequest::OpenEmitterRequest(request) => {
            let max = request.max_outstanding_batches.into();
            let opened = EmitterOpened {
                domain: request.domain,
                emitter: request.emitter,
                fields: request.expected_fields,
                generation: 1,
                contract,
                window: ConsumerWindow::ParallelConsumerWindow(ParallelConsumerWindow { max }),
                ack_timeout_nanos: 60 * NANOS,
                retry_backoff_nanos: NANOS,
                retry_max_backoff_nanos: NANOS,
                granted_batches: request.max_outstanding_batches,
                granted_bytes: request.max_outstanding_bytes,
                max_batch_bytes: request.max_outstanding_bytes.min(4_000_000),
                max_batch_rows: u32::MAX,
            };
            ReplyBody::OpenEmitterOutcome(OpenEmitterOutcome {
                disposition: OpenEmitterDisposition::EmitterOpened(opened),
                message,
            })
        }
        ClientRequest::SettleEmitterBatchRequest(_) => {
            ReplyBody::SettleEmitterBatchOutcome(SettleEmitterBatchOutcome {
                disposition: EmitterSettlement::Confirmed,
                message,
            })
        }
        ClientRequest::CloseIngestorRequest(_) => {
            ReplyBody::CloseIngestorOutcome(CloseIngestorOutcome {
                disposition: CloseIngestorDisposition::ProducerClosed,
                message,
            })
        }
        ClientRequest::CloseEmitterRequest(_) => {
            ReplyBody::CloseEmitterOutcome(CloseEmitterOutcome {
                disposition: EmitterCloseDisposition::Closed,
                message,
            })
        }
        other => return Err(format!("unsupported request {other:?}").into()),
    })
}

fn encode(body: ServerBody) -> Result<Bytes, Failure> {
    Ok(nervix_wire::encode_server(&ServerMessage { body })?.into())
}

/// A pre-encoded read reply for batches of one size, which avoids copying each batch.
#[derive(Default)]
struct ReplyTemplate {
    size: usize,
    bytes: Vec<u8>,
    /// The offset of the batch.
    cut: usize,
    /// The offsets of the request id, which is also the delivery's identity and reference.
    id_offsets: Vec<usize>,
}

impl ReplyTemplate {
    /// Placeholder for the request id.
    const MARK: [u8; 8] = 0x5eed_c0de_0ddb_a115_u64.to_le_bytes();
    /// Placeholder for the batch.
    const FILLER: u8 = 0xee;

    fn new(size: usize, rows: u32) -> Result<Self, Failure> {
        let mut identity = [0; 16];
        identity[..8].copy_from_slice(&Self::MARK);
        let received = EmitterBatchReceived {
            identity,
            reference: identity,
            source_relay: "echo".to_owned(),
            branch_fingerprint: None,
            batch: vec![Self::FILLER; size].into(),
            members: rows,
            execution_now_unix_nanos: 0,
        };
        let outcome = ReadEmitterBatchOutcome {
            disposition: ReadEmitterDisposition::EmitterBatchReceived(received),
            message: String::new(),
        };
        let mut bytes = encode(ServerBody::Reply(Reply {
            request_id: u64::from_le_bytes(Self::MARK),
            body: ReplyBody::ReadEmitterBatchOutcome(outcome),
        }))?
        .to_vec();
        let filler = [Self::FILLER; 32];
        let cut = bytes.windows(filler.len()).position(|part| part == filler);
        let cut = cut.ok_or("a batch is too small")?;
        bytes.drain(cut..cut + size);
        let mut id_offsets = bytes.windows(8).enumerate();
        let id_offsets = std::iter::from_fn(|| id_offsets.find(|(_, part)| *part == Self::MARK));
        Ok(Self {
            size,
            cut,
            id_offsets: id_offsets.map(|(offset, _)| offset).collect(),
            bytes,
        })
    }

    /// Returns the parts of the reply frame for this batch.
    fn frame_parts(&self, batch: Bytes, request_id: u64) -> [Bytes; 3] {
        let mut bytes = self.bytes.clone();
        for offset in &self.id_offsets {
            bytes[*offset..*offset + 8].copy_from_slice(&request_id.to_le_bytes());
        }
        let mut head = Bytes::from(bytes);
        let tail = head.split_off(self.cut);
        [head, batch, tail]
    }
}

/// Sends the parts of a frame, coalescing them if it is small.
async fn send(out: &mut SendStream<Bytes>, parts: &[Bytes]) -> Result<(), Failure> {
    let length = parts.iter().map(Bytes::len).sum::<usize>();
    let mut start = BytesMut::with_capacity(
        5 + if length <= MAX_COALESCED_BYTES {
            length
        } else {
            0
        },
    );
    start.put_u8(0);
    start.put_u32(u32::try_from(length)?);
    if length <= MAX_COALESCED_BYTES {
        parts.iter().for_each(|part| start.extend_from_slice(part));
        return send_all(out, start.freeze()).await;
    }
    send_all(out, start.freeze()).await?;
    for part in parts {
        send_all(out, part.clone()).await?;
    }
    Ok(())
}

async fn send_all(out: &mut SendStream<Bytes>, mut data: Bytes) -> Result<(), Failure> {
    while !data.is_empty() {
        out.reserve_capacity(data.len());
        let available = poll_fn(|context| out.poll_capacity(context)).await;
        let available = available.ok_or("the client is gone")??;
        out.send_data(data.split_to(available.min(data.len())), false)?;
    }
    Ok(())
}
