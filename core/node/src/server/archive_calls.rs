//! The upload, download and restore calls, with fault injection.

use std::future::poll_fn;
use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use nervix_wire::types::{
    BackupArchiveChunk, BackupArchiveHolder, BackupArchiveStart, BackupDownloadFailed,
    BackupDownloadFailure, BackupDownloadMessage, BackupDownloadPart, CommandOutcome, Fingerprint,
    RestoreDisposition, RestorePart, RestoreReply, RestoreStart, RestoreUploadFailed,
    RestoreUploadFailure, UploadDisposition, UploadFailed, UploadFailure, UploadPart, UploadReply,
    UploadStart,
};
use nervix_wire::{Dialect, EncodeError, Frame, Violation};
use tokio::task::block_in_place;

use super::Caller;
use crate::archive::spool::{Spool, SpoolWriter};
use crate::cluster::archives::upload_failed;
use crate::cluster::Cluster;
use crate::faults::metrics::Direction;
use crate::faults::{CallAnswer, CallChange, CallEffect, CallFault, CallTrigger, Delay, When};
use crate::transport::compat;
use crate::transport::connection::ConnectionControl;
use crate::transport::frame_names;
use crate::transport::grpc::{self, CallEnd, Envelope, Incoming, MessageReader, Responder, Status};
use crate::transport::outbox::Finish;

pub(crate) const UPLOAD: &str = "UploadResource";
pub(crate) const DOWNLOAD: &str = "DownloadBackup";
pub(crate) const RESTORE: &str = "RestoreBackup";
pub(crate) const KINDS: [&str; 3] = [UPLOAD, DOWNLOAD, RESTORE];

/// The maximum chunk size. Small archives are also split, to exercise reassembly.
const MAX_CHUNK_BYTES: u64 = 256 * 1024;
const MIN_CHUNKS: u64 = 8;

const FORCED: &str = "answered by the control endpoint";

/// The reason that a call ends early.
enum Abort {
    /// An injected reply.
    Answered(Box<CallAnswer>),
    Finished(Finish),
    /// The client disconnected.
    Disconnected,
}

/// A frame of an incoming archive stream.
enum Part<Start> {
    Start(Start),
    Chunk(Bytes),
}

/// A defect in an incoming archive stream.
enum StreamError {
    Order(&'static str),
    Size(String),
    Storage(String),
}

struct Call {
    cluster: Arc<Cluster>,
    node: usize,
    user: String,
    messages: MessageReader,
    responder: Responder,
    dialect: Dialect,
    fault: Option<CallFault>,
    /// Progress of the archive transfer.
    frames: u64,
    bytes: u64,
}

/// Serves one call from its first frame to its end.
pub(crate) async fn serve(
    cluster: Arc<Cluster>,
    kind: &'static str,
    Caller {
        node,
        user,
        dialect,
    }: Caller,
    body: RecvStream,
    responder: Responder,
    connection: ConnectionControl,
) {
    cluster.counts.count_call(kind);
    let mut call = Call {
        fault: cluster.faults.call(node, kind),
        cluster,
        node,
        user,
        messages: MessageReader::new(body, dialect),
        responder,
        dialect,
        frames: 0,
        bytes: 0,
    };
    let result = match kind {
        UPLOAD => call.upload().await,
        DOWNLOAD => call.download().await,
        _ => call.restore().await,
    };
    let finish = match result {
        Ok(()) => Finish::Status {
            code: grpc::OK,
            message: String::new(),
        },
        Err(Abort::Finished(finish)) => finish,
        Err(Abort::Disconnected | Abort::Answered(_)) => return,
    };
    connection.finish_call(&finish, &mut call.responder).await;
}

impl Call {
    // ---- fault injection

    async fn record_progress(&mut self, bytes: usize) -> Result<(), Abort> {
        self.frames = self.frames.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes as u64);
        let (frames, bytes) = (self.frames, self.bytes);
        self.apply_due_fault(|when| match when {
            CallTrigger::Frames(count) => frames >= count,
            CallTrigger::Bytes(count) => bytes >= count,
            CallTrigger::Execution(_) => false,
        })
        .await
    }

    /// Applies the faults that are due before or after execution.
    async fn apply_execution_faults(&mut self, when: When) -> Result<(), Abort> {
        self.apply_due_fault(|moment| moment == CallTrigger::Execution(when))
            .await
    }

