//! Installing uploads as resource versions.

use std::sync::Arc;

use nervix_wire::types::{
    OutcomeOrigin, ResourceInstalled, UploadDisposition, UploadFailed, UploadFailure, UploadStart,
};

use super::transactions::leader_redirect;
use super::{Cluster, State};
use crate::archive::contents;
use crate::archive::spool::Spool;
use crate::cluster::executions::is_reference;
use crate::graph::ResourceVersion;

/// The maximum archive size in bytes.
pub(super) const MAX_ARCHIVE_BYTES: u64 = 4 * 1024 * 1024 * 1024;

type Uploaded = (UploadDisposition, String);

pub(crate) fn upload_failed(identity: Option<&str>, failure: UploadFailure) -> UploadDisposition {
    UploadDisposition::UploadFailed(UploadFailed {
        upload_identity: identity.map(str::to_owned),
        failure,
        assigned_version: None,
    })
}

/// Returns a refusal if the start frame alone warrants one.
fn refuse(state: &State, node: usize, start: &UploadStart) -> Option<Uploaded> {
    let identity = start.upload_identity.as_str();
    let refusal =
        |failure, message: String| Some((upload_failed(Some(identity), failure), message));
    if state.leader != Some(node) {
        return Some((
            UploadDisposition::LeaderRedirect(leader_redirect(state)),
            "this node does not lead".to_owned(),
        ));
    }
    if !is_reference(identity) {
        let message = "an upload identity is 1 to 128 ASCII letters, digits, -, _ and .";
        return refusal(UploadFailure::InvalidStream, message.to_owned());
    }
    if !state.world.has_resource(&start.domain, &start.resource) {
        let message = format!(
            "the domain `{}` has no resource `{1}`: run CREATE RESOURCE {1}; first",
            start.domain, start.resource
        );
        return refusal(UploadFailure::ResourceNotDeclared, message);
    }
    if start.total_bytes > MAX_ARCHIVE_BYTES {
        let message = format!("an archive has at most {MAX_ARCHIVE_BYTES} bytes");
        return refusal(UploadFailure::QuotaExceeded, message);
    }
    None
}

impl Cluster {
    pub(crate) fn refuse_upload(&self, node: usize, start: &UploadStart) -> Option<Uploaded> {
        refuse(&self.state.lock(), node, start)
    }

    /// Installs an archive as its resource's newest version, at most once per upload identity.
    pub(crate) fn install_upload(
        self: &Arc<Self>,
        node: usize,
        start: &UploadStart,
        archive: Spool,
    ) -> Uploaded {
        let identity = start.upload_identity.as_str();
        let contents = match contents::read(&archive) {
            Ok(contents) => contents,
            Err(message) => {
                return (
                    upload_failed(Some(identity), UploadFailure::InvalidStream),
                    message,
                )
            }
        };
        self.update(|state| {
            if let Some(refusal) = refuse(state, node, start) {
                return refusal;
            }
            let installed = |version, origin| {
                UploadDisposition::ResourceInstalled(ResourceInstalled {
                    upload_identity: identity.to_owned(),
                    version,
                    origin,
                })
            };
            if let Some((domain, resource, earlier)) = state.world.find_upload(identity) {
                let is_retry = domain == start.domain
                    && resource == start.resource
                    && earlier.archive.digest == archive.digest;
                return if is_retry {
                    let message = format!("version {} was installed before", earlier.number);
                    (installed(earlier.number, OutcomeOrigin::Recovered), message)
                } else {
                    let failed = UploadFailed {
                        upload_identity: Some(identity.to_owned()),
                        failure: UploadFailure::IdentityConflict,
                        assigned_version: Some(earlier.number),
                    };
                    let message = "the upload identity stands for another archive".to_owned();
                    (UploadDisposition::UploadFailed(failed), message)
                };
            }
            let version = ResourceVersion {
                number: 0,
                upload_identity: identity.to_owned(),
                archive,
                contents,
                created_at: state.clock.now(),
                created_by: state
                    .nodes
                    .get(node)
                    .map_or_else(String::new, |node| node.name.clone()),
            };
            let number = state.world.install(&start.domain, &start.resource, version);
            let message = format!("installed version {number} of `{}`", start.resource);
            (installed(number, OutcomeOrigin::Executed), message)
        })
    }
}
