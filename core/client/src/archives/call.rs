//! The calls that carry archives: UploadResource, RestoreBackup and DownloadBackup (T-1, U-1, A-2, RP-1).
//!
//! Owns the order of their frames. A call is over at its end, its first broken rule, or its first long silence.

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::io::{self, Read, Seek, Write};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::SendStream;
use nervix_engine::{ArchiveEnd, ArchiveStep, Cause, Origin, ARCHIVE_REQUEST};
use nervix_wire::types::{
    BackupArchiveSummary, BackupDownloadPart, BackupDownloadRequest, Fingerprint, RestoreChunk,
    RestoreMessage, RestorePart, RestoreStart, UploadChunk, UploadMessage, UploadPart, UploadStart,
};
use nervix_wire::{Dialect, EncodeError, Frame, Limits, ProtocolVersion, Violation};
use tokio::time::timeout;

use super::{reserve, Kept, Patience, Source, Work};
use crate::framing::Message;
use crate::keepalive::Connection;
use crate::stream::{self, Access, Answer};

const UPLOAD: &str = "/nervix.session.Session/UploadResource";
const RESTORE: &str = "/nervix.session.Session/RestoreBackup";
const DOWNLOAD: &str = "/nervix.session.Session/DownloadBackup";

const UPLOAD_CHUNK: usize = 64 << 10;
const RESTORE_CHUNK: usize = 256 << 10;

/// How often a server may change its limits while one archive is sent.
const CHANGES: u32 = 4;

/// What a connection may take until it is open.
const CONNECTION: Duration = Duration::from_secs(10);

/// Why a call brought no answer.
enum Failed {
    Lost(Cause),
    /// The server took nothing, because it has these limits now.
    Limits(Limits),
    /// This machine could not do its part.
    Here(String),
}

impl From<Cause> for Failed {
    fn from(cause: Cause) -> Self {
        Self::Lost(cause)
    }
}

impl From<Violation> for Failed {
    fn from(violation: Violation) -> Self {
        Self::Lost(Cause::Violation(violation.to_string()))
    }
}

impl From<EncodeError> for Failed {
    fn from(error: EncodeError) -> Self {
        Self::Here(format!("the statement cannot be sent: {error}"))
    }
}

/// Makes the call of a step.
pub(super) async fn run(
    work: &Work,
    kept: &mut Kept,
    (step, mut dialect): (&ArchiveStep, Dialect),
    access: Access,
    patience: Patience,
) -> ArchiveEnd {
    for _ in 0..CHANGES {
        // All of the archive may have reached the server.
        let mut whole = false;
        let made = make(
            work,
            kept,
            (step, dialect),
            access.clone(),
            patience,
            &mut whole,
        )
        .await;
        return match made {
            Ok(end) => end,
            Err(Failed::Here(why)) => ArchiveEnd::Failed(why),
            // The server took nothing of the call, and has other limits now (F-10).
            Err(Failed::Limits(limits)) => {
                dialect.limits = limits;
                continue;
            }
            Err(Failed::Lost(cause)) => ArchiveEnd::Lost {
                cause,
                moved: work.moved(),
                whole,
            },
        };
    }
    ArchiveEnd::Lost {
        cause: Cause::Lost("the server changes its limits again and again".to_owned()),
        moved: work.moved(),
        whole: false,
    }
}

