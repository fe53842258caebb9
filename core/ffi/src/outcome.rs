//! `nx_outcome` and its accessors.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::batch_error;
use nervix_engine::{Error, ErrorKind, Outcome};
use nervix_wire::types::{
    Cell, RestoreMode, RestoreStepOutcome, RestoredDomain, RowSchema, ServerBody,
    StateInspectionPage, StateInspectionResult, StateInspectionSection, StateRowFrame,
    SubscriptionHandle, UploadFailure,
};
use nervix_wire::{
    decode_server, decode_state_rows, encode_rows, Dialect, Frame, Part, ProtocolVersion,
};

use crate::arguments::{
    export, export_free, invalid, FfiResult, MaybeOut, MaybeOutBytes, Out, OutBytes, Text,
};
use crate::report::details;
use crate::text::TextObject;

/// nx_outcome.
pub(crate) struct OutcomeObject {
    pub(crate) outcome: Arc<Outcome>,
}

impl OutcomeObject {
    pub(crate) fn new(outcome: Arc<Outcome>) -> Self {
        Self { outcome }
    }
}

/// Iterates over the row frames of a state. An empty section counts as one part.
pub(crate) fn state_parts(
    page: &StateInspectionPage,
) -> impl Iterator<Item = (&StateInspectionSection, Option<&StateRowFrame>)> {
    let sections = page.units.iter().flat_map(|unit| &unit.sections);
    sections.flat_map(|section| {
        let empty_part = section.frames.is_empty().then_some((section, None));
        let rows = section.frames.iter().map(move |rows| (section, Some(rows)));
        empty_part.into_iter().chain(rows)
    })
}

/// Converts one part of a state to a batch, reusing the subscription row decoder.
fn state_batch(section: &StateInspectionSection, rows: Option<&StateRowFrame>) -> FfiResult<Batch> {
    let schema = Arc::new(section.schema.clone());
    let Some(rows) = rows else {
        return Batch::empty(schema).map_err(batch_error);
    };
    let malformed = |error: &dyn std::fmt::Display| {
        let message = format!(
            "the rows of the state {:?} cannot be read: {error}",
            section.name
        );
        Error::new(ErrorKind::Protocol, message)
    };
    let protocol = Dialect::new(ProtocolVersion::Nxel);
    let frame = Frame::copy_from(&rows.data).in_dialect(protocol);
    let batch = decode_state_rows(&frame).map_err(|error| malformed(&error))?;
    let values = |cells: Vec<Cell>| cells.into_iter().map(|cell| cell.value).collect::<Vec<_>>();
    let key = batch.branch_key.map(|key| values(key.cells));
    let rows: Vec<_> = batch
        .rows
        .into_iter()
        .map(|row| values(row.cells))
        .collect();
    let handle = SubscriptionHandle {
        name: section.name.clone(),
        generation: 1,
    };
    let bytes = encode_rows(&handle, &protocol, key.as_deref(), &rows)
        .map_err(|error| malformed(&error))?;
    let message = decode_server(&Frame::copy_from(&bytes).in_dialect(protocol))
        .map_err(|error| malformed(&error))?;
    match message.body {
        ServerBody::SubscriptionRows(rows) => {
            let rows = rows.check(schema).map_err(|error| malformed(&error))?;
            Batch::from_rows(&rows, Part::Rows).map_err(batch_error)
        }
        _ => Err(malformed(&"expected a rows frame")),
    }
}

