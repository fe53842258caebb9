//! The calls that carry archives. Owns the order of their frames, and what a test wants of the next one. Must not know what
//! an archive means.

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

use crate::archive::spool::{Spool, SpoolWriter};
use crate::cluster::Cluster;
use crate::faults::metrics::Direction;
use crate::faults::{CallAnswer, CallChange, CallEffect, CallFault, Delay, Moment, When};
use crate::transport::compat;
use crate::transport::connection::ConnectionControl;
use crate::transport::frame_names;
use crate::transport::grpc::{self, Answering, CallEnd, Envelope, Incoming, MessageReader, Status};
use crate::transport::outbox::Finish;

pub const UPLOAD: &str = "UploadResource";
pub const DOWNLOAD: &str = "DownloadBackup";
pub const RESTORE: &str = "RestoreBackup";
pub const KINDS: [&str; 3] = [UPLOAD, DOWNLOAD, RESTORE];

/// The most bytes of an archive in one frame. A small archive goes out in several frames all the same.
const CHUNK: u64 = 256 * 1024;
const FEWEST_CHUNKS: u64 = 8;

const FORCED: &str = "answered by the control endpoint";

/// Why a call does not go on.
enum Over {
    /// A test wants this answered.
    Answered(Box<CallAnswer>),
    Finished(Finish),
    /// The client went away.
    Gone,
}

/// A frame of a stream that brings an archive.
enum Part<Start> {
    Start(Start),
    Chunk(Bytes),
}

/// Why a stream brought no archive.
enum Flaw {
    Order(&'static str),
    Size(String),
    Storage(String),
}

struct Call {
    cluster: Arc<Cluster>,
    node: usize,
    user: String,
    messages: MessageReader,
    answering: Answering,
    dialect: Dialect,
    fault: Option<CallFault>,
    /// What passed of the archive's side of the call.
    frames: u64,
    bytes: u64,
}

/// Serves one call from its first frame to its end.
pub async fn serve(
    cluster: Arc<Cluster>,
    kind: &'static str,
    (node, user, dialect): (usize, String, Dialect),
    body: RecvStream,
    answering: Answering,
    connection: ConnectionControl,
) {
    cluster.counts.call(kind);
    let mut call = Call {
        fault: cluster.faults.call(node, kind),
        cluster,
        node,
        user,
        messages: MessageReader::new(body, dialect),
        answering,
        dialect,
        frames: 0,
        bytes: 0,
    };
    let served = match kind {
        UPLOAD => call.upload().await,
        DOWNLOAD => call.download().await,
        _ => call.restore().await,
    };
    let finish = match served {
        Ok(()) => Finish::Status {
            code: grpc::OK,
            message: String::new(),
        },
        Err(Over::Finished(finish)) => finish,
        Err(Over::Gone | Over::Answered(_)) => return,
    };
    connection.carry_out(&finish, &mut call.answering).await;
}

impl Call {
    // ---- what a test wants

    async fn passed(&mut self, bytes: usize) -> Result<(), Over> {
        self.frames = self.frames.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes as u64);
        let (frames, bytes) = (self.frames, self.bytes);
        self.reached(|when| match when {
            Moment::Frames(count) => frames >= count,
            Moment::Bytes(count) => bytes >= count,
            Moment::Execution(_) => false,
        })
        .await
    }

    /// Lets happen what a test wants before the call is carried out, or after.
    async fn execution(&mut self, when: When) -> Result<(), Over> {
        self.reached(|moment| moment == Moment::Execution(when))
            .await
    }

    async fn reached(&mut self, is_due: impl Fn(Moment) -> bool) -> Result<(), Over> {
        // What is wrong with an answer is asked for where it is made.
        let happens = |fault: &mut CallFault| {
            !matches!(fault.effect, CallEffect::Change(_)) && is_due(fault.when)
        };
        let Some(fault) = self.fault.take_if(happens) else {
            return Ok(());
        };
        match fault.effect {
            CallEffect::Answer(answer) => Err(Over::Answered(Box::new(answer))),
            CallEffect::Finish(finish) => Err(Over::Finished(finish)),
            CallEffect::Hold => self.hold().await,
            CallEffect::Change(_) => Ok(()),
        }
    }

    /// Says and reads nothing until the next release, or until the client gives up.
    async fn hold(&mut self) -> Result<(), Over> {
        let waiter = self.cluster.faults.waiter(&Delay {
            when: When::Before,
            millis: None,
        });
        let _held = self.cluster.counts.hold();
        tokio::select! {
            () = waiter.wait() => Ok(()),
            _ = poll_fn(|context| self.answering.poll_reset(context)) => Err(Over::Gone),
        }
    }

    fn changed(&self) -> Option<CallChange> {
        match self.fault.as_ref()?.effect {
            CallEffect::Change(change) => Some(change),
            _ => None,
        }
    }

    // ---- frames

