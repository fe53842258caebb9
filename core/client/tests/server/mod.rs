//! A single-threaded HTTP/2 test server with configurable behaviour.

pub(crate) mod endpoints;

use std::net::SocketAddr;
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use nervix_engine::Origin;
use nervix_wire::types::{
    ClientMessage, ClientRequest, CommandCompleted, CommandDisposition, CommandOutcome,
    LeaderIsServingNode, Leadership, LeadershipObserved, Reply, ReplyBody, ServerBody,
    ServerMessage,
};
use nervix_wire::{decode_client, encode_server, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;

/// How the server handles one exchange.
#[derive(Clone)]
pub(crate) enum Behaviour {
    /// Acts as the leader and replies to commands. See `answer` for special queries.
    Lead,
    /// Responds with only a gRPC status.
    Refuse(&'static str, &'static str),
    /// Responds with only an HTTP status.
    Http(u16),
    /// Responds with these bytes as the body.
    Raw(Vec<u8>),
    /// Never answers.
    Silent,
}

/// An event observed by the server.
#[derive(Debug)]
pub(crate) enum ServerEvent {
    Opened(Request<()>),
    Message(ClientMessage),
    Reset(Reason),
    /// The client half-closed the stream, which it must never do.
    HalfClosed,
    /// The connection closed without a reset.
    Lost,
}

pub(crate) struct Server {
    pub origin: Origin,
    event_channel: Receiver<ServerEvent>,
}

impl Server {
    /// Serves until the process exits, with one behaviour per exchange. The last one repeats.
    pub(crate) fn start(behaviours: Vec<Behaviour>) -> Self {
        Self::start_with(behaviours, None)
    }

    /// Like `start`, with optional TLS.
    pub(crate) fn start_with(behaviours: Vec<Behaviour>, tls: Option<Arc<ServerConfig>>) -> Self {
        let secure = tls.is_some();
        let (sender, event_channel) = channel();
        let (port, bound) = channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0)))
                    .await
                    .unwrap();
                port.send(listener.local_addr().unwrap().port()).unwrap();
                let behaviours = Arc::new(behaviours);
                let mut count = 0_usize;
                loop {
                    let (socket, _) = listener.accept().await.unwrap();
                    socket.set_nodelay(true).unwrap();
                    let behaviour = behaviours.get(count).or(behaviours.last()).unwrap().clone();
                    count += 1;
                    let event_channel = sender.clone();
                    let tls = tls.clone().map(TlsAcceptor::from);
                    tokio::spawn(async move {
                        match tls {
                            None => serve(socket, behaviour, event_channel).await,
                            Some(tls) => {
                                if let Ok(socket) = tls.accept(socket).await {
                                    serve(socket, behaviour, event_channel).await;
                                }
                            }
                        }
                    });
                }
            });
        });
        let port = bound.recv().unwrap();
        Self {
            origin: Origin {
                secure,
                host: if secure { "localhost" } else { "127.0.0.1" }.to_owned(),
                port,
            },
            event_channel,
        }
    }

    /// Waits for the next event.
    pub(crate) fn next(&self) -> ServerEvent {
        self.event_channel
            .recv_timeout(Duration::from_secs(20))
            .expect("timed out waiting for a server event")
    }

    pub(crate) fn opened(&self) -> Request<()> {
        match self.next() {
            ServerEvent::Opened(request) => request,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn command(&self) -> nervix_wire::types::CommandRequest {
        match self.next() {
            ServerEvent::Message(ClientMessage {
                request: ClientRequest::CommandRequest(command),
                ..
            }) => command,
            other => panic!("{other:?}"),
        }
    }

    /// Drains the unread events.
    pub(crate) fn rest(&self) -> Vec<ServerEvent> {
        self.event_channel.try_iter().collect()
    }
}

pub(crate) fn message(frame: &[u8]) -> Bytes {
    let mut bytes = vec![0];
    bytes.extend(u32::try_from(frame.len()).unwrap().to_be_bytes());
    bytes.extend(frame);
    Bytes::from(bytes)
}

fn grpc() -> Response<()> {
    Response::builder()
        .header("content-type", "application/grpc")
        .body(())
        .unwrap()
}

fn trailers(code: &str, message: &str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", code.parse().unwrap());
    trailers.insert("grpc-message", message.parse().unwrap());
    trailers
}

async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    behaviour: Behaviour,
    event_channel: Sender<ServerEvent>,
) {
    let Ok(mut connection) = h2::server::handshake(socket).await else {
        return;
    };
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::spawn(exchange(
            behaviour.clone(),
            request,
            respond,
            event_channel.clone(),
        ));
    }
}

