//! What tests want of the next call that carries an archive.

use nervix_wire::types::{BackupDownloadFailure, RestoreUploadFailure, UploadFailure};

use super::{finish, silently, Control, Fields, Problem, Read};
use crate::faults::{CallAnswer, CallChange, CallEffect, CallFault, Moment, When};
use crate::server::archive_calls;

/// The member of a schema's enum that has this name.
pub(super) fn member<Member: Copy + std::fmt::Debug>(all: &[Member], name: &str) -> Option<Member> {
    all.iter()
        .copied()
        .find(|member| format!("{member:?}") == name)
}

impl Control {
    pub(super) fn call(&self, fields: &mut Fields) -> Read<'_> {
        let kind = fields.required::<String>("kind")?;
        if !archive_calls::KINDS.contains(&kind.as_str()) {
            let message = format!(
                "`kind` is one of {}, not `{kind}`",
                archive_calls::KINDS.join(", ")
            );
            return Err(Problem::Bad(message));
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
                return Err(Problem::Bad(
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
            let change = member(known, &name)
                .ok_or_else(|| format!("`change` is one of {known:?}, not `{name}`"))?;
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
        silently(move || self.cluster.faults.arm_call(rule))
    }

    fn call_answer(
        &self,
        kind: &str,
        name: &str,
        fields: &mut Fields,
    ) -> Result<CallAnswer, Problem> {
        if kind == archive_calls::RESTORE {
            return Ok(match member(RestoreUploadFailure::ALL, name) {
                Some(failure) => CallAnswer::Restore(failure),
                None => CallAnswer::Command(self.command_disposition(name, fields)?),
            });
        }
        if name == "LeaderRedirect" {
            return Ok(CallAnswer::LeaderRedirect(self.redirect(fields)?));
        }
        if kind == archive_calls::DOWNLOAD && name == "BackupArchiveHolder" {
            let holder = self.redirect(fields)?.leader;
            let holder = holder.ok_or_else(|| "a holder has a name: give `leader`".to_owned())?;
            return Ok(CallAnswer::Holder(holder));
        }
        let answer = if kind == archive_calls::UPLOAD {
            let version = fields.optional::<u64>("version")?;
            member(UploadFailure::ALL, name).map(|failure| CallAnswer::Upload(failure, version))
        } else {
            member(BackupDownloadFailure::ALL, name).map(CallAnswer::Download)
        };
        answer.ok_or_else(|| Problem::Bad(format!("`{name}` answers no {kind}")))
    }
}