    async fn apply_due_fault(&mut self, is_due: impl Fn(CallTrigger) -> bool) -> Result<(), Abort> {
        // Faults that alter a reply are applied where it is built.
        let should_fire = |fault: &mut CallFault| {
            !matches!(fault.effect, CallEffect::Change(_)) && is_due(fault.when)
        };
        let Some(fault) = self.fault.take_if(should_fire) else {
            return Ok(());
        };
        match fault.effect {
            CallEffect::Answer(answer) => Err(Abort::Answered(Box::new(answer))),
            CallEffect::Finish(finish) => Err(Abort::Finished(finish)),
            CallEffect::Hold => self.stall().await,
            CallEffect::Change(_) => Ok(()),
        }
    }

    /// Stalls until the next release, or until the client resets the call.
    async fn stall(&mut self) -> Result<(), Abort> {
        let waiter = self.cluster.faults.waiter(&Delay {
            when: When::Before,
            millis: None,
        });
        let _delayed = self.cluster.counts.track_delayed();
        tokio::select! {
            () = waiter.wait() => Ok(()),
            _ = poll_fn(|context| self.responder.poll_reset(context)) => Err(Abort::Disconnected),
        }
    }

    fn injected_change(&self) -> Option<CallChange> {
        match self.fault.as_ref()?.effect {
            CallEffect::Change(change) => Some(change),
            _ => None,
        }
    }

    // ---- frames

    async fn next<Message>(
        &mut self,
        decode: impl Fn(&Frame) -> Result<Message, Violation>,
    ) -> Result<Option<Message>, Abort> {
        let defect = match self.messages.next().await {
            Incoming::Message(frame) => match decode(&frame) {
                Ok(message) => return Ok(Some(message)),
                Err(violation) => Status::new(grpc::INTERNAL, violation.to_string()),
            },
            Incoming::End(CallEnd::EndStream) => return Ok(None),
            Incoming::End(_) => return Err(Abort::Disconnected),
            Incoming::Refused(status) => status,
        };
        self.cluster.counts.count_violation(frame_names::MALFORMED);
        Err(Abort::Finished(Finish::Status {
            code: defect.code,
            message: defect.message,
        }))
    }

