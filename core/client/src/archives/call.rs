//! The UploadResource, RestoreBackup and DownloadBackup calls (T-1, U-1, A-2, RP-1).

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::io::{self, Read, Seek, Write};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::SendStream;
use nervix_engine::{ArchiveEnd, ArchiveStep, Cause, Origin, ARCHIVE_REQUEST_ID};
use nervix_wire::types::{
    BackupArchiveSummary, BackupDownloadPart, BackupDownloadRequest, Fingerprint, RestoreChunk,
    RestoreMessage, RestorePart, RestoreStart, UploadChunk, UploadMessage, UploadPart, UploadStart,
};
use nervix_wire::{Dialect, EncodeError, Frame, Limits, ProtocolVersion, Violation};
use tokio::time::timeout;

use super::{reserve, ArchiveTimeouts, LocalFile, Source, Transfer};
use crate::framing::Message;
use crate::keepalive::Connection;
use crate::stream::{self, ConnectConfig, ResponseReader};

const UPLOAD: &str = "/nervix.session.Session/UploadResource";
const RESTORE: &str = "/nervix.session.Session/RestoreBackup";
const DOWNLOAD: &str = "/nervix.session.Session/DownloadBackup";

const UPLOAD_CHUNK_BYTES: usize = 64 << 10;
const RESTORE_CHUNK_BYTES: usize = 256 << 10;

/// The most attempts at one transfer while the server keeps changing its limits.
const MAX_ATTEMPTS: u32 = 4;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

enum TransferError {
    Lost(Cause),
    /// The server refused the call without effect and announced new limits.
    Limits(Limits),
    /// A local I/O or encoding error.
    Local(String),
}

impl From<Cause> for TransferError {
    fn from(cause: Cause) -> Self {
        Self::Lost(cause)
    }
}

impl From<Violation> for TransferError {
    fn from(violation: Violation) -> Self {
        Self::Lost(Cause::Violation(violation.to_string()))
    }
}

impl From<EncodeError> for TransferError {
    fn from(error: EncodeError) -> Self {
        Self::Local(format!("the statement cannot be sent: {error}"))
    }
}

/// Runs a transfer step, restarting it if the server's limits change.
pub(super) async fn run(
    transfer: &Transfer,
    local_file: &mut LocalFile,
    (step, mut dialect): (&ArchiveStep, Dialect),
    config: ConnectConfig,
    timeouts: ArchiveTimeouts,
) -> ArchiveEnd {
    for _ in 0..MAX_ATTEMPTS {
        // Whether the server may have received the entire archive.
        let mut fully_sent = false;
        let result = attempt(
            transfer,
            local_file,
            (step, dialect),
            config.clone(),
            timeouts,
            &mut fully_sent,
        )
        .await;
        return match result {
            Ok(end) => end,
            Err(TransferError::Local(reason)) => ArchiveEnd::Failed(reason),
            // The call had no effect, so it is safe to retry (F-10).
            Err(TransferError::Limits(limits)) => {
                dialect.limits = limits;
                continue;
            }
            Err(TransferError::Lost(cause)) => ArchiveEnd::Lost {
                cause,
                transferred_bytes: transfer.transferred_bytes(),
                fully_sent,
            },
        };
    }
    ArchiveEnd::Lost {
        cause: Cause::Lost("the server keeps changing its limits".to_owned()),
        transferred_bytes: transfer.transferred_bytes(),
        fully_sent: false,
    }
}

