//! Control actions for upload, download and restore calls.

use nervix_wire::types::{BackupDownloadFailure, RestoreUploadFailure, UploadFailure};

use super::{finish, infallible, Control, ControlError, Fields, ParsedAction};
use crate::faults::{CallAnswer, CallChange, CallEffect, CallFault, Moment, When};
use crate::server::archive_calls;

/// Looks up an enum variant by name.
pub(super) fn parse_variant<Member: Copy + std::fmt::Debug>(
    all: &[Member],
    name: &str,
) -> Option<Member> {
    all.iter()
        .copied()
        .find(|member| format!("{member:?}") == name)
}

impl Control {
    pub(super) fn call(&self, fields: &mut Fields) -> ParsedAction<'_> {
        let kind = fields.required::<String>("kind")?;
        if !archive_calls::KINDS.contains(&kind.as_str()) {
            let message = format!(
                "`kind` must be one of {}, not `{kind}`",
                archive_calls::KINDS.join(", ")
            );
            return Err(ControlError::BadRequest(message));
        }
        let moment = match (
            fields.optional::<u64>("frames")?,
            fields.optional::<u64>("bytes")?,
        ) {
            (Some(frames), None) => Moment::Frames(frames),
            (None, Some(bytes)) => Moment::Bytes(bytes),
            (None, None) if fields.optional("execute")?.unwrap_or(false) => {
                Moment::Execution(When::After)
            }
            (None, None) => Moment::Execution(When::Before),
            _ => {
                return Err(ControlError::BadRequest(
                    "give `frames` or `bytes`, not both".to_owned(),
                ))
            }
        };
        let effect = if let Some(name) = fields.optional::<String>("with")? {
            CallEffect::Answer(self.call_answer(&kind, &name, fields)?)
        } else if let Some(name) = fields.optional::<String>("change")? {
            let known = match kind.as_str() {
                archive_calls::DOWNLOAD => CallChange::OF_DOWNLOADS,
                _ => CallChange::OF_REPLIES,
            };
            let change = parse_variant(known, &name)
                .ok_or_else(|| format!("`change` must be one of {known:?}, not `{name}`"))?;
            CallEffect::Change(change)
        } else if let Some(step) = fields.optional::<u64>("failed_step")? {
            CallEffect::Change(CallChange::FailedStep(step))
        } else if fields.optional("hold")?.unwrap_or(false) {
            CallEffect::Hold
        } else {
            CallEffect::Finish(finish(fields)?)
        };
        let fault = CallFault {
            when: moment,
            effect,
        };
        let rule = self.rule(fields, Some(kind), fault)?;
        infallible(move || self.cluster.faults.arm_call(rule))
    }

    fn call_answer(
        &self,
        kind: &str,
        name: &str,
        fields: &mut Fields,
    ) -> Result<CallAnswer, ControlError> {
        if kind == archive_calls::RESTORE {
            return Ok(match parse_variant(RestoreUploadFailure::ALL, name) {
                Some(failure) => CallAnswer::Restore(failure),
                None => CallAnswer::Command(self.command_disposition(name, fields)?),
            });
        }
        if name == "LeaderRedirect" {
            return Ok(CallAnswer::LeaderRedirect(self.redirect(fields)?));
        }
        if kind == archive_calls::DOWNLOAD && name == "BackupArchiveHolder" {
            let holder = self.redirect(fields)?.leader;
            let holder = holder.ok_or_else(|| "pass the holder's name as `leader`".to_owned())?;
            return Ok(CallAnswer::Holder(holder));
        }
        let answer = if kind == archive_calls::UPLOAD {
            let version = fields.optional::<u64>("version")?;
            parse_variant(UploadFailure::ALL, name)
                .map(|failure| CallAnswer::Upload(failure, version))
        } else {
            parse_variant(BackupDownloadFailure::ALL, name).map(CallAnswer::Download)
        };
        answer.ok_or_else(|| ControlError::BadRequest(format!("`{name}` answers no {kind}")))
    }
}