async fn make(
    work: &Work,
    kept: &mut Kept,
    (step, dialect): (&ArchiveStep, Dialect),
    access: Access,
    patience: Patience,
    whole: &mut bool,
) -> Result<ArchiveEnd, Failed> {
    let offered = (dialect.protocol != ProtocolVersion::Nxsm).then_some(dialect.limits);
    let chunk_of = |usual: usize| usual.min(dialect.limits.frame / 2);
    match (step, &mut *kept) {
        (
            ArchiveStep::Upload {
                origin,
                domain,
                resource,
                identity,
            },
            Kept::Source(source),
        ) => {
            let start = UploadStart {
                request_id: ARCHIVE_REQUEST,
                domain: domain.clone(),
                resource: resource.clone(),
                upload_identity: identity.to_string(),
                total_bytes: source.size,
            };
            let frame = |part| nervix_wire::encode_upload_in(&UploadMessage { part }, &dialect);
            let start = frame(UploadPart::UploadStart(start))?;
            let chunk = |bytes| frame(UploadPart::UploadChunk(UploadChunk { bytes }));
            let mut call = Call::open(origin, access, UPLOAD, offered, patience).await?;
            call.send(start, false).await?;
            let size = chunk_of(UPLOAD_CHUNK);
            call.send_archive(work, source, size, chunk, whole).await?;
            let reply = call.reply(patience.reply).await?;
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
            Kept::Source(source),
        ) => {
            let start = RestoreStart {
                request_id: ARCHIVE_REQUEST,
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
            let mut call = Call::open(origin, access, RESTORE, offered, patience).await?;
            call.send(start, false).await?;
            let size = chunk_of(RESTORE_CHUNK);
            call.send_archive(work, source, size, chunk, whole).await?;
            let reply = call.reply(patience.reply).await?;
            let reply = nervix_wire::decode_restore_reply(&reply)?;
            Ok(ArchiveEnd::Restored(Box::new(reply)))
        }
        (
            ArchiveStep::Download {
                origin,
                reference,
                summary,
            },
            Kept::Target { file, .. },
        ) => {
            // First, since a server may give an archive only once.
            reserve(file.as_file_mut(), summary.total_bytes).map_err(unwritable)?;
            let request = nervix_wire::encode_backup_request(&BackupDownloadRequest {
                execution_reference: reference.to_string(),
            })?;
            let mut call = Call::open(origin, access, DOWNLOAD, None, patience).await?;
            call.send(request, true).await?;
            call.receive_archive(work, kept, summary).await
        }
        (ArchiveStep::Download { .. }, Kept::Placed) => Ok(ArchiveEnd::CallResult),
        _ => Err(Failed::Here(
            "the archive was not prepared, which is a defect of the client".to_owned(),
        )),
    }
}

/// One call on a connection of its own.
struct Call {
    connection: Connection,
    sending: SendStream<Message>,
    answer: Answer,
    _requests: SendRequest<Message>,
    arrived: VecDeque<Frame>,
    /// How it ended.
    over: Option<Cause>,
    /// What one frame may take.
    patience: Duration,
}

impl Call {
    async fn open(
        origin: &Origin,
        access: Access,
        path: &str,
        offered: Option<Limits>,
        patience: Patience,
    ) -> Result<Self, Cause> {
        let opening = stream::open(origin, access, path, offered.as_ref());
        let opened = timeout(CONNECTION, opening).await;
        let late = |_| Cause::Unreachable(format!("{origin} did not answer in time"));
        let opened = opened.map_err(late)?.map_err(Cause::Unreachable)?;
        Ok(Self {
            connection: opened.connection,
            sending: opened.sending,
            answer: Answer::new(opened.response, offered),
            _requests: opened.requests,
            arrived: VecDeque::new(),
            over: None,
            patience: patience.frame,
        })
    }

    /// Moves bytes both ways as far as they go. No more is read than one frame that nobody took, so that a slow disk holds back the
    /// server and not the memory.
    fn drive(&mut self, cx: &mut Context<'_>) {
        while self.over.is_none() && self.arrived.is_empty() {
            let broken = match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(reason) => Some(reason),
                Poll::Pending => None,
            };
            match self.answer.poll(cx, |frame| self.arrived.push_back(frame)) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(cause)) => self.over = Some(cause),
                Poll::Pending => match broken {
                    Some(why) => self.over = Some(Cause::Lost(why)),
                    None => return,
                },
            }
        }
    }

    /// Sends a frame once there is room for it. False when the server answered or ended the call before.
    async fn send(&mut self, frame: Vec<u8>, last: bool) -> Result<bool, Cause> {
        let patience = self.patience;
        self.sending.reserve_capacity(1);
        let room = poll_fn(|cx| {
            self.drive(cx);
            if self.over.is_some() || !self.arrived.is_empty() {
                return Poll::Ready(false);
            }
            while self.sending.capacity() == 0 {
                match self.sending.poll_capacity(cx) {
                    Poll::Ready(Some(Ok(_))) => {}
                    // Its end is read where everything from the server is.
                    Poll::Ready(_) | Poll::Pending => return Poll::Pending,
                }
            }
            Poll::Ready(true)
        });
        let room = timeout(patience, room)
            .await
            .map_err(|_| Cause::Lost("the server stopped taking the archive".to_owned()))?;
        if let (true, Some(message)) = (room, Message::new(frame)) {
            let _ = self.sending.send_data(message, last);
        }
        Ok(room)
    }

    /// The reply to an archive that was sent.
    async fn reply(&mut self, patience: Duration) -> Result<Frame, Failed> {
        self.next(patience)
            .await
            .map_err(|cause| match self.answer.changed_limits() {
                Some(limits) => Failed::Limits(limits),
                None => Failed::Lost(cause),
            })
    }

    /// The next frame of the server.
    async fn next(&mut self, patience: Duration) -> Result<Frame, Cause> {
        let next = poll_fn(|cx| {
            self.drive(cx);
            match (self.arrived.pop_front(), self.over.take()) {
                (Some(frame), over) => {
                    self.over = over;
                    Poll::Ready(Ok(frame))
                }
                (None, Some(Cause::Status { code: 0, .. })) => Poll::Ready(Err(Cause::Lost(
                    "the server ended the call without an answer".to_owned(),
                ))),
                (None, Some(cause)) => Poll::Ready(Err(cause)),
                (None, None) => Poll::Pending,
            }
        });
        let late = |_| Cause::Lost("the server sent nothing in time".to_owned());
        timeout(patience, next).await.map_err(late)?
    }

    /// Sends an archive in chunks of `size` bytes, and ends the client's half with it.
    async fn send_archive(
        &mut self,
        work: &Work,
        source: &mut Source,
        size: usize,
        chunk: impl Fn(Bytes) -> Result<Vec<u8>, EncodeError>,
        whole: &mut bool,
    ) -> Result<(), Failed> {
        let changed = || Failed::Here("the archive changed while it was sent".to_owned());
        work.starts(source.size);
        source.file.rewind().map_err(|_| changed())?;
        let mut hasher = blake3::Hasher::new();
        let mut left = source.size;
        while left > 0 {
            let length = usize::try_from(left).map_or(size, |left| left.min(size));
            let mut bytes = vec![0; length];
            source.file.read_exact(&mut bytes).map_err(|_| changed())?;
            hasher.update(&bytes);
            left = left.saturating_sub(length as u64);
            // The server can do nothing with an archive whose end never comes (RP-2).
            if left == 0 && *hasher.finalize().as_bytes() != source.digest {
                return Err(changed());
            }
            if !self.send(chunk(Bytes::from(bytes))?, left == 0).await? {
                break;
            }
            *whole = left == 0;
            work.moves(length);
        }
        Ok(())
    }

    /// Receives an archive, and puts it in its place once it is the one that the summary describes.
    async fn receive_archive(
        &mut self,
        work: &Work,
        kept: &mut Kept,
        summary: &BackupArchiveSummary,
    ) -> Result<ArchiveEnd, Failed> {
        let other = |what: &'static str| Failed::from(Violation::new("A-3", what));
        let mut hasher: Option<blake3::Hasher> = None;
        loop {
            let frame = self.next(self.patience).await?;
            let Kept::Target { file, .. } = kept else {
                return Err(other("an archive that nobody waits for"));
            };
            match (nervix_wire::decode_backup(&frame)?.part, &mut hasher) {
                (BackupDownloadPart::BackupArchiveStart(start), None) => {
                    if start.total_bytes != summary.total_bytes || start.digest != summary.digest {
                        return Err(other("another archive than that of the backup"));
                    }
                    work.starts(summary.total_bytes);
                    hasher = Some(blake3::Hasher::new());
                }
                (BackupDownloadPart::BackupArchiveChunk(chunk), Some(hasher)) => {
                    hasher.update(&chunk.bytes);
                    if hasher.count() > summary.total_bytes {
                        return Err(other("an archive that is longer than it should be"));
                    }
                    file.write_all(&chunk.bytes).map_err(unwritable)?;
                    work.moves(chunk.bytes.len());
                }
                (BackupDownloadPart::BackupArchiveComplete, Some(hasher)) => {
                    let digest = *hasher.finalize().as_bytes();
                    if hasher.count() != summary.total_bytes || digest != summary.digest.bytes {
                        return Err(other("an archive that is not the one that was made"));
                    }
                    kept.place().map_err(Failed::Here)?;
                    return Ok(ArchiveEnd::CallResult);
                }
                (BackupDownloadPart::BackupDownloadFailed(refusal), _) => {
                    return Ok(ArchiveEnd::Refused(refusal));
                }
                (BackupDownloadPart::BackupArchiveHolder(holder), None) => {
                    return Ok(ArchiveEnd::Held(holder.holder));
                }
                (BackupDownloadPart::LeaderRedirect(redirect), None) => {
                    return Ok(ArchiveEnd::Redirected(redirect));
                }
                _ => {
                    let order = Violation::new("A-2", "frames of a download in another order");
                    return Err(order.into());
                }
            }
        }
    }
}

fn unwritable(error: io::Error) -> Failed {
    Failed::Here(format!("the archive cannot be written: {error}"))
}