async fn attempt(
    transfer: &Transfer,
    local_file: &mut LocalFile,
    (step, dialect): (&ArchiveStep, Dialect),
    config: ConnectConfig,
    timeouts: ArchiveTimeouts,
    fully_sent: &mut bool,
) -> Result<ArchiveEnd, TransferError> {
    let offered = (dialect.protocol != ProtocolVersion::Nxsm).then_some(dialect.limits);
    let chunk_size = |preferred: usize| preferred.min(dialect.limits.frame / 2);
    match (step, &mut *local_file) {
        (
            ArchiveStep::Upload {
                origin,
                domain,
                resource,
                identity,
            },
            LocalFile::Source(source),
        ) => {
            let start = UploadStart {
                request_id: ARCHIVE_REQUEST_ID,
                domain: domain.clone(),
                resource: resource.clone(),
                upload_identity: identity.to_string(),
                total_bytes: source.size,
            };
            let frame = |part| nervix_wire::encode_upload_in(&UploadMessage { part }, &dialect);
            let start = frame(UploadPart::UploadStart(start))?;
            let chunk = |bytes| frame(UploadPart::UploadChunk(UploadChunk { bytes }));
            let mut call = Call::open(origin, config, UPLOAD, offered, timeouts).await?;
            call.send(start, false).await?;
            let size = chunk_size(UPLOAD_CHUNK_BYTES);
            call.send_archive(transfer, source, size, chunk, fully_sent)
                .await?;
            let reply = call.reply(timeouts.reply).await?;
            Ok(ArchiveEnd::Uploaded(nervix_wire::decode_upload_reply(
                &reply,
            )?))
        }
        (
            ArchiveStep::Restore {
                origin,
                reference,
                statement,
            },
            LocalFile::Source(source),
        ) => {
            let start = RestoreStart {
                request_id: ARCHIVE_REQUEST_ID,
                execution_reference: reference.to_string(),
                statement: statement.clone(),
                total_bytes: source.size,
                digest: Fingerprint {
                    bytes: source.digest,
                },
            };
            let frame = |part| nervix_wire::encode_restore_in(&RestoreMessage { part }, &dialect);
            let start = frame(RestorePart::RestoreStart(start))?;
            let chunk = |bytes| frame(RestorePart::RestoreChunk(RestoreChunk { bytes }));
            let mut call = Call::open(origin, config, RESTORE, offered, timeouts).await?;
            call.send(start, false).await?;
            let size = chunk_size(RESTORE_CHUNK_BYTES);
            call.send_archive(transfer, source, size, chunk, fully_sent)
                .await?;
            let reply = call.reply(timeouts.reply).await?;
            let reply = nervix_wire::decode_restore_reply(&reply)?;
            Ok(ArchiveEnd::Restored(Box::new(reply)))
        }
        (
            ArchiveStep::Download {
                origin,
                reference,
                summary,
            },
            LocalFile::Target { file, .. },
        ) => {
            // Reserve space first, because the server may serve the archive only once.
            reserve(file.as_file_mut(), summary.total_bytes).map_err(write_error)?;
            let request = nervix_wire::encode_backup_request(&BackupDownloadRequest {
                execution_reference: reference.to_string(),
            })?;
            let mut call = Call::open(origin, config, DOWNLOAD, None, timeouts).await?;
            call.send(request, true).await?;
            call.receive_archive(transfer, local_file, summary).await
        }
        (ArchiveStep::Download { .. }, LocalFile::Persisted) => Ok(ArchiveEnd::Done),
        _ => Err(TransferError::Local(
            "internal client error: the archive was not prepared".to_owned(),
        )),
    }
}

/// A gRPC call on a dedicated connection.
struct Call {
    connection: Connection,
    sending: SendStream<Message>,
    reader: ResponseReader,
    _requests: SendRequest<Message>,
    received: VecDeque<Frame>,
    end_cause: Option<Cause>,
    frame_timeout: Duration,
}

impl Call {
    async fn open(
        origin: &Origin,
        config: ConnectConfig,
        path: &str,
        offered: Option<Limits>,
        timeouts: ArchiveTimeouts,
    ) -> Result<Self, Cause> {
        let opening = stream::open(origin, config, path, offered.as_ref());
        let opened = timeout(CONNECT_TIMEOUT, opening).await;
        let timed_out = |_| Cause::Unreachable(format!("{origin} did not answer in time"));
        let opened = opened.map_err(timed_out)?.map_err(Cause::Unreachable)?;
        Ok(Self {
            connection: opened.connection,
            sending: opened.sending,
            reader: ResponseReader::new(opened.response, offered),
            _requests: opened.requests,
            received: VecDeque::new(),
            end_cause: None,
            frame_timeout: timeouts.frame,
        })
    }

