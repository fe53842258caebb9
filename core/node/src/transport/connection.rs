//! A client connection's socket and control handle.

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

use crate::transport::grpc::{Responder, Status};
use crate::transport::outbox::Finish;

pub(crate) enum ConnectionCommand {
    Flush(oneshot::Sender<()>),
    GoAway(u32),
    Close { abort: bool },
}

/// A handle for flushing, stalling or closing a connection.
#[derive(Clone)]
pub(crate) struct ConnectionControl {
    pub commands: mpsc::UnboundedSender<ConnectionCommand>,
    pub silence: Arc<Silence>,
}

/// A switch that stalls a connection in both directions.
#[derive(Default)]
pub(crate) struct Silence {
    wakers: Mutex<Option<Vec<Waker>>>,
}

impl Silence {
    fn begin(&self) {
        self.wakers.lock().get_or_insert_with(Vec::new);
    }

    fn end(&self) {
        for waker in self.wakers.lock().take().unwrap_or_default() {
            waker.wake();
        }
    }

    /// Returns whether I/O is stalled, and if so registers the waker.
    fn poll_stalled(&self, context: &Context<'_>) -> bool {
        match self.wakers.lock().as_mut() {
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
    /// Flushes the connection, as far as flow control allows.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.commands.send(ConnectionCommand::Flush(done)).is_ok() {
            let _ = flushed.await;
        }
    }

    /// Sends GOAWAY and waits for the connection to close.
    pub(crate) async fn go_away(&self, code: u32) {
        let _ = self.commands.send(ConnectionCommand::GoAway(code));
        self.commands.closed().await;
    }

    /// Stalls or resumes I/O in both directions.
    pub(crate) fn set_silent(&self, silent: bool) {
        if silent {
            self.silence.begin();
        } else {
            self.silence.end();
        }
    }

    /// Closes the connection and waits for it to end. Dropping a stream earlier would reset it.
    pub(crate) async fn close(&self, abort: bool) {
        let _ = self.commands.send(ConnectionCommand::Close { abort });
        self.commands.closed().await;
    }

    /// Ends a call.
    pub(crate) async fn finish_call(&self, finish: &Finish, call: &mut Responder) {
        match finish {
            Finish::Status { code, message } => call.finish(&Status::new(*code, message.clone())),
            Finish::Reset(code) => {
                // A reset discards what is not yet on the wire.
                self.flush().await;
                call.reset(Reason::from(*code));
            }
            Finish::GoAway(code) => self.go_away(*code).await,
            Finish::Close { abort } => self.close(*abort).await,
        }
    }
}

/// A socket that can be stalled, or made to reset the connection on drop.
pub(crate) struct Socket {
    pub stream: TcpStream,
    pub abort_on_close: Arc<AtomicBool>,
    pub silence: Arc<Silence>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.abort_on_close.load(Ordering::Relaxed) {
            // If this fails, a normal close is good enough.
            let _ = self.stream.set_zero_linger();
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.silence.poll_stalled(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.silence.poll_stalled(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.silence.poll_stalled(context) {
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
