//! The JSON document of `nxx_outcome_details`.

use nervix_engine::{Outcome, StatementReport};
use nervix_wire::types::{
    BackupArchiveSummary, BackupCutKind, BackupResources, DomainInfo, DomainPace,
    ImpactCompleteness, OutcomeOrigin, RestoreReport, RestoreStepKind, RestoreStepOutcome,
    StateInspectionResult, TransactionInspected, TransactionState, TransactionStatus,
};
use serde_json::{json, Value};

use crate::outcome::state_parts;
use crate::text::to_lowercase_words;

pub(crate) fn details(outcome: &Outcome) -> Value {
    let origin = outcome.origin.map(|origin| match origin {
        OutcomeOrigin::Executed => 1,
        OutcomeOrigin::Recovered => 2,
    });
    let preview = outcome.admission.as_ref().map(|admission| {
        json!({
            "transaction": admission.preview.transaction_id,
            "position": admission.preview.position,
            "digest": hex(&admission.preview.planning_basis.bytes),
        })
    });
    let state = match &outcome.state {
        Some(StateInspectionResult::StateInspectionPage(page)) => json!({
            "parts": state_parts(page).count(),
            "continuation": page.continuation.as_deref().unwrap_or_default(),
        }),
        _ => Value::Null,
    };
    json!({
        "origin": origin,
        "already_existed": outcome.already_existed,
        "statements": outcome.statements.iter().map(statement).collect::<Value>(),
        "transaction": outcome.transaction.as_ref().map(transaction),
        "preview": preview,
        "impact": outcome.inspection.as_deref().map(impact),
        "upload": outcome.uploaded.map(|version| json!({ "version": version })),
        "backup": outcome.backup.as_ref().map(backup),
        "restore": outcome.restore.as_ref().map(restore),
        "domains": outcome.domains.iter().flatten().map(domain).collect::<Value>(),
        "state": state,
    })
}

fn statement(report: &StatementReport) -> Value {
    let diagnostics = report.diagnostics.iter().map(|diagnostic| {
        let span = diagnostic.span.map(|span| [span.start, span.end]);
        json!({ "message": diagnostic.message, "span": span })
    });
    json!({
        "disposition": report.disposition as i32,
        "already_existed": report.already_existed,
        "message": report.message,
        "diagnostics": diagnostics.collect::<Value>(),
    })
}

fn transaction(status: &TransactionStatus) -> Value {
    let (state, failure) = match &status.state {
        TransactionState::TransactionOpen => (1, None),
        TransactionState::TransactionCommitting => (2, None),
        TransactionState::TransactionCommitted => (3, None),
        TransactionState::TransactionFailed(failure) => (4, Some(failure)),
        TransactionState::TransactionReverted => (5, None),
        TransactionState::TransactionExpired => (6, None),
    };
    json!({
        "id": status.transaction_id,
        "domain": status.domain,
        "state": state,
        "accepted": status.accepted_operations,
        "applied": status.applied_operations,
        "failing_operation": failure.map(|failure| failure.failing_operation),
        "error": failure.map(|failure| &failure.error),
    })
}

fn impact(inspection: &TransactionInspected) -> Value {
    let report = &inspection.report;
    let diagnostics = match &report.completeness {
        ImpactCompleteness::ImpactComplete => &[],
        ImpactCompleteness::ImpactIncomplete(incomplete) => incomplete.diagnostics.as_slice(),
    };
    let problems = diagnostics.iter().map(|problem| problem.message.as_str());
    json!({
        "preview": {
            "transaction": inspection.transaction.transaction_id,
            "position": report.position,
            "digest": hex(&report.planning_basis.bytes),
        },
        "problems": problems.collect::<Value>(),
    })
}

fn domain(info: &DomainInfo) -> Value {
    let pace = match &info.pace {
        DomainPace::UnpacedDomain => None,
        DomainPace::PacedDomain(pace) => Some(pace),
    };
    json!({
        "name": info.domain,
        "status": to_lowercase_words(info.status),
        "start_version": info.start_version,
        "period": pace.map(|pace| pace.period_nanos),
        "skew": pace.map(|pace| pace.skew_nanos),
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn backup(summary: &BackupArchiveSummary) -> Value {
    let domains = summary.domains.iter().map(|domain| {
        let cut = &domain.cut;
        json!({
            "domain": domain.domain,
            "revision": domain.revision,
            "cut": match cut.kind {
                BackupCutKind::Quiesced => "QUIESCED",
                BackupCutKind::Live => "LIVE",
                BackupCutKind::Stopped => "STOPPED",
                BackupCutKind::ConfigurationOnly => "CONFIGURATION_ONLY",
            },
            "engaged_at": cut.engaged_at,
            "released_at": cut.released_at,
            "buffered_records": cut.buffered_records,
            "buffered_bytes": cut.buffered_bytes,
            "dropped_records": cut.dropped_records,
            "rejected_records": cut.rejected_records,
            "sections": domain.sections,
            "section_bytes": domain.section_bytes,
        })
    });
    json!({
        "captured_at": summary.captured_at,
        "retained_until": summary.retained_until,
        "with_resources": summary.resources == BackupResources::Included,
        "users": summary.users,
        "domains": domains.collect::<Vec<_>>(),
    })
}

fn restore(report: &RestoreReport) -> Value {
    let users = report.users.as_ref().map(|users| {
        json!({ "created": users.created, "skipped": users.skipped, "replaced": users.replaced })
    });
    let domains = report.domains.iter().map(|domain| {
        json!({
            "source": domain.source,
            "domain": domain.domain,
            "resource_versions": domain.resource_versions,
            "models": domain.models,
            "status": to_lowercase_words(domain.status),
            "start_version": domain.start_version,
        })
    });
    let steps = report.steps.iter().map(|step| {
        json!({
            "kind": match step.kind {
                RestoreStepKind::Users => "USERS",
                RestoreStepKind::CreateDomain => "CREATE_DOMAIN",
                RestoreStepKind::ImportResources => "IMPORT_RESOURCES",
                RestoreStepKind::ApplyModels => "APPLY_MODELS",
            },
            "domain": step.domain,
            "outcome": match step.outcome {
                RestoreStepOutcome::Applied => "APPLIED",
                RestoreStepOutcome::Planned => "PLANNED",
                RestoreStepOutcome::Failed => "FAILED",
                RestoreStepOutcome::NotAttempted => "NOT_ATTEMPTED",
            },
        })
    });
    json!({
        "total_bytes": report.total_bytes,
        "digest": hex(&report.digest.bytes),
        "captured_at": report.captured_at,
        "users": users,
        "domains": domains.collect::<Vec<_>>(),
        "steps": steps.collect::<Vec<_>>(),
    })
}