    /// Polls the connection. Reading pauses while a frame is unconsumed, so that a slow disk
    /// applies backpressure to the server.
    fn drive(&mut self, cx: &mut Context<'_>) {
        while self.end_cause.is_none() && self.received.is_empty() {
            let connection_error = match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(reason) => Some(reason),
                Poll::Pending => None,
            };
            match self.reader.poll(cx, |frame| self.received.push_back(frame)) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(cause)) => self.end_cause = Some(cause),
                Poll::Pending => match connection_error {
                    Some(reason) => self.end_cause = Some(Cause::Lost(reason)),
                    None => return,
                },
            }
        }
    }

    /// Waits for capacity and sends a frame. Returns false if the server replied or closed first.
    async fn send(&mut self, frame: Vec<u8>, last: bool) -> Result<bool, Cause> {
        let frame_timeout = self.frame_timeout;
        self.sending.reserve_capacity(1);
        let has_capacity = poll_fn(|cx| {
            self.drive(cx);
            if self.end_cause.is_some() || !self.received.is_empty() {
                return Poll::Ready(false);
            }
            while self.sending.capacity() == 0 {
                match self.sending.poll_capacity(cx) {
                    Poll::Ready(Some(Ok(_))) => {}
                    // `drive` reports a closed stream.
                    Poll::Ready(_) | Poll::Pending => return Poll::Pending,
                }
            }
            Poll::Ready(true)
        });
        let has_capacity = timeout(frame_timeout, has_capacity)
            .await
            .map_err(|_| Cause::Lost("the server stopped reading the archive".to_owned()))?;
        if let (true, Some(message)) = (has_capacity, Message::new(frame)) {
            let _ = self.sending.send_data(message, last);
        }
        Ok(has_capacity)
    }

    /// Waits for the reply to an upload or a restore.
    async fn reply(&mut self, frame_timeout: Duration) -> Result<Frame, TransferError> {
        self.next(frame_timeout)
            .await
            .map_err(|cause| match self.reader.changed_limits() {
                Some(limits) => TransferError::Limits(limits),
                None => TransferError::Lost(cause),
            })
    }

    /// Waits for the next frame.
    async fn next(&mut self, frame_timeout: Duration) -> Result<Frame, Cause> {
        let next = poll_fn(|cx| {
            self.drive(cx);
            match (self.received.pop_front(), self.end_cause.take()) {
                (Some(frame), end_cause) => {
                    self.end_cause = end_cause;
                    Poll::Ready(Ok(frame))
                }
                (None, Some(Cause::Status { code: 0, .. })) => Poll::Ready(Err(Cause::Lost(
                    "the server ended the call without an answer".to_owned(),
                ))),
                (None, Some(cause)) => Poll::Ready(Err(cause)),
                (None, None) => Poll::Pending,
            }
        });
        let timed_out = |_| Cause::Lost("timed out waiting for the server".to_owned());
        timeout(frame_timeout, next).await.map_err(timed_out)?
    }

    /// Sends an archive in chunks of `size` bytes, then half-closes the stream.
    async fn send_archive(
        &mut self,
        transfer: &Transfer,
        source: &mut Source,
        size: usize,
        chunk: impl Fn(Bytes) -> Result<Vec<u8>, EncodeError>,
        fully_sent: &mut bool,
    ) -> Result<(), TransferError> {
        let changed = || TransferError::Local("the archive changed while it was sent".to_owned());
        transfer.reset_progress(source.size);
        source.file.rewind().map_err(|_| changed())?;
        let mut hasher = blake3::Hasher::new();
        let mut remaining = source.size;
        while remaining > 0 {
            let length = usize::try_from(remaining).map_or(size, |remaining| remaining.min(size));
            let mut bytes = vec![0; length];
            source.file.read_exact(&mut bytes).map_err(|_| changed())?;
            hasher.update(&bytes);
            remaining = remaining.saturating_sub(length as u64);
            // Without the last chunk, the server cannot apply a modified archive (RP-2).
            if remaining == 0 && *hasher.finalize().as_bytes() != source.digest {
                return Err(changed());
            }
            if !self
                .send(chunk(Bytes::from(bytes))?, remaining == 0)
                .await?
            {
                break;
            }
            *fully_sent = remaining == 0;
            transfer.add_progress(length);
        }
        Ok(())
    }

    /// Downloads an archive, verifies it against `summary` and saves it.
    async fn receive_archive(
        &mut self,
        transfer: &Transfer,
        local_file: &mut LocalFile,
        summary: &BackupArchiveSummary,
    ) -> Result<ArchiveEnd, TransferError> {
        let violation = |message: &'static str| TransferError::from(Violation::new("A-3", message));
        let mut hasher: Option<blake3::Hasher> = None;
        loop {
            let frame = self.next(self.frame_timeout).await?;
            let LocalFile::Target { file, .. } = local_file else {
                return Err(violation("an unexpected archive"));
            };
            match (nervix_wire::decode_backup(&frame)?.part, &mut hasher) {
                (BackupDownloadPart::BackupArchiveStart(start), None) => {
                    if start.total_bytes != summary.total_bytes || start.digest != summary.digest {
                        return Err(violation(
                            "an archive that does not match the backup summary",
                        ));
                    }
                    transfer.reset_progress(summary.total_bytes);
                    hasher = Some(blake3::Hasher::new());
                }
                (BackupDownloadPart::BackupArchiveChunk(chunk), Some(hasher)) => {
                    hasher.update(&chunk.bytes);
                    if hasher.count() > summary.total_bytes {
                        return Err(violation("an archive that exceeds its announced size"));
                    }
                    file.write_all(&chunk.bytes).map_err(write_error)?;
                    transfer.add_progress(chunk.bytes.len());
                }
                (BackupDownloadPart::BackupArchiveComplete, Some(hasher)) => {
                    let digest = *hasher.finalize().as_bytes();
                    if hasher.count() != summary.total_bytes || digest != summary.digest.bytes {
                        return Err(violation("an archive with the wrong size or digest"));
                    }
                    local_file.persist().map_err(TransferError::Local)?;
                    return Ok(ArchiveEnd::Done);
                }
                (BackupDownloadPart::BackupDownloadFailed(refusal), _) => {
                    return Ok(ArchiveEnd::Refused(refusal));
                }
                (BackupDownloadPart::BackupArchiveHolder(holder), None) => {
                    return Ok(ArchiveEnd::StoredElsewhere(holder.holder));
                }
                (BackupDownloadPart::LeaderRedirect(redirect), None) => {
                    return Ok(ArchiveEnd::Redirected(redirect));
                }
                _ => {
                    let order = Violation::new("A-2", "download frames out of order");
                    return Err(order.into());
                }
            }
        }
    }
}

fn write_error(error: io::Error) -> TransferError {
    TransferError::Local(format!("the archive cannot be written: {error}"))
}
