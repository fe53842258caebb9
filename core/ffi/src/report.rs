//! JSON reports of archives and transactions.

use nervix_engine::Outcome;
use nervix_wire::types::{
    BackupArchiveSummary, BackupCutKind, BackupResources, DomainStatus, ImpactCompleteness,
    RestoreMode, RestoreReport, RestoreStepKind, RestoreStepOutcome, TransactionInspected,
};
use serde_json::{json, Value};

/// Renders the result of an upload, backup or restore. Returns `None` for other outcomes.
pub(crate) fn report(outcome: &Outcome) -> Option<String> {
    let report = if let Some(version) = outcome.uploaded {
        json!({ "version": version })
    } else if let Some(summary) = &outcome.backup {
        backup(summary)
    } else {
        restore(outcome.restore.as_ref()?)
    };
    Some(report.to_string())
}

/// Renders an inspected transaction's preview and planning errors.
pub(crate) fn impact(inspection: &TransactionInspected) -> String {
    let report = &inspection.report;
    let diagnostics = match &report.completeness {
        ImpactCompleteness::ImpactComplete => &[],
        ImpactCompleteness::ImpactIncomplete(incomplete) => incomplete.diagnostics.as_slice(),
    };
    let problems: Vec<_> = diagnostics
        .iter()
        .map(|diagnostic| &diagnostic.message)
        .collect();
    json!({
        "transaction": inspection.transaction.transaction_id,
        "position": report.position,
        "basis": hex(&report.planning_basis.bytes),
        "problems": problems,
    })
    .to_string()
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
        "total_bytes": summary.total_bytes,
        "digest": hex(&summary.digest.bytes),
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
            "status": match domain.status {
                DomainStatus::Stopped => "STOPPED",
                DomainStatus::Running => "RUNNING",
                DomainStatus::Paused => "PAUSED",
                DomainStatus::Stopping => "STOPPING",
            },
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
        "dry_run": report.mode == RestoreMode::DryRun,
        "total_bytes": report.total_bytes,
        "digest": hex(&report.digest.bytes),
        "captured_at": report.captured_at,
        "users": users,
        "domains": domains.collect::<Vec<_>>(),
        "steps": steps.collect::<Vec<_>>(),
    })
}
