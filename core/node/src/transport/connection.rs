//! One connection of a client: its socket, and a hold on it for whoever must end it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use h2::Reason;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use crate::transport::grpc::{Answering, Status};
use crate::transport::outbox::Finish;

pub enum ConnectionCommand {
    Settle(oneshot::Sender<()>),
    GoAway(u32),
    Close { abort: bool },
}

/// A hold on one connection, for whoever must end it.
#[derive(Clone)]
pub struct ConnectionControl {
    pub commands: mpsc::UnboundedSender<ConnectionCommand>,
    pub silence: Arc<Silence>,
}

/// Whether a connection's bytes go nowhere for now, in either direction, and whom that keeps waiting.
#[derive(Default)]
pub struct Silence {
    holding: Mutex<Option<Vec<Waker>>>,
}

impl Silence {
    fn begin(&self) {
        self.holding.lock().get_or_insert_with(Vec::new);
    }

    fn end(&self) {
        for waker in self.holding.lock().take().unwrap_or_default() {
            waker.wake();
        }
    }

    /// Whether the caller has to wait; it is woken then.
    fn holds(&self, context: &Context<'_>) -> bool {
        match self.holding.lock().as_mut() {
            Some(waiting) => {
                if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                    waiting.push(context.waker().clone());
                }
                true
            }
            None => false,
        }
    }
}

impl ConnectionControl {
    /// Returns once what was given to the connection is on the wire, as far as the client takes it.
    pub async fn settle(&self) {
        let (done, settled) = oneshot::channel();
        if self.commands.send(ConnectionCommand::Settle(done)).is_ok() {
            let _ = settled.await;
        }
    }

    /// Says goodbye with this code and returns once the connection is gone.
    pub async fn go_away(&self, code: u32) {
        let _ = self.commands.send(ConnectionCommand::GoAway(code));
        self.commands.closed().await;
    }

    /// Lets nothing pass in either direction from now on, or lets everything pass again.
    pub fn be_silent(&self, silent: bool) {
        if silent {
            self.silence.begin();
        } else {
            self.silence.end();
        }
    }

    /// Closes the connection and returns once it is gone. A stream dropped earlier would be reset first.
    pub async fn close(&self, abort: bool) {
        let _ = self.commands.send(ConnectionCommand::Close { abort });
        self.commands.closed().await;
    }

    /// Ends a call.
    pub async fn carry_out(&self, finish: &Finish, call: &mut Answering) {
        match finish {
            Finish::Status { code, message } => call.finish(&Status::new(*code, message.clone())),
            Finish::Reset(code) => {
                // A reset discards what is not yet on the wire.
                self.settle().await;
                call.reset(Reason::from(*code));
            }
            Finish::GoAway(code) => self.go_away(*code).await,
            Finish::Close { abort } => self.close(*abort).await,
        }
    }
}

/// A connection's socket, which can be told to be silent, and to abort instead of closing when it is dropped.
pub struct Wire {
    pub stream: TcpStream,
    pub abort_on_close: Arc<AtomicBool>,
    pub silence: Arc<Silence>,
}

impl Drop for Wire {
    fn drop(&mut self) {
        if self.abort_on_close.load(Ordering::Relaxed) {
            // Failing that, the connection closes, which ends it too.
            let _ = self.stream.set_zero_linger();
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.silence.holds(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.silence.holds(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.silence.holds(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
