//! The UploadResource, RestoreBackup and DownloadBackup calls (T-1, U-1, A-2, W-1).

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
use nervix_wire::{EncodeError, Frame, Limits, ProtocolVersion, Violation};
use tokio::time::timeout;

use super::connect::connect;
use super::{reserve, Job, LocalFile, Source, Transfer};
use crate::framing::Message;
use crate::keepalive::ConnectionFuture;
use crate::stream::{CallEnd, ResponseReader};

const UPLOAD: &str = "/nervix.session.Session/UploadResource";
const RESTORE: &str = "/nervix.session.Session/RestoreBackup";
const DOWNLOAD: &str = "/nervix.session.Session/DownloadBackup";

const UPLOAD_CHUNK_BYTES: usize = 64 << 10;
const RESTORE_CHUNK_BYTES: usize = 256 << 10;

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

/// Makes one attempt at a transfer.
pub(super) async fn run(transfer: &Transfer, local_file: &mut LocalFile, job: &Job) -> ArchiveEnd {
    // Whether the server may have received the entire archive.
    let mut fully_sent = false;
    match attempt(transfer, local_file, job, &mut fully_sent).await {
        Ok(end) => end,
        Err(TransferError::Local(reason)) => ArchiveEnd::Failed(reason),
        Err(TransferError::Limits(limits)) => ArchiveEnd::LimitsChanged(limits),
        Err(TransferError::Lost(cause)) => ArchiveEnd::Lost { cause, fully_sent },
    }
}

async fn attempt(
    transfer: &Transfer,
    local_file: &mut LocalFile,
    job: &Job,
    fully_sent: &mut bool,
) -> Result<ArchiveEnd, TransferError> {
    let dialect = job.dialect;
    let offered = (dialect.protocol != ProtocolVersion::Nxsm).then_some(dialect.limits);
    let chunk_size = |preferred: usize| preferred.min(dialect.limits.frame / 2);
    match (&job.step, &mut *local_file) {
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
            let mut call = RpcCall::open(origin, UPLOAD, offered, job).await?;
            call.send(start, false).await?;
            let size = chunk_size(UPLOAD_CHUNK_BYTES);
            call.send_archive(transfer, source, size, chunk, fully_sent)
                .await?;
            let reply = call.reply(job.reply_timeout).await?;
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
            let mut call = RpcCall::open(origin, RESTORE, offered, job).await?;
            call.send(start, false).await?;
            let size = chunk_size(RESTORE_CHUNK_BYTES);
            call.send_archive(transfer, source, size, chunk, fully_sent)
                .await?;
            let reply = call.reply(job.reply_timeout).await?;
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
            let mut call = RpcCall::open(origin, DOWNLOAD, None, job).await?;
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
struct RpcCall {
    connection: ConnectionFuture,
    sending: SendStream<Message>,
    reader: ResponseReader,
    _requests: SendRequest<Message>,
    received: VecDeque<Frame>,
    end: Option<CallEnd>,
    frame_timeout: Duration,
}

impl RpcCall {
    async fn open(
        origin: &Origin,
        path: &str,
        offered: Option<Limits>,
        job: &Job,
    ) -> Result<Self, Cause> {
        let link = connect(origin, job).await.map_err(Cause::Unreachable)?;
        let opened = link.call(origin, &job.config, path, offered.as_ref()).await;
        let opened = opened.map_err(Cause::Unreachable)?;
        Ok(Self {
            connection: opened.connection,
            sending: opened.sending,
            reader: ResponseReader::new(opened.response, offered),
            _requests: opened.requests,
            received: VecDeque::new(),
            end: None,
            frame_timeout: job.frame_timeout,
        })
    }

    /// Polls the connection. Reading pauses while a frame is unconsumed, so that a slow disk
    /// applies backpressure to the server.
    fn drive(&mut self, cx: &mut Context<'_>) {
        while self.end.is_none() && self.received.is_empty() {
            let connection_error = match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(reason) => Some(reason),
                Poll::Pending => None,
            };
            match self.reader.poll(cx, |frame| self.received.push_back(frame)) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(end)) => self.end = Some(end),
                Poll::Pending => match connection_error {
                    Some(reason) => self.end = Some(Cause::Lost(reason).into()),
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
            if self.end.is_some() || !self.received.is_empty() {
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
    async fn reply(&mut self, limit: Duration) -> Result<Frame, TransferError> {
        self.next(limit).await.map_err(|end| match end {
            CallEnd::Closed(cause) => TransferError::Lost(cause),
            CallEnd::LimitsChanged(limits) => TransferError::Limits(limits),
        })
    }

    /// Waits for the next frame.
    async fn next(&mut self, limit: Duration) -> Result<Frame, CallEnd> {
        let lost = |reason: &str| CallEnd::Closed(Cause::Lost(reason.to_owned()));
        let next = poll_fn(|cx| {
            self.drive(cx);
            if let Some(frame) = self.received.pop_front() {
                return Poll::Ready(Ok(frame));
            }
            match self.end.take() {
                Some(CallEnd::Closed(Cause::Status { code: 0, .. })) => {
                    Poll::Ready(Err(lost("the server ended the call without an answer")))
                }
                Some(end) => Poll::Ready(Err(end)),
                None => Poll::Pending,
            }
        });
        let next = timeout(limit, next).await;
        next.map_err(|_| lost("timed out waiting for the server"))?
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
            // Without the last chunk, the server cannot apply a modified archive (W-2).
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
            let frame = self
                .next(self.frame_timeout)
                .await
                .map_err(CallEnd::into_cause)?;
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