    /// Reads the next frame of an archive stream.
    async fn read_part<Start>(
        &mut self,
        decode: impl Fn(&Frame) -> Result<(&'static str, Part<Start>), Violation>,
    ) -> Result<Option<Part<Start>>, Abort> {
        let Some((kind, part)) = self.next(decode).await? else {
            return Ok(None);
        };
        self.cluster.counts.frame(Direction::In, kind);
        let bytes = match &part {
            Part::Start(_) => 0,
            Part::Chunk(bytes) => bytes.len(),
        };
        self.record_progress(bytes).await?;
        Ok(Some(part))
    }

    /// Receives the archive that follows the start frame.
    async fn receive_archive<Start>(
        &mut self,
        total_bytes: u64,
        decode: impl Fn(&Frame) -> Result<(&'static str, Part<Start>), Violation> + Copy,
    ) -> Result<Result<Spool, StreamError>, Abort> {
        let unwritten = |error: std::io::Error| StreamError::Storage(error.to_string());
        let mut archive = match SpoolWriter::new() {
            Ok(archive) => archive,
            Err(error) => return Ok(Err(unwritten(error))),
        };
        while let Some(part) = self.read_part(decode).await? {
            let Part::Chunk(bytes) = part else {
                return Ok(Err(StreamError::Order(
                    "the stream has a second start frame",
                )));
            };
            if let Err(error) = archive.write_all(&bytes) {
                return Ok(Err(unwritten(error)));
            }
            if archive.bytes > total_bytes {
                break;
            }
        }
        if archive.bytes != total_bytes {
            return Ok(Err(StreamError::Size(format!(
                "the start declares {total_bytes} bytes, and {} came",
                archive.bytes
            ))));
        }
        Ok(Ok(archive.finish()))
    }

    async fn send(
        &mut self,
        kind: &'static str,
        frame: Result<Vec<u8>, EncodeError>,
    ) -> Result<(), Abort> {
        let frame = frame.map_err(|error| {
            Abort::Finished(Finish::Status {
                code: grpc::INTERNAL,
                message: error.to_string(),
            })
        })?;
        self.responder
            .send(Envelope::plain(Bytes::from(frame)))
            .await
            .map_err(|_| Abort::Disconnected)?;
        self.cluster.counts.frame(Direction::Out, kind);
        Ok(())
    }

    // ---- uploads

    async fn upload(&mut self) -> Result<(), Abort> {
        let mut start = None;
        let (disposition, message) = match self.install(&mut start).await {
            Err(Abort::Answered(answer)) => {
                let identity = start.as_ref().map(|start| start.upload_identity.clone());
                forced_upload(*answer, identity)
            }
            installed => installed?,
        };
        let mut reply = UploadReply {
            request_id: start.map(|start| start.request_id),
            disposition: compat::downgrade_upload(disposition, &self.dialect),
            message,
            diagnostics: Vec::new(),
        };
        match self.injected_change() {
            Some(CallChange::OtherRequest) => {
                reply.request_id = reply.request_id.map(|id| id.wrapping_add(1));
            }
            Some(CallChange::NoRequest) => reply.request_id = None,
            Some(CallChange::OtherIdentity) => match &mut reply.disposition {
                UploadDisposition::ResourceInstalled(installed) => {
                    installed.upload_identity = "another".to_owned();
                }
                UploadDisposition::UploadFailed(failed) => {
                    failed.upload_identity = Some("another".to_owned());
                }
                UploadDisposition::LeaderRedirect(_) => {}
            },
            _ => {}
        }
        let frame = nervix_wire::encode_upload_reply_in(&reply, &self.dialect);
        self.send("UploadReply", frame).await
    }

    async fn install(
        &mut self,
        started: &mut Option<UploadStart>,
    ) -> Result<(UploadDisposition, String), Abort> {
        let failed = |identity: Option<&str>, failure, message: &str| {
            Ok((upload_failed(identity, failure), message.to_owned()))
        };
        // Save the start before applying faults, so that every reply can name the request.
        let first = self.next(upload_part).await?;
        let Some((kind, Part::Start(start))) = first else {
            let message = "an upload begins with its start";
            return failed(None, UploadFailure::InvalidStream, message);
        };
        *started = Some(start.clone());
        self.cluster.counts.frame(Direction::In, kind);
        self.record_progress(0).await?;
        if let Some(refusal) = self.cluster.refuse_upload(self.node, &start) {
            return Ok(refusal);
        }
        let identity = Some(start.upload_identity.as_str());
        let archive = match self.receive_archive(start.total_bytes, upload_part).await? {
            Ok(archive) => archive,
            Err(StreamError::Order(message)) => {
                return failed(identity, UploadFailure::InvalidStream, message)
            }
            Err(StreamError::Size(message)) => {
                return failed(identity, UploadFailure::SizeMismatch, &message)
            }
            Err(StreamError::Storage(message)) => {
                return failed(identity, UploadFailure::InstallationFailed, &message)
            }
        };
        self.apply_execution_faults(When::Before).await?;
        let installed = block_in_place(|| self.cluster.install_upload(self.node, &start, archive));
        self.apply_execution_faults(When::After).await?;
        Ok(installed)
    }

    // ---- downloads

    async fn download(&mut self) -> Result<(), Abort> {
        match self.send_archive().await {
            Err(Abort::Answered(answer)) => self.send_part(forced_download(*answer)).await,
            result => result,
        }
    }

    async fn send_archive(&mut self) -> Result<(), Abort> {
        let Some(request) = self.next(nervix_wire::decode_backup_request).await? else {
            let message = "a download begins with its request";
            let failed = download_failed(BackupDownloadFailure::InvalidRequest, message);
            return self.send_part(failed).await;
        };
        let counts = &self.cluster.counts;
        counts.frame(Direction::In, "BackupDownloadRequest");
        self.apply_execution_faults(When::Before).await?;
        let reference = request.execution_reference.as_str();
        let protocol = self.dialect.protocol;
        let archive = match self
            .cluster
            .retained_backup(self.node, protocol, &self.user, reference)
        {
            Ok(archive) => archive,
            Err(refusal) => return self.send_part(refusal).await,
        };
        let change = self.injected_change();
        let changed = |expected| change == Some(expected);
        let chunk = |bytes: Vec<u8>| {
            BackupDownloadPart::BackupArchiveChunk(BackupArchiveChunk {
                bytes: Bytes::from(bytes),
            })
        };
        let mut start = BackupArchiveStart {
            total_bytes: archive.bytes,
            digest: Fingerprint {
                bytes: archive.digest,
            },
        };
        if changed(CallChange::OtherSize) {
            start.total_bytes += 1;
        }
        if changed(CallChange::OtherDigest) {
            start.digest.bytes = [0; 32];
        }
        let start = BackupDownloadPart::BackupArchiveStart(start);
        if changed(CallChange::ChunkFirst) {
            self.send_counted_part(chunk(vec![0])).await?;
        }
        if changed(CallChange::SecondStart) {
            self.send_counted_part(start.clone()).await?;
        }
        self.send_counted_part(start).await?;
        let largest = MAX_CHUNK_BYTES.min(self.dialect.limits.frame as u64 / 2);
        let size = archive.bytes.div_ceil(MIN_CHUNKS).clamp(1, largest);
        let mut offset = 0;
        while offset < archive.bytes {
            let mut bytes = Vec::new();
            if let Err(error) = archive.part(offset, size).read_to_end(&mut bytes) {
                let failure = BackupDownloadFailure::ReadFailed;
                return self
                    .send_part(download_failed(failure, &error.to_string()))
                    .await;
            }
            if let (0, Some(first), true) = (
                offset,
                bytes.first_mut(),
                changed(CallChange::TamperedChunk),
            ) {
                *first ^= 1;
            }
            offset = offset.saturating_add(size);
            if offset < archive.bytes || !changed(CallChange::Short) {
                self.send_counted_part(chunk(bytes)).await?;
            }
        }
        if changed(CallChange::Long) {
            self.send_counted_part(chunk(vec![0])).await?;
        }
        self.send_counted_part(BackupDownloadPart::BackupArchiveComplete)
            .await?;
        if changed(CallChange::ChunkLast) {
            self.send_counted_part(chunk(vec![0])).await?;
        }
        if change.is_none() {
            self.cluster.forget_backup(reference);
        }
        self.apply_execution_faults(When::After).await
    }

    /// Sends a frame that counts toward fault triggers.
    async fn send_counted_part(&mut self, part: BackupDownloadPart) -> Result<(), Abort> {
        let bytes = match &part {
            BackupDownloadPart::BackupArchiveChunk(chunk) => chunk.bytes.len(),
            _ => 0,
        };
        self.send_part(part).await?;
        self.record_progress(bytes).await
    }

    async fn send_part(&mut self, part: BackupDownloadPart) -> Result<(), Abort> {
        let kind = download_kind(&part);
        let frame = nervix_wire::encode_backup_in(&BackupDownloadMessage { part }, &self.dialect);
        self.send(kind, frame).await
    }

    // ---- restores

    async fn restore(&mut self) -> Result<(), Abort> {
        let mut start = None;
        let disposition = match self.apply(&mut start).await {
            Err(Abort::Answered(answer)) => {
                let reference = start
                    .as_ref()
                    .map(|start| start.execution_reference.as_str());
                forced_restore(*answer, reference.unwrap_or_default())
            }
            applied => applied?,
        };
        let mut reply = RestoreReply {
            request_id: start.map(|start| start.request_id),
            disposition,
        };
        match (self.injected_change(), &mut reply.disposition) {
            (Some(CallChange::OtherRequest), _) => {
                reply.request_id = reply.request_id.map(|id| id.wrapping_add(1));
            }
            (Some(CallChange::NoRequest), _) => reply.request_id = None,
            (Some(CallChange::OtherIdentity), RestoreDisposition::CommandOutcome(outcome)) => {
                outcome.execution_reference = "another".to_owned();
            }
            _ => {}
        }
        let frame = nervix_wire::encode_restore_reply_in(&reply, &self.dialect);
        self.send("RestoreReply", frame).await
    }

    async fn apply(
        &mut self,
        started: &mut Option<RestoreStart>,
    ) -> Result<RestoreDisposition, Abort> {
        let first = self.next(restore_part).await?;
        let Some((kind, Part::Start(start))) = first else {
            let message = "a restore begins with its start";
            return Ok(restore_failed(RestoreUploadFailure::InvalidStream, message));
        };
        *started = Some(start.clone());
        self.cluster.counts.frame(Direction::In, kind);
        self.record_progress(0).await?;
        if let Some(refusal) = self.cluster.refuse_restore(self.node, &self.user, &start) {
            return Ok(refusal);
        }
        let archive = match self
            .receive_archive(start.total_bytes, restore_part)
            .await?
        {
            Ok(archive) if archive.digest == start.digest.bytes => archive,
            Ok(_) => {
                let message = "the archive's digest is not the one that the start declares";
                return Ok(restore_failed(
                    RestoreUploadFailure::DigestMismatch,
                    message,
                ));
            }
            Err(StreamError::Order(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::InvalidStream, message))
            }
            Err(StreamError::Size(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::SizeMismatch, message))
            }
            Err(StreamError::Storage(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::StagingFailed, message))
            }
        };
        self.apply_execution_faults(When::Before).await?;
        let failing_step = match self.injected_change() {
            Some(CallChange::FailedStep(step)) => Some(step),
            _ => None,
        };
        let restored = block_in_place(|| {
            self.cluster
                .restore(self.node, &self.user, &start, &archive, failing_step)
        });
        self.apply_execution_faults(When::After).await?;
        Ok(restored)
    }
}

