//! `nx_outcome` and its accessors.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::batch_error;
use nervix_engine::{Error, ErrorKind, Outcome, StatementReport};
use nervix_wire::types::{
    Cell, Diagnostic, OutcomeOrigin, RestoreMode, RestoreStepOutcome, RestoredDomain, RowSchema,
    ServerBody, StateInspectionPage, StateInspectionResult, StateInspectionSection, StateRowFrame,
    SubscriptionHandle, TransactionState, UploadFailure,
};
use nervix_wire::{
    decode_server, decode_state_rows, encode_rows, Dialect, Frame, Part, ProtocolVersion,
};

use crate::arguments::{
    export, export_free, invalid, FfiResult, MaybeOut, MaybeOutBytes, Out, OutBytes, Text,
};
use crate::report::{impact, report};
use crate::text::TextObject;

/// nx_outcome.
pub(crate) struct OutcomeObject {
    pub(crate) outcome: Arc<Outcome>,
}

impl OutcomeObject {
    pub(crate) fn new(outcome: Arc<Outcome>) -> Self {
        Self { outcome }
    }

    fn statement(&self, index: usize) -> FfiResult<&StatementReport> {
        let count = self.outcome.statements.len();
        self.outcome.statements.get(index).ok_or_else(|| {
            invalid(format!(
                "there is no statement {index}: the outcome has {count}"
            ))
        })
    }
}

/// Iterates over the row frames of a state. An empty section counts as one part.
fn state_parts(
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

fn origin_number(origin: OutcomeOrigin) -> i32 {
    match origin {
        OutcomeOrigin::Executed => 1,
        OutcomeOrigin::Recovered => 2,
    }
}

fn state_number(state: &TransactionState) -> i32 {
    match state {
        TransactionState::TransactionOpen => 1,
        TransactionState::TransactionCommitting => 2,
        TransactionState::TransactionCommitted => 3,
        TransactionState::TransactionFailed(_) => 4,
        TransactionState::TransactionReverted => 5,
        TransactionState::TransactionExpired => 6,
    }
}

fn put_diagnostic(
    all: &[Diagnostic],
    index: usize,
    message: OutBytes,
    has_span: Out<bool>,
    (start, end): (Out<u32>, Out<u32>),
) -> FfiResult {
    let Some(diagnostic) = all.get(index) else {
        let count = all.len();
        return Err(invalid(format!(
            "there is no diagnostic {index}: there are {count}"
        )));
    };
    message.put(&diagnostic.message)?;
    has_span.put(diagnostic.span.is_some())?;
    if let Some(span) = diagnostic.span {
        start.put(span.start)?;
        end.put(span.end)?;
    }
    Ok(())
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
        put_diagnostic(&outcome.outcome.diagnostics, index, message, has_span, (start, end))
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

    fn nxx_outcome_archive(outcome: &OutcomeObject, out: Out<*mut TextObject>) -> bool {
        report(&outcome.outcome).is_some_and(|json| out.put_boxed(TextObject(json)).is_ok())
    }

    fn nxx_outcome_state(
        outcome: &OutcomeObject,
        parts: MaybeOut<usize>,
        (continuation, continuation_len): MaybeOutBytes,
    ) -> bool {
        let Some(StateInspectionResult::StateInspectionPage(page)) = &outcome.outcome.state else {
            return false;
        };
        parts.put(state_parts(page).count());
        continuation.put(page.continuation.as_deref().unwrap_or_default());
        true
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

    fn nxx_outcome_origin(outcome: &OutcomeObject, origin: MaybeOut<i32>) -> bool {
        let number = outcome.outcome.origin.map(origin_number);
        number.map(|number| origin.put(number)).is_some()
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

    fn nxx_outcome_already_existed(outcome: &OutcomeObject) -> bool {
        outcome.outcome.already_existed
    }

    fn nxx_outcome_statement_count(outcome: &OutcomeObject) -> usize {
        outcome.outcome.statements.len()
    }

    fn nxx_outcome_statement(
        outcome: &OutcomeObject,
        index: usize,
        disposition: Out<i32>,
        already_existed: Out<bool>,
        (message, message_len): OutBytes,
        diagnostic_count: Out<usize>,
    ) -> FfiResult {
        let statement = outcome.statement(index)?;
        disposition.put(statement.disposition as i32)?;
        already_existed.put(statement.already_existed)?;
        message.put(&statement.message)?;
        diagnostic_count.put(statement.diagnostics.len())
    }

    fn nxx_outcome_statement_diagnostic(
        outcome: &OutcomeObject,
        index: usize,
        diagnostic: usize,
        (message, message_len): OutBytes,
        has_span: Out<bool>,
        start: Out<u32>,
        end: Out<u32>,
    ) -> FfiResult {
        let all = &outcome.statement(index)?.diagnostics;
        put_diagnostic(all, diagnostic, message, has_span, (start, end))
    }

    fn nxx_outcome_transaction(
        outcome: &OutcomeObject,
        (id, id_len): MaybeOutBytes,
        (domain, domain_len): MaybeOutBytes,
        state: MaybeOut<i32>,
        accepted: MaybeOut<u64>,
        applied: MaybeOut<u64>,
    ) -> bool {
        let Some(status) = &outcome.outcome.transaction else {
            return false;
        };
        id.put(&status.transaction_id);
        domain.put(&status.domain);
        state.put(state_number(&status.state));
        accepted.put(status.accepted_operations);
        applied.put(status.applied_operations);
        true
    }

    fn nxx_outcome_transaction_failure(
        outcome: &OutcomeObject,
        operation: MaybeOut<u64>,
        (error, error_len): MaybeOutBytes,
    ) -> bool {
        let status = outcome.outcome.transaction.as_ref();
        let Some(TransactionState::TransactionFailed(failed)) =
            status.map(|status| &status.state) else {
            return false;
        };
        operation.put(failed.failing_operation);
        error.put(&failed.error);
        true
    }

    fn nxx_outcome_impact(outcome: &OutcomeObject, out: Out<*mut TextObject>) -> bool {
        let json = outcome.outcome.inspection.as_deref().map(impact);
        json.is_some_and(|json| out.put_boxed(TextObject(json)).is_ok())
    }

    fn nxx_outcome_admission(
        outcome: &OutcomeObject,
        operation: MaybeOut<u64>,
        (transaction, transaction_len): MaybeOutBytes,
        position: MaybeOut<u64>,
        (basis, basis_len): MaybeOutBytes,
    ) -> bool {
        let Some(admission) = &outcome.outcome.admission else {
            return false;
        };
        operation.put(admission.operation);
        transaction.put(&admission.preview.transaction_id);
        position.put(admission.preview.position);
        basis.put(&admission.preview.planning_basis.bytes);
        true
    }
}

export_free!(nx_outcome_free, OutcomeObject);
