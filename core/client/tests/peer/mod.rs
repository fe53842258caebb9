//! A test server that writes raw HTTP/2, so that it can violate the protocol.
//!
//! Each connection runs a script on its own thread.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nervix_engine::Origin;
use nervix_wire::types::{
    ClientMessage, ClientRequest, Reply, ReplyBody, ServerBody, ServerMessage, SuggestOutcome,
    SuggestionStatus,
};
use nervix_wire::{decode_client, encode_server, Frame};

use crate::server::{completed, endpoints, leads, message};

/// An upper bound for any wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
pub(crate) const PADDED: u8 = 8;

/// The only stream that a client opens.
pub(crate) const STREAM: u32 = 1;

/// Encodes an HTTP/2 frame.
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = length[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Encodes a header block using only HPACK literals.
pub(crate) fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend(text.as_bytes());
        }
    }
    block
}

pub(crate) fn settings(settings: &[(u16, u32)]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (name, value) in settings {
        payload.extend(name.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    frame(SETTINGS, 0, 0, &payload)
}

pub(crate) fn reset(code: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, STREAM, &code.to_be_bytes())
}

pub(crate) fn go_away(last: u32, code: u32) -> Vec<u8> {
    let payload = [last.to_be_bytes(), code.to_be_bytes()].concat();
    frame(GOAWAY, 0, 0, &payload)
}

pub(crate) fn window_update(stream: u32, increment: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

/// Encodes response headers that leave the stream open.
pub(crate) fn answer_headers() -> Vec<u8> {
    let block = fields(&[(":status", "200"), ("content-type", "application/grpc")]);
    frame(HEADERS, END_HEADERS, STREAM, &block)
}

pub(crate) fn trailers(status: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, STREAM, &fields(status))
}

/// The server side of one connection.
pub(crate) struct Conn {
    /// The zero-based index of this connection.
    pub number: usize,
    socket: TcpStream,
    buffer: Vec<u8>,
    message_log: Arc<Mutex<Vec<(usize, ClientMessage)>>>,
}

impl Conn {
    /// Sends bytes, ignoring a disconnected client.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.socket.write_all(bytes);
    }

    /// Returns whether the write succeeded.
    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.socket
            .write_all(bytes)
            .map_err(|error| assert_disconnected(&error))
            .is_ok()
    }

    /// Waits for acknowledgements of settings or pings.
    pub(crate) fn wait_for_acks(&mut self, times: usize) -> bool {
        let mut left = times;
        while left > 0 {
            match self.frame() {
                Some((SETTINGS | PING, ACK, _)) => left -= 1,
                Some(_) => {}
                None => return false,
            }
        }
        true
    }

    fn receive(&mut self, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = self.socket.read_exact(&mut bytes).map(|()| bytes);
        read.map_err(|error| assert_disconnected(&error)).ok()
    }

    /// Reads a frame's kind, flags and payload, or `None` on disconnect.
    fn frame(&mut self) -> Option<(u8, u8, Vec<u8>)> {
        let head = self.receive(9)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        Some((head[3], head[4], self.receive(length)?))
    }

    /// Performs the HTTP/2 handshake with large windows.
    pub(crate) fn greet(&mut self) -> bool {
        self.greet_with(&settings(&[(4, 1 << 24)]))
    }

    pub(crate) fn greet_with(&mut self, settings: &[u8]) -> bool {
        if self.receive(PREFACE.len()).as_deref() != Some(PREFACE) {
            return false;
        }
        self.send(settings);
        self.send(&window_update(0, 1 << 24));
        true
    }

    /// Waits for the client's request.
    pub(crate) fn request(&mut self) -> bool {
        loop {
            match self.frame() {
                Some((HEADERS, ..)) => return true,
                Some((SETTINGS, 0, _)) => self.send(&frame(SETTINGS, ACK, 0, &[])),
                Some(_) => {}
                None => return false,
            }
        }
    }

    /// Sends the response headers and announces the leader.
    pub(crate) fn lead(&mut self) {
        self.send(&answer_headers());
        self.data(&leads());
    }

    /// Runs `greet`, `request` and `lead`.
    pub(crate) fn open(&mut self) -> bool {
        let opened = self.greet() && self.request();
        if opened {
            self.lead();
        }
        opened
    }

    pub(crate) fn data(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(16384) {
            self.send(&frame(DATA, 0, STREAM, piece));
        }
    }

    /// Reads the next message, or `None` once the stream or connection closes.
    pub(crate) fn next(&mut self) -> Option<ClientMessage> {
        loop {
            if self.buffer.len() >= 5 {
                let length = u32::from_be_bytes(self.buffer[1..5].try_into().unwrap()) as usize;
                if self.buffer.len() >= 5 + length {
                    let frame: Vec<u8> = self.buffer.drain(..5 + length).skip(5).collect();
                    let received = decode_client(&Frame::copy_from(&frame)).unwrap();
                    let mut message_log = self.message_log.lock().unwrap();
                    message_log.push((self.number, received.clone()));
                    return Some(received);
                }
            }
            match self.frame()? {
                (DATA, flags, payload) => {
                    // Half-closing would revert the session's transaction.
                    assert_eq!(flags & END_STREAM, 0, "the client ended its stream");
                    self.buffer.extend(payload);
                }
                (SETTINGS, 0, _) => self.send(&frame(SETTINGS, ACK, 0, &[])),
                (PING, 0, payload) => self.send(&frame(PING, ACK, 0, &payload)),
                (RST_STREAM, ..) => return None,
                _ => {}
            }
        }
    }

    pub(crate) fn reply(&mut self, request_id: u64, body: ReplyBody) {
        let body = ServerBody::Reply(Reply { request_id, body });
        let frame = encode_server(&ServerMessage { body }).unwrap();
        self.data(&message(&frame));
    }

    /// Sends the normal reply to a request, if it has one.
    pub(crate) fn answer(&mut self, received: &ClientMessage) {
        let body = match &received.request {
            ClientRequest::CommandRequest(command) => {
                Some(completed(&command.execution_reference, String::new()))
            }
            ClientRequest::SuggestRequest(_) => Some(ReplyBody::SuggestOutcome(SuggestOutcome {
                status: SuggestionStatus::Ready,
                suggestions: Vec::new(),
                continuation: None,
            })),
            other => endpoints::answer(other),
        };
        if let Some(body) = body {
            self.reply(received.request_id, body);
        }
    }

    /// Serves requests until the client disconnects.
    pub(crate) fn serve(&mut self) {
        while let Some(received) = self.next() {
            self.answer(&received);
        }
    }

    /// Discards input until the client disconnects.
    pub(crate) fn drain(&mut self) {
        let mut bytes = vec![0; 65536];
        while self.socket.read(&mut bytes).unwrap_or_else(|error| {
            assert_disconnected(&error);
            0
        }) > 0
        {}
    }

    /// Closes the write side and waits for the client to disconnect.
    pub(crate) fn half_close(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Write);
        self.drain();
    }

    /// Stops reading until the flag is set.
    pub(crate) fn stall(&mut self, resume_flag: &AtomicBool) {
        let started = Instant::now();
        while !resume_flag.load(Ordering::SeqCst) {
            assert!(started.elapsed() < TIMEOUT, "timed out while stalling");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Panics if the error is a timeout rather than a disconnect.
fn assert_disconnected(error: &std::io::Error) {
    let timed_out = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    assert!(!timed_out, "the client did not disconnect");
}

/// A server that runs a script for each connection.
pub(crate) struct Peer {
    pub origin: Origin,
    message_log: Arc<Mutex<Vec<(usize, ClientMessage)>>>,
    connections: Arc<AtomicUsize>,
    stopped: Arc<AtomicBool>,
    listener_thread: Option<JoinHandle<()>>,
}

impl Peer {
    pub(crate) fn start(script: impl Fn(&mut Conn) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let message_log = Arc::new(Mutex::new(Vec::new()));
        let connections = Arc::new(AtomicUsize::new(0));
        let stopped = Arc::new(AtomicBool::new(false));
        let listener_thread = {
            let (message_log, connections, stopped) =
                (message_log.clone(), connections.clone(), stopped.clone());
            std::thread::spawn(move || {
                listen(
                    &listener,
                    &message_log,
                    &connections,
                    &stopped,
                    Arc::new(script),
                )
            })
        };
        let origin = Origin {
            secure: false,
            host: "127.0.0.1".to_owned(),
            port,
        };
        Self {
            origin,
            message_log,
            connections,
            stopped,
            listener_thread: Some(listener_thread),
        }
    }

    /// Runs a script on the first connection and serves later ones normally.
    pub(crate) fn once(script: impl Fn(&mut Conn) + Send + Sync + 'static) -> Self {
        Self::start(move |conn| {
            if conn.number == 0 {
                script(conn);
            } else if conn.open() {
                conn.serve();
            }
        })
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    /// Returns the connection index and reference of each command received.
    pub(crate) fn commands(&self) -> Vec<(usize, String)> {
        let message_log = self.message_log.lock().unwrap();
        let commands = message_log.iter().filter_map(|(number, message)| {
            let ClientRequest::CommandRequest(command) = &message.request else {
                return None;
            };
            Some((*number, command.execution_reference.clone()))
        });
        commands.collect()
    }
}

impl Drop for Peer {
    /// Joins the scripts and propagates their panics. Drop all sessions first.
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        let address = SocketAddr::from(([127, 0, 0, 1], self.origin.port));
        let _ = TcpStream::connect(address);
        let join_result = self.listener_thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            assert!(matches!(join_result, Some(Ok(()))), "a script failed");
        }
    }
}

fn listen(
    listener: &TcpListener,
    message_log: &Arc<Mutex<Vec<(usize, ClientMessage)>>>,
    connections: &AtomicUsize,
    stopped: &AtomicBool,
    script: Arc<impl Fn(&mut Conn) + Send + Sync + 'static>,
) {
    let mut scripts = Vec::new();
    loop {
        let (socket, _) = listener.accept().unwrap();
        if stopped.load(Ordering::SeqCst) {
            break;
        }
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        let number = connections.fetch_add(1, Ordering::SeqCst);
        let mut conn = Conn {
            number,
            socket,
            buffer: Vec::new(),
            message_log: message_log.clone(),
        };
        let script = script.clone();
        scripts.push(std::thread::spawn(move || script(&mut conn)));
    }
    for script in scripts {
        script.join().expect("a script failed");
    }
}