fn restore_part(frame: &Frame) -> Result<(&'static str, Part<RestoreStart>), Violation> {
    Ok(match nervix_wire::decode_restore(frame)?.part {
        RestorePart::RestoreStart(start) => ("RestoreStart", Part::Start(start)),
        RestorePart::RestoreChunk(chunk) => ("RestoreChunk", Part::Chunk(chunk.bytes)),
    })
}

fn restore_failed(failure: RestoreUploadFailure, message: impl Into<String>) -> RestoreDisposition {
    RestoreDisposition::RestoreUploadFailed(RestoreUploadFailed {
        failure,
        message: message.into(),
    })
}

fn forced_restore(answer: CallAnswer, reference: &str) -> RestoreDisposition {
    match answer {
        CallAnswer::Restore(failure) => restore_failed(failure, FORCED),
        CallAnswer::Command(disposition) => RestoreDisposition::CommandOutcome(
            CommandOutcome::plain(reference, disposition, FORCED),
        ),
        _ => restore_failed(RestoreUploadFailure::InvalidStream, FORCED),
    }
}

fn forced_download(answer: CallAnswer) -> BackupDownloadPart {
    match answer {
        CallAnswer::LeaderRedirect(redirect) => BackupDownloadPart::LeaderRedirect(redirect),
        CallAnswer::Holder(holder) => {
            BackupDownloadPart::BackupArchiveHolder(BackupArchiveHolder { holder })
        }
        CallAnswer::Download(failure) => download_failed(failure, FORCED),
        _ => download_failed(BackupDownloadFailure::InvalidRequest, FORCED),
    }
}

