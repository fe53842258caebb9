//! Hand-built archives and archive calls.

use nervix_wire::types::{
    BackupDownloadPart, BackupDownloadRequest, CommandOutcome, Fingerprint, RestoreChunk,
    RestoreMessage, RestorePart, RestoreReply, RestoreStart, UploadChunk, UploadMessage,
    UploadPart, UploadReply, UploadStart,
};
use nervix_wire::{
    decode_backup, decode_restore_reply, decode_upload_reply, encode_backup_request,
    encode_restore, encode_upload,
};

use super::{call, command, reference, CallEnd, Node, Session};

const BLOCK: usize = 512;

/// Builds a tar entry: a header and its content.
pub(crate) fn entry(name: &str, kind: u8, content: &[u8]) -> Vec<u8> {
    let mut header = vec![0; BLOCK];
    header[..name.len()].copy_from_slice(name.as_bytes());
    header[100..107].copy_from_slice(b"0000644");
    header[124..135].copy_from_slice(format!("{:011o}", content.len()).as_bytes());
    header[148..156].copy_from_slice(b"        ");
    header[156] = kind;
    header[257..265].copy_from_slice(b"ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    header.extend_from_slice(content);
    header.resize(header.len().next_multiple_of(BLOCK), 0);
    header
}

/// A tar of regular files.
pub(crate) fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let entries = files
        .iter()
        .map(|(name, content)| entry(name, b'0', content));
    finish_tar(entries.collect())
}

pub(crate) fn finish_tar(entries: Vec<Vec<u8>>) -> Vec<u8> {
    let mut tar = entries.concat();
    tar.resize(tar.len() + 2 * BLOCK, 0);
    tar
}

pub(crate) fn upload_start(identity: &str, archive: &[u8]) -> UploadStart {
    UploadStart {
        request_id: 7,
        domain: "d".to_owned(),
        resource: "x".to_owned(),
        upload_identity: identity.to_owned(),
        total_bytes: archive.len() as u64,
    }
}

pub(crate) async fn begin(address: &str, method: &str) -> Session {
    begin_as(address, method, None).await
}

async fn begin_as(address: &str, method: &str, credentials: Option<&str>) -> Session {
    let path = format!("/nervix.session.Session/{method}");
    call(address, &path, credentials)
        .await
        .unwrap_or_else(|status| panic!("refused: {status:?}"))
}

impl Session {
    pub(crate) async fn send_upload(&mut self, part: UploadPart) {
        let frame = encode_upload(&UploadMessage { part }).unwrap();
        self.send_raw(0, &frame).await;
    }

    /// Sends an archive in frames of 1,000 bytes.
    pub(crate) async fn send_upload_chunks(&mut self, archive: &[u8]) {
        for chunk in archive.chunks(1000) {
            let bytes = chunk.to_vec().into();
            self.send_upload(UploadPart::UploadChunk(UploadChunk { bytes }))
                .await;
        }
    }

    pub(crate) async fn send_restore(&mut self, part: RestorePart) {
        let frame = encode_restore(&RestoreMessage { part }).unwrap();
        self.send_raw(0, &frame).await;
    }

    pub(crate) async fn restore_reply(&mut self) -> Result<RestoreReply, CallEnd> {
        let frame = self.raw_frame().await?;
        Ok(decode_restore_reply(&frame).unwrap())
    }

    pub(crate) async fn upload_reply(&mut self) -> Result<UploadReply, CallEnd> {
        let frame = self.raw_frame().await?;
        Ok(decode_upload_reply(&frame).unwrap())
    }
}

/// Uploads an archive and returns the reply.
pub(crate) async fn upload(
    address: &str,
    start: &UploadStart,
    archive: &[u8],
) -> Result<UploadReply, CallEnd> {
    let mut call = begin(address, "UploadResource").await;
    call.send_upload(UploadPart::UploadStart(start.clone()))
        .await;
    call.send_upload_chunks(archive).await;
    call.half_close();
    call.upload_reply().await
}

/// Every frame of a download, and how the call ended.
pub(crate) async fn download(address: &str, reference: &str) -> (Vec<BackupDownloadPart>, CallEnd) {
    download_as(address, reference, None).await
}

pub(crate) async fn download_as(
    address: &str,
    reference: &str,
    credentials: Option<&str>,
) -> (Vec<BackupDownloadPart>, CallEnd) {
    let mut call = begin_as(address, "DownloadBackup", credentials).await;
    let request = BackupDownloadRequest {
        execution_reference: reference.to_owned(),
    };
    call.send_raw(0, &encode_backup_request(&request).unwrap())
        .await;
    call.half_close();
    let mut parts = Vec::new();
    loop {
        match call.raw_frame().await {
            Ok(frame) => parts.push(decode_backup(&frame).unwrap().part),
            Err(call_end) => return (parts, call_end),
        }
    }
}

/// Concatenates the chunks of a download.
pub(crate) fn joined(parts: &[BackupDownloadPart]) -> Vec<u8> {
    let chunks = parts.iter().filter_map(|part| match part {
        BackupDownloadPart::BackupArchiveChunk(chunk) => Some(&chunk.bytes[..]),
        _ => None,
    });
    chunks.collect::<Vec<_>>().concat()
}

pub(crate) fn restore_start(statement: &str, archive: &[u8]) -> RestoreStart {
    RestoreStart {
        request_id: 7,
        execution_reference: reference(),
        statement: statement.to_owned(),
        total_bytes: archive.len() as u64,
        digest: Fingerprint {
            bytes: *blake3::hash(archive).as_bytes(),
        },
    }
}

pub(crate) async fn restore(
    address: &str,
    start: &RestoreStart,
    archive: &[u8],
) -> Result<RestoreReply, CallEnd> {
    restore_as(address, start, archive, None).await
}

pub(crate) async fn restore_as(
    address: &str,
    start: &RestoreStart,
    archive: &[u8],
    credentials: Option<&str>,
) -> Result<RestoreReply, CallEnd> {
    let mut call = begin_as(address, "RestoreBackup", credentials).await;
    call.send_restore(RestorePart::RestoreStart(start.clone()))
        .await;
    for chunk in archive.chunks(1000) {
        let bytes = chunk.to_vec().into();
        call.send_restore(RestorePart::RestoreChunk(RestoreChunk { bytes }))
            .await;
    }
    call.half_close();
    call.restore_reply().await
}

/// Runs one command in a new session.
pub(crate) async fn command_as(
    node: &Node,
    credentials: Option<&str>,
    query: &str,
) -> CommandOutcome {
    let mut session = begin_as(&node.address(0), "Exchange", credentials).await;
    session.command(command(None, query)).await
}
