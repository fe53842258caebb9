//! A node subprocess and a raw HTTP/2 client, independent of the real client and its bugs.

pub(crate) mod archives;
pub(crate) mod batches;

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::io::{BufRead, BufReader};
use std::pin::Pin;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request};
use nervix_wire::types::{
    ClientMessage, ClientRequest, CommandOutcome, CommandRequest, Reply, ReplyBody, ServerBody,
    SubscribeDisposition, SubscribeRequest, SubscriptionOpened, SubscriptionType,
};
use nervix_wire::{decode_server, encode_client_in, Dialect, Frame, Limits, ProtocolVersion};
use serde_json::{json, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The limit for every wait. Only a failing test reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a test. It is boxed so that the runtime is compiled only once.
pub(crate) fn block_on(test: Pin<Box<dyn Future<Output = ()>>>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(test);
}

pub(crate) struct Node {
    pub child: Child,
    pub line: Value,
    /// Whether the control endpoint expects the `nxel` statement heads.
    pub nxel: bool,
}

impl Node {
    pub(crate) async fn start(protocol: ProtocolVersion, arguments: &[&str]) -> Self {
        let name = protocol.identifier().to_ascii_lowercase();
        Self::spawn(&[&["--protocol", &name], arguments].concat()).await
    }

    /// Starts a node that requires credentials, given as passwords by user.
    pub(crate) fn with_accounts(protocol: ProtocolVersion, accounts: &Value) -> Self {
        let name = protocol.identifier().to_ascii_lowercase();
        Self::launch(&["--protocol", &name], accounts)
    }

    /// Starts a node whose `arguments` include `--protocol`.
    pub(crate) async fn spawn(arguments: &[&str]) -> Self {
        Self::launch(arguments, &serde_json::json!({}))
    }

    fn launch(arguments: &[&str], accounts: &Value) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_nervix-loopback"))
            .args(["--listen", "127.0.0.1:0", "--exit-with-parent"])
            .args(arguments)
            .env("NERVIX_LOOPBACK_ACCOUNTS", accounts.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        let line = serde_json::from_str(&line).unwrap();
        let protocol_argument = arguments
            .iter()
            .skip_while(|argument| **argument != "--protocol")
            .nth(1);
        let nxel = protocol_argument.unwrap().contains("nxel");
        Self { child, line, nxel }
    }

    /// Waits for the node to exit.
    pub(crate) async fn wait_for_exit(&mut self) -> ExitStatus {
        let wait_for_end = async {
            loop {
                if let Some(status) = self.child.try_wait().unwrap() {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, wait_for_end).await.unwrap()
    }

    pub(crate) fn address(&self, node: usize) -> String {
        let uri = self.line["nodes"][node]["uri"].as_str().unwrap();
        uri.strip_prefix("http://").unwrap().to_owned()
    }

    pub(crate) async fn post(&self, action: &str, body: Value) -> Value {
        let (status, answer) = self.try_post(action, body).await;
        assert_eq!(status, 200, "{action}: {answer}");
        answer
    }

    pub(crate) async fn try_post(&self, action: &str, body: Value) -> (u16, Value) {
        let (_, token) = self.control();
        self.http(
            "POST",
            &format!("{token}/{action}"),
            body.to_string().as_bytes(),
        )
        .await
    }

    /// Publishes a stream to the relay `r` of the domain `d`, and returns the number of rows.
    pub(crate) async fn publish(&self, stream: &[u8], times: u32) -> u64 {
        let (_, token) = self.control();
        let path = format!("{token}/publish?domain=d&relay=r&times={times}");
        let (status, answer) = self.http("POST", &path, stream).await;
        assert_eq!(status, 200, "{answer}");
        answer["rows"].as_u64().unwrap()
    }

    pub(crate) async fn counts(&self) -> Value {
        self.get("counts").await
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        let (_, token) = self.control();
        let (status, answer) = self.http("GET", &format!("{token}/{path}"), b"").await;
        assert_eq!(status, 200);
        answer
    }

    /// Returns the control endpoint's address and token.
    pub(crate) fn control(&self) -> (&str, &str) {
        let url = self.line["control"].as_str().unwrap();
        url.strip_prefix("http://")
            .unwrap()
            .split_once('/')
            .unwrap()
    }

    pub(crate) async fn http(&self, method: &str, path: &str, body: &[u8]) -> (u16, Value) {
        let (address, _) = self.control();
        let request = format!(
            "{method} /{path} HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\
             content-length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.write_all(body).await.unwrap();
        let mut answer = Vec::new();
        timeout(TIMEOUT, stream.read_to_end(&mut answer))
            .await
            .unwrap()
            .unwrap();
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, serde_json::from_str(body).unwrap())
    }

    /// Like `with_relay`, plus a client ingestor `i` and a client emitter `e`. `window` is
    /// `PARALLEL MAX n` or `SEQUENTIAL`.
    pub(crate) async fn with_endpoints(self, window: &str) -> Self {
        let node = self.with_relay().await;
        let (source, sink) = if node.nxel {
            (
                "CLIENT PRODUCER INGESTOR i FROM",
                "CLIENT CONSUMER EMITTER e FROM r TO",
            )
        } else {
            ("INGESTOR i FROM CLIENT", "EMITTER e FROM r TO CLIENT")
        };
        let ingestor = format!(
            "CREATE {source} SCHEMA s MODE ACK {window} ACK TIMEOUT 60s \
             RETRY POLICY BACKOFF 100ms MAX 1s
             ON QUIESCE SUSPEND TIMESTAMP NOW TO r INHERIT ALL UNBRANCHED FLUSH IMMEDIATE \
              ON MESSAGE ERROR LOG
             ON GENERAL ERROR LOG;"
        );
        let emitter = format!(
            "CREATE {sink} SCHEMA s MODE ACK {window} ACK TIMEOUT 60s \
             RETRY POLICY BACKOFF 100ms MAX 1s
             INHERIT ALL BATCH MAX MESSAGES 16 MAX SIZE 64KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG
             ON GENERAL ERROR LOG;"
        );
        node.execute(Some("d"), &["STOP;", &ingestor, &emitter, "START;"])
            .await;
        node
    }

    /// Returns the lines of a DESCRIBE.
    pub(crate) async fn describe(&self, domain: &str, target: &str) -> Vec<String> {
        let statement = format!("DESCRIBE {target};");
        let answer = self
            .post("execute", json!({"domain": domain, "statement": statement}))
            .await;
        let message = answer["message"].as_str().unwrap();
        message.lines().map(str::to_owned).collect()
    }

    /// Runs statements through the control endpoint.
    pub(crate) async fn execute(&self, domain: Option<&str>, statements: &[&str]) {
        for statement in statements {
            self.post("execute", json!({"domain": domain, "statement": statement}))
                .await;
        }
    }

    pub(crate) async fn wait(&self, conditions: Value) -> Value {
        self.post("wait", conditions).await
    }

    /// An unpaced domain `d` with a relay `r` of one U32 field `n`, started.
    pub(crate) async fn with_relay(self) -> Self {
        for (domain, statement) in [
            (None, "CREATE UNPACED DOMAIN d;"),
            (Some("d"), "CREATE SCHEMA s (n U32);"),
            (Some("d"), "CREATE RELAY r SCHEMA s UNBRANCHED;"),
            (Some("d"), "START;"),
        ] {
            self.post("execute", json!({"domain": domain, "statement": statement}))
                .await;
        }
        self
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// How a session ended, as its client saw it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallEnd {
    Status(u16),
    Reset(u32),
    GoAway(u32),
    Lost,
}

pub(crate) struct Session {
    requests: SendStream<Bytes>,
    replies: Replies,
    /// The response headers.
    pub announced: HeaderMap,
    pub dialect: Dialect,
    buffer: BytesMut,
    next_id: u64,
    pub events: VecDeque<ServerBody>,
    /// Replies received while waiting for another.
    replied: VecDeque<Reply>,
    connection: tokio::task::JoinHandle<Result<(), h2::Error>>,
    _sender: SendRequest<Bytes>,
}

enum Replies {
    Waiting(ResponseFuture),
    Begun(RecvStream),
}

/// Calls whose response comes with the reply.
const ARCHIVES: [&str; 3] = ["UploadResource", "DownloadBackup", "RestoreBackup"];

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

pub(crate) async fn call(
    address: &str,
    path: &str,
    authorization: Option<&str>,
) -> Result<Session, Option<u16>> {
    call_with(address, path, authorization, Some(Limits::default())).await
}

/// Starts a call, offering limits for an archive. Older servers ignore them.
pub(crate) async fn call_with(
    address: &str,
    path: &str,
    authorization: Option<&str>,
    offered: Option<Limits>,
) -> Result<Session, Option<u16>> {
    let stream = TcpStream::connect(address).await.map_err(|_| None)?;
    let handshake = timeout(
        TIMEOUT,
        h2::client::Builder::new()
            .initial_window_size(65_535)
            .handshake::<_, Bytes>(stream),
    );
    let (sender, connection) = handshake.await.unwrap().map_err(|_| None)?;
    let connection = tokio::spawn(connection);
    let mut sender = timeout(TIMEOUT, sender.ready())
        .await
        .unwrap()
        .map_err(|_| None)?;
    let mut request = Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if let Some(authorization) = authorization {
        request = request.header("authorization", authorization);
    }
    let archive = ARCHIVES.iter().any(|method| path.ends_with(method));
    if let Some(limits) = offered.filter(|_| archive) {
        for (key, limit) in Limits::KEYS.into_iter().zip(limits.values()) {
            request = request.header(key, limit);
        }
    }
    let (response, requests) = sender
        .send_request(request.body(()).unwrap(), false)
        .map_err(|_| None)?;
    let mut session = Session {
        requests,
        replies: Replies::Waiting(response),
        announced: HeaderMap::new(),
        dialect: Dialect::default(),
        buffer: BytesMut::new(),
        next_id: 0,
        events: VecDeque::new(),
        replied: VecDeque::new(),
        connection,
        _sender: sender,
    };
    if !archive {
        let response_result = timeout(TIMEOUT, session.response_body()).await.unwrap();
        response_result.map_err(|call_end| match call_end {
            CallEnd::Status(status) => Some(status),
            _ => None,
        })?;
    }
    Ok(session)
}

impl Session {
    pub(crate) async fn open(address: &str) -> Self {
        call(address, "/nervix.session.Session/Exchange", None)
            .await
            .unwrap_or_else(|status| panic!("refused: {status:?}"))
    }

    /// Opens a session and reads the two frames every session begins with.
    pub(crate) async fn open_ready(address: &str) -> Self {
        let mut session = Self::open(address).await;
        assert!(matches!(
            session.frame().await,
            Ok(ServerBody::LeadershipObserved(_))
        ));
        assert!(matches!(
            session.frame().await,
            Ok(ServerBody::DomainsObserved(_))
        ));
        session
    }

    /// Reads the response headers on first use.
    async fn response_body(&mut self) -> Result<&mut RecvStream, CallEnd> {
        if let Replies::Waiting(response) = &mut self.replies {
            let response = response.await.map_err(|error| classify_end(&error))?;
            self.announced = response.headers().clone();
            if let Some(status) = self.announced.get("grpc-status") {
                return Err(CallEnd::Status(status.to_str().unwrap().parse().unwrap()));
            }
            assert_eq!(response.status(), 200);
            if let Ok(Some(limits)) = self.limits() {
                let protocol = ProtocolVersion::Nxel;
                self.dialect = Dialect { protocol, limits };
            }
            self.replies = Replies::Begun(response.into_body());
        }
        match &mut self.replies {
            Replies::Begun(replies) => Ok(replies),
            Replies::Waiting(_) => unreachable!(),
        }
    }

    /// The limits that the response announced.
    pub(crate) fn limits(&self) -> Result<Option<Limits>, String> {
        Limits::announced(|key| {
            let values = self.announced.get_all(key).iter();
            values.map(HeaderValue::as_bytes).collect()
        })
    }

    pub(crate) async fn send_raw(&mut self, flag: u8, body: &[u8]) {
        let mut message = BytesMut::new();
        message.put_u8(flag);
        message.put_u32(u32::try_from(body.len()).unwrap());
        message.extend_from_slice(body);
        let mut message = message.freeze();
        while !message.is_empty() {
            self.requests.reserve_capacity(message.len());
            let Some(Ok(room)) = poll_fn(|context| self.requests.poll_capacity(context)).await
            else {
                return;
            };
            if self
                .requests
                .send_data(message.split_to(room.min(message.len())), false)
                .is_err()
            {
                return;
            }
        }
    }

    pub(crate) async fn send(&mut self, request: ClientRequest) -> u64 {
        self.next_id += 1;
        self.send_as(self.next_id, request).await
    }

    pub(crate) async fn send_as(&mut self, request_id: u64, request: ClientRequest) -> u64 {
        self.send_message(ClientMessage {
            request_id,
            request,
            progress_interval_ms: None,
        })
        .await;
        request_id
    }

    pub(crate) async fn send_message(&mut self, message: ClientMessage) {
        let frame = encode_client_in(&message, &self.dialect).unwrap();
        self.send_raw(0, &frame).await;
    }

    pub(crate) async fn raw_frame(&mut self) -> Result<Frame, CallEnd> {
        timeout(TIMEOUT, self.raw_frame_unbounded())
            .await
            .expect("timed out waiting for a frame")
    }

    async fn raw_frame_unbounded(&mut self) -> Result<Frame, CallEnd> {
        loop {
            if self.buffer.len() >= 5 {
                let length = u32::from_be_bytes(self.buffer[1..5].try_into().unwrap()) as usize;
                if self.buffer.len() >= 5 + length {
                    let message = self.buffer.split_to(5 + length);
                    return Ok(Frame::copy_from(&message[5..]).in_dialect(self.dialect));
                }
            }
            let replies = self.response_body().await?;
            match replies.data().await {
                Some(Ok(chunk)) => {
                    replies
                        .flow_control()
                        .release_capacity(chunk.len())
                        .unwrap();
                    self.buffer.extend_from_slice(&chunk);
                }
                Some(Err(error)) => return Err(classify_end(&error)),
                None => {
                    return Err(match replies.trailers().await {
                        Ok(Some(trailers)) => CallEnd::Status(
                            trailers["grpc-status"].to_str().unwrap().parse().unwrap(),
                        ),
                        Ok(None) => CallEnd::Lost,
                        Err(error) => classify_end(&error),
                    })
                }
            }
        }
    }

    pub(crate) async fn frame(&mut self) -> Result<ServerBody, CallEnd> {
        let frame = self.raw_frame().await?;
        Ok(decode_server(&frame)
            .unwrap_or_else(|violation| panic!("{violation}"))
            .body)
    }

    /// Returns the next frame that is not a reply.
    pub(crate) async fn event(&mut self) -> ServerBody {
        if let Some(event) = self.events.pop_front() {
            return event;
        }
        match self.frame().await.unwrap() {
            ServerBody::Reply(reply) => panic!("{reply:?}"),
            event => event,
        }
    }

    /// Discards events until one matches. Replies are buffered.
    pub(crate) async fn event_where<Found>(
        &mut self,
        mut select: impl FnMut(ServerBody) -> Option<Found>,
    ) -> Found {
        loop {
            let event = match self.events.pop_front() {
                Some(event) => event,
                None => match self.frame().await.unwrap() {
                    ServerBody::Reply(reply) => {
                        self.replied.push_back(reply);
                        continue;
                    }
                    event => event,
                },
            };
            if let Some(selection) = select(event) {
                return selection;
            }
        }
    }

    /// Waits for the reply to a request, buffering other frames.
    pub(crate) async fn reply_to(&mut self, request_id: u64) -> ReplyBody {
        if let Some(index) = self
            .replied
            .iter()
            .position(|reply| reply.request_id == request_id)
        {
            return self.replied.remove(index).unwrap().body;
        }
        loop {
            match self.frame().await.unwrap() {
                ServerBody::Reply(reply) if reply.request_id == request_id => return reply.body,
                ServerBody::Reply(reply) => self.replied.push_back(reply),
                event => self.events.push_back(event),
            }
        }
    }

    /// Whether the reply to this request is already buffered.
    pub(crate) fn answered_meanwhile(&self, request_id: u64) -> bool {
        self.replied
            .iter()
            .any(|reply| reply.request_id == request_id)
    }

    pub(crate) async fn reply(&mut self) -> Reply {
        if let Some(reply) = self.replied.pop_front() {
            return reply;
        }
        loop {
            match self.frame().await.unwrap() {
                ServerBody::Reply(reply) => return reply,
                event => self.events.push_back(event),
            }
        }
    }

    pub(crate) async fn ask(&mut self, request: ClientRequest) -> ReplyBody {
        let id = self.send(request).await;
        self.reply_to(id).await
    }

    pub(crate) async fn command(&mut self, request: CommandRequest) -> CommandOutcome {
        match self.ask(ClientRequest::CommandRequest(request)).await {
            ReplyBody::CommandOutcome(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn subscribe(&mut self, statement: &str) -> SubscriptionOpened {
        let request = subscribe(statement);
        match self.ask(request).await {
            ReplyBody::SubscribeOutcome(outcome) => match outcome.disposition {
                SubscribeDisposition::SubscriptionOpened(opened) => opened,
                _ => panic!("{}", outcome.message),
            },
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn end(&mut self) -> CallEnd {
        loop {
            if let Err(call_end) = self.raw_frame().await {
                if call_end != CallEnd::Lost {
                    return call_end;
                }
                // GOAWAY is only visible on the connection.
                return match timeout(TIMEOUT, &mut self.connection)
                    .await
                    .unwrap()
                    .unwrap()
                {
                    Err(error) if error.is_go_away() => {
                        CallEnd::GoAway(error.reason().unwrap().into())
                    }
                    _ => CallEnd::Lost,
                };
            }
        }
    }

    pub(crate) fn half_close(&mut self) {
        self.requests.send_data(Bytes::new(), true).unwrap();
    }

    pub(crate) fn reset(&mut self) {
        self.requests.send_reset(h2::Reason::CANCEL);
    }
}

fn classify_end(error: &h2::Error) -> CallEnd {
    match error.reason() {
        Some(reason) if error.is_reset() => CallEnd::Reset(reason.into()),
        Some(reason) if error.is_go_away() => CallEnd::GoAway(reason.into()),
        _ => CallEnd::Lost,
    }
}

pub(crate) fn subscribe(statement: &str) -> ClientRequest {
    ClientRequest::SubscribeRequest(SubscribeRequest {
        domain: "d".to_owned(),
        statement: statement.to_owned(),
        subscription_type: SubscriptionType::Row,
        expected_schema: None,
    })
}

/// A fresh UUIDv7.
pub(crate) fn reference() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let millis = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis();
    let tail = NEXT.fetch_add(1, Ordering::Relaxed);
    format!(
        "{:08x}-{:04x}-7000-8000-{tail:012x}",
        millis >> 16,
        millis & 0xffff
    )
}

pub(crate) fn command(domain: Option<&str>, query: &str) -> CommandRequest {
    CommandRequest {
        query: query.to_owned(),
        domain: domain.map(str::to_owned),
        execution_reference: reference(),
        expected_transaction_position: None,
        expected_preview: None,
    }
}
