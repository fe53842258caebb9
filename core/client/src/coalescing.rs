//! Combines the writes of an HTTP/2 connection into few system calls.
//!
//! The h2 crate writes and flushes each frame separately, and a server's frames hold only 16 KiB.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{ready, Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::locks::lock;
use crate::tls;
use crate::transport::Stream;

/// The buffer is written once it holds this much.
const BUFFER_BYTES: usize = 128 << 10;

/// A buffered stream. Clones share it, so that the task that drives a connection can flush it.
#[derive(Clone)]
pub(crate) struct Coalescing(Arc<Mutex<Buffered>>);

struct Buffered {
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
    /// How much of the buffer has been written.
    written: usize,
    defers_flushes: bool,
}

impl Coalescing {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        Self(Arc::new(Mutex::new(Buffered {
            stream,
            buffer: Vec::new(),
            written: 0,
            defers_flushes: false,
        })))
    }

    /// Runs `poll` with flushes deferred, then flushes once. Only a failed flush is reported: one
    /// that is pending wakes the task, whose next call continues it.
    pub(crate) fn coalesce<T>(
        &self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<io::Result<T>> {
        lock(&self.0).defers_flushes = true;
        let result = poll(cx);
        let mut buffered = lock(&self.0);
        buffered.defers_flushes = false;
        match (result, buffered.poll_flush(cx)) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (result, _) => result.map(Ok),
        }
    }
}

impl Buffered {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest @ [_, ..]) = self.buffer.get(self.written..) {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written = self.written.saturating_add(count),
            }
        }
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.defers_flushes {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl AsyncRead for Coalescing {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut lock(&self.0).stream).poll_read(cx, buffer);
        // The h2 crate keeps only the text of an error.
        read.map_err(tls::reword)
    }
}

impl AsyncWrite for Coalescing {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        if buffered.buffer.len().saturating_add(bytes.len()) > BUFFER_BYTES {
            ready!(buffered.poll_drain(cx))?;
        }
        if bytes.len() > BUFFER_BYTES {
            return Pin::new(&mut buffered.stream).poll_write(cx, bytes);
        }
        buffered.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.poll_drain(cx))?;
        Pin::new(&mut buffered.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use std::task::Waker;

    use proptest::prelude::*;

    use super::*;

    type Writes = Arc<Mutex<Vec<Vec<u8>>>>;

    /// Accepts as many bytes as the next limit allows. A limit of zero makes the write wait.
    struct Socket {
        limits: std::iter::Cycle<std::vec::IntoIter<usize>>,
        writes: Writes,
    }

    impl AsyncRead for Socket {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Socket {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let count = self.limits.next().unwrap().min(bytes.len());
            if count == 0 {
                return Poll::Pending;
            }
            lock(&self.writes).push(bytes[..count].to_vec());
            Poll::Ready(Ok(count))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes and flushes each frame as h2 does, and returns the writes that reach the socket.
    fn write_frames(frames: &[Vec<u8>], limits: Vec<usize>) -> Vec<Vec<u8>> {
        let writes = Writes::default();
        let driver = Coalescing::new(Box::new(Socket {
            limits: limits.into_iter().cycle(),
            writes: Arc::clone(&writes),
        }));
        let mut stream = driver.clone();
        let mut rest: Vec<&[u8]> = frames.iter().rev().map(Vec::as_slice).collect();
        while !rest.is_empty() || !lock(&driver.0).buffer.is_empty() {
            let _ = driver.coalesce(&mut Context::from_waker(Waker::noop()), |cx| {
                while let Some(frame) = rest.last_mut() {
                    *frame = &frame[ready!(Pin::new(&mut stream).poll_write(cx, frame)).unwrap()..];
                    ready!(Pin::new(&mut stream).poll_flush(cx)).unwrap();
                    rest.pop_if(|frame| frame.is_empty());
                }
                Poll::<()>::Pending
            });
        }
        let writes = lock(&writes).clone();
        writes
    }

    #[test]
    fn frames_share_a_write() {
        let frames = vec![vec![7; 16 << 10]; 17];
        assert_eq!(write_frames(&frames, vec![usize::MAX]).len(), 3);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn bytes_arrive_as_written(
            sizes in prop::collection::vec(prop_oneof![1..20_usize, 1..2 * BUFFER_BYTES], 0..8),
            mut limits in prop::collection::vec(prop_oneof![0..2_usize, 1..300_000_usize], 0..6),
        ) {
            let frames: Vec<Vec<u8>> = (1..)
                .zip(sizes)
                .map(|(seed, size)| (0..size).map(|at| (at % 251 * seed) as u8).collect())
                .collect();
            limits.push(50_000);
            prop_assert!(write_frames(&frames, limits).concat() == frames.concat());
        }
    }
}