    async fn next<Message>(
        &mut self,
        decode: impl Fn(&Frame) -> Result<Message, Violation>,
    ) -> Result<Option<Message>, Over> {
        let defect = match self.messages.next().await {
            Incoming::Message(frame) => match decode(&frame) {
                Ok(message) => return Ok(Some(message)),
                Err(violation) => Status::new(grpc::INTERNAL, violation.to_string()),
            },
            Incoming::End(CallEnd::EndStream) => return Ok(None),
            Incoming::End(_) => return Err(Over::Gone),
            Incoming::Refused(status) => status,
        };
        self.cluster.counts.violation(frame_names::MALFORMED);
        Err(Over::Finished(Finish::Status {
            code: defect.code,
            message: defect.message,
        }))
    }

    /// The next frame of a stream that brings an archive.
    async fn part<Start>(
        &mut self,
        decode: impl Fn(&Frame) -> Result<(&'static str, Part<Start>), Violation>,
    ) -> Result<Option<Part<Start>>, Over> {
        let Some((kind, part)) = self.next(decode).await? else {
            return Ok(None);
        };
        self.cluster.counts.frame(Direction::In, kind);
        let bytes = match &part {
            Part::Start(_) => 0,
            Part::Chunk(bytes) => bytes.len(),
        };
        self.passed(bytes).await?;
        Ok(Some(part))
    }

    /// Takes in the archive that follows the start of a stream.
    async fn archive<Start>(
        &mut self,
        total_bytes: u64,
        decode: impl Fn(&Frame) -> Result<(&'static str, Part<Start>), Violation> + Copy,
    ) -> Result<Result<Spool, Flaw>, Over> {
        let unwritten = |error: std::io::Error| Flaw::Storage(error.to_string());
        let mut archive = match SpoolWriter::new() {
            Ok(archive) => archive,
            Err(error) => return Ok(Err(unwritten(error))),
        };
        while let Some(part) = self.part(decode).await? {
            let Part::Chunk(bytes) = part else {
                return Ok(Err(Flaw::Order("a stream has one start, and no second")));
            };
            if let Err(error) = archive.write_all(&bytes) {
                return Ok(Err(unwritten(error)));
            }
            if archive.bytes > total_bytes {
                break;
            }
        }
        if archive.bytes != total_bytes {
            return Ok(Err(Flaw::Size(format!(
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
    ) -> Result<(), Over> {
        let frame = frame.map_err(|error| {
            Over::Finished(Finish::Status {
                code: grpc::INTERNAL,
                message: error.to_string(),
            })
        })?;
        self.answering
            .send(Envelope::plain(Bytes::from(frame)))
            .await
            .map_err(|_| Over::Gone)?;
        self.cluster.counts.frame(Direction::Out, kind);
        Ok(())
    }

    // ---- uploads

    async fn upload(&mut self) -> Result<(), Over> {
        let mut start = None;
        let (disposition, message) = match self.install(&mut start).await {
            Err(Over::Answered(answer)) => {
                let identity = start.as_ref().map(|start| start.upload_identity.clone());
                forced_upload(*answer, identity)
            }
            installed => installed?,
        };
        let mut reply = UploadReply {
            request_id: start.map(|start| start.request_id),
            disposition: compat::upload(disposition, &self.dialect),
            message,
            diagnostics: Vec::new(),
        };
        match self.changed() {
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
    ) -> Result<(UploadDisposition, String), Over> {
        let failed = |identity: Option<&str>, failure, message: &str| {
            Ok((upload_failed(identity, failure), message.to_owned()))
        };
        // Kept before anything happens, so that each answer can name the request.
        let first = self.next(upload_part).await?;
        let Some((kind, Part::Start(start))) = first else {
            let message = "an upload begins with its start";
            return failed(None, UploadFailure::InvalidStream, message);
        };
        *started = Some(start.clone());
        self.cluster.counts.frame(Direction::In, kind);
        self.passed(0).await?;
        if let Some(refusal) = self.cluster.refuse_upload(self.node, &start) {
            return Ok(refusal);
        }
        let identity = Some(start.upload_identity.as_str());
        let archive = match self.archive(start.total_bytes, upload_part).await? {
            Ok(archive) => archive,
            Err(Flaw::Order(message)) => {
                return failed(identity, UploadFailure::InvalidStream, message)
            }
            Err(Flaw::Size(message)) => {
                return failed(identity, UploadFailure::SizeMismatch, &message)
            }
            Err(Flaw::Storage(message)) => {
                return failed(identity, UploadFailure::InstallationFailed, &message)
            }
        };
        self.execution(When::Before).await?;
        let installed = block_in_place(|| self.cluster.install_upload(self.node, &start, archive));
        self.execution(When::After).await?;
        Ok(installed)
    }

    // ---- downloads

    async fn download(&mut self) -> Result<(), Over> {
        match self.give().await {
            Err(Over::Answered(answer)) => self.send_part(forced_download(*answer)).await,
            given => given,
        }
    }

    async fn give(&mut self) -> Result<(), Over> {
        let Some(request) = self.next(nervix_wire::decode_backup_request).await? else {
            let message = "a download begins with its request";
            let failed = download_failed(BackupDownloadFailure::InvalidRequest, message);
            return self.send_part(failed).await;
        };
        let counts = &self.cluster.counts;
        counts.frame(Direction::In, "BackupDownloadRequest");
        self.execution(When::Before).await?;
        let reference = request.execution_reference.as_str();
        let place = (self.node, self.dialect.protocol);
        let archive = match self.cluster.kept_backup(place, &self.user, reference) {
            Ok(archive) => archive,
            Err(refusal) => return self.send_part(refusal).await,
        };
        let change = self.changed();
        let changed = |wanted| change == Some(wanted);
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
            self.give_part(chunk(vec![0])).await?;
        }
        if changed(CallChange::SecondStart) {
            self.give_part(start.clone()).await?;
        }
        self.give_part(start).await?;
        let largest = CHUNK.min(self.dialect.limits.frame as u64 / 2);
        let size = archive.bytes.div_ceil(FEWEST_CHUNKS).clamp(1, largest);
        let mut at = 0;
        while at < archive.bytes {
            let mut bytes = Vec::new();
            if let Err(error) = archive.part(at, size).read_to_end(&mut bytes) {
                let failure = BackupDownloadFailure::ReadFailed;
                return self
                    .send_part(download_failed(failure, &error.to_string()))
                    .await;
            }
            if let (0, Some(first), true) =
                (at, bytes.first_mut(), changed(CallChange::TamperedChunk))
            {
                *first ^= 1;
            }
            at = at.saturating_add(size);
            if at < archive.bytes || !changed(CallChange::Short) {
                self.give_part(chunk(bytes)).await?;
            }
        }
        if changed(CallChange::Long) {
            self.give_part(chunk(vec![0])).await?;
        }
        self.give_part(BackupDownloadPart::BackupArchiveComplete)
            .await?;
        if changed(CallChange::ChunkLast) {
            self.give_part(chunk(vec![0])).await?;
        }
        if change.is_none() {
            self.cluster.forget_backup(reference);
        }
        self.execution(When::After).await
    }

    /// Sends a frame that a test may count.
    async fn give_part(&mut self, part: BackupDownloadPart) -> Result<(), Over> {
        let bytes = match &part {
            BackupDownloadPart::BackupArchiveChunk(chunk) => chunk.bytes.len(),
            _ => 0,
        };
        self.send_part(part).await?;
        self.passed(bytes).await
    }

    async fn send_part(&mut self, part: BackupDownloadPart) -> Result<(), Over> {
        let kind = download_kind(&part);
        let frame = nervix_wire::encode_backup_in(&BackupDownloadMessage { part }, &self.dialect);
        self.send(kind, frame).await
    }

    // ---- restores

    async fn restore(&mut self) -> Result<(), Over> {
        let mut start = None;
        let disposition = match self.apply(&mut start).await {
            Err(Over::Answered(answer)) => {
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
        match (self.changed(), &mut reply.disposition) {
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
    ) -> Result<RestoreDisposition, Over> {
        let first = self.next(restore_part).await?;
        let Some((kind, Part::Start(start))) = first else {
            let message = "a restore begins with its start";
            return Ok(restore_failed(RestoreUploadFailure::InvalidStream, message));
        };
        *started = Some(start.clone());
        self.cluster.counts.frame(Direction::In, kind);
        self.passed(0).await?;
        if let Some(refusal) = self.cluster.refuse_restore(self.node, &self.user, &start) {
            return Ok(refusal);
        }
        let archive = match self.archive(start.total_bytes, restore_part).await? {
            Ok(archive) if archive.digest == start.digest.bytes => archive,
            Ok(_) => {
                let message = "the archive's digest is not the one that the start declares";
                return Ok(restore_failed(
                    RestoreUploadFailure::DigestMismatch,
                    message,
                ));
            }
            Err(Flaw::Order(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::InvalidStream, message))
            }
            Err(Flaw::Size(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::SizeMismatch, message))
            }
            Err(Flaw::Storage(message)) => {
                return Ok(restore_failed(RestoreUploadFailure::StagingFailed, message))
            }
        };
        self.execution(When::Before).await?;
        let failing = match self.changed() {
            Some(CallChange::FailedStep(step)) => Some(step),
            _ => None,
        };
        let restored = block_in_place(|| {
            self.cluster
                .restore(self.node, &self.user, &start, &archive, failing)
        });
        self.execution(When::After).await?;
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

pub fn upload_failed(identity: Option<&str>, failure: UploadFailure) -> UploadDisposition {
    UploadDisposition::UploadFailed(UploadFailed {
        upload_identity: identity.map(str::to_owned),
        failure,
        assigned_version: None,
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