fn download_failed(failure: BackupDownloadFailure, message: &str) -> BackupDownloadPart {
    BackupDownloadPart::BackupDownloadFailed(BackupDownloadFailed {
        failure,
        message: message.to_owned(),
    })
}

fn download_kind(part: &BackupDownloadPart) -> &'static str {
    match part {
        BackupDownloadPart::BackupArchiveStart(_) => "BackupArchiveStart",
        BackupDownloadPart::BackupArchiveChunk(_) => "BackupArchiveChunk",
        BackupDownloadPart::BackupArchiveComplete => "BackupArchiveComplete",
        BackupDownloadPart::BackupDownloadFailed(_) => "BackupDownloadFailed",
        BackupDownloadPart::LeaderRedirect(_) => "LeaderRedirect",
        BackupDownloadPart::BackupArchiveHolder(_) => "BackupArchiveHolder",
    }
}

fn upload_part(frame: &Frame) -> Result<(&'static str, Part<UploadStart>), Violation> {
    Ok(match nervix_wire::decode_upload(frame)?.part {
        UploadPart::UploadStart(start) => ("UploadStart", Part::Start(start)),
        UploadPart::UploadChunk(chunk) => ("UploadChunk", Part::Chunk(chunk.bytes)),
    })
}

fn forced_upload(answer: CallAnswer, identity: Option<String>) -> (UploadDisposition, String) {
    let disposition = match answer {
        CallAnswer::LeaderRedirect(redirect) => UploadDisposition::LeaderRedirect(redirect),
        CallAnswer::Upload(failure, assigned_version) => {
            UploadDisposition::UploadFailed(UploadFailed {
                upload_identity: identity,
                failure,
                assigned_version,
            })
        }
        _ => upload_failed(identity.as_deref(), UploadFailure::InvalidStream),
    };
    (disposition, FORCED.to_owned())
}