export! {
    fn nx_outcome_disposition(outcome: &OutcomeObject) -> i32 {
        outcome.outcome.disposition as i32
    }

    fn nx_outcome_message(outcome: &OutcomeObject, (message, message_len): Text) {
        message.put(&outcome.outcome.message)
    }

    fn nx_outcome_execution_reference(
        outcome: &OutcomeObject,
        (reference, reference_len): MaybeOutBytes,
    ) -> bool {
        let text = outcome.outcome.reference.as_deref();
        text.map(|text| reference.put(text)).is_some()
    }

    fn nx_outcome_diagnostic_count(outcome: &OutcomeObject) -> usize {
        outcome.outcome.diagnostics.len()
    }

    fn nx_outcome_diagnostic(
        outcome: &OutcomeObject,
        index: usize,
        (message, message_len): OutBytes,
        has_span: Out<bool>,
        start: Out<u32>,
        end: Out<u32>,
    ) -> FfiResult {
        let diagnostics = &outcome.outcome.diagnostics;
        let Some(diagnostic) = diagnostics.get(index) else {
            let count = diagnostics.len();
            return Err(invalid(format!("there is no diagnostic {index}: there are {count}")));
        };
        message.put(&diagnostic.message)?;
        has_span.put(diagnostic.span.is_some())?;
        if let Some(span) = diagnostic.span {
            start.put(span.start)?;
            end.put(span.end)?;
        }
        Ok(())
    }

    fn nx_outcome_subscription(
        outcome: &OutcomeObject,
        (name, name_len): MaybeOutBytes,
        generation: MaybeOut<u64>,
    ) -> bool {
        let Some(opened) = &outcome.outcome.subscription else {
            return false;
        };
        name.put(&*opened.name);
        generation.put(opened.generation);
        true
    }

    fn nx_outcome_backup(
        outcome: &OutcomeObject,
        total_bytes: MaybeOut<u64>,
        (digest, digest_len): MaybeOutBytes,
    ) -> bool {
        let Some(backup) = &outcome.outcome.backup else {
            return false;
        };
        total_bytes.put(backup.total_bytes);
        digest.put(&backup.digest.bytes);
        true
    }

    fn nx_outcome_restore(
        outcome: &OutcomeObject,
        dry_run: MaybeOut<bool>,
        domains: MaybeOut<u64>,
        resource_versions: MaybeOut<u64>,
        models: MaybeOut<u64>,
        failed: MaybeOut<bool>,
    ) -> bool {
        let Some(report) = &outcome.outcome.restore else {
            return false;
        };
        let sum = |count: fn(&RestoredDomain) -> u64| {
            report.domains.iter().map(count).fold(0, u64::saturating_add)
        };
        dry_run.put(report.mode == RestoreMode::DryRun);
        domains.put(report.domains.len() as u64);
        resource_versions.put(sum(|domain| domain.resource_versions));
        models.put(sum(|domain| domain.models));
        failed.put(report.steps.iter().any(|step| step.outcome == RestoreStepOutcome::Failed));
        true
    }

    fn nxx_outcome_details(outcome: &OutcomeObject, out: Out<*mut TextObject>) -> bool {
        out.put_boxed(TextObject::json(&details(&outcome.outcome))).is_ok()
    }

    fn nxx_outcome_state_part(
        outcome: &OutcomeObject,
        part: usize,
        out: Out<*mut Batch>,
    ) -> FfiResult {
        let found = match &outcome.outcome.state {
            Some(StateInspectionResult::StateInspectionPage(page)) => state_parts(page).nth(part),
            _ => None,
        };
        let (section, rows) =
            found.ok_or_else(|| invalid(format!("the outcome has no part {part} of a state")))?;
        out.put_shared(Arc::new(state_batch(section, rows)?))
    }

    fn nx_outcome_schema(outcome: &OutcomeObject, out: Out<*mut RowSchema>) -> FfiResult {
        match &outcome.outcome.subscription {
            Some(opened) => out.put_shared(Arc::clone(&opened.schema)),
            None => Err(invalid("the command opened no subscription, so it has no schema")),
        }
    }

    fn nxx_outcome_upload_failure(outcome: &OutcomeObject, failure: MaybeOut<i32>) -> bool {
        let code = outcome.outcome.upload_failure.map(|cause| match cause {
            UploadFailure::InvalidStream => 1,
            UploadFailure::ResourceNotDeclared => 2,
            UploadFailure::SizeMismatch => 3,
            UploadFailure::QuotaExceeded => 4,
            UploadFailure::InstallationFailed => 5,
            UploadFailure::IdentityConflict => 6,
        });
        code.map(|code| failure.put(code)).is_some()
    }
}

export_free!(nx_outcome_free, OutcomeObject);
