//! Tests of the manual's frame and row rules.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod domain_info;
mod fixtures;
mod frames;
mod hostile;
mod layout;
mod placement;
mod repairs;
mod rows;
mod samples;
mod schema;
mod transfer;
mod values;
mod walk;

use nervix_wire::types::{
    BackupDownloadMessage, BackupDownloadRequest, ClientMessage, RestoreMessage, RestoreReply,
    ServerBody, ServerMessage, UploadMessage, UploadReply,
};
use nervix_wire::{EncodeError, Frame, Violation};

use samples::Sample;

/// A message of any root.
#[derive(Debug, Clone, PartialEq)]
enum Message {
    Client(ClientMessage),
    Server(ServerMessage),
    Upload(UploadMessage),
    UploadReply(UploadReply),
    BackupRequest(BackupDownloadRequest),
    Backup(BackupDownloadMessage),
    Restore(RestoreMessage),
    RestoreReply(RestoreReply),
}

impl Message {
    /// Decodes all of a frame of the named root, rows included.
    fn decode(root: &str, frame: &Frame) -> Result<Self, Violation> {
        Ok(match root {
            "ClientMessage" => Self::Client(nervix_wire::decode_client(frame)?),
            "ServerMessage" => {
                let message = nervix_wire::decode_server(frame)?;
                if let ServerBody::SubscriptionRows(rows) = &message.body {
                    rows.to_values()?;
                }
                Self::Server(message)
            }
            "UploadMessage" => Self::Upload(nervix_wire::decode_upload(frame)?),
            "UploadReply" => Self::UploadReply(nervix_wire::decode_upload_reply(frame)?),
            "BackupDownloadRequest" => {
                Self::BackupRequest(nervix_wire::decode_backup_request(frame)?)
            }
            "BackupDownloadMessage" => Self::Backup(nervix_wire::decode_backup(frame)?),
            "RestoreMessage" => Self::Restore(nervix_wire::decode_restore(frame)?),
            "RestoreReply" => Self::RestoreReply(nervix_wire::decode_restore_reply(frame)?),
            other => panic!("no root {other}"),
        })
    }

    /// Encodes with this thread's protocol version.
    fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        let protocol = samples::dialect();
        match self {
            Self::Client(message) => nervix_wire::encode_client_in(message, &protocol),
            Self::Server(message) => nervix_wire::encode_server_in(message, &protocol),
            Self::Upload(message) => nervix_wire::encode_upload_in(message, &protocol),
            Self::UploadReply(message) => nervix_wire::encode_upload_reply_in(message, &protocol),
            Self::BackupRequest(message) => {
                nervix_wire::encode_backup_request_in(message, &protocol)
            }
            Self::Backup(message) => nervix_wire::encode_backup_in(message, &protocol),
            Self::Restore(message) => nervix_wire::encode_restore_in(message, &protocol),
            Self::RestoreReply(message) => nervix_wire::encode_restore_reply_in(message, &protocol),
        }
    }

    /// The samples of a root.
    fn samples(root: &str) -> Box<dyn Iterator<Item = Self>> {
        match root {
            "ClientMessage" => Box::new(ClientMessage::all().map(Self::Client)),
            "ServerMessage" => Box::new(ServerMessage::all().map(Self::Server)),
            "UploadMessage" => Box::new(UploadMessage::all().map(Self::Upload)),
            "UploadReply" => Box::new(UploadReply::all().map(Self::UploadReply)),
            "BackupDownloadRequest" => {
                Box::new(BackupDownloadRequest::all().map(Self::BackupRequest))
            }
            "BackupDownloadMessage" => Box::new(BackupDownloadMessage::all().map(Self::Backup)),
            "RestoreMessage" => Box::new(RestoreMessage::all().map(Self::Restore)),
            "RestoreReply" => Box::new(RestoreReply::all().map(Self::RestoreReply)),
            other => panic!("no root {other}"),
        }
    }
}
