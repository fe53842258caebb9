//! Actions on upload, download and restore calls.

use nervix_wire::types::{BackupDownloadFailure, RestoreUploadFailure, UploadFailure};
use serde::Deserialize;
use serde_json::{json, Value};

use super::body::find_variant;
use super::sessions::take_finish;
use super::{bad_request, Body, Control, Result};
use crate::faults::{CallAnswer, CallChange, CallEffect, CallFault, CallTrigger, When};
use crate::server::archive_calls::{DOWNLOAD, KINDS, RESTORE, UPLOAD};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HolderBody {
    node: String,
}

#[derive(Deserialize)]
struct CallFields {
    kind: String,
    frames: Option<u64>,
    bytes: Option<u64>,
    execute: Option<bool>,
    with: Option<String>,
    change: Option<String>,
    failed_step: Option<u64>,
    hold: Option<bool>,
}

#[derive(Deserialize)]
struct UploadFields {
    version: Option<u64>,
}

impl Control {
    pub(super) fn move_backups(&self, body: Body) -> Result<Value> {
        let HolderBody { node } = body.parse()?;
        Ok(json!({ "archives": self.cluster.move_backups(self.find_node(&node)?) }))
    }

    pub(super) fn arm_call_fault(&self, mut body: Body) -> Result<Value> {
        let fields: CallFields = body.take()?;
        let kind = fields.kind;
        if !KINDS.contains(&kind.as_str()) {
            return bad_request(format!("`{kind}` is not one of {}", KINDS.join(", ")));
        }
        let when = match (fields.frames, fields.bytes, fields.execute) {
            (Some(frames), None, None) => CallTrigger::Frames(frames),
            (None, Some(bytes), None) => CallTrigger::Bytes(bytes),
            (None, None, Some(true)) => CallTrigger::Execution(When::After),
            (None, None, _) => CallTrigger::Execution(When::Before),
            _ => return bad_request("give only one of `frames`, `bytes` and `execute`"),
        };
        let effect = match (fields.with, fields.change, fields.failed_step, fields.hold) {
            (Some(name), None, None, None) => {
                CallEffect::Answer(self.take_call_reply(&mut body, &kind, &name)?)
            }
            (None, Some(name), None, None) => {
                let changes = match kind.as_str() {
                    DOWNLOAD => CallChange::FOR_DOWNLOADS,
                    _ => CallChange::FOR_REPLIES,
                };
                CallEffect::Change(find_variant(changes, &name)?)
            }
            (None, None, Some(step), None) => CallEffect::Change(CallChange::FailedStep(step)),
            (None, None, None, Some(true)) => CallEffect::Hold,
            (None, None, None, _) => CallEffect::Finish(take_finish(&mut body)?),
            _ => return bad_request("give only one of `with`, `change`, `failed_step` and `hold`"),
        };
        let rule = self.parse_rule(body, Some(kind), CallFault { when, effect })?;
        self.cluster.faults.arm_call(rule);
        Ok(json!({}))
    }

    fn take_call_reply(&self, body: &mut Body, kind: &str, name: &str) -> Result<CallAnswer> {
        Ok(match (kind, name) {
            (RESTORE, _) => match find_variant(RestoreUploadFailure::ALL, name) {
                Ok(failure) => CallAnswer::Restore(failure),
                Err(_) => CallAnswer::Command(self.take_disposition(body, name)?),
            },
            (_, "LeaderRedirect") => CallAnswer::LeaderRedirect(self.take_redirect(body)?),
            (DOWNLOAD, "BackupArchiveHolder") => match self.take_redirect(body)?.leader {
                Some(holder) => CallAnswer::Holder(holder),
                None => return bad_request("pass the holder's name as `leader`"),
            },
            (UPLOAD, _) => {
                let UploadFields { version } = body.take()?;
                CallAnswer::Upload(find_variant(UploadFailure::ALL, name)?, version)
            }
            _ => CallAnswer::Download(find_variant(BackupDownloadFailure::ALL, name)?),
        })
    }
}