async fn exchange(
    behaviour: Behaviour,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    event_channel: Sender<ServerEvent>,
) {
    let (parts, body) = request.into_parts();
    let _ = event_channel.send(ServerEvent::Opened(Request::from_parts(parts, ())));
    let mut send_stream = None;
    match &behaviour {
        Behaviour::Lead => {
            let mut stream = respond.send_response(grpc(), false).unwrap();
            stream.send_data(leads(), false).unwrap();
            send_stream = Some(stream);
        }
        Behaviour::Refuse(code, text) => {
            let mut response = grpc();
            response.headers_mut().extend(trailers(code, text));
            respond.send_response(response, true).unwrap();
        }
        Behaviour::Http(status) => {
            respond
                .send_response(Response::builder().status(*status).body(()).unwrap(), true)
                .unwrap();
        }
        Behaviour::Raw(bytes) => {
            let mut stream = respond.send_response(grpc(), false).unwrap();
            stream.send_data(Bytes::from(bytes.clone()), false).unwrap();
            send_stream = Some(stream);
        }
        Behaviour::Silent => {}
    }
    read(body, send_stream, event_channel).await;
    drop(respond);
}

async fn read(
    mut body: RecvStream,
    mut send_stream: Option<SendStream<Bytes>>,
    event_channel: Sender<ServerEvent>,
) {
    let mut buffer = Vec::new();
    loop {
        match body.data().await {
            Some(Ok(bytes)) => {
                let _ = body.flow_control().release_capacity(bytes.len());
                buffer.extend_from_slice(&bytes);
            }
            Some(Err(error)) => {
                let _ = event_channel.send(match error.reason() {
                    Some(reason) if error.is_reset() => ServerEvent::Reset(reason),
                    _ => ServerEvent::Lost,
                });
                return;
            }
            None => {
                let _ = event_channel.send(ServerEvent::HalfClosed);
                return;
            }
        }
        while buffer.len() >= 5 {
            assert_eq!(buffer[0], 0);
            let len = u32::from_be_bytes(buffer[1..5].try_into().unwrap()) as usize;
            if buffer.len() < 5 + len {
                break;
            }
            let frame: Vec<u8> = buffer.drain(..5 + len).skip(5).collect();
            let received = decode_client(&Frame::copy_from(&frame)).unwrap();
            let _ = event_channel.send(ServerEvent::Message(received.clone()));
            if let (Some(stream), Some(body)) =
                (&mut send_stream, endpoints::answer(&received.request))
            {
                let request_id = received.request_id;
                let body = ServerBody::Reply(Reply { request_id, body });
                let frame = encode_server(&ServerMessage { body }).unwrap();
                // The client may have disconnected.
                let _ = stream.send_data(message(&frame), false);
            }
            if let ClientRequest::CommandRequest(command) = received.request {
                answer(
                    received.request_id,
                    &command.query,
                    &command.execution_reference,
                    &mut send_stream,
                );
            }
        }
    }
}

fn answer(
    request_id: u64,
    query: &str,
    reference: &str,
    send_stream: &mut Option<SendStream<Bytes>>,
) {
    let Some(stream) = send_stream else { return };
    match query {
        "HANG;" => {}
        "RESET;" => stream.send_reset(Reason::INTERNAL_ERROR),
        "END;" => stream.send_data(Bytes::new(), true).unwrap(),
        "STATUS;" => stream
            .send_trailers(trailers("13", "the frame%0Ais%20malformed%"))
            .unwrap(),
        "COMPRESSED;" => stream
            .send_data(Bytes::from_static(&[1, 0, 0, 0, 8]), false)
            .unwrap(),
        _ => {
            let body = ServerBody::Reply(Reply {
                request_id,
                body: completed(reference, "x".repeat(query.len())),
            });
            // Vary the chunk size to exercise reassembly.
            let mut bytes = message(&encode_server(&ServerMessage { body }).unwrap());
            let mut size = 1;
            while !bytes.is_empty() {
                stream
                    .send_data(bytes.split_to(size.min(bytes.len())), false)
                    .unwrap();
                size *= 2;
            }
        }
    }
}

/// Builds a successful command reply.
pub(crate) fn completed(reference: &str, message: String) -> ReplyBody {
    ReplyBody::CommandOutcome(CommandOutcome::plain(
        reference,
        CommandDisposition::CommandCompleted(CommandCompleted {
            already_existed: false,
        }),
        message,
    ))
}

/// Encodes the initial leadership announcement.
pub(crate) fn leads() -> Bytes {
    let leadership = Leadership::LeaderIsServingNode(LeaderIsServingNode {
        node: "one".to_owned(),
    });
    let body = ServerBody::LeadershipObserved(LeadershipObserved { leadership });
    message(&encode_server(&ServerMessage { body }).unwrap())
}
